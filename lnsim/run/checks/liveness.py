"""Once the faults have stopped, everything at the node under test finishes in time, or an alarm names it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import NamedTuple

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.checks.afterwards import AMOUNT_MSAT, can_pay
from lnsim.run.checks.balances import is_splicing
from lnsim.run.checks.ledger import MAX_ASKED, ExpectedBalances
from lnsim.scenario.model import OURS
from lnsim.scenario.stage import Stage, chain_of
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelInfo
from node.schema.graph import GraphPolicy

LIVENESS = "everything has finished or has an alarm"
PATIENCE_S = 90.0  # among sound peers nothing has a reason to wait
HABIT_PATIENCE_S = 35 * 60.0  # the latest alarm that a peer's habit can cause, and some reconnections
FIRST_PAUSE_S, MAX_PAUSE_S = 1.0, 30.0
FETCH_TIMEOUT_S = 12.0  # three tries
MAX_OBSERVERS, MAX_PUBLIC = 3, 10  # peers whose graphs are asked, and channels that they are asked for
ANNOUNCE_DEPTH = 6
NAMED_BY = 16  # hex digits of an id
CLOSED_PHASES = ("closing", "force_closed", "closed")  # what is left needs only blocks


class UnfinishedOperation(NamedTuple):
    id: str
    text: str


async def unfinished(
    stage: Stage, ledger: ExpectedBalances, patience_s: float, *, mines: bool = False
) -> list[str]:
    """The operations that are unfinished and have no alarm after `patience_s`. `mines`: confirm fundings."""
    if stage.hub is None:
        return []
    loop, pause_s = asyncio.get_running_loop(), FIRST_PAUSE_S
    deadline_s = loop.time() + patience_s
    while True:
        try:
            found = await _without_alarm(stage, ledger, mines=mines)
        except CallFailed as failure:
            found = [f"it cannot be asked: {failure}"]
        if not found or loop.time() >= deadline_s:
            return [f"{HUB}: no alarm after {patience_s:g} s, and {each}" for each in found]
        await asyncio.sleep(pause_s)
        pause_s = min(MAX_PAUSE_S, 1.5 * pause_s)


async def _without_alarm(stage: Stage, ledger: ExpectedBalances, *, mines: bool) -> list[str]:
    hub = ledger.nodes[HUB]
    known = (each for each in await calls(hub).channels() if each["node_id"] in ledger.names)
    # a funding that was double-spent is waited for in blocks, of which a run has too few
    channels = [each for each in known if each["channel_id"] not in ledger.unfunded]
    if mines and any(map(_needs_blocks, channels)):
        await chain_of(stage).mine(1)
        return ["a funding is not deep enough"]
    live = (each for each in channels if each["phase"] not in CLOSED_PHASES)
    found = [_channel(each) for each in live if not each["usable"] or is_splicing(each)]
    for more in (
        _payments(ledger),
        _orders(ledger),
        _public(stage, ledger, channels),
        _offers(stage, ledger),
    ):
        found += [each async for each in more]
    if not found:
        return []
    said = " ".join(each["text"] for each in await calls(hub).alarms())
    if len(found) > 1:  # beyond a few of one kind, an alarm refers to this list
        said += " ".join(each["id"] for each in await calls(hub).waits(overdue=True))
    return [each.text for each in found if each.id[:NAMED_BY] not in said]


def _needs_blocks(channel: ChannelInfo) -> bool:
    is_open = channel["phase"] in ("funding_confirmed", "normal")
    return is_open and (
        channel["state"].startswith("opening")
        or any(each["state"] != "signing" and each["depth"] < ANNOUNCE_DEPTH for each in channel["splices"])
        or (channel["announce"] and channel["depth"] < ANNOUNCE_DEPTH)
    )


def _channel(channel: ChannelInfo) -> UnfinishedOperation:
    state = f"{channel['phase']}, link {channel['link']}, depth {channel['depth']}"
    what = "has an unfinished splice" if is_splicing(channel) else "is neither usable nor closed"
    return UnfinishedOperation(channel["channel_id"], f"channel {channel['channel_id'][:8]} {what}: {state}")


async def _payments(ledger: ExpectedBalances) -> AsyncIterator[UnfinishedOperation]:
    hub = ledger.nodes[HUB]
    # one that a restored database has in flight may stay so for good, and its alarm takes longer than a run
    if ledger.recoverable_msat is None and (await calls(hub).getinfo())["sent"]["pending"]:
        for payment in await calls(hub).payments(count=MAX_ASKED):
            if payment["status"] not in ("settled", "failed"):
                yield UnfinishedOperation(
                    payment["payment_hash"], f"payment {payment['payment_hash'][:8]} is not final"
                )


async def _orders(ledger: ExpectedBalances) -> AsyncIterator[UnfinishedOperation]:
    """The unfinished LSP orders.

    Those awaiting payment do not count, nor does a usable, unpaid JIT channel.
    """
    hub = ledger.nodes[HUB]
    if orders := await calls(hub).lsp_orders(state="opened"):
        usable = {each["channel_id"] for each in await calls(hub).channels() if each["usable"]}
        for order in orders:
            if order["protocol"] == "lsps1" or order["channel_id"] not in usable:
                yield UnfinishedOperation(order["order_id"], f"order {order['order_id']} is not final")


async def _public(
    stage: Stage, ledger: ExpectedBalances, channels: list[ChannelInfo]
) -> AsyncIterator[UnfinishedOperation]:
    """Payers can route over the node's public channels only if they have both directions in their graphs."""
    ours = simulated_peers(stage)
    usable = [each for each in channels if each["usable"] and ledger.names[each["node_id"]] in ours]
    public = [each for each in usable if each["announce"] and each["depth"] >= ANNOUNCE_DEPTH]
    # with a background graph, a peer does not receive all gossip
    peers = (
        [] if stage.scenario.topology.graph else sorted({ledger.names[each["node_id"]] for each in usable})
    )
    for channel in sorted(public, key=lambda each: int(each["depth"]))[:MAX_PUBLIC]:
        for name in (HUB, *peers[:MAX_OBSERVERS]):
            policies: list[GraphPolicy | None] = [None]
            with suppress(CallFailed):
                known = await calls(ledger.nodes[name]).graphchannel(
                    short_channel_id=channel["short_channel_id"] or ""
                )
                policies = known["terms"]
            if None in policies:
                yield UnfinishedOperation(
                    channel["channel_id"],
                    f"{name} cannot route over public channel {channel['channel_id'][:8]}",
                )
                break


async def _offers(stage: Stage, ledger: ExpectedBalances) -> AsyncIterator[UnfinishedOperation]:
    """The hub's offers for which no invoice can be fetched, by the least persistent peer that has the balance."""
    if HUB not in ledger.offers.values():
        return
    channels = {name: await calls(node).channels() for name, node in ledger.nodes.items()}
    payers = [name for name in simulated_peers(stage) if can_pay(name, HUB, channels)]
    for payer in sorted(payers, key=lambda name: name not in ledger.first_path_payers)[:1]:
        for offer in await calls(ledger.nodes[HUB]).offers():
            if offer["state"] != "active" or offer["offer_id"] not in ledger.offers:
                continue
            try:
                await calls(ledger.nodes[payer]).fetchinvoice(
                    offer=offer["bolt12"], amount_msat=AMOUNT_MSAT, timeout_s=FETCH_TIMEOUT_S
                )
            except CallFailed as failure:
                yield UnfinishedOperation(
                    offer["offer_id"], f"offer {offer['offer_id'][:8]} cannot be paid: {failure}"
                )


def simulated_peers(stage: Stage) -> list[str]:
    groups = (each for each in stage.groups.values() if each.spec.implementation == OURS)
    return [node.name for group in groups for node in group.nodes]
