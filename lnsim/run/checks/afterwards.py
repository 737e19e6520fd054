"""Checks after the faults have ended: all nodes can pay each other, and payments leak no state."""

import asyncio
import random
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise, permutations
from typing import Any, NamedTuple

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.scenario.policies import ChannelEnd
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelInfo

AMOUNT_MSAT = 3_000_000  # an output of its own in the commitments of every kind of channel
SPARE = 2  # times as much has to be there: for fees, and for what an opener keeps back
MAX_PAIRS = 20  # all of five nodes; of more, so many are drawn
PAY_TIMEOUT_S = 30.0
END_TIMEOUT_S = 150.0  # a call of a simulated peer has no timeout of its own; the hub's is shorter
# for a payer to find a route: channels that failed during the faults are avoided for a while
PATIENCE_S = 90.0
RETRY_S = 1.0
MAX_HOP_FEE_MSAT = 6_000  # five such hops fit a payer's default limit of 1%
MAX_CLTV_DELTA = 288
INVOICE_EXPIRY_S = 3_600

Channels = Mapping[str, list[ChannelInfo]]  # by name of the node
REST_S = 2.0  # a payment ends for its payer before both ends of each channel have settled it
ROUNDS = 4  # the first one fills what is empty after a start
# Containers that may grow: history, and those that are bounded elsewhere.
HISTORY = frozenset(
    {
        "table invoices",
        "table payments",
        "table forwarded",
        "table not_forwarded",
        "table gone_htlcs",
        "PaymentSender._ended",  # the newest thousand
        "GraphLagTracker._samples",  # the newest 600, one for each second in which the graph changed
        "table seen_onions",
        "ReplayLog._entries",  # until the blocks at which their HTLCs expire
        "PeerStorageServer._blobs",  # one of each peer with channels, which has it kept when it comes to that
    }
)


class Rooms(NamedTuple):
    """The peers that each node has the liquidity to pay, by the kind of channel."""

    public: dict[str, set[str]]
    private: dict[str, set[str]]
    announced: set[str]  # the nodes whose invoices have no route hints


def within_policies(channels: Channels, opened: Mapping[tuple[str, str], ChannelEnd]) -> Channels:
    """The liquidity, without the directions whose policy rejects these payments."""
    barred = {key for key, end in opened.items() if refuses_peer(end.policy)}
    return {
        name: [each | {"spendable_msat": 0} if (name, each["channel_id"]) in barred else each for each in own]
        for name, own in channels.items()
    }


def refuses_peer(policy: Mapping[str, int]) -> bool:
    fee_msat = policy.get("base_msat", 0) + AMOUNT_MSAT * policy.get("ppm", 0) // 1_000_000
    return (
        bool(policy.get("disabled"))
        or policy.get("htlc_minimum_msat", 0) > AMOUNT_MSAT
        or policy.get("htlc_maximum_msat", SPARE * AMOUNT_MSAT) < SPARE * AMOUNT_MSAT
        or policy.get("cltv_delta", 0) > MAX_CLTV_DELTA
        or fee_msat > MAX_HOP_FEE_MSAT
    )


async def pay_all(ledger: ExpectedBalances, channels: Channels, draw: random.Random) -> list[str]:
    """Pay between all pairs that have the balance, one after another. Returns the failures with reasons."""
    rooms = _rooms(channels)
    reached = {name: _reached(name, rooms) for name in channels}
    pairs = [(payer, payee) for payer, payee in permutations(channels, 2) if payee in reached[payer]]
    if len(pairs) > MAX_PAIRS:
        pairs = draw.sample(pairs, MAX_PAIRS)
    violations = []
    for payer, payee in pairs:
        reason = await _until_paid(ledger, payer, payee)
        if reason:
            violations.append(f"{payer} can't pay {payee} any more: {reason}")
    return violations


