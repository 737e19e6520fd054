"""Headers prove their work, and cannot lower the difficulty faster than consensus lets them."""

from itertools import count

import pytest

from node.bitcoin.headers import CONSENSUS, ConsensusParams, extend, first_header, target_of
from node.crypto.hashes import hash256
from node.errors import MalformedMessage

GENESIS = bytes.fromhex(
    "01000000"
    + "00" * 32
    + "3ba3edfd7a7b12b27ac72c3e67768f617fc81bc3888a51323a9fb8aa4b1e5e4a29ab5f49ffff001d1dac2b7c"
)
EASIEST, HALF, EIGHTH = 0x207FFFFF, 0x203FFFFF, 0x200FFFFF
STRICT = ConsensusParams(EASIEST)


def mined(previous, bits):
    headers = (
        bytes(4) + previous + bytes(36) + bits.to_bytes(4, "little") + n.to_bytes(4, "little")
        for n in count()
    )
    return next(each for each in headers if int.from_bytes(hash256(each), "little") <= target_of(bits))


def test_the_genesis_block_has_the_chainwork_that_core_reports():
    assert first_header(GENESIS, 0, CONSENSUS["mainnet"]).work == 0x100010001


@pytest.mark.parametrize("raw", [GENESIS[:-1] + b"\0", GENESIS[:-1], mined(bytes(32), EASIEST)])
def test_mainnet_takes_no_header_without_its_work(raw):
    with pytest.raises(MalformedMessage, match="proof of work"):
        first_header(raw, 0, CONSENSUS["mainnet"])


@pytest.mark.parametrize(
    ("height", "bits", "consensus", "is_valid"),
    [
        (100, EIGHTH, STRICT, True),
        (100, EIGHTH + 1, STRICT, False),
        (2_016, 0x201FFFFF, STRICT, True),
        (2_016, EASIEST, STRICT, False),
        (100, EASIEST, ConsensusParams(EASIEST, allows_easiest=True), True),
    ],
)
def test_difficulty_changes_only_at_a_retarget_and_by_at_most_four(height, bits, consensus, is_valid):
    parent = first_header(mined(bytes(32), EIGHTH), height - 1, consensus)
    following = extend(parent, [mined(parent.hash, bits)], consensus)
    if is_valid:
        assert next(following).work == parent.work + 2**256 // (target_of(bits) + 1)
    else:
        with pytest.raises(MalformedMessage, match="difficulty"):
            next(following)


def test_a_header_must_name_the_one_before():
    parent = first_header(mined(bytes(32), HALF), 5, STRICT)
    with pytest.raises(MalformedMessage, match="does not follow"):
        next(extend(parent, [mined(bytes(32), HALF)], STRICT))
