"""Node info, state and version, signed messages, and block notifications."""

from collections import Counter
from collections.abc import AsyncIterator

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.features import feature_map
from lndapi.node import HandlerContext, now_s
from lndapi.protos import chainnotifier_pb2, version_pb2
from lndapi.protos import lightning_pb2 as ln
from node.crypto.signmessage import ZBASE32

# Clients compare it with the releases that they know. Our own name follows it.
VERSION = "0.21.2-beta"
# The subservers that we have, in part.
BUILD_TAGS = (
    "signrpc",
    "walletrpc",
    "chainrpc",
    "invoicesrpc",
    "routerrpc",
    "peersrpc",
    "watchtowerrpc",
    "wtclientrpc",
)
OPEN = ("normal", "shutting_down", "negotiating")  # until a closing transaction is broadcast


@serve("lnrpc.Lightning.GetInfo")
async def get_info(node: HandlerContext, _: ln.GetInfoRequest) -> ln.GetInfoResponse:
    info = await node.api.getinfo()
    phases, active = Counter(info.get("channels_by_phase")), info.get("channels_usable", 0)
    if not phases:  # an older backend does not tell
        channels = await node.api.channels()
        phases, active = Counter(view["phase"] for view in channels), sum(view["usable"] for view in channels)
    is_synced = info["chain_failure"] is None and info["chain_trouble"] is None
    return ln.GetInfoResponse(
        version=f"{VERSION} commit=lnnode-{info['version']}",
        commit_hash=f"lnnode-{info['version']}",
        identity_pubkey=info["node_id"],
        alias=info["alias"],
        color=info["color"],
        features=feature_map(int(info["features"], 16)),
        num_pending_channels=phases["funding_confirmed"],
        num_active_channels=active,
        num_inactive_channels=sum(phases[phase] for phase in OPEN) - active,
        num_peers=info["peers"],
        block_height=info["block_height"],
        block_hash=info["block_hash"],
        best_header_timestamp=int(now_s()) - info["block_age_s"],
        synced_to_chain=is_synced,
        wallet_synced=is_synced,
        graph_cache_status=ln.GRAPH_CACHE_STATUS_LOADED,
        synced_to_graph=info["graph"].get("synced", True),  # an older backend does not tell
        testnet=info["network"] in ("testnet", "testnet4"),
        chains=(ln.Chain(chain="bitcoin", network=info["network"]),),
        uris=tuple(f"{info['node_id']}@{address}" for address in info["addresses"]),
    )


@serve("lnrpc.Lightning.SignMessage", reads="msg single_hash")
async def sign_message(node: HandlerContext, request: ln.SignMessageRequest) -> ln.SignMessageResponse:
    if not request.msg:
        raise request_error("need a message to sign")
    signed = await node.api.signmessage(text=request.msg.hex(), is_hex=True, single_hash=request.single_hash)
    return ln.SignMessageResponse(signature=signed["signature"])


@serve("lnrpc.Lightning.VerifyMessage", reads="msg signature")
async def verify_message(node: HandlerContext, request: ln.VerifyMessageRequest) -> ln.VerifyMessageResponse:
    """Valid if the node that signed is in the graph, as in LND."""
    if not request.msg:
        raise request_error("need a message to verify")
    for at, letter in enumerate(request.signature):
        if letter not in ZBASE32:
            raise request_error(f"failed to decode signature: illegal z-base-32 data at input byte {at}")
    try:
        found = await node.api.verifymessage(text=request.msg.hex(), is_hex=True, signature=request.signature)
    except LndError as error:
        if error.code is GrpcCode.INVALID_ARGUMENT:
            return ln.VerifyMessageResponse()
        raise
    return ln.VerifyMessageResponse(valid=found["known"], pubkey=found["node_id"])


@serve("lnrpc.State.SubscribeState")
async def subscribe_state(
    node: HandlerContext, _: ln.SubscribeStateRequest
) -> AsyncIterator[ln.SubscribeStateResponse]:
    """There is no wallet to unlock, so the state never changes. It takes no macaroon, so it keeps no stream open."""
    await node.api.getinfo()
    yield ln.SubscribeStateResponse(state=ln.SERVER_ACTIVE)


@serve("lnrpc.State.GetState")
async def get_state(node: HandlerContext, _: ln.GetStateRequest) -> ln.GetStateResponse:
    await node.api.getinfo()
    return ln.GetStateResponse(state=ln.SERVER_ACTIVE)


@serve("verrpc.Versioner.GetVersion")
async def get_version(node: HandlerContext, request: version_pb2.VersionRequest) -> version_pb2.Version:
    info = await node.api.getinfo()
    number, _, stage = VERSION.partition("-")
    major, minor, patch = map(int, number.split("."))
    return version_pb2.Version(
        commit=f"lnnode-{info['version']}",
        version=VERSION,
        app_major=major,
        app_minor=minor,
        app_patch=patch,
        app_pre_release=stage,
        build_tags=BUILD_TAGS,
    )


@serve("lnrpc.Lightning.GetDebugInfo", refuses={"include_log": "the log is on the backend's host"})
async def get_debug_info(node: HandlerContext, _: ln.GetDebugInfoRequest) -> ln.GetDebugInfoResponse:
    """Only the implementation and version: configuration and log are for the operator alone."""
    info = await node.api.getinfo()
    return ln.GetDebugInfoResponse(config={"implementation": "lnnode", "version": info["version"]})


@serve("lnrpc.Lightning.GetRecoveryInfo")
async def get_recovery_info(node: HandlerContext, _: ln.GetRecoveryInfoRequest) -> ln.GetRecoveryInfoResponse:
    """Recovery is the wallet's rescan, for as long as it runs."""
    rescan = (await node.api.walletstatus())["rescan"]
    return ln.GetRecoveryInfoResponse(
        recovery_mode=bool(rescan), progress=rescan["percent"] / 100 if rescan else 0
    )


@serve("chainrpc.ChainNotifier.RegisterBlockEpochNtfn", reads="hash height")
async def register_block_epoch_ntfn(
    node: HandlerContext, request: chainnotifier_pb2.BlockEpoch
) -> AsyncIterator[chainnotifier_pb2.BlockEpoch]:
    """Every block after the one that the client names by both hash and height; otherwise, from the tip on."""
    async with node.news.listen("block") as events:
        last = request.hash[::-1].hex()
        if not (request.hash and request.height):
            info = await node.api.getinfo()
            last = info["block_hash"]
            yield chainnotifier_pb2.BlockEpoch(hash=bytes.fromhex(last)[::-1], height=info["block_height"])
            await anext(events)
        while True:
            while blocks := await node.api.blocks(after=last):
                for block in blocks:
                    last = block["hash"]
                    yield chainnotifier_pb2.BlockEpoch(hash=bytes.fromhex(last)[::-1], height=block["height"])
            await anext(events)
