"""Our HMAC against the standard library's."""

import hmac

from hypothesis import example, given
from hypothesis import strategies as st

from node.crypto.hashes import hmac_sha256


@given(st.binary(max_size=200), st.binary(max_size=200))
@example(b"k" * 64, b"")
@example(b"k" * 65, b"data")
def test_hmac_is_that_of_rfc_2104(key, data):
    assert hmac_sha256(key, data) == hmac.digest(key, data, "sha256")
