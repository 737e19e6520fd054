"""Snapshots of every node's channel and wallet balances, and the checks that must hold between two."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NotRequired, cast

from msgspec import Struct

from lnsim.chain.close_outputs import ForceCloseOutputs
from lnsim.peers.foreign.node import OTHER
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.scenario.stage import StageChain
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelInfo

QUIET_TIMEOUT_S = 90.0  # more than a payee waits for the parts of a payment whose payer was killed
POLL_S = 0.2
MAX_NAMED = 4  # ends of channels in one violation
PHASE_OPEN = "normal"
PHASE_CLOSING = "closing"  # the closing transaction is out, or on its way
PHASE_FORCED = "force_closed"  # by a force close or a breach
PHASE_CLOSED = "closed"  # and deep enough
MAX_REORG = 100  # that a scenario may ask for: blocks from before the run may hold others after it
MAX_ROUNDING_MSAT = 2_000  # of a channel that closes: whole satoshis go to each side's wallet

# The largest output that may stay unclaimed: a claim costs up to 2,800 sat, and at most half of the value.
MAX_LEFT_SAT = 5_600

ENDING = (PHASE_CLOSING, PHASE_FORCED)

Channels = dict[str, list[ChannelInfo]]  # by name of the node


class ForeignChannel(ChannelInfo):
    """A channel of another implementation, whose balances are exact only to `within_msat`."""

    within_msat: NotRequired[int]


class BalanceSnapshot(Struct, frozen=True):
    """All balances while nothing is in flight. `wallets_msat` is empty if no wallet can be queried."""

    channels: Channels
    wallets_msat: dict[str, int]
    fees_sat: int = 0  # of all transactions in blocks that the run may have changed
    remains: ForceCloseOutputs = ForceCloseOutputs()  # of commitments in these blocks
    complaints: tuple[str, ...] = ()

    @property
    def left_sat(self) -> int:
        return sum(self.remains.left_sat)

    def wealth_msat(self, name: str) -> int:
        """A node's wallet balance, plus its local balance in open channels."""
        in_channels_msat = sum(int(c["local_msat"]) for c in self.channels[name] if _is_open(c))
        return self.wallets_msat.get(name, 0) + in_channels_msat

    def tolerance_msat(self, name: str) -> int:
        """How far `wealth_msat` may be off."""
        return sum(_within_msat(c) for c in self.channels[name] if _is_open(c))


async def read(
    nodes: Mapping[str, CallableNode], chain: StageChain | None, ledger: ExpectedBalances
) -> BalanceSnapshot:
    """Wait (bounded) until no HTLC is left and all channels but those that the run closed are usable, then read.

    Channels with peers that cannot be queried are left out: misbehaving peers begin many that never confirm.
    """
    found: Channels = {}
    known = set(ledger.node_ids.values())
    closed = frozenset(ledger.closed)

    async def quiet() -> bool:
        try:
            answers = await asyncio.gather(*(calls(node).channels() for node in nodes.values()))
        except CallFailed:
            return False  # a backend that was killed at the last moment is on its way back
        answers = [
            [c for c in own if c["node_id"] in known and c["channel_id"] not in ledger.unfunded]
            for own in answers
        ]
        found.update(zip(nodes, answers, strict=True))
        at_rest = all(_at_rest(channel, closed) for channels in answers for channel in channels)
        if chain is not None and not at_rest and any(_needs_block(c) for own in answers for c in own):
            await chain.mine(1)  # until it is deep: its fee counts once it is in a block
        return at_rest

    violations: tuple[str, ...] = ()
    try:
        await wait_until(quiet, QUIET_TIMEOUT_S, "all channels at rest", POLL_S)
    except CallFailed as failure:
        restless = [_restless(name, c) for name, own in found.items() for c in own if not _at_rest(c, closed)]
        violations = (f"{failure}: {'; '.join(restless[:MAX_NAMED]) or 'a node does not answer'}",)
    found = refined(found)
    if chain is None:
        return BalanceSnapshot(found, {}, complaints=violations)
    wallets_msat = {name: await chain.wallet_msat(name) for name in nodes}
    height = await chain.height()
    if ledger.first_block is None:
        ledger.first_block = max(0, height - MAX_REORG)
    fees_sat = await chain.fees_sat(ledger.first_block, height)
    remains = (
        await chain.force_close_outputs(ledger.first_block, height) if ledger.forced else ForceCloseOutputs()
    )
    if remains.taken:
        remains = remains.with_channel_ids(await _channel_ids(nodes, ledger))
    return BalanceSnapshot(found, wallets_msat, fees_sat, remains, violations)


