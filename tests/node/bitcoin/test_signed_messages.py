"""Messages signed with an address, against libwally's hash and signature."""

import base64

import pytest
import wallycore as wally

from node.bitcoin import signed_messages
from node.crypto.keys import public_key

SECRET, MESSAGE = b"k" * 32, b"pay my offer"
SCRIPT = bytes(wally.scriptpubkey_p2pkh_from_bytes(public_key(SECRET), wally.WALLY_SCRIPT_HASH160))
DIGEST = wally.format_bitcoin_message(MESSAGE, wally.BITCOIN_MESSAGE_FLAG_HASH)
SIGNATURE = base64.b64encode(
    wally.ec_sig_from_bytes(SECRET, DIGEST, wally.EC_FLAG_ECDSA | wally.EC_FLAG_RECOVERABLE)
).decode()


def is_valid(message, signature):
    return SCRIPT in signed_messages.scripts_of(signed_messages.signer(message, signature))


def with_header(change):
    raw = base64.b64decode(SIGNATURE)
    return base64.b64encode(bytes([raw[0] + change]) + raw[1:]).decode()


def test_the_signature_is_that_of_libwally():
    assert signed_messages.sign(SECRET, MESSAGE) == SIGNATURE
    assert (is_valid(MESSAGE, SIGNATURE), is_valid(MESSAGE + b" ", SIGNATURE)) == (True, False)
    assert is_valid(MESSAGE * 20, signed_messages.sign(SECRET, MESSAGE * 20))


def test_the_header_says_whether_the_key_is_compressed():
    assert [is_valid(MESSAGE, with_header(change)) for change in (-4, 4, 8)] == [False, True, True]


@pytest.mark.parametrize("signature", ["", "é", SIGNATURE[4:], with_header(12), "H" + "w" + "A" * 85 + "="])
def test_a_malformed_signature_has_no_signer(signature):
    assert signed_messages.signer(MESSAGE, signature) is None
