"""Mines blocks at the end of a run, until every force close is fully resolved."""

import asyncio
import contextlib
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

from lnsim.peers.foreign.node import ExternalNodeAdapter
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.balances import MAX_LEFT_SAT
from lnsim.run.checks.claim_reorgs import ClaimReorger, Views
from lnsim.scenario.stage import StageChain
from node.schema.channels import ChannelInfo, PendingHtlc
from node.schema.closing import ForceCloseInfo

MAX_BLOCKS = 800  # held HTLCs expire after 170, those that forward them 80 later; 100 bury the last spend
BLOCK_TIMEOUT_S = 10.0  # for everybody to be connected, and to have seen the last block
AT_ONCE = 3  # blocks: nodes reckon with 12 from a transaction's publication to its confirmation
LEAP = 12  # blocks at once, while nodes only wait for confirmations
CALM_BLOCKS = 40  # that an HTLC of an open channel has left after a leap: more than any deadline of a node
WAITS_FOR_BLOCK = "waits for block "  # a claim, in the words of `closes`
PACE_S = 0.1  # in which claims go out, and failures upstream
POLL_S = 0.05
BURIED_BLOCKS = 100  # BOLT 5: no reorganisation is expected to reach that deep
TOO_SMALL = "not worth its fee now"  # a claim, in the words of `closes`
RELAYED_PER_KW = 253  # what any mempool has asks for as much
DECISION_TIMEOUT_S = 90.0  # more than a payee waits for the parts of a payment
PAYEE = "our decision"  # what an HTLC waits for, in the words of `htlcs`


class LiveChannelsView:
    """A node, without its channels whose funding was double-spent: no block opens or closes those."""

    def __init__(self, node: CallableNode, unfunded: Collection[str]) -> None:
        self._node = node
        self._unfunded = unfunded

    async def call(self, name: str, **arguments: Any) -> Any:
        answer = await self._node.call(name, **arguments)
        if name == "closes":
            return answer | {"closes": self._without(answer["closes"])}
        return self._without(answer) if name == "channels" else answer

    def _without(self, views: Sequence[ChannelInfo | ForceCloseInfo]) -> list[ChannelInfo | ForceCloseInfo]:
        return [each for each in views if each["channel_id"] not in self._unfunded]


async def mine_until_resolved(
    nodes: Mapping[str, CallableNode],
    chain: StageChain,
    forced: Collection[str],
    full_per_kw: int | None = None,
    reorgs: ClaimReorger | None = None,
) -> None:
    """Mine a few blocks at a time, so that no online node misses a deadline. `forced` may grow meanwhile.

    `full_per_kw` is the minimum feerate of blocks. Claims of small HTLCs cannot pay it, so it is lifted once
    nothing else is left.
    """
    ours = {name: node for name, node in nodes.items() if not isinstance(node, ExternalNodeAdapter)}
    height = mined = 0
    while mined < MAX_BLOCKS:
        left = await _left(ours, forced) if forced else None
        if left is not None and all(_is_dust(close) for close in left):
            return
        if left is not None and full_per_kw and all(_waits(close, full_per_kw, height) for close in left):
            await chain.fill_blocks(RELAYED_PER_KW)
            full_per_kw = None
        htlcs = await _payees_decide(ours, forced)  # each time: a part may have been held up until now
        blocks = AT_ONCE
        if height and left and htlcs is not None and len(ours) == len(nodes):
            blocks = max(AT_ONCE, _idle_blocks(left, htlcs, height))
        height = await _mine(nodes, chain, forced, blocks)
        mined += blocks
        if reorgs is not None and left and blocks == AT_ONCE:
            height = await reorgs.undo(left, partial(_left, ours, forced), blocks, height)
    told = "; ".join(dict.fromkeys(map(_unsettled, left or ()))) or "a node has not seen the close"
    raise CallFailed(f"channels that ended by force are not settled after {MAX_BLOCKS} blocks: {told}")


def _idle_blocks(closes: Views, htlcs: Sequence[PendingHtlc], height: int) -> int:
    """How many blocks can come before a claim is due or an HTLC nears its expiry; at most a leap."""
    closed = {close["channel_id"] for close in closes}
    rooms: list[int] = [
        htlc["blocks_left"] - CALM_BLOCKS for htlc in htlcs if htlc["channel_id"] not in closed
    ]
    for close in closes:
        if close["depth"] <= AT_ONCE:  # the other end may not have derived its claims yet
            return 0
        for claim in close["claims"]:
            if claim["state"].startswith(WAITS_FOR_BLOCK):
                rooms.append(int(claim["state"].removeprefix(WAITS_FOR_BLOCK)) - 1 - height)
            elif claim["state"] != TOO_SMALL:
                return 0
    return min([LEAP, *rooms])


