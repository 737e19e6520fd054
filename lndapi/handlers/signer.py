"""signrpc's messages. Only the node key signs, and nothing that could pass for gossip, an invoice or a transaction."""

import wallycore

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.node import HandlerContext
from lndapi.protos import signer_pb2
from node.crypto import keys, schnorr
from node.crypto.hashes import sha256
from node.crypto.signmessage import COMPRESSED

NODE_KEY = (6, 0)  # LND's key family and index
SIGNATURE_SIZE, X_ONLY_SIZE = 64, 32
NO_SCHNORR = "a Schnorr signature of the node key could forge a BOLT 12 invoice"


@serve(
    "signrpc.Signer.SignMessage",
    reads="msg key_loc compact_sig",
    refuses={
        "double_hash": "gossip and transactions are signed that way; lnrpc's SignMessage is safe with it",
        **dict.fromkeys(("schnorr_sig", "schnorr_sig_tap_tweak", "tag"), NO_SCHNORR),
    },
)
async def sign_message(
    node: HandlerContext, request: signer_pb2.SignMessageReq
) -> signer_pb2.SignMessageResp:
    if not request.msg:
        raise request_error("a message to sign MUST be passed in")
    if not request.HasField("key_loc"):
        raise request_error("a key locator MUST be passed in")
    if (request.key_loc.key_family, request.key_loc.key_index) != NODE_KEY:
        raise LndError(
            GrpcCode.UNIMPLEMENTED,
            "key_loc: only the node key signs messages; use key_family 6 and key_index 0",
        )
    signature = bytes.fromhex((await node.api.signbytes(message=request.msg.hex()))["signature"])
    compact, recovery_id = signature[:SIGNATURE_SIZE], signature[SIGNATURE_SIZE]
    if request.compact_sig:
        return signer_pb2.SignMessageResp(signature=bytes([COMPRESSED + recovery_id]) + compact)
    return signer_pb2.SignMessageResp(signature=bytes(wallycore.ec_sig_to_der(compact)))


@serve("signrpc.Signer.VerifyMessage", reads="msg signature pubkey is_schnorr_sig tag")
async def verify_message(
    node: HandlerContext, request: signer_pb2.VerifyMessageReq
) -> signer_pb2.VerifyMessageResp:
    for name, value in (
        ("message", request.msg),
        ("signature", request.signature),
        ("pubkey", request.pubkey),
    ):
        if not value:
            raise request_error(f"a {name} to verify MUST be passed in")
    if request.tag and not request.is_schnorr_sig:
        raise request_error("tag can only be used when the Schnorr signature option is set")
    digest = schnorr.tagged_hash(request.tag, request.msg) if request.tag else sha256(request.msg)
    point = b"\2" + request.pubkey if request.is_schnorr_sig else request.pubkey
    if not keys.is_valid_point(point):
        raise request_error(
            f"unable to parse pubkey: it is no {X_ONLY_SIZE + (not request.is_schnorr_sig)}-byte public key"
        )
    if request.is_schnorr_sig:
        return signer_pb2.VerifyMessageResp(valid=schnorr.verify(point, digest, request.signature))
    try:
        signature = bytes(wallycore.ec_sig_normalize(wallycore.ec_sig_from_der(request.signature)))
    except ValueError as error:
        raise request_error("failed to decode signature: it is not in DER") from error
    return signer_pb2.VerifyMessageResp(valid=keys.verify_once(point, digest, signature))
