"""Who is connected, and news of them."""

from collections.abc import AsyncIterator

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.node import Node
from lndapi.protos import lightning_pb2 as ln


@serve(
    "lnrpc.Lightning.ConnectPeer",
    reads="addr",
    hints={"perm": "the node reconnects to peers with channels", "timeout": "the node has its own"},
)
async def connect_peer(node: Node, request: ln.ConnectPeerRequest) -> ln.ConnectPeerResponse:
    if not request.addr.pubkey:
        raise wrong("addr: pubkey and host are needed")
    node_id = request.addr.pubkey
    if await is_connected(node, node_id):
        raise Failed(Code.ALREADY_EXISTS, f"already connected to peer: {node_id}@{request.addr.host}")
    await node.ask("connect", node_id=node_id, address=request.addr.host)
    return ln.ConnectPeerResponse(status=f"connection to {node_id} initiated")


@serve("lnrpc.Lightning.DisconnectPeer", reads="pub_key")
async def disconnect_peer(node: Node, request: ln.DisconnectPeerRequest) -> ln.DisconnectPeerResponse:
    await node.ask("disconnect", node_id=request.pub_key)
    return ln.DisconnectPeerResponse(status="disconnect initiated")


async def is_connected(node: Node, node_id: str) -> bool:
    return any(peer["node_id"] == node_id and peer["connected"] for peer in await node.ask("peers"))


@serve("lnrpc.Lightning.ListPeers", hints={"latest_error": "no errors are listed"})
async def list_peers(node: Node, _: ln.ListPeersRequest) -> ln.ListPeersResponse:
    return ln.ListPeersResponse(
        peers=tuple(
            ln.Peer(pub_key=peer["node_id"], address=peer["address"], sync_type=ln.Peer.ACTIVE_SYNC)
            for peer in await node.ask("peers")
            if peer["connected"]
        )
    )


@serve("lnrpc.Lightning.SubscribePeerEvents")
async def subscribe_peer_events(node: Node, _: ln.PeerEventSubscription) -> AsyncIterator[ln.PeerEvent]:
    async with node.news.listen("peer") as events:
        async for view in events:
            online = ln.PeerEvent.PEER_ONLINE if view["connected"] else ln.PeerEvent.PEER_OFFLINE
            yield ln.PeerEvent(pub_key=view["node_id"], type=online)