def _unsettled(close: ForceCloseInfo) -> str:
    claims = ", ".join(dict.fromkeys(f"{claim['what']} {claim['state']}" for claim in close["claims"]))
    return f"{close['channel_id'][:8]}, {close['commitment']} commitment at depth {close['depth']}: {claims or 'no claims'}"


async def wait_for_others(
    nodes: Mapping[str, CallableNode], chain: StageChain, first_block: int, forced: Collection[str]
) -> None:
    """Mine until other implementations have swept their outputs too, which only the chain shows."""
    for _ in range(0, MAX_BLOCKS, AT_ONCE):
        left_sat = (await chain.force_close_outputs(first_block, await chain.height())).left_sat
        if all(sat <= MAX_LEFT_SAT for sat in left_sat):
            return
        await _mine(nodes, chain, forced)


async def _mine(
    nodes: Mapping[str, CallableNode], chain: StageChain, forced: Collection[str], blocks: int = AT_ONCE
) -> int:
    """Mine the next blocks, and give every node time to act on them."""
    height = await chain.mine(blocks)
    with contextlib.suppress(CallFailed):  # what can't be had without blocks, as the depth of a new channel
        await wait_until(lambda: _follow(nodes, height, forced), BLOCK_TIMEOUT_S, "block seen", POLL_S)
    await asyncio.sleep(PACE_S)
    return height


async def _payees_decide(
    nodes: Mapping[str, CallableNode], forced: Collection[str]
) -> Sequence[PendingHtlc] | None:
    """Wait for payees to resolve incomplete MPP sets, before mining goes on.

    They wait a minute for missing parts, in which hundreds of blocks would expire the HTLCs. Returns the
    HTLCs that are still pending, or None if a payee has not decided in time.
    """
    htlcs: list[PendingHtlc] = []

    async def decided() -> bool:
        try:
            answers = await asyncio.gather(*(calls(node).htlcs() for node in nodes.values()))
        except CallFailed:
            return False
        htlcs[:] = (htlc for answer in answers for htlc in answer["htlcs"])
        return all(htlc["channel_id"] in forced for htlc in htlcs if htlc["waits_for"].startswith(PAYEE))

    try:
        await wait_until(decided, DECISION_TIMEOUT_S, "payees have decided", POLL_S)
    except CallFailed:  # the balance checks will report it
        return None
    return htlcs


async def _left(nodes: Mapping[str, CallableNode], forced: Collection[str]) -> Views | None:
    """The unresolved force closes. None if a node has not seen a close yet, or does not answer.

    A node forgets a channel once it is fully resolved, but keeps uneconomical outputs until fees fall.
    """
    try:
        answers = await asyncio.gather(*(calls(node).closes() for node in nodes.values()))
        known = await asyncio.gather(*(calls(node).channels() for node in nodes.values()))
    except CallFailed:
        return None
    closes = [close for answer in answers for close in answer["closes"]]
    idle = {c["channel_id"] for own in known for c in own} - {close["channel_id"] for close in closes}
    return closes if idle.isdisjoint(forced) else None


def _is_dust(close: ForceCloseInfo) -> bool:
    """Whether a buried close has only uneconomical outputs left."""
    claims = close["claims"]
    return close["depth"] > BURIED_BLOCKS and bool(claims) and all(c["state"] == TOO_SMALL for c in claims)


def _waits(close: ForceCloseInfo, full_per_kw: int, height: int) -> bool:
    """Whether no remaining claim can confirm at this minimum feerate: it pays less, or a conflicting spend does."""
    claims = close["claims"]
    return (
        close["depth"] > BURIED_BLOCKS
        and bool(claims)
        and all(
            c["state"] == TOO_SMALL
            or (c["feerate_per_kw"] or full_per_kw) < full_per_kw
            or (c["deadline_height"] or height) + BURIED_BLOCKS < height
            for c in claims
        )
    )


async def _follow(nodes: Mapping[str, CallableNode], height: int, forced: Collection[str]) -> bool:
    try:
        infos = await asyncio.gather(*(calls(node).getinfo() for node in nodes.values()))
        answers = await asyncio.gather(*(calls(node).channels() for node in nodes.values()))
    except CallFailed:
        return False
    there = all(c["usable"] for own in answers for c in own if c["channel_id"] not in forced)
    return there and all(info["block_height"] >= height for info in infos)
