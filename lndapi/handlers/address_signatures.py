"""Messages signed with the key of an on-chain address."""

from lndapi.calls import serve
from lndapi.node import HandlerContext
from lndapi.protos import walletkit_pb2 as kit


@serve("walletrpc.WalletKit.SignMessageWithAddr", reads="msg addr")
async def sign_message_with_addr(
    node: HandlerContext, request: kit.SignMessageWithAddrRequest
) -> kit.SignMessageWithAddrResponse:
    signed = await node.api.signwithaddress(address=request.addr, text=request.msg.hex(), is_hex=True)
    return kit.SignMessageWithAddrResponse(signature=signed["signature"])


@serve("walletrpc.WalletKit.VerifyMessageWithAddr", reads="msg signature addr")
async def verify_message_with_addr(
    node: HandlerContext, request: kit.VerifyMessageWithAddrRequest
) -> kit.VerifyMessageWithAddrResponse:
    found = await node.api.verifywithaddress(
        address=request.addr,
        text=request.msg.hex(),
        is_hex=True,
        signature=request.signature,
    )
    return kit.VerifyMessageWithAddrResponse(valid=found["valid"], pubkey=bytes.fromhex(found["public_key"]))
