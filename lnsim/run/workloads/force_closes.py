"""Workloads that force-close channels: plain closes, breaches, withheld preimages and HTLC attacks."""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, assert_never

from msgspec import Struct
from msgspec.structs import replace

from lnsim.process.api_client import CallableNode, CallFailed, CallUnanswered, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.balances import PHASE_OPEN
from lnsim.run.context import RepeatingRunner, RunContext
from lnsim.run.host import host_of
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import MIN_FULL_PER_KW
from lnsim.scenario.model import MAX_DURATION_S, FieldErrors, Scenario
from lnsim.scenario.rules import CLOSERS, Capability, Need
from lnsim.scenario.stage import PeerNode, chain_of
from lnsim.scenario.workloads import HUB
from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.errors import ErrorCode
from node.schema.api import AsyncApi
from node.schema.payments import PaymentOutcome

STUCK_CLOSERS = ("deadline", wl.HUB, "peer", "race")
DIRECTIONS = ("incoming", "outgoing")
ASK_TIMEOUT_S = 60.0  # for a backend to be back
CHEAT_TIMEOUT_S = 30.0  # for a payment that makes an old state worth more than the newest
HELD_TIMEOUT_S = 20.0
POLL_S = 0.25
PATIENCE_BLOCKS = 12  # after an HTLC's expiry; a node that closes for it does so after two
LATE_ALARM = "a commitment that stays unconfirmed raises an alarm"
ALARM_BLOCKS = 15  # before the expiry of its HTLCs
RACE_S = 1.0  # for the hub to broadcast its commitment and a CPFP child, before a block takes the peer's
INVOICE_EXPIRY_S = 3_600
DUST_MSAT = 100_000
REASON = "lnsim closes it on purpose"
FIGURES = ("forced", "cheated", "withheld", "contested", "given_way", "nothing_to_steal", "stuck_htlcs")
OVER = (ErrorCode.CHANNEL_NOT_FOUND, ErrorCode.CHANNEL_CLOSED)  # somebody else has closed it


class HeldPayment(Struct, frozen=True):
    """A payment that has reached its payee, who has neither settled nor failed it."""

    preimage: bytes
    payment_hash: str
    channels: tuple[str, ...]


