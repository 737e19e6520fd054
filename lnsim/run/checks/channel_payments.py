"""Sends a payment through each channel that the node under test calls usable, whatever it says can be sent."""

import asyncio
import random
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from lnsim.process.api_client import calls
from lnsim.run.checks.afterwards import AMOUNT_MSAT, PATIENCE_S, SPARE, pay, refuses_peer
from lnsim.run.checks.invariants import USUAL_FEERATE_PER_KW
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.liveness import NAMED_BY
from lnsim.scenario.policies import ChannelEnd
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelDetails

MAX_CHANNELS = 50  # of more, so many are drawn
RETRY_S = 5.0
# An opener may keep the fee of a commitment with two HTLCs at twice the feerate (BOLT 2), and pays the anchors.
BUFFER_WEIGHT = 2 * (1_124 + 2 * 172)
ANCHORS_SAT = 660


class Direction(NamedTuple):
    channel_id: str
    payer: str
    payee: str


async def dead_channels(
    ledger: ExpectedBalances,
    opened: Mapping[tuple[str, str], ChannelEnd],
    simulated: frozenset[str],
    draw: random.Random,
) -> list[str]:
    """The usable channels that carry no payment, and that no alarm names.

    `simulated`: the peers that can be told which channel to pay over. The others are only paid.
    """
    hub = calls(ledger.nodes[HUB])
    usable = [
        channel
        for channel in await hub.channels()
        if channel["usable"] and channel["node_id"] in ledger.names
    ]
    if len(usable) > MAX_CHANNELS:
        usable = draw.sample(usable, MAX_CHANNELS)
    directions = [
        direction
        for channel in usable
        for details in await hub.channeldetails(channel_id=channel["channel_id"])
        for direction in funded_directions(details, ledger.names[channel["node_id"]])
        if direction.payer == HUB or direction.payer in simulated
        if not ((end := opened.get((direction.payer, direction.channel_id))) and refuses_peer(end.policy))
    ]
    failures = await _unpaid(ledger, directions)
    alarms = " ".join(alarm["text"] for alarm in await hub.alarms()) if failures else ""
    return [
        f"{HUB}: calls channel {channel_id[:8]} usable, and {payer} cannot pay {payee} over it: {reason}"
        for (channel_id, payer, payee), reason in failures.items()
        if channel_id[:NAMED_BY] not in alarms
    ]


def funded_directions(channel: ChannelDetails, peer: str) -> Iterator[Direction]:
    """The directions in which the balances and the agreed limits allow a payment."""
    feerate_per_kw = channel["commitment"]["feerate_per_kw"] if channel["commitment"] else 0
    buffer_msat = feerate_per_kw * BUFFER_WEIGHT + 1_000 * ANCHORS_SAT
    limits = {HUB: channel["local_limits"], peer: channel["remote_limits"]}
    free_msat = {
        HUB: channel["local_msat"] - 1_000 * limits[HUB]["reserve_sat"],
        peer: channel["remote_msat"] - 1_000 * limits[peer]["reserve_sat"],
    }
    opener = HUB if channel["is_opener"] else peer
    free_msat[opener] -= buffer_msat
    if free_msat[opener] < 0 and feerate_per_kw > USUAL_FEERATE_PER_KW:
        return  # BOLT 2 lets a fee spike block a depleted channel until the feerate falls
    for payer, payee in ((HUB, peer), (peer, HUB)):
        least_msat, most_msat = (
            limits[payer]["htlc_minimum_msat"],
            limits[payer]["max_htlc_value_in_flight_msat"],
        )
        if free_msat[payer] >= SPARE * AMOUNT_MSAT and least_msat <= AMOUNT_MSAT <= most_msat:
            yield Direction(channel["channel_id"], payer, payee)


async def _unpaid(ledger: ExpectedBalances, directions: list[Direction]) -> dict[Direction, str]:
    """Pay in each direction, and retry those that fail. Returns why the last attempts failed."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + PATIENCE_S
    while True:
        failures = {
            direction: reason
            for direction in directions
            if (reason := await pay(ledger, direction.payer, direction.payee, direction.channel_id))
        }
        if not failures or loop.time() > deadline_s:
            return failures
        directions = list(failures)
        await asyncio.sleep(RETRY_S)
