"""The node as a whole, and its word."""

from collections.abc import AsyncIterator

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.node import Node, now_s
from lndapi.protos import chainnotifier_pb2, version_pb2
from lndapi.protos import lightning_pb2 as ln

# Clients compare it with the releases that they know; what this is stands behind it.
VERSION = "0.21.2-beta"
COLOR = "#000000"


@serve("lnrpc.Lightning.GetInfo")
async def get_info(node: Node, _: ln.GetInfoRequest) -> ln.GetInfoResponse:
    info, channels = await node.ask("getinfo"), await node.ask("channels")
    phases = [view["phase"] for view in channels]
    active = sum(view["usable"] for view in channels)
    return ln.GetInfoResponse(
        version=f"{VERSION} commit=lnnode-{info['version']}",
        commit_hash=f"lnnode-{info['version']}",
        identity_pubkey=info["node_id"],
        alias=info["alias"],
        color=COLOR,
        num_pending_channels=sum(phase not in ("normal", "closed", "forgotten") for phase in phases),
        num_active_channels=active,
        num_inactive_channels=phases.count("normal") - active,
        num_peers=info["peers"],
        block_height=info["block_height"],
        block_hash=info["block_hash"],
        best_header_timestamp=int(now_s()) - info["block_age_s"],
        synced_to_chain=info["chain_failure"] is None and info["chain_trouble"] is None,
        synced_to_graph=True,
        testnet=info["network"] in ("testnet", "testnet4"),
        chains=(ln.Chain(chain="bitcoin", network=info["network"]),),
        uris=tuple(f"{info['node_id']}@{address}" for address in info["addresses"]),
    )


@serve("lnrpc.Lightning.SignMessage", reads="msg")
async def sign_message(node: Node, request: ln.SignMessageRequest) -> ln.SignMessageResponse:
    signed = await node.ask("signmessage", text=_text(request.msg))
    return ln.SignMessageResponse(signature=signed["signature"])


@serve("lnrpc.Lightning.VerifyMessage", reads="msg signature")
async def verify_message(node: Node, request: ln.VerifyMessageRequest) -> ln.VerifyMessageResponse:
    """Good if the node that signed is in the graph, as LND has it."""
    try:
        found = await node.ask("verifymessage", text=_text(request.msg), signature=request.signature)
    except Failed as error:
        if error.code is Code.INVALID_ARGUMENT:
            return ln.VerifyMessageResponse()
        raise
    return ln.VerifyMessageResponse(valid=found["known"], pubkey=found["node_id"])


def _text(message: bytes) -> str:
    try:
        return message.decode()
    except UnicodeDecodeError as error:
        raise wrong("msg: only text is signed here") from error


@serve("lnrpc.State.GetState")
async def get_state(node: Node, _: ln.GetStateRequest) -> ln.GetStateResponse:
    await node.ask("getinfo")
    return ln.GetStateResponse(state=ln.SERVER_ACTIVE)


@serve("verrpc.Versioner.GetVersion")
async def get_version(node: Node, request: version_pb2.VersionRequest) -> version_pb2.Version:
    info = await node.ask("getinfo")
    number, _, stage = VERSION.partition("-")
    major, minor, patch = map(int, number.split("."))
    return version_pb2.Version(
        commit=f"lnnode-{info['version']}",
        version=VERSION,
        app_major=major,
        app_minor=minor,
        app_patch=patch,
        app_pre_release=stage,
    )


@serve("lnrpc.Lightning.GetDebugInfo")
async def get_debug_info(node: Node, _: ln.GetDebugInfoRequest) -> ln.GetDebugInfoResponse:
    """What this is; configuration and log are the operator's alone."""
    info = await node.ask("getinfo")
    return ln.GetDebugInfoResponse(config={"implementation": "lnnode", "version": info["version"]})


@serve("chainrpc.ChainNotifier.RegisterBlockEpochNtfn")
async def register_block_epoch_ntfn(
    node: Node, _: chainnotifier_pb2.BlockEpoch
) -> AsyncIterator[chainnotifier_pb2.BlockEpoch]:
    """The last block, and each that comes."""
    async with node.news.listen("block") as events:
        yield await _tip(node)
        async for _event in events:
            yield await _tip(node)


async def _tip(node: Node) -> chainnotifier_pb2.BlockEpoch:
    info = await node.ask("getinfo")
    return chainnotifier_pb2.BlockEpoch(
        hash=bytes.fromhex(info["block_hash"])[::-1], height=info["block_height"]
    )
