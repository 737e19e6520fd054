"""Runs the node's own payment code (state machine, pathfinding, onions) on the benchmark's network."""

from collections import deque
from math import inf
from types import SimpleNamespace
from typing import TypeVar, cast

from msgspec.structs import replace

from lnsim.commands.bench.measure import cpu_s
from lnsim.commands.bench.payments.network import FIRST_ID, BenchmarkGraph
from lnsim.commands.bench.payments.oracle import FINAL_EXPIRY_DELTA, MAX_PARTS, SimulatedNetwork
from node.backend.channels.channels import ChannelRegistry
from node.backend.payments.pathfinding import CHANNEL_US, ChannelTest, RouteFinder
from node.backend.payments.searches import SLICE_US
from node.crypto.failures import build_failure, wrap_failure
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.pathfinding.liquidity import LiquidityScorer
from node.pathfinding.routes import LocalChannel
from node.pathfinding.work import Work
from node.payment import failure_analysis, send
from node.wire import bolt4
from node.wire.ids import NodeId

PAYER, PREIMAGE = NodeId(public_key(sha256(b"payer"))), bytes(32)
FIRST_ALIAS = 1 << 63  # of the payer's channels, by the peer's number
TICK_S = 0.5  # by which a backend may be late to end a pause

T = TypeVar("T")


class NodeSender(RouteFinder):
    """Carries out effects as `PaymentSender` does. Only its own channels are stubs."""

    def __init__(self, network: BenchmarkGraph) -> None:
        graph, self._ids = network.gossip()
        self._now_s = 0.0
        no_channels = cast(ChannelRegistry, SimpleNamespace(by_id={}, of_peer=lambda _: []))
        super().__init__(graph, no_channels, PAYER, lambda: self._now_s)
        self.slices_s: list[float] = []  # the CPU time between two turns of the event loop
        self._oracle: SimulatedNetwork
        self._payment: send.OutgoingPayment

    def rebuild(self) -> None:
        """As after a new channel, so that its slices are timed too."""
        self._topology.expire()
        self._sliced(self.refreshing())

    def forget(self) -> None:
        self._liquidity = LiquidityScorer()

    def pay(self, oracle: SimulatedNetwork) -> None:
        self._oracle = oracle
        self._payment = send.OutgoingPayment(
            payment_hash=sha256(PREIMAGE),
            source=PAYER,
            destination=self._ids[oracle.payee],
            amount_msat=oracle.amount_msat,
            max_fee_msat=oracle.max_fee_msat,
            max_parts=MAX_PARTS,
            deadline_s=oracle.deadline_s,
            final_expiry_delta=FINAL_EXPIRY_DELTA,
            payment_secret=bytes(32),
        )
        self._tell(send.StartPayment(oracle.now_s))
        while (retry_s := self._payment.retry_s) is not None or oracle.next_failure_s < inf:
            if retry_s is not None and retry_s + TICK_S < oracle.next_failure_s:
                oracle.now_s = retry_s + TICK_S
                self._tell(send.RetrySearch(oracle.now_s))
                continue
            key, hop, is_offline = next(oracle.failures())
            self._fail(
                key, hop, bolt4.UnknownNextPeer() if is_offline else bolt4.TemporaryChannelFailure(b"")
            )
        for key, htlc in list(oracle.arrived.items()):
            if oracle.is_paid:
                self._tell(send.PartFulfilled(key, PREIMAGE, oracle.now_s))
            else:
                oracle.now_s = max(oracle.now_s, oracle.deadline_s)
                self._fail(key, len(htlc.amounts_msat) - 1, bolt4.MppTimeout())
        assert self._payment.phase is (
            send.OutgoingPhase.SETTLED if oracle.is_paid else send.OutgoingPhase.FAILED
        )

    def _usable(self, is_wanted: ChannelTest) -> Work[list[LocalChannel]]:
        balances = self._oracle.local_msat.items()
        yield CHANNEL_US * len(balances)
        return [LocalChannel(self._ids[peer], FIRST_ALIAS + peer, has_msat) for peer, has_msat in balances]

    def _fail(self, part_id: int, hop: int, failure: bolt4.FailureMessage) -> None:
        secrets = self._part(part_id).shared_secrets
        packet = build_failure(secrets[hop], bolt4.encode_failure(failure))
        for secret in reversed(secrets[:hop]):
            packet = wrap_failure(secret, packet)
        self._tell(send.PartFailed(part_id, send.ReturnPacket(packet), self._oracle.now_s))

    def _part(self, part_id: int) -> send.OutgoingPart:
        return next(part for part in self._payment.parts if part.part_id == part_id)

    def _tell(self, event: send.SendEvent) -> None:
        events, self._now_s = deque([event]), self._oracle.now_s
        while events:
            self._payment, effects = send.step(self._payment, events.popleft())
            for effect in effects:
                if isinstance(effect, send.FindRoutes):
                    events.append(self._answer(effect))
                elif isinstance(effect, send.RecordObservations):
                    self.learn(effect.observations)
                elif isinstance(effect, send.SendPart):
                    self._offer(self._part(effect.part_id))

    def _answer(self, request: send.FindRoutes) -> send.SendEvent:
        found = self._sliced(
            self.search(replace(request, can_retry=False))
        )  # no balance moves during a pause
        if isinstance(found, str):
            return send.NoRouteFound(found)
        return send.RoutesFound(routes=found, height=1, entropy=bytes(32), now_s=self._now_s)

    def _offer(self, part: send.OutgoingPart) -> None:
        public = failure_analysis.channels_of(part.route, PAYER)[1:]
        edges = [2 * (each.short_channel_id - FIRST_ID) + each.direction for each in public]
        peer = part.route[0].short_channel_id - FIRST_ALIAS
        self._oracle.offer(part.part_id, peer, edges, [hop.amount_msat for hop in part.route])

    def _sliced(self, work: Work[T]) -> T:
        """Run the work, and time the slices into which `RouteSearchQueue` would cut it."""
        while True:
            began_s, spent_us = cpu_s(), 0
            try:
                while spent_us < SLICE_US:
                    spent_us += next(work) or 1
            except StopIteration as end:
                return cast(T, end.value)
            finally:
                self.slices_s.append(cpu_s() - began_s)
