"""Connecting and listing peers, peer events, and custom messages."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, NodeRefusedError, request_error
from lndapi.features import feature_map
from lndapi.node import NS, SAT, HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.errors import ErrorCode
from node.schema.peers import PeerDetails

KEY_SIZE = 33
CONNECT_S = 120  # LND's default
FIRST_TRY_S = 1.0  # for a permanent peer: enough to detect a malformed address
FIRST_CUSTOM_TYPE = 32_768


def checked_key(text: str) -> str:
    """Validate a public key in hex, and return it in lower case."""
    try:
        key = bytes.fromhex(text)
    except ValueError as error:
        raise request_error(f"the public key {text!r:.80} is not hex") from error
    if len(key) != KEY_SIZE:
        raise request_error(f"malformed public key: invalid length: {len(key)}")
    return key.hex()


@serve("lnrpc.Lightning.ConnectPeer", reads="addr perm timeout")
async def connect_peer(node: HandlerContext, request: ln.ConnectPeerRequest) -> ln.ConnectPeerResponse:
    if not request.HasField("addr"):
        raise request_error("need: lnc pubkeyhash@hostname")
    node_id, host = checked_key(request.addr.pubkey), request.addr.host
    if node_id == (await node.api.getinfo())["node_id"]:
        raise request_error("cannot make connection to self")
    for peer in await node.api.peers():
        if peer["node_id"] == node_id and peer["connected"]:
            raise request_error(f"already connected to peer: {node_id}@{peer['address']}")
    wait_s = FIRST_TRY_S if request.perm else min(request.timeout or CONNECT_S, CONNECT_S)
    try:
        await node.within(wait_s).connect(node_id=node_id, address=host, persistent=request.perm)
    except LndError as error:
        is_late = error.code is GrpcCode.DEADLINE_EXCEEDED
        if is_late and not request.perm:
            raise request_error(f"dial tcp {host}: i/o timeout") from error
        # the node goes on dialling a permanent peer
        if not (request.perm and (is_late or error.error_code == ErrorCode.REFUSED)):
            raise
    return ln.ConnectPeerResponse(status=f"connection to {node_id}@{host} initiated")


@serve("lnrpc.Lightning.DisconnectPeer", reads="pub_key")
async def disconnect_peer(
    node: HandlerContext, request: ln.DisconnectPeerRequest
) -> ln.DisconnectPeerResponse:
    try:
        await node.api.disconnect(node_id=request.pub_key)
    except NodeRefusedError as error:
        if error.error_code == ErrorCode.PEER_NOT_CONNECTED:
            raise request_error(
                f"unable to disconnect peer: peer {request.pub_key} is not connected"
            ) from error
        raise
    return ln.DisconnectPeerResponse(status="disconnect initiated")


async def is_connected(node: HandlerContext, node_id: str) -> bool:
    return any(peer["node_id"] == node_id and peer["connected"] for peer in await node.api.peers())


@serve("lnrpc.Lightning.ListPeers", reads="latest_error")
async def list_peers(node: HandlerContext, request: ln.ListPeersRequest) -> ln.ListPeersResponse:
    peers = await node.api.peerdetails()
    return ln.ListPeersResponse(peers=[_peer(each, latest_error=request.latest_error) for each in peers])


def _peer(view: PeerDetails, *, latest_error: bool) -> ln.Peer:
    errors = view["errors"][-1:] if latest_error else view["errors"]
    return ln.Peer(
        pub_key=view["node_id"],
        address=view["address"],
        sat_sent=view["sent_msat"] // SAT,
        sat_recv=view["received_msat"] // SAT,
        inbound=view["incoming"],
        bytes_sent=view["bytes_sent"],
        bytes_recv=view["bytes_received"],
        ping_time=-1 if view["ping_us"] is None else view["ping_us"],
        sync_type=ln.Peer.ACTIVE_SYNC,
        features=feature_map(int(view["features"] or "0", 16)),
        errors=[ln.TimestampedError(timestamp=int(each["time_s"]), error=each["text"]) for each in errors],
        flap_count=view["flaps"],
        last_flap_ns=int(view["flapped_s"] * NS),
    )


@serve("lnrpc.Lightning.SubscribePeerEvents")
async def subscribe_peer_events(
    node: HandlerContext, _: ln.PeerEventSubscription
) -> AsyncIterator[ln.PeerEvent]:
    async with node.news.listen("peer") as events:
        async for view in events:
            online = ln.PeerEvent.PEER_ONLINE if view["connected"] else ln.PeerEvent.PEER_OFFLINE
            yield ln.PeerEvent(pub_key=view["node_id"], type=online)


@serve("lnrpc.Lightning.SendCustomMessage", reads="peer type data")
async def send_custom_message(
    node: HandlerContext, request: ln.SendCustomMessageRequest
) -> ln.SendCustomMessageResponse:
    if len(request.peer) != KEY_SIZE:
        raise request_error(f"invalid vertex length of {len(request.peer)}, want {KEY_SIZE}")
    if request.type < FIRST_CUSTOM_TYPE:
        raise request_error(f"msg type: {request.type} not in custom range: <unknown> and not overridden")
    try:
        await node.api.sendmessage(
            node_id=request.peer.hex(), message_type=request.type, data=request.data.hex()
        )
    except NodeRefusedError as error:
        if error.error_code == ErrorCode.PEER_NOT_CONNECTED:
            raise LndError(GrpcCode.NOT_FOUND, "peer is not connected") from error
        raise
    return ln.SendCustomMessageResponse(status="message sent successfully")


@serve("lnrpc.Lightning.SubscribeCustomMessages")
async def subscribe_custom_messages(
    node: HandlerContext, _: ln.SubscribeCustomMessagesRequest
) -> AsyncIterator[ln.CustomMessage]:
    """Of odd types from peers with channels, and of even types from any peer."""
    async with aclosing(node.api.messages(even_types=True)) as messages:
        async for each in messages:
            if "missed" in each:
                if each["missed"]:
                    raise LndError(
                        GrpcCode.UNAVAILABLE, f"{each['missed']} messages were dropped; subscribe again"
                    )
            else:
                peer, data = bytes.fromhex(each["node_id"]), bytes.fromhex(each["data"])
                yield ln.CustomMessage(peer=peer, type=each["message_type"], data=data)
    raise LndError(GrpcCode.UNAVAILABLE, "the node is stopping; subscribe again soon")
