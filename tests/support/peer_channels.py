"""Channels and payments between our cluster and a real peer."""

from waiting import until

FEES = {"base_msat": 1_000, "ppm": 0, "cltv_delta": 80}


async def opened_by_peer(chain, node, peer, sat=1_000_000, push_msat=300_000_000, **options):
    """A channel that the peer opens to us through a frontend; usable at both ends."""
    await peer.connect(node.node_id, node.host, node.port)
    await peer.open_channel(node.node_id, sat, push_msat, **options)
    await chain.mine(6, peer, node)
    await peer.wait_channel_ready(node.node_id)
    return await node.channel_with(peer.node_id)


async def opened_by_us(chain, node, peer, sat=1_000_000, push_msat=300_000_000, **options):
    """A channel that we open, over a connection that a frontend makes."""
    await node.connect_to(peer)
    await node.open(node_id=peer.node_id, funding_sat=sat, push_msat=push_msat, **options)
    await chain.mine(6, peer, node)
    await peer.wait_channel_ready(node.node_id)
    return await node.channel_with(peer.node_id)


async def pays(node, bolt11, **options):
    paid = await node.pay(bolt11=bolt11, **options)
    assert paid["status"] == "settled", paid
    return paid


async def knows(peer, channels):
    """A peer's graph, once it has this many channels with the terms of both sides."""

    async def complete():
        graph = await peer.graph()
        known = [c for c in graph["channels"] if c["one_to_two"] and c["two_to_one"]]
        return graph if len(known) >= channels else None

    return await until(complete, 30, f"{peer.name}: {channels} channels by gossip")
