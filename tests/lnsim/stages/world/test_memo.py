"""Pure functions are computed once while a world runs, and are themselves again afterwards."""

import pytest

from lnsim.stages.world.memo import memoized, memoizing
from node.crypto import keys

SECRET, DIGEST = b"\1" * 32, b"\2" * 32


def test_equal_arguments_are_computed_once():
    calls = []
    total = memoized(lambda numbers: calls.append(numbers) or sum(numbers))
    assert [total([1, 2]), total([1, 2]), total([1, 3])] == [3, 3, 4]
    assert len(calls) == 2


def test_what_cannot_be_hashed_is_computed_each_time():
    assert memoized(bytes)(bytearray(b"a")) == b"a"


def test_a_valid_signature_does_not_vouch_for_another_digest():
    plain = keys.verify
    with memoizing():
        assert keys.verify is not plain
        point, signature = keys.public_key(SECRET), keys.sign(SECRET, DIGEST)
        assert keys.verify(point, DIGEST, signature)
        assert not keys.verify(point, SECRET, signature)
        with pytest.raises(ValueError, match="invalid"):
            keys.public_key(bytes(32))
    assert keys.verify is plain
