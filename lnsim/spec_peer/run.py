"""Runs one plan: the node's backend and frontend on virtual time, the peer, the steps and the checks."""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import closing
from functools import partial
from typing import Any, assert_never

import structlog
from msgspec import Struct

from lnsim.chain.rpc.protocol import call
from lnsim.conformance.violation import PEER, BoltViolation
from lnsim.process.api_client import CallFailed, calls
from lnsim.scenario.model import ClusterSpec
from lnsim.scenario.workloads import HUB
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.commitments import NODE
from lnsim.spec_peer.link import PeerLink
from lnsim.spec_peer.node_operator import NodeOperator, node_config
from lnsim.spec_peer.opening import Opening
from lnsim.spec_peer.peer import TOO_LATE_S, SpecPeer
from lnsim.spec_peer.plan import Action, PeerPlan, SoloAction
from lnsim.spec_peer.reactions import permitting_requirement
from lnsim.spec_peer.wallet import PeerWallet
from lnsim.stages.world.chain import MINER, WorldChain
from lnsim.stages.world.checks.audit import StateAudit
from lnsim.stages.world.checks.log_check import ErrorLogChecker
from lnsim.stages.world.cluster import WorldCluster, WorldEnvironment
from lnsim.stages.world.loop import SimulationStuck, patience, run
from lnsim.stages.world.memo import memoizing
from lnsim.stages.world.world import World
from node.config.model import LogConfig
from node.crypto.derivation import channel_keys
from node.runtime import logs
from node.wire.features import Feature, Features
from node.wire.ids import NodeId

ADDRESS = "127.0.0.1:9735"
MAX_CPU_S = 120.0
FIRST_BLOCKS = 101
POLL_S, NOTICE_S = 0.1, 0.3  # the second is for the node to act on a block or a command
MAX_STEP_S = 2 * TOO_LATE_S
MAX_GAP_S = 0.03  # between the actions of a step, so that their messages cross
DISCONNECTIONS_PER_STEP = 2
ESTIMATES_SAT_PER_VBYTE = (1, 2, 5, 10)
MAX_CONFIRMATION_BLOCKS = 10
ABORTED_BLOCKS = 13  # after which a splice-out that was aborted too late must be replaceable
MAX_LATE_ABORTS = 3  # in one run
HELD_BLOCKS = 8
PROBE_MSAT, MAX_PROBES = 5_000_000, 10
PROBED_SPLICE_SHARE = (
    0.4  # these are locked and probed at once, before a later step can revive a dead channel
)
FEATURES = (
    *(Feature.OPTION_DATA_LOSS_PROTECT, Feature.OPTION_UPFRONT_SHUTDOWN_SCRIPT, Feature.VAR_ONION_OPTIN),
    *(Feature.OPTION_STATIC_REMOTEKEY, Feature.PAYMENT_SECRET, Feature.OPTION_SUPPORT_LARGE_CHANNEL),
    *(Feature.OPTION_ANCHORS, Feature.OPTION_SHUTDOWN_ANYSEGWIT, Feature.ZERO_FEE_COMMITMENTS),
    *(Feature.OPTION_CHANNEL_TYPE, Feature.OPTION_SCID_ALIAS, Feature.OPTION_QUIESCE, Feature.OPTION_SPLICE),
)


class PeerOutcome(Struct, frozen=True):
    seed: int
    violations: tuple[str, ...]
    choices: dict[str, int] = {}  # how often the peer took each
    permitted: dict[str, int] = {}  # the node's disconnections and force closes, by requirement
    totals: dict[str, int] = {}  # commitments, locked splices and cooperative closes
    trace: tuple[str, ...] = ()  # the steps, the messages and the node's log


class _CheckFailed(Exception):  # noqa: N818 - a finding, not a fault of ours
    pass


def run_plan(plan: PeerPlan) -> PeerOutcome:
    trace: list[str] = []

    async def play() -> PeerOutcome:
        with (
            closing(World(plan.seed)) as world,
            closing(WorldChain(world, FIRST_BLOCKS)) as chain,
            patience(world.loop, MAX_CPU_S),
        ):
            return await _SpecPeerRun(plan, world, chain, trace).play()

    with memoizing():
        try:
            return run(play())
        except (SimulationStuck, CallFailed) as error:
            return PeerOutcome(plan.seed, (f"the run broke off: {error}",), trace=tuple(trace))