async def _channel_ids(nodes: Mapping[str, CallableNode], ledger: ExpectedBalances) -> dict[str, str]:
    """The channel ids by funding outpoint, from both ends of the force closes: one may have lost its data."""
    found: dict[str, str] = {}
    for name in sorted({HUB, *ledger.forced.values()} & nodes.keys()):
        with suppress(CallFailed):  # another implementation
            views = await calls(nodes[name]).channeldetails(closed=True)
            found |= {each["funding_outpoint"] or "": each["channel_id"] for each in views}
    return found


def _at_rest(channel: ChannelInfo, closed: frozenset[str]) -> bool:
    if channel["channel_id"] in closed:
        # claims were waited for earlier; other implementations report every closing state as OTHER
        return bool(channel["phase"] in (PHASE_FORCED, PHASE_CLOSED, OTHER))
    return bool(channel["usable"]) and not htlcs(channel) and not is_splicing(channel)


def is_splicing(channel: ChannelInfo) -> bool:
    """Whether it is quiescent, or has a splice that is not locked. Other implementations do not say."""
    return bool(channel.get("splices") or channel.get("quiescent"))


def _needs_block(channel: ChannelInfo) -> bool:
    return channel["phase"] in ENDING or any(
        each["state"] != "signing" for each in channel.get("splices", ())
    )


def _restless(name: str, channel: ChannelInfo) -> str:
    state = "usable" if channel["usable"] else f"{channel['phase']} and not usable"
    state += " and splicing" if is_splicing(channel) else ""
    return f"{channel['channel_id'][:8]} is {state} at {name}, with {htlcs(channel)} HTLCs"


def _is_open(channel: ChannelInfo) -> bool:
    return bool(channel["phase"] == PHASE_OPEN)


def htlcs(channel: ChannelInfo) -> int:
    return int(channel["offered"]) + int(channel["received"])


def open_channels(books: BalanceSnapshot) -> set[tuple[str, str]]:
    return {(name, c["channel_id"]) for name, own in books.channels.items() for c in own if _is_open(c)}


def htlcs_left(books: BalanceSnapshot) -> dict[str, int]:
    """The remaining HTLCs by channel. Force-closed ones are checked by the wallets' balances instead."""
    live = (c for own in books.channels.values() for c in own if c["phase"] != PHASE_FORCED)
    return {c["channel_id"]: count for c in live if (count := htlcs(c))}


def lost_channels(
    before: BalanceSnapshot, after: BalanceSnapshot, ledger: ExpectedBalances
) -> list[tuple[str, str]]:
    """The node and id of each channel that is no longer open, though the run did not close it."""
    gone = sorted(open_channels(before) - open_channels(after))
    return [(name, channel_id) for name, channel_id in gone if channel_id not in ledger.closed]


def disagreements(channels: Channels) -> Iterator[str]:
    """Both ends of an open channel must report the same balances, which must add up to its capacity."""
    for channel_id, both in _ends(channels).items():
        short = channel_id[:8]
        if len(both) == 1 and HUB in channels:  # the end at another implementation cannot be queried
            yield f"channel {short}: open at {both[0][0]} only"
        if len(both) == 2:
            (one, here), (other, there) = both
            if not _fit(here, there):
                yield f"channel {short}: {one} and {other} differ by msat"
        for name, end in both:
            in_flight_msat = end["offered_msat"] + end["received_msat"]
            if end["local_msat"] + end["remote_msat"] + in_flight_msat != end["capacity_sat"] * 1_000:
                yield f"channel {short}: at {name} its msat do not add up"