@registry.workload
class ForceCloseRunner(RepeatingRunner[wl.ByForce]):
    """Runs one entry that force-closes channels."""

    chance = "whose channel"
    counters = tuple(f"closes.{figure}" for figure in FIGURES)

    @staticmethod
    def field_needs(workload: wl.ByForce) -> Iterator[Need]:
        if isinstance(workload, wl.StuckHtlcs) and workload.by == "race":
            yield Need(Capability.SIMULATION, "by", "race")

    @staticmethod
    def errors(workload: wl.ByForce, scenario: Scenario) -> FieldErrors:
        yield from rules.group(workload.group, scenario, light=False)
        if not isinstance(workload, wl.ForceClose):
            yield from rules.simulated("group", (workload.group,), scenario)
        if any(workload.group in between.of for between in scenario.topology.channels):
            yield "group", "a group that has channels with the hub alone: topology.channels gives it others"
        if isinstance(workload, wl.ForceClose) and workload.by not in CLOSERS:
            yield "by", f"one of {', '.join(CLOSERS)}"
        if isinstance(workload, wl.StuckHtlcs):
            yield from rules.one_of("direction", workload.direction, DIRECTIONS)
            yield from rules.one_of("by", workload.by, STUCK_CLOSERS)
            if workload.amount_msat[0] > workload.amount_msat[1]:
                yield "amount_msat", "the smaller amount first"
        if isinstance(workload, wl.Contest):
            yield from rules.ways(workload.ways, wl.Contest(payers=(), group="").ways)
            if (
                set(workload.ways) & wl.PINS
                and (scenario.topology.chain.min_feerate_per_kw or 0) < MIN_FULL_PER_KW
            ):
                yield (
                    "ways",
                    f"the next block would confirm the pin; set topology.chain.min_feerate_per_kw: {MIN_FULL_PER_KW}",
                )
        if isinstance(workload, wl.Withhold | wl.Contest):
            yield from rules.ends(
                wl.Hodl(payers=workload.payers, payees=(workload.group,), amount_msat=workload.amount_msat),
                scenario,
            )

    @staticmethod
    def milder(workload: wl.ByForce) -> Iterator[wl.ByForce]:
        if isinstance(workload, wl.StuckHtlcs) and workload.htlcs > 1:
            yield replace(workload, htlcs=workload.htlcs // 2)
        if isinstance(workload, wl.StuckHtlcs) and workload.dust_htlcs:
            yield replace(workload, dust_htlcs=0)

    @property
    def _peers(self) -> Sequence[PeerNode]:
        return self._context.whole(self._spec.group)

    async def run(self) -> None:
        watching = asyncio.create_task(self._remember()) if isinstance(self._spec, wl.Cheat) else None
        try:
            await super().run()
        finally:
            if watching is not None:
                watching.cancel()

    async def _act(self) -> None:
        spec = self._spec
        match spec:
            case wl.ForceClose():
                await self._force(spec)
            case wl.Cheat():
                await self._cheat()
            case wl.Withhold():
                await self._withhold(spec)
            case wl.Contest():
                await self._contest(spec)
            case wl.StuckHtlcs():
                await self._stick(spec)
            case _:
                assert_never(spec)

    # closes

    async def _force(self, spec: wl.ForceClose) -> None:
        closed: list[str] = []
        while len(closed) < spec.channels:
            peer = await self._with_channel(may_be_offline=spec.by == "peer", but=closed)
            if peer is None:
                return
            node, channel_id = peer
            by_hub = spec.by == "hub" or (spec.by == "any" and self._draw.random() < 1 / 2)
            await self._close(node, channel_id, by_hub=by_hub)
            closed.append(channel_id)

    async def _with_channel(
        self, *, may_be_offline: bool = False, but: Collection[str] = ()
    ) -> tuple[PeerNode, str] | None:
        """A random peer and one of its usable channels. With `may_be_offline`, any open channel will do."""
        for node in self._draw.sample(self._peers, len(self._peers)):
            channels = [c for c in await calls(node).channels() if c["channel_id"] not in but]
            if found := [c for c in channels if c["usable"] or (may_be_offline and c["phase"] == PHASE_OPEN)]:
                return node, self._draw.choice(found)["channel_id"]
        return None

    async def _close(self, node: PeerNode, channel_id: str, *, by_hub: bool) -> None:
        await force_close(self._context, node, channel_id, by_hub=by_hub)

    # breaches

    async def _remember(self) -> None:
        while True:
            await asyncio.gather(*(peer.call("remember") for peer in self._peers))
            await asyncio.sleep(POLL_S)

    async def _cheat(self) -> None:
        """Publish a revoked commitment as soon as a peer would gain from one."""

        async def stolen() -> bool:
            for node in self._draw.sample(self._peers, len(self._peers)):
                try:
                    breach = await node.call("cheat")
                except CallFailed:
                    continue
                self._ledger.cheated(
                    node.name, breach["channel_id"], breach["stake_msat"], breach["txid"], breach["unsettled"]
                )
                self._mark(f"{node.name} publishes a revoked commitment")
                return True
            return False

        try:
            await wait_until(stolen, CHEAT_TIMEOUT_S, "a theft", POLL_S)
        except CallFailed:
            self._recorder.count("closes.nothing_to_steal")
        else:
            self._recorder.count("closes.cheated")

    # late preimages

    async def _withhold(self, spec: wl.Withhold) -> None:
        found = await self._with_channel()
        if found is None:
            return
        node, _ = found
        held = await self._entrust(node, spec)
        if held is None:
            return
        shows = self._draw.random() >= spec.never
        if spec.silent:
            await self._vanish(node, held.channels)
        for channel_id in () if spec.silent else held.channels:
            await self._close(node, channel_id, by_hub=False)
        if shows:
            await calls(node).settle(preimage=held.preimage.hex())
        self._recorder.count("closes.withheld")

    async def _entrust(self, node: PeerNode, spec: wl.Withhold | wl.Contest) -> HeldPayment | None:
        """Pay a hold invoice of the peer.

        The payment is a background task, since it resolves only on-chain.
        """
        payer = self._draw.choice([n for n in self._context.names(spec.payers) if n != node.name])
        preimage, amount_msat = self._draw.randbytes(32), self._draw.randint(*spec.amount_msat)
        payment_hash = hashlib.sha256(preimage).hexdigest()
        made = await calls(node).invoice(
            amount_msat=amount_msat,
            description="withheld",
            expiry_s=INVOICE_EXPIRY_S,
            hold=True,
            payment_hash=payment_hash,
        )
        call = partial(calls(self._context.node(payer)).pay, bolt11=made["bolt11"])
        paying = self._pay(payer, node.name, amount_msat, call)
        self._context.background.begin(paying, "withheld payment")
        try:
            await wait_until(lambda: _holds(node, payment_hash), HELD_TIMEOUT_S, "held", POLL_S)
        except CallFailed:
            await calls(node).cancel(payment_hash=payment_hash)
            return None
        htlcs = (await calls(node).htlcs(payment_hash=payment_hash))["htlcs"]
        return HeldPayment(preimage, payment_hash, tuple(dict.fromkeys(htlc["channel_id"] for htlc in htlcs)))

    async def _contest(self, spec: wl.Contest) -> None:
        """Attack held HTLCs on-chain.

        The attacker has the preimages and the wallet; the peer's node knows nothing.
        """
        found = await self._with_channel()
        if found is None:
            return
        node, _ = found
        entrusted = [await self._entrust(node, spec) for _ in range(spec.payments)]
        held = [each for each in entrusted if each is not None]
        if not held:
            return
        way, by_hub = self._draw.choice(spec.ways), self._draw.random() < 1 / 2
        self._ledger.contested |= {each.payment_hash: node.name for each in held}
        for channel_id in dict.fromkeys(channel for each in held for channel in each.channels):
            await self._close(node, channel_id, by_hub=by_hub)
        self._mark(f"{node.name} fights for {len(held)} HTLCs: {way}")
        preimages = [each.preimage.hex() for each in held]
        self._context.background.begin(self._fight(node, way, preimages), "contest")
        self._recorder.count("closes.contested")

    async def _fight(self, node: PeerNode, way: str, preimages: Sequence[str]) -> None:
        moves = await node.call("contest", way=way, preimages=preimages)
        self._recorder.count("closes.given_way", moves)

    # many HTLCs

    async def _stick(self, spec: wl.StuckHtlcs) -> None:
        found = await self._with_channel()
        if found is None:
            return
        node, channel_id = found
        payer, payee = (node.name, HUB) if spec.direction == "incoming" else (HUB, node.name)
        (channel,) = (c for c in await calls(node).channels() if c["channel_id"] == channel_id)
        hop: dict[str, Any] = {
            "node_id": self._ledger.node_ids[payee],
            "short_channel_id": channel["short_channel_id"],
            "cltv_expiry": await chain_of(self._stage).height() + spec.expiry_blocks,
        }
        orders = [
            (self._draw.randbytes(32), self._draw.randint(*spec.amount_msat)) for _ in range(spec.htlcs)
        ]
        orders += [(self._draw.randbytes(32), DUST_MSAT) for _ in range(spec.dust_htlcs)]
        are_held = await asyncio.gather(
            *(self._hold(payer, payee, preimage, hop | {"amount_msat": msat}) for preimage, msat in orders)
        )
        preimages = [preimage for (preimage, _), is_held in zip(orders, are_held, strict=True) if is_held]
        if not preimages:
            return
        self._recorder.count("closes.stuck_htlcs", len(preimages))
        if spec.by in ("deadline", "race"):
            await self._vanish(node, [channel_id])
        if spec.by != "deadline":
            await self._close(node, channel_id, by_hub=spec.by != "peer")
        if payee == HUB:
            await asyncio.gather(*(self._telling(HUB).settle(preimage=each.hex()) for each in preimages))
            self._context.background.begin(self._expect_alarm(channel_id, hop["cltv_expiry"]), "alarm")
        if spec.by == "race":
            await asyncio.sleep(RACE_S)
            host_of(self._stage).mine_commitment(node.name, channel_id)

    async def _expect_alarm(self, channel_id: str, expiry_height: int) -> None:
        """Check that the hub raises an alarm if the commitment is still unconfirmed when its HTLCs near expiry."""
        hub, violations = self._context.node(HUB), self._ledger.violations.setdefault(LATE_ALARM, [])
        while True:
            await asyncio.sleep(POLL_S)
            try:
                left = expiry_height - (await calls(hub).getinfo())["block_height"]
                alarms = await calls(hub).alarms() if left <= ALARM_BLOCKS else []
                closes = (await calls(hub).closes())["closes"]
            except CallFailed:
                continue
            depths = [close["depth"] for close in closes if close["channel_id"] == channel_id]
            if left > ALARM_BLOCKS and not any(depths):
                continue
            if depths == [0] and not any(alarm["urgent"] for alarm in alarms):
                violations.append(
                    f"{HUB}: no alarm for an unconfirmed commitment whose HTLCs expire in {left} blocks"
                )
            return

    async def _hold(self, payer: str, payee: str, preimage: bytes, hop: dict[str, Any]) -> bool:
        """Send one HTLC over this hop to a hold invoice. Returns whether it has arrived."""
        payment_hash, node = hashlib.sha256(preimage).hexdigest(), self._context.node(payee)
        try:
            made = await calls(node).invoice(
                amount_msat=hop["amount_msat"],
                hold=True,
                payment_hash=payment_hash,
                min_final_cltv_expiry_delta=MIN_FINAL_BLOCKS,
            )
            secret = (await calls(node).decode(bolt11=made["bolt11"]))["payment_secret"]
            order = {"payment_hash": payment_hash, "hops": [hop], "payment_secret": secret}
            call = partial(self._context.node(payer).call, "sendtoroute", **order)
            paying = self._context.background.begin(
                self._pay(payer, payee, hop["amount_msat"], call), "stuck payment"
            )

            async def has_arrived() -> bool:
                return paying.done() or await _holds(node, payment_hash)

            await wait_until(has_arrived, HELD_TIMEOUT_S, "held", POLL_S)
            if not paying.done():
                return True
        except CallFailed as error:
            self._recorder.fail(f"stuck_htlcs: {error}")
        await self._telling(payee).cancel(payment_hash=payment_hash)
        return False

    def _telling(self, name: str) -> AsyncApi:
        """An API client that retries, for calls whose results are not read."""
        return AsyncApi(partial(self._tell, name))

    async def _tell(self, name: str, call: str, **arguments: Any) -> None:
        """Retry a call while the node is down. A refusal counts as an answer."""

        async def is_answered() -> bool:
            try:
                await self._context.node(name).call(call, **arguments)
            except CallFailed as error:
                return not isinstance(error, CallUnanswered)
            return True

        await wait_until(is_answered, ASK_TIMEOUT_S, f"{name} answers {call}", POLL_S)

    # peers that are gone

    async def _vanish(self, node: PeerNode, holding: Collection[str]) -> None:
        """Take the peer offline until its channels are resolved.

        The hub force-closes those without the HTLC.

        It does so as an operator would, since they would otherwise wait for ever.
        """
        channels = {c["channel_id"]: None for c in await calls(node).channels()}
        for channel_id in holding:
            self._ledger.force_closed(node.name, channel_id)
        await node.call("fall_silent")
        self._mark(f"{node.name} is gone with a payment")
        for channel_id in channels:
            if channel_id not in holding:
                await self._close(node, channel_id, by_hub=True)
        self._context.background.begin(self._return(node, frozenset(channels)), "silence")

    async def _return(self, node: PeerNode, channels: frozenset[str]) -> None:
        """Reconnect the peer, so that it catches up on gossip, once these channels are fully resolved."""

        async def over() -> bool:
            try:
                return not await self._left(node, channels)
            except CallFailed:
                return False

        await wait_until(over, MAX_DURATION_S, "its channels are history", POLL_S)
        await node.call("speak_again")
        await wait_until(lambda: self._connected(node), ASK_TIMEOUT_S, "back", POLL_S)

    async def _left(self, node: PeerNode, channels: frozenset[str]) -> bool:
        """Whether the hub still has any of the channels. Force-closes those with a long expired HTLC.

        No node closes by itself for an HTLC that is worth less than the close, so the operator must.
        """
        hub = self._context.node(HUB)
        left = [c for c in await calls(hub).channels() if c["channel_id"] in channels]
        for htlc in (
            (await calls(hub).htlcs())["htlcs"] if any(c["phase"] == PHASE_OPEN for c in left) else ()
        ):
            if htlc["channel_id"] in channels and htlc["blocks_left"] < -PATIENCE_BLOCKS:
                await self._close(node, htlc["channel_id"], by_hub=True)
                break
        return bool(left)

    async def _connected(self, node: PeerNode) -> bool:
        stage = self._stage
        try:
            await calls(node).connect(node_id=stage.hub_id, address=stage.hub_address)
        except CallFailed:
            return False
        return True

    async def _pay(
        self, payer: str, payee: str, amount_msat: int, call: Callable[[], Awaitable[PaymentOutcome]]
    ) -> None:
        try:
            self._ledger.book(payer, payee, amount_msat, await call())
        except CallFailed:
            self._ledger.unknown(payer)


async def force_close(context: RunContext, peer: PeerNode, channel_id: str, *, by_hub: bool) -> None:
    """Force-close with retries, since the backend may be down just then. Raises CallFailed."""
    closer = HUB if by_hub else peer.name

    async def asked() -> bool:
        try:
            await calls(context.node(closer)).forceclose(channel_id=channel_id, reason=REASON)
        except CallFailed as error:
            return error.error_code in OVER
        return True

    context.ledger.force_closed(peer.name, channel_id)
    context.stage.recorder.mark("fault", f"{closer} closes a channel by force")
    await wait_until(asked, ASK_TIMEOUT_S, "closed by force", POLL_S)
    context.stage.recorder.count("closes.forced")


async def _holds(node: CallableNode, payment_hash: str) -> bool:
    return bool((await calls(node).received(payment_hash=payment_hash))["held_msat"])