async def _until_paid(ledger: ExpectedBalances, payer: str, payee: str) -> str:
    """Retry a payment, and return why it never settled. Empty if it did, or if its liquidity is used up."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + PATIENCE_S
    while reason := await pay(ledger, payer, payee):
        if not await _has_room(ledger, payer, payee):
            return ""
        if loop.time() > deadline_s:
            return reason
        await asyncio.sleep(RETRY_S)
    return ""


async def _has_room(ledger: ExpectedBalances, payer: str, payee: str) -> bool:
    """Whether a route has the liquidity now. True if a node does not answer."""
    try:
        channels = await asyncio.gather(*(calls(node).channels() for node in ledger.nodes.values()))
    except CallFailed:
        return True
    return can_pay(payer, payee, dict(zip(ledger.nodes, channels, strict=True)))


async def pay(
    ledger: ExpectedBalances,
    payer: str,
    payee: str,
    out_channel: str | None = None,
    *,
    cancels_unpaid: bool = False,
) -> str:
    """Make and record one payment.

    Returns why it failed, or an empty string. Raises CallFailed if it hangs.
    """
    first_hop: dict[str, Any] = {"out_channel": out_channel} if out_channel else {}  # other nodes lack it
    try:
        made = await calls(ledger.nodes[payee]).invoice(
            amount_msat=AMOUNT_MSAT, description="afterwards", expiry_s=INVOICE_EXPIRY_S
        )
        async with asyncio.timeout(END_TIMEOUT_S):
            paid = await calls(ledger.nodes[payer]).pay(
                bolt11=made["bolt11"], timeout_s=PAY_TIMEOUT_S, **first_hop
            )
    except TimeoutError as error:
        raise CallFailed(f"{payer}: a payment to {payee} has no end after {END_TIMEOUT_S:g} s") from error
    except CallFailed as failure:
        ledger.unknown(payer)
        return str(failure)
    is_settled = ledger.book(payer, payee, AMOUNT_MSAT, paid)
    if cancels_unpaid and not is_settled:
        await calls(ledger.nodes[payee]).cancel(made["payment_hash"])
    return "" if is_settled else f"payment {paid['payment_hash'][:8]}: {paid['reason']}"


def can_pay(payer: str, payee: str, channels: Channels) -> bool:
    """Whether there is a route with enough liquidity in each channel."""
    return payee in _reached(payer, _rooms(channels))


def _reached(payer: str, rooms: Rooms) -> set[str]:
    """All nodes that the payer can pay. A private channel is a route's first, or its last if an invoice names it."""
    reached = {payer, *rooms.private[payer]}
    todo = list(reached)
    while todo:
        new = [name for name in rooms.public[todo.pop()] if name not in reached]
        reached.update(new)
        todo += new
    hinted = {name for last in reached for name in rooms.private[last]} - rooms.announced
    return (reached | hinted) - {payer}


def _rooms(channels: Channels) -> Rooms:
    """Both ends must agree, since each has its own reserves."""
    ends: dict[str, list[tuple[str, ChannelInfo]]] = {}
    for name, own in channels.items():
        for channel in own:
            ends.setdefault(channel["channel_id"], []).append((name, channel))
    rooms = Rooms({name: set() for name in channels}, {name: set() for name in channels}, set())
    for both in ends.values():
        for (sender, here), (receiver, there) in permutations(both, 2):
            is_public = here.get("announce", True)
            if is_public and here.get("usable", True):
                rooms.announced.add(sender)
            if min(here["spendable_msat"], there["receivable_msat"]) >= SPARE * AMOUNT_MSAT:
                (rooms.public if is_public else rooms.private)[sender].add(receiver)
    return rooms


async def leaks(stage: Stage, ledger: ExpectedBalances, channels: Channels) -> list[str]:
    """The same few payments are made again and again, and whatever grows with each round is a leak.

    Returns them in words, or nothing if the stage cannot look into its processes.
    """
    peers = [name for name in channels if name != HUB and can_pay(name, HUB, channels)]
    pairs = [(HUB, name) for name in peers[:1] if can_pay(HUB, name, channels)]
    pairs += [(name, HUB) for name in peers[:1]]
    pairs += [pair for pair in permutations(peers[:2], 2) if can_pay(*pair, channels)]
    seen = [await stage.sizes()]
    if not (pairs and seen[0]):
        return []
    for _ in range(ROUNDS):
        for payer, payee in pairs:
            await pay(ledger, payer, payee, cancels_unpaid=True)  # an open invoice would look like a leak
        await asyncio.sleep(REST_S)
        seen.append(await stage.sizes())
    return list(_growing(seen))


def _growing(seen: Sequence[Counter[str]]) -> Iterator[str]:
    """The containers that grow by the same amount in every round."""
    for name in sorted(seen[-1].keys() - HISTORY):
        steps = {after[name] - before[name] for before, after in pairwise(seen[1:])}
        if len(steps) == 1 and (more := steps.pop()) > 0:
            yield f"hub: {name} grows by {more} with every few payments, and is {seen[-1][name]} long"
