"""Texts signed by a node: as LND and Core Lightning sign and read them."""

from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.crypto.signmessage import recover_signer, sign_node_message

SECRET = sha256(b"a node")
# Of Core Lightning's manual for checkmessage: lightning-checkmessage(7).
TEXT = "testcase to check new rpc error"
NODE_ID = "03be3b0e9992153b1d5a6e1623670b6c3663f72ce6cf2e0dd39c0a373a7de5a3b7"
SIGNATURE = (
    "d66bqz3qsku5fxtqsi37j11pci47ydxa95iusphutggz9ezaxt56neh77kxe5hyr41kwgkncgiu94p9ecxiexgpgsz8daoq4tw8kj8yx"
)


def test_another_nodes_signature_is_verified():
    assert recover_signer(TEXT, SIGNATURE) == bytes.fromhex(NODE_ID)


def test_our_signature_recovers_our_node_id():
    signature = sign_node_message(SECRET, "pay me ä")
    assert len(signature) == 104
    assert recover_signer("pay me ä", signature) == public_key(SECRET)
    assert recover_signer("pay him", signature) != public_key(SECRET)


def test_a_malformed_signature_recovers_no_node_id():
    for wrong in ("", "y" * 104, "0" * 104, "ä" * 104, sign_node_message(SECRET, "a")[:-1]):
        assert recover_signer("a", wrong) is None
