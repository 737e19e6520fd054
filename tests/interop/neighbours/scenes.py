"""What every story begins with or ends in: channels that are usable at both ends, payments that settle."""

import asyncio
import contextlib
from collections.abc import Sequence

import pytest
from bitcoin import COINS, Bitcoin
from chain_rpc import RpcFailed
from cluster_node import ClusterNode
from neighbour import Neighbour
from waiting import until

from node.bitcoin.block import serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut

CHANNEL_SAT = 1_000_000
PUSH_MSAT = 400_000_000
MEET_S = 90
OPEN_S = 120
CLOSE_S = 600  # hundreds of blocks after a force close
GRAPH_S = 180  # Core Lightning and LND tell others of channels in batches
REST_S = 90
ANYONES, DUST_SAT = bytes.fromhex("51024e73"), 240  # the output that takes most memory for its size
OUTPUTS, BIG_FEE_SAT = 7_000, 3_000_000  # 91 kvB at 33 sat/vB


async def meet(node: ClusterNode, friend: Neighbour) -> None:
    """Connected, whoever dials."""
    if not await friend.connected(node.node_id):
        await node.connect_to(friend)
        await until(lambda: friend.connected(node.node_id), MEET_S, f"{friend.name} is connected")


async def open_channel(
    chain: Bitcoin,
    node: ClusterNode,
    friend: Neighbour,
    *,
    by_us: bool,
    kind: str = "anchors",
    announce: bool = True,
    sat: int = CHANNEL_SAT,
) -> dict:
    """A channel usable at both ends, as our node shows it."""
    await meet(node, friend)
    before = {channel["channel_id"] for channel in await node.channels(node_id=friend.node_id)}
    open_before = sum(c.usable for c in await friend.channels() if c.node_id == node.node_id)
    terms = {"push_msat": PUSH_MSAT, "announce": announce}
    if by_us:
        await node.open(node_id=friend.node_id, funding_sat=sat, channel_type=kind, **terms)
    else:
        await friend.open_channel(node.node_id, sat, kind=kind, **terms)
    await chain.mempool()
    await chain.mine(friend.confirmations, node, friend)

    async def usable() -> dict | None:
        ours = [c for c in await node.channels(node_id=friend.node_id) if c["channel_id"] not in before]
        theirs = [c for c in await friend.channels() if c.node_id == node.node_id and c.usable]
        both = len(theirs) > open_before
        return ours[0] if ours and ours[0]["usable"] and both else None

    try:
        return await until(usable, OPEN_S, f"a {kind} channel with {friend.name}")
    except TimeoutError as late:
        late.add_note(await seen_by_both(node, friend))
        raise


async def attach(chain: Bitcoin, node: ClusterNode, other: ClusterNode, sat: int = 3_000_000) -> None:
    """A public channel between two nodes of ours."""
    await node.connect(node_id=other.node_id, address=f"{other.host}:{other.port}")
    await node.open(node_id=other.node_id, funding_sat=sat, push_msat=sat * 500)
    await chain.mempool()
    await chain.mine(6, node, other)
    await asyncio.gather(node.channel_with(other.node_id), other.channel_with(node.node_id))


async def pays(node: ClusterNode, bolt11: str, **options: object) -> dict:
    paid = await node.pay(bolt11=bolt11, **options)
    assert paid["status"] == "settled", paid
    return paid


async def seen_by_both(node: ClusterNode, friend: Neighbour) -> str:
    return f"ours: {await node.channels(node_id=friend.node_id)}\ntheirs: {await friend.channels()}"


async def pay_both_ways(node: ClusterNode, friend: Neighbour, amount_msat: int = 10_000_000) -> None:
    await pays(node, await friend.invoice(amount_msat))
    invoice = await node.invoice(amount_msat=amount_msat)
    await friend.pay(invoice["bolt11"])
    received = await node.received(payment_hash=invoice["payment_hash"])
    assert received["received_msat"] == amount_msat


async def closed(chain: Bitcoin, node: ClusterNode, friend: Neighbour, left: int = 0, step: int = 1) -> None:
    """Blocks, so many at a time, until both sides have no more open channels than are left."""

    async def gone() -> bool:
        theirs = [c for c in await friend.channels() if c.node_id == node.node_id and c.usable]
        return len(theirs) == left and len(await node.channels(node_id=friend.node_id)) == left

    try:
        await chain.mine_until(gone, CLOSE_S, "the channel is closed", node, friend, step=step)
    except TimeoutError as late:
        late.add_note(await seen_by_both(node, friend))
        raise


async def at_rest(node: ClusterNode) -> None:
    """No HTLC is left on any channel."""

    async def empty() -> bool:
        channels = await node.channels()
        return all(c["usable"] and not c["offered"] and not c["received"] for c in channels)

    try:
        await until(empty, REST_S, f"{node.name} is at rest")
    except TimeoutError as late:
        late.add_note(str(await node.channels()))
        raise


async def all_know(friend: Neighbour, nodes: Sequence[ClusterNode], channels: int) -> None:
    """So many public channels, with both sides' terms, are in everyone's graph."""

    async def complete() -> bool:
        graphs = [(await node.graph())["channels"] for node in nodes]
        ours = all(sum(all(c["updates"]) for c in graph) >= channels for graph in graphs)
        return ours and await friend.graph_size() >= 2 * channels

    await until(complete, GRAPH_S, f"{channels} channels in everyone's graph")


async def reconnect(node: ClusterNode, friend: Neighbour) -> None:
    """The friend hangs up; whoever dials, all channels go on."""
    before = await session_of(node, friend)
    await friend.disconnect(node.node_id)

    async def again() -> bool:
        return await session_of(node, friend) not in (None, before) and await is_usable(node, friend)

    await until(again, 60, "connected again, all channels usable")


async def is_usable(node: ClusterNode, friend: Neighbour) -> bool:
    ours = await node.channels(node_id=friend.node_id)
    theirs = [c for c in await friend.channels() if c.node_id == node.node_id and c.usable]
    return len(theirs) == sum(c["usable"] for c in ours) > 0


async def session_of(node: ClusterNode, friend: Neighbour) -> str | None:
    return next(p["session"] for p in await node.peers() if p["node_id"] == friend.node_id)


async def fill(chain: Bitcoin) -> None:
    """Big transactions, until it refuses the cheap ones."""
    if not chain.bitcoind:
        await chain.rpc.call("setmempoolminfee", "0.00034")
        return
    await chain.pay(*[await chain.rpc.call("getnewaddress", "", "bech32") for _ in range(2 * COINS)])
    for coin in await chain.rpc.call("listunspent", 1):
        spent = TxIn(bytes.fromhex(coin["txid"])[::-1], coin["vout"])
        outputs = [TxOut(DUST_SAT, ANYONES)] * OUTPUTS
        outputs.append(TxOut(round(coin["amount"] * 1e8) - OUTPUTS * DUST_SAT - BIG_FEE_SAT, ANYONES))
        bare = serialize_transaction(2, [spent], outputs, 0)
        signed = await chain.rpc.call("signrawtransactionwithwallet", bare.hex())
        with contextlib.suppress(RpcFailed):  # "mempool full"
            await chain.rpc.call("sendrawtransaction", signed["hex"])
            continue
        return
    pytest.fail("it takes them all")