class _SpecPeerRun:
    _peer: SpecPeer
    _operator: NodeOperator

    def __init__(self, plan: PeerPlan, world: World, chain: WorldChain, trace: list[str]) -> None:
        self._plan, self._world, self._bitcoind, self._trace = plan, world, chain.node, trace
        chain.endow({HUB: (0, 0)})
        environment = WorldEnvironment(world, chain, lambda _: None, lambda _: None)
        config = node_config(plan, world.directory / HUB)
        self._cluster = WorldCluster(environment, HUB, ADDRESS, ClusterSpec(frontends=1), config)
        self._runtime = world.process("peer")
        self._random = world.random("steps")
        self._choices = Choices(world.random("choices"))
        self._link = PeerLink(self._runtime, self._choices, self._note, self._judge)
        self._wallet = PeerWallet(chain.node, self._runtime.entropy(32))
        self._is_open = False
        self._late_aborts = 0
        self._tasks: list[asyncio.Task[None]] = []
        self._ended = asyncio.Event()
        self._violations: list[str] = []
        self._permitted: Counter[str] = Counter()
        self._totals: Counter[str] = Counter()
        self._log_check = ErrorLogChecker(world.report_violation, lambda: (self._link.node_id.hex(),))
        self._log_check.is_silent = True

    async def play(self) -> PeerOutcome:
        api, world = self._cluster.api, self._world
        audit = StateAudit(
            lambda: {HUB: api.backend} if api.backend else {}, world.reader, world.report_violation
        )
        with logs.for_a_while(LogConfig(level="info", format="text"), self._log):
            try:
                await self._cluster.start()
                self._spawn(self._play())
                self._tasks.append(asyncio.create_task(audit.run(0.0), name="audit"))
                await self._ended.wait()
            finally:
                self._ended.set()
                for task in self._tasks:
                    task.cancel()
                results = await asyncio.gather(*self._tasks, return_exceptions=True)
                await self._cluster.stop()
                self._runtime.process.kill()
        for result in results:
            if isinstance(result, Exception):
                raise result
        if self._is_open:
            self._totals["commitments"] = sum(
                unrevoked.number for unrevoked in self._peer.commitments.unrevoked
            )
            self._totals["splices"] = self._peer.splicing.locked_count
        return PeerOutcome(
            self._plan.seed,
            (*self._world.complaints, *self._violations),
            {choice.name.lower(): count for choice, count in self._choices.taken.items()},
            dict(self._permitted),
            dict(self._totals),
            tuple(self._trace),
        )

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """The run ends with the first of these tasks."""

        async def guarded() -> None:
            try:
                await work
            except BoltViolation as violation:
                self._fail(f"the node sent {violation}")
            except (_CheckFailed, CallFailed) as failure:
                self._fail(str(failure))
            finally:
                self._ended.set()

        self._tasks.append(asyncio.create_task(guarded()))

    def _fail(self, violation: str) -> None:
        if not self._ended.is_set():
            self._violations.append(violation)
            self._ended.set()

    def _judge(self, reaction: str, fails_channel: bool) -> None:
        if self._ended.is_set():
            return
        requirement = None
        if self._is_open:
            requirement = permitting_requirement(
                self._peer, self._world.loop.time(), fails_channel=fails_channel
            )
        self._note(f"node: {reaction} ({requirement or 'not permitted'})")
        if requirement is None:
            self._fail(f"the node {reaction}, and no requirement permits that")
        elif fails_channel:
            self._permitted[f"force close ({requirement})"] += 1
            self._ended.set()
        elif not self._link.is_connected:
            self._permitted[f"disconnection ({requirement})"] += 1

    # the steps

    async def _play(self) -> None:
        await self._open()
        if self._choices.takes(Choice.SHUTDOWN_BEFORE_READY):
            self._peer.closing.is_wanted = True
            await self._settle()
        await self._mine_until(lambda: self._peer.is_ready or bool(self._peer.closing.txids), "channel_ready")
        if not self._peer.closing.is_wanted:
            for step in self._plan.steps:
                await self._play_step(step)
            await self._confirm_splice()
            await self._pay_both_ways()
        await self._close()

    async def _open(self) -> None:
        plan, node, node_id = self._plan, calls(self._cluster.api), bytes.fromhex(self._cluster.node_id)
        for _ in range(3):
            call(self._bitcoind.session(MINER), "sendtoaddress", [(await node.newaddress())["address"], 1])
        self._bitcoind.chain.fee_estimates = {1: 1_000 * self._random.choice(ESTIMATES_SAT_PER_VBYTE)}
        await self._mine()
        features = Features.of(optional=FEATURES + (Feature.OPTION_SIMPLE_CLOSE,) * plan.has_simple_close)
        connect = partial(self._link.connect, NodeId(node_id), ADDRESS, features)
        await connect()
        await asyncio.sleep(NOTICE_S)
        keys = channel_keys(self._runtime.entropy(32), 0, self._link.secret)
        opening = Opening(plan, keys, self._link, self._wallet, self._choices)
        if plan.is_opened_by_node:
            opened = node.open(
                self._link.node_id.hex(),
                plan.capacity_sat,
                push_msat=plan.push_msat,
                announce=False,
                channel_type=plan.channel_type,
            )
            commitments, _ = await asyncio.gather(opening.accept(), opened)
        else:
            commitments = await opening.offer(self._bitcoind.chain.ledger.at(0).hash)
        self._peer = SpecPeer(opening, commitments, node_id)
        self._operator = NodeOperator(self._cluster.api, opening, self._peer, self._note)
        self._is_open, self._link.disconnections_left = True, DISCONNECTIONS_PER_STEP
        self._spawn(self._peer.serve(connect))

    async def _play_step(self, step: tuple[Action, ...] | SoloAction) -> None:
        splicing = self._peer.splicing
        self._note(f"STEP {step}")
        signed_txids = {funding.txid for funding in splicing.candidates}
        await (self._play_solo(step) if isinstance(step, str) else self._play_together(step))
        await self._operator.check_agreement()
        is_new = any(funding.txid not in signed_txids for funding in splicing.candidates)
        if is_new and self._random.random() < PROBED_SPLICE_SHARE:
            await self._confirm_splice()
            await self._pay_both_ways()

    async def _play_together(self, actions: tuple[Action, ...]) -> None:
        self._link.disconnections_left, self._peer.may_wait = DISCONNECTIONS_PER_STEP, True
        for action in actions:
            self._begin(action)
            self._link.changed.set()
            await asyncio.sleep(self._random.uniform(0, MAX_GAP_S))
        await self._settle()
        self._link.disconnections_left, self._peer.may_wait = 0, False
        if self._peer.splicing.aborted is not None:
            await self._void_aborted_splice()
        self._peer.overdue_at_s = None

    def _begin(self, action: Action) -> None:
        peer, operator = self._peer, self._operator
        may_splice = self._late_aborts < MAX_LATE_ABORTS
        match action:
            case "peer_pays":
                peer.queued.append(peer.updates.add_some)
            case "node_pays":
                operator.start(operator.pay_some())
            case "release_htlcs":
                peer.updates.held.clear()
            case "change_fees" if peer.commitments.opener == PEER:
                peer.queued.append(peer.updates.update_fee)
            case "change_fees":
                self._bitcoind.chain.fee_estimates = {1: 1_000 * self._random.choice(ESTIMATES_SAT_PER_VBYTE)}
                self._bitcoind.mine()
            case "peer_splices":
                peer.splicing.is_wanted = may_splice
            case "node_splices":
                operator.start(operator.splice())
            case "mine":
                self._bitcoind.mine(self._random.randint(1, 3))
            case "reconnect":
                self._link.disconnect()
            case _:
                assert_never(action)

    async def _play_solo(self, action: SoloAction) -> None:
        match action:
            case "confirm_splice":
                await self._confirm_splice()
            case "pay_both_ways":
                await self._pay_both_ways()
            case "hold_until_expiry":
                if self._choices.takes(Choice.HOLD_UNTIL_EXPIRY):
                    await self._operator.pay(PROBE_MSAT, HELD_BLOCKS, is_held=True)
                    await self._settle()
                    await self._mine(HELD_BLOCKS)
                    await self._release_htlcs()
            case _:
                assert_never(action)

    async def _release_htlcs(self) -> None:
        self._peer.updates.held.clear()
        await self._settle()

    async def _confirm_splice(self) -> None:
        await self._mine_until(lambda: not self._peer.splicing.candidates, "the splice to lock")

    async def _void_aborted_splice(self) -> None:
        """Make sure that a splice which the node may have signed can never confirm. Then the channel must work."""
        peer, splicing = self._peer, self._peer.splicing
        assert splicing.aborted is not None
        self._note("STEP void the aborted splice")
        self._choices.is_plain, splicing.is_wanted = True, False
        self._late_aborts += 1
        utxos = splicing.aborted.contribution.utxos
        if not splicing.candidates:
            if utxos and (peer.has_signed_without_aborted or self._random.random() < 0.5):
                self._wallet.broadcast(self._wallet.spend(utxos[0]))
                await self._mine(MAX_CONFIRMATION_BLOCKS)
                await asyncio.sleep(2)  # for a reconnection that is under way
                splicing.aborted = None
            else:
                await self._mine(ABORTED_BLOCKS)
                await self._settle()
                if not splicing.candidates:
                    splicing.is_wanted = True
                    await self._settle()
        await self._confirm_splice()
        splicing.aborted, peer.has_signed_without_aborted = None, False
        await self._pay_both_ways()
        self._choices.is_plain = False

    async def _close(self) -> None:
        plan, peer, chain = self._plan, self._peer, self._bitcoind.chain
        self._note(f"STEP close by {plan.closers}, beside {plan.closing_actions}")
        self._link.disconnections_left = DISCONNECTIONS_PER_STEP
        for action in plan.closing_actions:
            self._begin(action)
        self._link.changed.set()
        await asyncio.sleep(self._random.uniform(0, MAX_GAP_S))
        peer.closing.is_wanted |= plan.closers != "node"
        if plan.closers != "peer":
            self._operator.start(self._operator.close())
        await self._settle()
        self._link.disconnections_left = 0
        if peer.splicing.aborted is not None and not peer.closing.shutdowns:
            await self._void_aborted_splice()
        await self._confirm_splice()
        peer.closing.is_wanted = True  # a splice may have had the node's close refused
        while peer.updates.held or peer.commitments.latest.htlcs:
            await self._release_htlcs()
        await self._settle()
        peer.closing.replace_close()
        await self._settle()
        await self._mine_until(
            lambda: any(map(self._wallet.depth, peer.closing.txids)), "the close to confirm"
        )
        funding = peer.commitments.fundings[0]
        assert chain.coin((funding.txid, funding.index)) is None, "the close spends it"
        self._totals["closes"] += 1

    # the checks

    async def _pay_both_ways(self) -> None:
        """The richer side pays until the other has enough, and is paid in turn."""
        peer, commitments = self._peer, self._peer.commitments
        if peer.closing.is_wanted:
            return
        self._note("STEP pay both ways")
        self._choices.is_plain = True
        await self._release_htlcs()
        richer = max((NODE, PEER), key=self._operator.spare_msat)
        for _ in range(MAX_PROBES):
            in_flight_msat = commitments.parties[1 - richer].max_htlc_value_in_flight_msat
            await self._probe(richer, min(self._operator.spare_msat(richer) // 2, in_flight_msat))
            if self._operator.spare_msat(1 - richer) > 4 * PROBE_MSAT:
                break
        await self._probe(1 - richer, PROBE_MSAT)
        await self._operator.check_agreement()
        self._choices.is_plain = False

    async def _probe(self, payer: int, amount_msat: int) -> None:
        peer, commitments = self._peer, self._peer.commitments
        before_msat = commitments.latest.changes_msat[payer]
        if payer == PEER:
            amount_msat = min(amount_msat, peer.updates.largest_msat())
            peer.queued.append(partial(peer.updates.add, amount_msat))
        else:
            amount_msat = self._operator.payable_msat(amount_msat)
            await self._operator.pay(amount_msat)
        await self._settle()
        if not amount_msat or commitments.latest.changes_msat[payer] != before_msat - amount_msat:
            who = "the peer cannot pay the node" if payer == PEER else "the node cannot pay the peer"
            raise _CheckFailed(f"{who} {amount_msat:,} msat: {await self._operator.describe_channel()}")

    async def _settle(self) -> None:
        """Until nothing has been due for a moment."""
        loop, peer = self._world.loop, self._peer
        self._link.changed.set()
        end_s, busy_s = loop.time() + MAX_STEP_S, loop.time()
        while loop.time() < busy_s + NOTICE_S:
            await asyncio.sleep(POLL_S)
            # the node then rejects each commitment_signed
            is_stuck = peer.splicing.aborted is not None and peer.has_signed_without_aborted
            if not (is_stuck or (peer.is_at_rest and self._operator.is_idle)):
                busy_s = loop.time()
            if loop.time() > end_s:
                state = await self._operator.describe_channel()
                raise _CheckFailed(f"the channel is not at rest after {MAX_STEP_S:g} s: {state}")
        self._check_funding()

    def _check_funding(self) -> None:
        """Only a splice or a cooperative close may spend it."""
        chain, peer = self._bitcoind.chain, self._peer
        fundings = peer.commitments.fundings
        agreed = {funding.txid for funding in fundings} | peer.closing.txids
        for funding in fundings:
            is_spent = chain.transaction(funding.txid) and chain.coin((funding.txid, funding.index)) is None
            if is_spent and not any(map(chain.transaction, agreed - {funding.txid})):
                self._judge("force closed", True)

    async def _mine(self, count: int = 1) -> None:
        self._note(f"mines {count} blocks")
        self._bitcoind.mine(count)
        await asyncio.sleep(NOTICE_S)
        self._link.changed.set()

    async def _mine_until(self, is_reached: Callable[[], bool], awaited: str) -> None:
        for _ in range(MAX_CONFIRMATION_BLOCKS):
            if is_reached():
                return
            await self._mine(2)
            await self._settle()
        state = await self._operator.describe_channel()
        raise _CheckFailed(f"waited {2 * MAX_CONFIRMATION_BLOCKS} blocks for {awaited}: {state}")

    def _note(self, text: str) -> None:
        self._trace.append(f"{self._world.loop.time():.3f} {text}")

    def _log(self, logger: Any, method: str, event: structlog.typing.EventDict) -> Any:
        fields = (f"{key}={str(value)[:200]}" for key, value in event.items() if key not in {"event", "part"})
        self._note(f"  log: {event['event']} {' '.join(fields)}")
        return self._log_check(logger, method, event)
