"""Runs one plan: the node's real processes on virtual time, the opponent's turns, and a block after each round."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

import structlog
from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.mempool import PoolEntry
from lnsim.opponent.bitcoinds import Bitcoind, Core, Embedded, rpc
from lnsim.opponent.chain import OPPONENT_ADDRESS, WatchedChain, short
from lnsim.opponent.check import EconomicCheck, ForwardInFlight, Loss
from lnsim.opponent.enforceability import REORG_SAFE_BLOCKS, enforceability_errors
from lnsim.opponent.forecast import forecast_errors
from lnsim.opponent.hostile import HostilePeers
from lnsim.opponent.isolation import isolation_errors, read_rows
from lnsim.opponent.link import ADDRESS, OpponentLink
from lnsim.opponent.moves import Opponent, open_funding
from lnsim.opponent.needless import evictable_parents, needless_releases, rivals_paid_twice
from lnsim.opponent.peer import OpponentPeer
from lnsim.opponent.plan import (
    BEFORE_HTLCS,
    CAPACITY_SAT,
    OUTAGE_BLOCKS,
    PAYER,
    PENALTY_DELAY_BLOCKS,
    STRANGERS,
    ChannelPlan,
    ClosingSide,
    ForwardPlan,
    Move,
    OperatorAction,
    RunPlan,
    Stage,
)
from lnsim.opponent.settings import backend_config, start_interceptor
from lnsim.opponent.spends import OPPONENT_SCRIPT, build, wallet_output
from lnsim.process.api_client import CallFailed, calls
from lnsim.scenario.model import ClusterSpec
from lnsim.scenario.workloads import BACKEND, HUB
from lnsim.stages.world.checks.log_check import ErrorLogChecker
from lnsim.stages.world.cluster import WorldCluster, WorldEnvironment
from lnsim.stages.world.loop import SimulationStuck, patience, run
from lnsim.stages.world.memo import memoizing
from lnsim.stages.world.tower import WorldTower
from lnsim.stages.world.world import World
from node.backend.store.store import Store
from node.bitcoin.addresses import address_of, script_of
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxOut, txid_of
from node.channel import events as ev
from node.channel.model import SAT
from node.channel.opening import output_script
from node.config.features import FeaturesConfig
from node.config.model import LogConfig
from node.crypto.hashes import sha256
from node.runtime import logs
from node.schema.closing import StressCosts
from node.wire.bolt4 import HopPayload
from node.wire.ids import NodeId

MAX_CPU_S = 120.0
MAX_TURNS = 4  # of the opponent before each block
NOTICE_S = 0.25  # for the node to act on a notification
REACTION_S = 1.5  # for it to find an eviction, by a poll of the mempool each second
SETUP_S = 20.0
BACK_S = 30.0  # for a restart or a failover
MAX_CALM_BLOCKS = 2 * PENALTY_DELAY_BLOCKS + 12  # at the end, for all that is left to be swept
COINS, COIN_SAT, SETUP_FEE_SAT = 30, 100_000_000, 5_000  # of the opponent
WITHDRAWAL_SAT = 60_000
PADDING_AT_ONCE = 40  # more would overflow the smallest window of a simulated link
DECLINE_S = 2.0  # after this an open counts as declined
BACKUP_S = 11.0  # by then the node has sent each peer its backup
INSPECTION_SHARE = 0.02  # of the fight's blocks, after which enforceability is checked
STRANGER_ADDRESS = str(address_of(p2wsh(b"stranger"), "regtest"))  # who never spends


class RunOutcome(Struct, frozen=True):
    seed: int
    violations: tuple[str, ...]
    excused: tuple[Loss, ...] = ()
    trace: tuple[str, ...] = ()  # the moves, the transactions, the blocks and the node's log
    forwarded: int = 0
    declined: int = 0  # a node that declines everything loses nothing


def run_plan(plan: RunPlan, core_program: str | None = None, tables: Store | None = None) -> RunOutcome:
    """On the embedded chain, or on a Bitcoin Core. Raises Refused if that does not start.

    `tables`: the database of a plan with a standby.
    """
    trace: list[str] = []

    async def play() -> RunOutcome:
        with closing(World(plan.seed)) as world:
            bitcoind: Bitcoind = (
                Core(core_program, world.now, world.directory)
                if core_program
                else Embedded(world.now, world.directory, plan.core_version)
            )
            with closing(bitcoind), patience(world.loop, MAX_CPU_S):
                return await _Run(plan, world, bitcoind, tables, trace).play()

    with memoizing():
        try:
            return run(play())
        except (SimulationStuck, CallFailed) as error:
            return RunOutcome(plan.seed, (f"the run broke off: {error}",), (), tuple(trace))


class _Run:
    def __init__(
        self, plan: RunPlan, world: World, bitcoind: Bitcoind, tables: Store | None, trace: list[str]
    ) -> None:
        self._plan, self._world, self._trace = plan, world, trace
        self._chain = WatchedChain(bitcoind, self._note)
        if plan.wallet == "bitcoind":
            rpc(bitcoind, "createwallet", HUB)
        environment = WorldEnvironment(world, self._chain, lambda _: None, lambda _: None, tables)
        spec = ClusterSpec(frontends=1, standby=plan.has_standby)
        self._runtime = world.process("opponent")
        features = FeaturesConfig(splicing=True, zero_fee_commitments=bitcoind.policy.relays_ephemeral_dust)
        self._links = [
            OpponentLink(self._runtime, features) for _ in range(len(plan.channels) + STRANGERS - 1)
        ]
        features = replace(features, dual_funding=True)
        self._links.append(OpponentLink(self._runtime, features))
        config = backend_config(plan, world.directory, features, self._links)
        self._cluster = WorldCluster(environment, HUB, ADDRESS, spec, config)
        if plan.has_interceptor:
            self._cluster.api.on_serve = partial(start_interceptor, self._cluster.api)
        self._node = calls(self._cluster.api)
        self._tower = WorldTower(world, self._chain) if plan.has_tower else None
        self._peers: list[OpponentPeer] = []
        self._preimages: dict[bytes, bytes] = {}
        self._opponent = Opponent(self._chain, self._peers, self._preimages, world.random("moves"))
        self._hostile = HostilePeers(
            plan, self._chain, self._links, self._peers, self._opponent.coin, self._note
        )
        self._declined = 0
        self._errors: list[str] = []
        self._forwards: list[ForwardInFlight] = []
        self._down_heights: set[int] = set()
        self._outage = ExitStack()
        self._outage_end_height = 0
        self._log_check = ErrorLogChecker(world.report_violation, tuple)
        self._log_check.is_silent = True

    async def play(self) -> RunOutcome:
        with logs.for_a_while(LogConfig(level="info", format="text"), self._log):
            try:
                await self._open_channels()
                await self._send_htlcs()
                await self._check_enforceability()
                check = EconomicCheck(
                    self._chain,
                    self._peers,
                    self._forwards,
                    self._opponent.fulfilled_heights,
                    self._down_heights,
                    has_tower=self._plan.has_tower,
                )
                side = self._plan.forecast
                forecast = None if side is None else await self._deposit_as_advised(side)
                first_height = self._chain.height + 1
                await self._fight(check)
                if forecast is not None:
                    self._errors += forecast_errors(
                        forecast, self._chain, self._peers, self._forwards, first_height
                    )
                await self._calm_down(check)
                await self._check_enforceability()
            finally:
                for service in (
                    *self._cluster.services.values(),
                    *([self._tower.service] if self._tower else ()),
                ):
                    service.keep_down(float("inf"))
                await self._cluster.stop()
                self._runtime.process.kill()
        losses = check.losses()
        fulfilled = [f for f in self._forwards if f.payment_hash in self._opponent.fulfilled_heights]
        violations = (
            *(loss.description for loss in losses if loss.excuse is None),
            *self._errors,
            *check.bare_commitments(),
            *check.overpayments(),
            *check.wasteful_batches(),
            *check.forgone_penalties(),
            *rivals_paid_twice(self._chain),
            *needless_releases(self._chain, fulfilled if fulfilled == self._forwards else ()),
            *evictable_parents(self._chain, self._peers, fulfilled),
            *(f"the node never swept {short(txid)}:{index}" for txid, index in check.unswept()),
            *self._world.complaints,
        )
        excused = tuple(loss for loss in losses if loss.excuse is not None)
        return RunOutcome(
            self._plan.seed,
            tuple(dict.fromkeys(violations)),
            excused,
            tuple(self._trace),
            len(self._preimages) - self._declined,
            self._declined,
        )

    # before the fight

    async def _open_channels(self) -> None:
        chain, plan = self._chain, self._plan
        self._set_first_estimates()
        await self._cluster.start()
        if self._tower is not None:
            await self._tower.start(self._cluster.api)
            self._hostile.tower = self._tower.public_address
        utxos_sat = list(plan.utxos_sat)
        utxos_sat[0] += CAPACITY_SAT * sum(channel.is_opened_by_node for channel in plan.channels)
        deposits = [TxOut(sat, await self._new_script()) for sat in utxos_sat]
        coinbase = wallet_output((chain.coinbase.txid, 0), chain.coinbase.outputs[0].sat)
        chain.broadcast(
            [
                build(
                    [coinbase],
                    SETUP_FEE_SAT,
                    outputs=[*deposits, *[TxOut(COIN_SAT, OPPONENT_SCRIPT)] * COINS],
                )
            ]
        )
        await self._mine()
        for link in self._links:
            link.remote_id = NodeId(bytes.fromhex(self._cluster.node_id))
        for link, channel in zip(self._links, plan.channels, strict=False):
            self._peers.append(await self._open(link, channel))
            if plan.hostile_steps:
                await self._hostile.leave_revoked_htlc(self._peers[-1])
        if plan.hostile_steps:
            await asyncio.sleep(BACKUP_S)
        for peer in (peer for peer in self._peers if peer.plan.is_closed_early):
            peer.shut_down()
            for _ in range(REORG_SAFE_BLOCKS + 2):
                await self._mine()
        await self._play_hostile("open")

    async def _new_script(self) -> bytes:
        script = script_of((await self._node.newaddress())["address"], "regtest")
        assert script is not None, "the node runs on regtest"
        return script

    async def _open(self, link: OpponentLink, plan: ChannelPlan) -> OpponentPeer:
        """If the node declines, the opponent opens a plain anchor channel. Raises CallFailed."""
        plain = replace(plan, kind="anchors", is_opened_by_node=False, feerate_per_kw=2_500)
        for attempt, terms in enumerate((plan, plain, plain) if self._plan.is_new_node else (plan,)):
            await link.connect()
            await self._until(lambda: link.is_connected, "a connection")
            peer = OpponentPeer(link, terms, self._chain.height)
            try:
                await (
                    self._let_node_fund(peer) if terms.is_opened_by_node else self._fund(peer, not attempt)
                )
            except CallFailed as error:
                self._note(f"declined: {error}")
                link.listeners.remove(peer)
            else:
                await self._confirm(peer)
                return peer
        raise CallFailed(f"the node declines channel {len(self._peers)}")

    async def _let_node_fund(self, peer: OpponentPeer) -> None:
        await asyncio.sleep(NOTICE_S)
        await self._node.open(
            peer.node_id.hex(),
            CAPACITY_SAT,
            push_msat=(CAPACITY_SAT - peer.plan.node_sat) * SAT,
            announce=False,
            channel_type=peer.plan.kind,
            zero_conf=peer.plan.is_zero_conf,
        )

    async def _fund(self, peer: OpponentPeer, is_first_attempt: bool) -> None:
        peer.open()
        await self._until(lambda: bool(peer.funding_script), "accept_channel", DECLINE_S)
        output = TxOut(CAPACITY_SAT, peer.funding_script)
        funding_tx = build([self._opponent.coin()], SETUP_FEE_SAT, outputs=[output])
        self._hostile.seen.note_outpoint((txid_of(funding_tx), 1))
        if is_first_attempt:
            await self._play_hostile("funding", len(self._peers))
        peer.do(ev.FundingTxBuilt(funding_tx, 1))
        await self._until(lambda: bool(peer.commitments), "funding_signed", DECLINE_S)
        self._chain.broadcast([funding_tx])

    async def _confirm(self, peer: OpponentPeer) -> None:
        """A zero-conf channel waits for whichever block comes next."""
        chain = self._chain
        await self._until(lambda: peer.channel.funded.funding.txid in chain.mempool, "the funding")
        if not peer.plan.is_zero_conf:
            await self._mine()
            peer.do(ev.FundingConfirmed(chain.height, 1, output_script(peer.channel), CAPACITY_SAT))
        peer.do(ev.NewBlock(chain.height))
        await self._until(lambda: peer.channel.is_usable, "channel_ready")

    async def _send_htlcs(self) -> None:
        await asyncio.sleep(NOTICE_S)
        if moves := [move for move in self._plan.moves if move.first_block == BEFORE_HTLCS and move.channel]:
            await self._confirm_fundings()
            self._set_market(self._plan.feerates[0][1])
            await self._mine()
            await self._take_turns(moves)
        for peer in (peer for peer in self._peers if peer.plan.is_stalling):
            peer.stall()
        fulfilled, unrevoked = await self._forward_all()
        await self._confirm_fundings()
        for peer in self._peers:
            if feerate_per_kw := peer.plan.splice_feerate_per_kw:
                peer.splice_out(feerate_per_kw)
                await self._settle()
        if self._plan.is_restarted_early:
            await self._cluster.restart(BACKEND)
            await self._until_back()
        await self._play_hostile("htlcs")
        if unrevoked:
            self._peers[PAYER].fulfill_and_withhold({each.payment_hash: each.preimage for each in unrevoked})
            await self._settle()
        targets = {forward.target for forward in fulfilled}
        for peer in self._peers:
            if peer not in targets:
                peer.fall_silent()
        for forward in fulfilled:
            self._opponent.fulfill(forward.target, forward.payment_hash)
        await self._settle()
        for peer in self._peers:
            peer.fall_silent()
        if self._plan.hostile_steps:
            await asyncio.sleep(BACKUP_S)  # also for work that the node has deferred

    async def _confirm_fundings(self) -> None:
        """A peer that is trusted with zero-conf could take its funding back; that is not the node's fault."""
        if any(peer.channel.funded.funding.txid in self._chain.mempool for peer in self._peers):
            await self._mine()

    async def _forward_all(self) -> tuple[list[ForwardInFlight], list[ForwardInFlight]]:
        """Returns those that are still to be fulfilled, and those to be left unrevoked."""
        forwards = self._plan.forwards
        fillers = [await self._forward(plan) for plan in forwards if plan.outcome == "filler"]
        for filler in filter(None, fillers):
            self._opponent.fulfill(filler.target, filler.payment_hash)
        if fillers:
            await self._settle()
        fulfilled, unrevoked = list[ForwardInFlight](), list[ForwardInFlight]()
        for planned in (plan for plan in forwards if plan.outcome not in {"filler", "padding"}):
            if (forward := await self._forward(planned)) is None:
                continue
            if planned.outcome == "unrevoked":
                unrevoked.append(forward)
            elif planned.outcome == "settled":
                self._opponent.fulfill(forward.target, forward.payment_hash)
                await self._settle()
            else:
                self._forwards.append(forward)
                fulfilled += [forward] * (planned.outcome == "fulfilled")
        for planned, count in Counter(plan for plan in forwards if plan.outcome == "padding").items():
            await self._pad(planned, count)
        return fulfilled, unrevoked

    async def _pad(self, planned: ForwardPlan, count: int) -> None:
        source = self._peers[planned.source]
        for left in range(count, 0, -PADDING_AT_ONCE):
            with source.one_signature():
                for _ in range(min(left, PADDING_AT_ONCE)):
                    self._offer(planned, self._runtime.entropy(32))
            source.is_silent |= planned.target == planned.source
            await self._settle()

    def _offer(self, planned: ForwardPlan, payment_hash: bytes) -> None:
        hop = HopPayload(
            amt_to_forward=planned.sat * SAT,
            outgoing_cltv_value=self._chain.height + planned.expiry_block,
            short_channel_id=self._peers[planned.target].channel.ready.remote_alias,
        )
        self._peers[planned.source].offer(payment_hash, hop, self._plan.cltv_delta)

    async def _forward(self, planned: ForwardPlan) -> ForwardInFlight | None:
        """None if the node has declined it, or a hostile step has ended one of its channels."""
        source, target = self._peers[planned.source], self._peers[planned.target]
        if self._plan.is_new_node and not (source.is_usable and target.is_usable):
            return None
        preimage, expiry_height = self._runtime.entropy(32), self._chain.height + planned.expiry_block
        self._preimages[payment_hash := sha256(preimage)] = preimage
        self._offer(planned, payment_hash)
        await self._settle()
        if not any(htlc.payment_hash == payment_hash for htlc in target.channel.received.values()):
            if not self._plan.is_new_node:
                raise CallFailed(f"the node did not forward {planned.sat:,} sat")
            self._declined += 1
            self._note(f"declined: a forward of {planned.sat:,} sat")
            return None
        return ForwardInFlight(
            preimage=preimage,
            source=source,
            target=target,
            sat=planned.sat,
            incoming_expiry_height=expiry_height + self._plan.cltv_delta,
            outgoing_expiry_height=expiry_height,
            taken_height=self._chain.height,
            estimate_sat_per_vbyte=self._chain.estimate_sat_per_vbyte,
        )

    async def _settle(self) -> None:
        """After a hostile step, a channel may never be quiet again."""

        def is_quiet() -> bool:
            return all(
                peer.is_silent or peer.is_stalling or peer.has_node_failed or peer.channel.is_quiet
                for peer in self._peers
            )

        await asyncio.sleep(NOTICE_S)
        if self._plan.hostile_steps:
            await self._hostile.wait_for_quiet()
        else:
            await self._until(is_quiet, "a quiet channel")

    async def _until(self, is_reached: Callable[[], bool], awaited: str, timeout_s: float = SETUP_S) -> None:
        """Raises CallFailed."""
        end_s = self._world.loop.time() + timeout_s
        while not is_reached():
            if self._world.loop.time() > end_s:
                raise CallFailed(f"waited {timeout_s:g} s for {awaited}")
            await asyncio.sleep(NOTICE_S / 5)

    async def _deposit_as_advised(self, side: ClosingSide) -> StressCosts:
        """Returns the forecast with that deposit."""
        feerate_per_kw = 250 * self._plan.feerates[0][1]
        if deposit_sat := (await self._node.stress(feerate_per_kw=feerate_per_kw))["deposit_sat"]:
            deposit = TxOut(deposit_sat, await self._new_script())
            self._chain.broadcast([build([self._opponent.coin()], SETUP_FEE_SAT, outputs=[deposit])])
            await self._mine()
        forecast = (await self._node.stress(feerate_per_kw=feerate_per_kw))[side]
        self._note(f"the operator deposits {deposit_sat:,} sat; the forecast for {side} is {forecast}")
        return forecast

    # the checks of states

    async def _play_hostile(self, stage: Stage, index: int = 0) -> None:
        """One node id acts at a time, so each changed row is its doing."""
        steps = [step for step in self._plan.hostile_steps if (step.stage, step.index) == (stage, index)]
        for step in steps:
            await self._hostile.wait_for_quiet()
            if (backend := self._cluster.api.backend) is None:
                return
            self._note(f"hostile: {step}")
            link, before = self._links[step.sender], read_rows(backend.store)
            own = (peer.channel.channel_id for peer in self._peers if peer.link is link)
            self._cluster.neighbour.ignore(link.node_id, own)
            guarded = self._guarded_by_tower()
            await self._hostile.play(step, link)
            if guarded - self._guarded_by_tower():
                self._report([f"node id {step.sender} deleted a state of the node from its tower"])
            if self._cluster.api.backend is backend:
                errors = isolation_errors(before, read_rows(backend.store), link.node_id)
                self._report(f"node id {step.sender} {error}, by its step `{step.kind}`" for error in errors)
        if steps:
            for peer in self._peers:
                await peer.connect()
            await self._hostile.wait_for_quiet()

    def _guarded_by_tower(self) -> set[bytes]:
        """The commitments of the channels that are still open."""
        txids = (txid for peer in self._peers if open_funding(self._chain, peer) for txid in peer.commitments)
        return set(filter(self._tower.has_state, txids)) if self._tower else set()

    async def _check_enforceability(self) -> None:
        if (backend := self._cluster.api.backend) is None:
            return
        await self._until(lambda: backend.journal.is_settled, "a commit")
        pending = {htlc.payment_hash for peer in self._peers for htlc in peer.channel.received.values()}
        paid = self._opponent.fulfilled_heights.keys() - pending
        self._report(enforceability_errors(backend, self._chain, self._peers, paid))

    def _report(self, errors: Iterable[str]) -> None:
        for error in errors:
            self._note(f"violation: {error}")
            self._errors.append(error)

    # the fight

    def _set_first_estimates(self) -> None:
        """Blocks still take everything, so that the channels open."""
        if (plan := self._plan).is_new_node:
            self._chain.set_market(1, 0.0, plan.slow_share, plan.feerates[0][1] * plan.estimate_share)

    def _set_market(self, sat_per_vbyte: int) -> None:
        plan = self._plan
        self._chain.set_market(sat_per_vbyte, plan.mempool_share, plan.slow_share, plan.estimate_share)

    async def _fight(self, check: EconomicCheck) -> None:
        plan, feerates = self._plan, dict(self._plan.feerates)
        self._note(
            f"block 0 of the plan; incoming HTLCs expire at {[f.incoming_expiry_height for f in self._forwards]}"
        )
        sat_per_vbyte, moments = feerates[0], self._world.random("inspections")
        self._set_market(sat_per_vbyte)
        for block in range(plan.last_block + 1):
            if self._is_at_rest(check):
                return
            for action in plan.actions:
                if action.block == block:
                    await self._operate(action)
            await self._play_hostile("fight", block)
            if moments.random() < INSPECTION_SHARE:
                await self._check_enforceability()
            moves = [move for move in plan.moves if move.first_block <= block <= move.last_block]
            seen_by_node = await self._take_turns(moves)
            self._chain.mine(seen_by_node)
            sat_per_vbyte = feerates.get(block + 1, sat_per_vbyte)
            self._set_market(sat_per_vbyte)
            await asyncio.sleep(NOTICE_S)

    async def _calm_down(self, check: EconomicCheck) -> None:
        """Blocks take everything, until every close is swept. The opponent takes any HTLC that is left, at any price."""
        last = Move(kind="claim", channel=0, first_block=0, last_block=0, bid_share=1.0)
        moves = [replace(last, channel=index) for index in range(len(self._peers))]
        moves += [
            replace(last, kind="confirm", channel=self._peers.index(peer)) for peer in check.open_with_htlcs()
        ]
        self._chain.set_market(1, 0.0, 1.0)
        for _ in range(MAX_CALM_BLOCKS):
            if self._is_at_rest(check):
                return
            self._chain.mine(await self._take_turns(moves))
            self._chain.set_market(1, 0.0, 1.0)
            await asyncio.sleep(NOTICE_S)

    def _is_at_rest(self, check: EconomicCheck) -> bool:
        is_busy = self._chain.mempool.entries or self._outage_end_height
        return not (is_busy or check.open_with_htlcs() or check.unswept() or check.has_unclaimed_forwards())

    async def _take_turns(self, moves: list[Move]) -> tuple[PoolEntry, ...]:
        """The opponent and the node move in turns. Returns the mempool after the node's last turn."""
        chain = self._chain
        if self._outage_end_height:
            self._down_heights.add(chain.height + 1)
            if chain.height >= self._outage_end_height:
                self._outage_end_height = 0
                self._outage.close()
                await self._until_back()
        for peer in self._peers:
            await peer.connect()
        for _ in range(MAX_TURNS):
            before = chain.mempool.sequence
            self._opponent.sweep_breaches()
            for move in moves:
                self._play(move)
            if chain.mempool.sequence == before:
                break
            await asyncio.sleep(REACTION_S)
        seen_by_node = tuple(chain.mempool)
        for move in moves:
            if move.is_last_moment:
                self._play(move)
        return seen_by_node

    def _play(self, move: Move) -> None:
        before = self._chain.mempool.sequence
        self._opponent.play(move)
        if self._chain.mempool.sequence != before:
            self._note(f"that was the move {move.kind} of channel {move.channel}")

    async def _operate(self, action: OperatorAction) -> None:
        if self._outage_end_height:
            return
        self._note(f"the operator: {action.kind}")
        cluster = self._cluster
        try:
            match action.kind:
                case "withdraw":
                    feerate_per_kw = round(253 * self._chain.floor_sat_per_vbyte)
                    await self._node.withdraw(OPPONENT_ADDRESS, WITHDRAWAL_SAT, feerate_per_kw=feerate_per_kw)
                case "withdraw_elsewhere":
                    await self._node.withdraw(STRANGER_ADDRESS, WITHDRAWAL_SAT)
                case "force_close":
                    await self._node.forceclose(self._peers[action.channel].channel.channel_id.hex())
                case "kill":
                    await cluster.service(BACKEND).kill()
                case "restart":
                    await cluster.restart(BACKEND)
                case "outage":
                    self._outage_end_height = self._chain.height + OUTAGE_BLOCKS
                    for name in cluster.backends:
                        self._outage.enter_context(cluster.services[name].held_down())
                    return
        except CallFailed as error:
            self._note(f"refused: {error}")
        if action.kind in {"kill", "restart"}:
            self._down_heights.add(self._chain.height + 1)
            await self._until_back()
        await asyncio.sleep(NOTICE_S)

    async def _until_back(self) -> None:
        await self._until(lambda: self._cluster.is_up(BACKEND), "the backend to start", BACK_S)
        await asyncio.sleep(REACTION_S)

    async def _mine(self) -> None:
        self._chain.mine()
        self._chain.renew_market()
        await asyncio.sleep(NOTICE_S)

    def _note(self, text: str) -> None:
        self._trace.append(f"{self._chain.height} {text}")

    def _log(self, logger: Any, method: str, event: structlog.typing.EventDict) -> Any:
        fields = " ".join(
            f"{key}={str(value)[:200]}" for key, value in event.items() if key not in {"event", "part"}
        )
        self._note(f"  log: {event['event']} {fields}")
        return self._log_check(logger, method, event)
