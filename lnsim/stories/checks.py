"""What must be true after each step of a story, and at its end."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from lnsim.peers.foreign.driver import SAT, PolicyDriver
from lnsim.stories import model as m
from lnsim.stories.channels import StoryChannel, StoryChannels
from lnsim.stories.fundings import FundingFollower
from lnsim.stories.model import SIDES, Side, Step, other
from lnsim.stories.network import POLL_S, StoryNetwork
from lnsim.stories.payments import StoryPayments, above_reserve_sat

PATIENCE_S = 90.0
PAYMENT_PATIENCE_S = 60.0
RETRY_S = 2.0
QUIESCENCE_S = 60.0  # BOLT 2: with HTLCs pending, a node must disconnect after so long
TEST_PAYMENT_MSAT = 5_000_000
CHANNEL_ID = re.compile(r"\b(?!0{64})[0-9a-f]{64}\b")
# BOLT 1 lets a node limit peer storage by size, or to peers with channels; LDK says so by a warning.
PEER_STORAGE_WARNING = re.compile(
    r"Supports only data up to \d+ bytes in peer storage|Ignoring peer_storage message"
)

# The checks, as a failure names them.
CRASH = "no process ends by itself"
LOGGED_ERROR = "no warning or error is logged"
HANGUP = "nobody disconnects by itself"
AT_REST = "channels are usable and balances agree"
CONFIRMED = "both nodes follow the chain"
GOSSIP = "both graphs have the public channels"
PAYMENTS = "each channel carries a payment each way"
SPENDABLE = "the most that a node can send arrives"
ACCEPTED = "an undisturbed open is accepted"
ANSWERED = "the nodes answer"


class CheckFailed(Exception):  # noqa: N818 - a finding
    def __init__(self, check: str, details: Sequence[str]) -> None:
        super().__init__(check)
        self.check, self.details = check, tuple(details)


class StoryChecks:
    """Every method raises CheckFailed, or CallFailed if a node does not answer."""

    def __init__(
        self,
        network: StoryNetwork,
        channels: StoryChannels,
        payments: StoryPayments,
        follower: FundingFollower,
    ) -> None:
        self._network = network
        self._channels = channels
        self._payments = payments
        self._follower = follower
        self._within_msat = 2 * max(driver.within_msat for driver in network.drivers.values())
        self._early_sides = {side for side in SIDES if network.drivers[side].counts_unlocked_splice}
        self._may_hang_up = self._may_log_errors = self._has_lost_channel = False

    def expect(self, steps: Sequence[Step]) -> None:
        """Allow for the disconnections and errors that these steps cause, until the next ones begin."""
        self.nothing_unexpected()
        kinds = {type(step) for step in steps}
        is_cut = bool(kinds & {m.CutStep, m.RestartStep})
        silences_s = [step.for_s for step in steps if isinstance(step, m.StallStep)]
        if self._payments.held:
            silences_s += [step.signing_s for step in steps if isinstance(step, m.SpliceStep)]
        # until its close confirms, a channel may be named in an error, at which some nodes hang up
        is_closing = m.CloseStep in kinds or len(self._channels.live) < len(self._channels.all)
        self._may_hang_up = is_cut or is_closing or max(silences_s, default=0.0) >= QUIESCENCE_S / 2
        self._may_log_errors = any(isinstance(step, m.CloseStep) and step.force for step in steps)
        self._has_lost_channel |= m.CloseStep in kinds or (m.OpenStep in kinds and len(steps) > 1)

    def nothing_unexpected(self) -> None:
        network = self._network
        if network.crashes:
            raise CheckFailed(CRASH, network.crashes)
        hangups = [f"{side} hung up" for side in network.proxy.hangups if not self._may_hang_up]
        network.proxy.hangups.clear()
        logged = [
            f"{side} logged: {line}" for side, line in network.new_logged_errors() if not self._is_due(line)
        ]
        if logged:
            raise CheckFailed(LOGGED_ERROR, [*logged, *hangups])
        if hangups:
            raise CheckFailed(HANGUP, hangups)

    def _is_due(self, line: str) -> bool:
        """Whether the steps explain this log line."""
        if self._may_log_errors or PEER_STORAGE_WARNING.search(line):
            return True
        named = CHANNEL_ID.findall(line)
        live = {view.channel_id for c in self._channels.all if not c.asked_close for view in c.views.values()}
        is_error = "error" in line.lower() and "internal_error" not in line
        is_about_live = any(name in channel_id for name in named for channel_id in live)
        return self._has_lost_channel and is_error and bool(named) and not is_about_live

    async def _eventually(
        self, check: str, wrong: Callable[[], Awaitable[list[str]]], pause_s: float = POLL_S
    ) -> None:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (PAYMENT_PATIENCE_S if check in (PAYMENTS, SPENDABLE) else PATIENCE_S)
        while True:
            self.nothing_unexpected()
            await self._channels.refresh()
            if not (details := await wrong()):
                return
            if loop.time() > deadline_s:
                raise CheckFailed(check, details)
            await asyncio.sleep(pause_s)
            await self._network.connect()

    async def at_rest(self) -> None:
        """Open channels are usable. Those without held payments have no HTLC, and the right balances."""

        async def wrong() -> list[str]:
            return list(self._restless())

        await self._eventually(AT_REST, wrong)
        for channel in self._without_holds():
            channel.adopt_balances()

    def _without_holds(self) -> list[StoryChannel]:
        holding = [held.channel for held in self._payments.held]
        return [channel for channel in self._channels.live if channel not in holding]

    def _restless(self) -> Iterator[str]:
        for channel in self._channels.live:
            yield from channel.unusable()
        for channel in self._without_holds():
            yield from list(channel.pending()) or channel.wrong_balances(self._within_msat, self._early_sides)

    async def confirmed(self, mine: Callable[[], Awaitable[None]]) -> None:
        """Mine whatever is broadcast, until every open, splice and close has taken effect at both nodes."""
        channels, rpc = self._channels, self._network.rpc

        async def wrong() -> list[str]:
            if await rpc.call("getrawmempool"):
                await mine()
                await channels.refresh()
            await self._follower.catch_up()
            details = [
                text for c in channels.all for text in c.off_chain(self._follower.follow(c.first_funding))
            ]
            if len(channels.all) < channels.accepted_opens:
                details.append(f"{len(channels.all)} of {channels.accepted_opens} channels became usable")
            return details + channels.one_sided

        await self._eventually(CONFIRMED, wrong)
        for channel in channels.all:
            channel.splicers.clear()

    async def gossip(self) -> None:
        public = [channel for channel in self._channels.live if channel.views["a"].announced]

        async def wrong() -> list[str]:
            details = []
            for side, driver in self._network.drivers.items():
                if (count := sum(all(edge.updates) for edge in await driver.edges())) < len(public):
                    details.append(f"{side} has both channel_updates of {count} of {len(public)} channels")
                ppms = {ppm for channel in public for ppm in channel.ppms.values()}
                if isinstance(driver, PolicyDriver) and (missing := ppms - await driver.graph_ppms()):
                    details.append(f"{side} has no channel_update with {min(missing)} ppm")
            return details

        await self._eventually(GOSSIP, wrong, RETRY_S)

    async def carries_payments(self, channel: StoryChannel) -> None:
        """Each side in turn sends all that it can, the richer one first. The depleted channel must still work."""
        richer = max(SIDES, key=lambda side: above_reserve_sat(channel.views[side]))
        for payer in (richer, other(richer)):
            await self._eventually(PAYMENTS, partial(self._unpaid, channel, payer), RETRY_S)
            await self.at_rest()
            await self._eventually(SPENDABLE, partial(self._unspent, channel, payer), RETRY_S)
            await self.at_rest()
        await self._eventually(PAYMENTS, partial(self._unpaid, channel, richer), RETRY_S)
        await self.at_rest()

    async def _unpaid(self, channel: StoryChannel, payer: Side) -> list[str]:
        view = channel.views[payer]
        if unpaid := await self._payments.pay(channel, payer, TEST_PAYMENT_MSAT):
            has = f"{payer} has {view.local_msat // SAT:,} of {view.capacity_sat:,} sat in {channel}"
            return [f"{has}, and cannot pay {TEST_PAYMENT_MSAT // SAT:,}: {unpaid.reason}"]
        return []

    async def _unspent(self, channel: StoryChannel, payer: Side) -> list[str]:
        spendable_msat = channel.views[payer].spendable_msat
        if spendable_msat is not None and spendable_msat < TEST_PAYMENT_MSAT:
            return []  # it may be below the peer's minimum
        unpaid = await self._payments.pay_most(channel, payer)
        if unpaid and spendable_msat:
            return [f"{payer} cannot pay its spendable {spendable_msat:,} msat in {channel}: {unpaid.reason}"]
        if unpaid and unpaid.is_remote:
            return [
                f"the largest HTLC that {payer} sends in {channel} is failed by its peer: {unpaid.reason}"
            ]
        return []