def refined(channels: Channels) -> Channels:
    """Some nodes report whole satoshis. Use the other end's msat figure where it is consistent."""
    ends = _ends(channels)

    def better(name: str, channel: ChannelInfo) -> ChannelInfo:
        if not _within_msat(channel):
            return channel
        others = [end for other, end in ends.get(channel["channel_id"], ()) if other != name]
        fine = [end for end in others if not _within_msat(end) and _fit(channel, end)]
        if not fine:
            return channel
        local_msat, remote_msat = fine[0]["remote_msat"], fine[0]["local_msat"]
        exact: ForeignChannel = {
            **channel,
            "local_msat": local_msat,
            "remote_msat": remote_msat,
            "within_msat": 0,
        }
        return exact

    return {name: [better(name, channel) for channel in own] for name, own in channels.items()}


def _ends(channels: Channels) -> dict[str, list[tuple[str, ChannelInfo]]]:
    """The ends of each open channel, with the names of their nodes."""
    ends: dict[str, list[tuple[str, ChannelInfo]]] = {}
    for name, own in channels.items():
        for channel in own:
            if _is_open(channel):
                ends.setdefault(channel["channel_id"], []).append((name, channel))
    return ends


def _within_msat(channel: ChannelInfo) -> int:
    return cast(ForeignChannel, channel).get("within_msat", 0)


def _fit(here: ChannelInfo, there: ChannelInfo) -> bool:
    within_msat = _within_msat(here) + _within_msat(there)
    pairs = (here["local_msat"], there["remote_msat"]), (here["remote_msat"], there["local_msat"])
    return all(abs(mine - theirs) <= within_msat for mine, theirs in pairs)


def unexplained(before: BalanceSnapshot, after: BalanceSnapshot, ledger: ExpectedBalances) -> Iterator[str]:
    """The nodes whose funds changed by more than payments, on-chain fees and breach penalties explain."""
    burnt_msat = 1_000 * (after.fees_sat - before.fees_sat + after.left_sat - before.left_sat)
    names = [name for name in before.channels if name in after.channels]
    change = Counter({name: after.wealth_msat(name) - before.wealth_msat(name) for name in names})
    odd = {name: change[name] - ledger.moved_msat[name] for name in names}
    rounding_msat = MAX_ROUNDING_MSAT * len(ledger.closed)
    for name, msat in odd.items():
        # the fee of a splice may come out of a channel
        on_chain = before.wallets_msat.get(name) != after.wallets_msat.get(name) or name in ledger.negotiators
        vague_msat = before.tolerance_msat(name) + after.tolerance_msat(name)
        lowest_msat = -vague_msat - (burnt_msat + rounding_msat if on_chain else 0)
        highest_msat = ledger.seized_msat(odd) if name == HUB else ledger.returnable_msat[name]
        highest_msat += vague_msat + ledger.earned_msat + ledger.repeated_msat[name]
        if name in ledger.stakes_msat:
            if msat > rounding_msat - ledger.stakes_msat[name]:
                yield f"{name}: cheated with {ledger.stakes_msat[name]:,} msat at stake, and lost {-msat:,}"
        elif not lowest_msat <= msat <= highest_msat:
            yield f"{name}: {msat:+,} msat that no payment explains"
    for sat in after.remains.left_sat:
        if sat > MAX_LEFT_SAT:
            yield f"{sat:,} sat of a closed channel are left on the chain, and are worth their claim"
    if HUB in names and before.wallets_msat:  # all ends are known: nothing may be missing in the sum either
        missing_msat = ledger.earned_msat - sum(odd.values()) - burnt_msat
        vague_msat = sum(books.tolerance_msat(name) for books in (before, after) for name in names)
        if not -vague_msat <= missing_msat <= rounding_msat + vague_msat:
            yield f"all together: {-missing_msat:+,} msat beside {burnt_msat // 1_000} sat of on-chain fees"
