"""Runs one plan: the node's real processes on virtual time, the opponent's turns, and a block after each round."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Any

import structlog
from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.mempool import PoolEntry
from lnsim.opponent.bitcoinds import Bitcoind, Core, Embedded, rpc
from lnsim.opponent.chain import OPPONENT_ADDRESS, WatchedChain, short
from lnsim.opponent.check import EconomicCheck, ForwardInFlight, Loss
from lnsim.opponent.forecast import forecast_errors
from lnsim.opponent.moves import Opponent
from lnsim.opponent.needless import evictable_parents, needless_releases, rivals_paid_twice
from lnsim.opponent.peer import FEATURES_CONFIG, OpponentPeer
from lnsim.opponent.plan import (
    BEFORE_HTLCS,
    CAPACITY_SAT,
    MAX_HTLCS,
    OUTAGE_BLOCKS,
    PAYER,
    PENALTY_DELAY_BLOCKS,
    ClosingSide,
    ForwardPlan,
    Move,
    OperatorAction,
    RunPlan,
)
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
from node.bitcoin.addresses import address_of, script_of
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxOut
from node.channel import events as ev
from node.channel.interactive.model import Contribution
from node.channel.model import SAT
from node.channel.opening import output_script
from node.config.model import BackendConfig, BitcoindConfig, ChannelConfig, FeeConfig, LogConfig
from node.config.wallet import WalletConfig
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.runtime import logs
from node.schema.closing import StressCosts
from node.wire.bolt4 import HopPayload
from node.wire.codec import encode_tlvs
from node.wire.ids import NodeId

ADDRESS = "127.0.0.1:9735"
MAX_CPU_S = 120.0
MAX_TURNS = 4  # of the opponent before each block
NOTICE_S = 0.25  # for the node to act on a notification
REACTION_S = 1.5  # for it to find an eviction, by a poll of the mempool each second
SETUP_S = 20.0
BACK_S = 30.0  # for a restart or a failover
MAX_CALM_BLOCKS = 2 * PENALTY_DELAY_BLOCKS + 12  # at the end, for all that is left to be swept
COINS, COIN_SAT, SETUP_FEE_SAT = 30, 100_000_000, 5_000  # of the opponent
FORWARD_FEE_SAT = 1_000
WITHDRAWAL_SAT, SPLICE_OUT_SAT, SPLICE_WEIGHT = 60_000, 300_000, 1_000
STRANGER_ADDRESS = str(address_of(p2wsh(b"stranger"), "regtest"))  # who never spends


class RunOutcome(Struct, frozen=True):
    seed: int
    violations: tuple[str, ...]
    excused: tuple[Loss, ...] = ()
    trace: tuple[str, ...] = ()  # the moves, the transactions, the blocks and the node's log


def run_plan(plan: RunPlan, core_program: str | None = None) -> RunOutcome:
    """On the embedded chain, or on a Bitcoin Core. Raises Refused if that does not start."""
    trace: list[str] = []

    async def play() -> RunOutcome:
        with closing(World(plan.seed)) as world:
            bitcoind: Bitcoind = (
                Core(core_program, world.now, world.directory)
                if core_program
                else Embedded(world.now, world.directory)
            )
            with closing(bitcoind), patience(world.loop, MAX_CPU_S):
                return await _Run(plan, world, bitcoind, trace).play()

    with memoizing():
        try:
            return run(play())
        except (SimulationStuck, CallFailed) as error:
            return RunOutcome(plan.seed, (f"the run broke off: {error}",), (), tuple(trace))


class _Run:
    def __init__(self, plan: RunPlan, world: World, bitcoind: Bitcoind, trace: list[str]) -> None:
        self._plan, self._world, self._trace = plan, world, trace
        self._chain = WatchedChain(bitcoind, self._note)
        if plan.wallet == "bitcoind":
            rpc(bitcoind, "createwallet", HUB)
        environment = WorldEnvironment(world, self._chain, lambda _: None, lambda _: None)
        spec = ClusterSpec(frontends=1, standby=plan.has_standby)
        self._cluster = WorldCluster(environment, HUB, ADDRESS, spec, self._config())
        self._node = calls(self._cluster.api)
        self._tower = WorldTower(world, self._chain) if plan.has_tower else None
        self._runtime = world.process("opponent")
        self._peers: list[OpponentPeer] = []
        self._preimages: dict[bytes, bytes] = {}
        self._opponent = Opponent(self._chain, self._peers, self._preimages, world.random("moves"))
        self._forwards: list[ForwardInFlight] = []
        self._down_heights: set[int] = set()
        self._outage = ExitStack()
        self._outage_end_height = 0
        self._log_check = ErrorLogChecker(world.report_violation, tuple)
        self._log_check.is_silent = True

    async def play(self) -> RunOutcome:
        errors: list[str] = []
        with logs.for_a_while(LogConfig(level="info", format="text"), self._log):
            try:
                await self._open_channels()
                await self._send_htlcs()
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
                    errors += forecast_errors(
                        forecast, self._chain, self._peers, self._forwards, first_height
                    )
                await self._calm_down(check)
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
            *errors,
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
        return RunOutcome(self._plan.seed, tuple(dict.fromkeys(violations)), excused, tuple(self._trace))

    def _config(self) -> BackendConfig:
        return BackendConfig(
            data_dir=str(self._world.directory / HUB),
            lease_s=2.0,
            bitcoind=BitcoindConfig(user=HUB, password=HUB, wallet=HUB),
            wallet=WalletConfig(kind=self._plan.wallet),
            channels=ChannelConfig(
                minimum_depth=1, to_self_delay=PENALTY_DELAY_BLOCKS, max_accepted_htlcs=MAX_HTLCS
            ),
            fees=FeeConfig(cltv_delta=self._plan.cltv_delta),
            features=FEATURES_CONFIG,
        )

    # before the fight

    async def _open_channels(self) -> None:
        chain, plan = self._chain, self._plan
        await self._cluster.start()
        if self._tower is not None:
            await self._tower.start(self._cluster.api)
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
        node_id = NodeId(bytes.fromhex(self._cluster.node_id))
        for channel in plan.channels:
            self._peers.append(peer := OpponentPeer(self._runtime, channel, node_id, ADDRESS))
            await self._open(peer)

    async def _new_script(self) -> bytes:
        script = script_of((await self._node.newaddress())["address"], "regtest")
        assert script is not None, "the node runs on regtest"
        return script

    async def _open(self, peer: OpponentPeer) -> None:
        chain = self._chain
        await peer.connect(chain.height)
        await self._until(lambda: peer.is_connected, "a connection")
        if peer.plan.is_opened_by_node:
            await asyncio.sleep(NOTICE_S)
            await self._node.open(
                peer.node_id.hex(),
                CAPACITY_SAT,
                push_msat=(CAPACITY_SAT - peer.plan.node_sat) * SAT,
                announce=False,
                channel_type=peer.plan.kind,
            )
        else:
            peer.open()
            await self._until(lambda: bool(peer.funding_script), "accept_channel")
            funding_tx = build(
                [self._opponent.coin()], SETUP_FEE_SAT, outputs=[TxOut(CAPACITY_SAT, peer.funding_script)]
            )
            peer.do(ev.FundingTxBuilt(funding_tx, 1))
            await self._until(lambda: bool(peer.commitments), "funding_signed")
            chain.broadcast([funding_tx])
        await self._until(lambda: peer.channel.funded.funding.txid in chain.mempool, "the funding")
        await self._mine()
        peer.do(ev.FundingConfirmed(chain.height, 1, output_script(peer.channel), CAPACITY_SAT))
        peer.do(ev.NewBlock(chain.height))
        await self._until(lambda: peer.channel.is_usable, "channel_ready")

    async def _send_htlcs(self) -> None:
        await asyncio.sleep(NOTICE_S)
        if moves := [move for move in self._plan.moves if move.first_block == BEFORE_HTLCS and move.channel]:
            self._set_market(self._plan.feerates[0][1])
            await self._mine()
            await self._take_turns(moves)
        fillers = [await self._forward(plan) for plan in self._plan.forwards if plan.outcome == "filler"]
        for forward in fillers:
            self._opponent.fulfill(forward.target, forward.payment_hash)
        if fillers:
            await self._settle()
        pending, unrevoked = [], dict[bytes, bytes]()
        for planned in (plan for plan in self._plan.forwards if plan.outcome != "filler"):
            forward = await self._forward(planned)
            if planned.outcome == "unrevoked":
                unrevoked[forward.payment_hash] = forward.preimage
            elif planned.outcome == "settled":
                self._opponent.fulfill(forward.target, forward.payment_hash)
                await self._settle()
            else:
                self._forwards.append(forward)
                pending.append((planned, forward))
        for peer in self._peers:
            if feerate_per_kw := peer.plan.splice_feerate_per_kw:
                fee_sat = feerate_per_kw * SPLICE_WEIGHT // 1_000
                contribution = Contribution(outputs=(TxOut(SPLICE_OUT_SAT, OPPONENT_SCRIPT),))
                peer.do(ev.StartSplice(0, -SPLICE_OUT_SAT - fee_sat, feerate_per_kw, contribution))
                await self._settle()
        if unrevoked:
            self._peers[PAYER].fulfill_and_withhold(unrevoked)
            await self._settle()
        fulfilled = [forward for planned, forward in pending if planned.outcome == "fulfilled"]
        targets = {forward.target for forward in fulfilled}
        for peer in self._peers:
            if peer not in targets:
                peer.fall_silent()
        for forward in fulfilled:
            self._opponent.fulfill(forward.target, forward.payment_hash)
        await self._settle()
        for peer in self._peers:
            peer.fall_silent()

    async def _forward(self, planned: ForwardPlan) -> ForwardInFlight:
        source, target, preimage = (
            self._peers[planned.source],
            self._peers[planned.target],
            self._runtime.entropy(32),
        )
        payment_hash, expiry_height = sha256(preimage), self._chain.height + planned.expiry_block
        self._preimages[payment_hash] = preimage
        amount_msat, incoming_height = planned.sat * SAT, expiry_height + self._plan.cltv_delta
        hop = HopPayload(
            amt_to_forward=amount_msat,
            outgoing_cltv_value=expiry_height,
            short_channel_id=target.channel.ready.remote_alias,
        )
        last = HopPayload(amt_to_forward=amount_msat, outgoing_cltv_value=expiry_height)
        hops = [(source.channel.remote_node_id, encode_tlvs(hop)), (target.node_id, encode_tlvs(last))]
        onion = sphinx.build(self._runtime.entropy(32), hops, payment_hash)[0]
        source.do(ev.Add(0, amount_msat + FORWARD_FEE_SAT * SAT, payment_hash, incoming_height, onion))
        await self._until(
            lambda: any(htlc.payment_hash == payment_hash for htlc in target.channel.received.values()),
            "the forward",
        )
        await self._settle()
        return ForwardInFlight(
            preimage=preimage,
            source=source,
            target=target,
            sat=planned.sat,
            incoming_expiry_height=incoming_height,
            outgoing_expiry_height=expiry_height,
        )

    async def _settle(self) -> None:
        await asyncio.sleep(NOTICE_S)
        await self._until(
            lambda: all(peer.is_silent or peer.channel.is_quiet for peer in self._peers), "a quiet channel"
        )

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

    # the fight

    def _set_market(self, sat_per_vbyte: int) -> None:
        plan = self._plan
        self._chain.set_market(sat_per_vbyte, plan.mempool_share, plan.slow_share, plan.estimate_share)

    async def _fight(self, check: EconomicCheck) -> None:
        plan, feerates = self._plan, dict(self._plan.feerates)
        self._note(
            f"block 0 of the plan; incoming HTLCs expire at {[f.incoming_expiry_height for f in self._forwards]}"
        )
        sat_per_vbyte = feerates[0]
        self._set_market(sat_per_vbyte)
        for block in range(plan.last_block + 1):
            if self._is_at_rest(check):
                return
            for action in plan.actions:
                if action.block == block:
                    await self._operate(action)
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
        return not (is_busy or check.open_with_htlcs() or check.unswept())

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
            await peer.connect(chain.height)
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
        await asyncio.sleep(NOTICE_S)

    def _note(self, text: str) -> None:
        self._trace.append(f"{self._chain.height} {text}")

    def _log(self, logger: Any, method: str, event: structlog.typing.EventDict) -> Any:
        fields = " ".join(
            f"{key}={str(value)[:200]}" for key, value in event.items() if key not in {"event", "part"}
        )
        self._note(f"  log: {event['event']} {fields}")
        return self._log_check(logger, method, event)
