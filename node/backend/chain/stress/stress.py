"""The stress test: forecasts force closes of the node's channels, on request and periodically."""

import asyncio
import math
from collections.abc import Collection, Sequence
from functools import partial
from operator import attrgetter
from typing import TypeVar

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.stress.closes import CloseModeler, PairedHtlcLookup, can_close
from node.backend.chain.stress.htlc_limit import HtlcLimit
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fee_coins import FeeUtxoSource, MempoolCache
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.chain.wallet.health import WalletHealth
from node.backend.chain.wallet.reserve import AnchorReserve, reserve_for
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel.model import Channel
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.config.stress import StressConfig
from node.errors import Refused
from node.feebump.fee_inputs import MAX_INPUTS, MIN_SPLIT_SAT, CandidateUtxo, ancestor_deficit_sat, net_sat
from node.feebump.forecast import ForceCloseForecast, ForecastWallet, Work, forecast
from node.feebump.planner.model import PlannerUtxo
from node.feebump.planner.pool import payable_sat
from node.feebump.requests import exposure_of
from node.payment.htlc import HtlcKey
from node.runtime import logs
from node.runtime.batched_iteration import CHUNK_SIZE, collect, in_batches, one_by_one, pause
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

PAUSE_S = 10.0  # between two tests at the configured feerate
PAUSE_FACTOR = 100  # ... or so many times as long as the last took, up to:
MAX_PAUSE_S = 600.0
CHANNELS_PER_YIELD = 50
KW_PER_VBYTE = 250
CONFIRMING_PERCENT = (
    90  # of the estimate: the change of our transaction that pays so much counts as confirmed
)

T = TypeVar("T")

log = logs.get("stress")


class ScenarioForecast(Struct, frozen=True):
    """Of closes by one side. A forward may time out or be settled on-chain, and the loss is the larger of the two."""

    expected: ForceCloseForecast  # forwards time out
    worst: ForceCloseForecast
    deposit_sat: int


class StressTestResult(Struct, frozen=True, kw_only=True):
    feerate_per_kw: int
    height: int
    channels: Sequence[Channel]
    wallet_sat: int  # that can pay at this feerate
    peers_close: ScenarioForecast
    we_close: ScenarioForecast

    @property
    def outcomes(self) -> dict[str, ScenarioForecast]:
        return {"peers_close": self.peers_close, "we_close": self.we_close}

    @property
    def deposit_sat(self) -> int:
        return max(self.peers_close.deposit_sat, self.we_close.deposit_sat)

    @property
    def unfunded_sat(self) -> int:
        """The loss that the deposit would prevent."""
        return max(each.worst.lost_sat - each.worst.unavoidable_sat for each in self.outcomes.values())


class StressTester:
    def __init__(
        self,
        runtime: Runtime,
        config: StressConfig,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        reserve: AnchorReserve,
        fundings: WalletFunder,
        paired_htlc: PairedHtlcLookup,
        limit: HtlcLimit,
        wallet_health: WalletHealth,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._reserve = reserve
        self._fundings = fundings
        self._paired_htlc = paired_htlc
        self._config = config
        self.feerate_per_kw = _per_kw(config)
        self._wallet_health = wallet_health
        self.limit = limit
        limit.stress_per_kw = self.feerate_per_kw if config.limit_htlcs else 0
        # of all channels at that feerate; None while the wallet does not answer
        self.last: StressTestResult | None = None
        self._one = asyncio.Lock()
        self.due_s = math.inf  # until `start`
        self._limited_for: tuple[object, ...] = ()
        self._listing = asyncio.Lock()  # or an older answer could overwrite a newer one

    def start(self) -> None:
        self.due_s = self._runtime.monotonic() + PAUSE_S

    def configure(self, config: StressConfig) -> None:
        """Apply new settings while the node runs."""
        if config == self._config:
            return
        self._config, self.feerate_per_kw, self.last = config, _per_kw(config), None
        if not self.limit.is_on:
            self.limit.wallet_sat = self._reserve.wallet_sat or 0  # until the next tick
        self.limit.stress_per_kw = self.feerate_per_kw if config.limit_htlcs else 0
        self.limit.recount()

    def on_tick(self, height: int) -> None:
        if self._runtime.monotonic() >= self.due_s:
            self.due_s = float("inf")
            self._runtime.spawn(self._refresh(height), "stress")
        if self.limit.is_on and self._limited_for != self._limit_inputs() and not self._listing.locked():
            self._runtime.spawn(self.refresh_limit(), "htlc limit")

    def _limit_inputs(self) -> tuple[object, ...]:
        reserve, problem = self._reserve, self._wallet_health.problem
        return self.limit.current_rules(), reserve.wallet_sat, len(reserve.contributed), problem

    async def refresh_limit(self) -> None:
        if not self.limit.is_on:
            return
        self._limited_for = self._limit_inputs()
        try:
            await self._coins()
        except Refused as error:
            log.debug("not_seen", error=str(error))
            if self._wallet_health.problem is not None:
                self.limit.wallet_sat = 0
            self.limit.recount()

    async def _refresh(self, height: int) -> None:
        began_s = self._runtime.monotonic()
        try:
            await self.test(height)
        except Refused as error:
            self.last = None
            log.debug("not_seen", error=str(error))
        except Exception:  # a forecast is no reason to end the node
            self.last = None
            log.exception("internal_error", news="stress")
        now_s = self._runtime.monotonic()
        self.due_s = now_s + min(MAX_PAUSE_S, max(PAUSE_S, PAUSE_FACTOR * (now_s - began_s)))

    async def test(
        self, height: int, feerate_per_kw: int | None = None, peer: NodeId | None = None
    ) -> StressTestResult:
        """All channels close, or one peer's beside those that are closing already. Raises Refused."""
        rate_per_kw = feerate_per_kw or self.feerate_per_kw
        async with self._one:
            coins = await self._coins()
            closing, staying = list[ChannelRecord](), list[Channel]()
            # as they are now, since payments go on meanwhile
            records = list(self._channels.by_id.values())
            states, busy = iter(list(map(attrgetter("channel"), records))), self._channels.summary.with_htlcs
            ties = {key: self._paired_htlc(key) for each in busy for key in _keys(each.channel)}
            async for record in one_by_one(records, CHUNK_SIZE):
                channel = next(states)
                is_closing = peer in {None, record.node_id} or channel.channel_id in self._channels.closing
                if is_closing and can_close(channel):
                    closing.append(ChannelRecord(channel, record.keys, record.key_index))
                elif not is_closing:
                    staying.append(channel)
            exposures = await collect(
                exposure_of(each, height, partial(self._is_forward, each)) for each in staying
            )
            wallet = ForecastWallet(
                coins=coins,
                exposures=list(filter(None, exposures)),
                reserve_sat=reserve_for(staying),
                full_reserve_sat=self._reserve.wanted_sat(),
            )
            outcome = partial(_outcome, closing, ties.get, wallet, height, rate_per_kw)
            result = StressTestResult(
                feerate_per_kw=rate_per_kw,
                height=height,
                channels=[each.channel async for each in one_by_one(closing)],
                wallet_sat=payable_sat((each.utxo for each in coins), rate_per_kw),
                peers_close=await outcome(we_close=False),
                we_close=await outcome(we_close=True),
            )
        if peer is None and rate_per_kw == self.feerate_per_kw:
            self.last = result
        return result

    def _is_forward(self, channel: Channel, htlc_id: int) -> bool:
        return self._paired_htlc(HtlcKey(channel.channel_id, True, htlc_id)) is not None

    async def _coins(self) -> list[PlannerUtxo]:
        """The wallet's UTXOs as if no fee bump were pending, since each can be replaced.

        Updates the HTLC limit. Raises Refused.
        """
        async with self._listing:
            mempool = MempoolCache(self._client)
            utxos = await self._utxos(mempool)
            self.limit.wallet_sat = await self._dependable_sat(utxos)
            self.limit.recount()
        return [mempool.coin(each) for each in utxos]

    async def _utxos(self, mempool: MempoolCache) -> Collection[CandidateUtxo]:
        wallets = FeeUtxoSource(self._client, self._wallets)
        in_use = sorted(self._fundings.claim_inputs)
        spenders = await self._client.mempool_spenders(in_use) if in_use else []
        spent = await wallets.inputs_of([o for o, by in zip(in_use, spenders, strict=True) if by], mempool)
        listed = await wallets.listed(mempool, self._fundings.funding_inputs)
        if wallets.failure is not None:
            raise Refused(f"the wallet's UTXOs cannot be listed: {wallets.failure}")
        bumps = set(spenders)
        return {each.outpoint: each for each in (*listed, *spent) if each.outpoint[0] not in bumps}.values()

    async def _dependable_sat(self, utxos: Collection[CandidateUtxo]) -> int:
        """What the UTXOs can pay, without those that somebody else can still double-spend or pin."""
        rules = self.limit.current_rules()
        if self._wallet_health.problem is not None:
            return 0
        if self.limit.is_enforced and any(each.ancestor_weight for each in utxos):
            own = {coin.outpoint for coin in await self._wallets.current.wallet_coins() if coin.is_trusted}
            least_per_kw = rules.feerate_per_kw * CONFIRMING_PERCENT // 100
            utxos = [
                each
                for each in utxos
                if not each.ancestor_weight
                or (each.outpoint in own and not ancestor_deficit_sat(each, least_per_kw))
            ]
        amounts_sat = sorted((max(0, net_sat(each, rules.wallet_per_kw)) for each in utxos), reverse=True)
        # a fee bump takes only so many inputs
        return sum(sat for n, sat in enumerate(amounts_sat) if n < MAX_INPUTS or sat >= MIN_SPLIT_SAT)


def _per_kw(config: StressConfig) -> int:
    return max(MIN_FEERATE_PER_KW, config.sat_per_vbyte * KW_PER_VBYTE)


def _keys(channel: Channel) -> list[HtlcKey]:
    offered = [HtlcKey(channel.channel_id, True, each) for each in channel.offered]
    return offered + [HtlcKey(channel.channel_id, False, each) for each in channel.received]


async def _outcome(
    records: Sequence[ChannelRecord],
    paired_htlc: PairedHtlcLookup,
    wallet: ForecastWallet,
    height: int,
    feerate_per_kw: int,
    *,
    we_close: bool,
) -> ScenarioForecast:
    ids, found = {each.channel.channel_id async for each in one_by_one(records)}, list[ForceCloseForecast]()
    for is_settled in (False, True):
        closes = CloseModeler(ids, paired_htlc, we_close=we_close, is_settled=is_settled)
        each = [
            closes.of(record) async for part in in_batches(records, CHANNELS_PER_YIELD) for record in part
        ]
        found.append(await _run_in_slices(forecast(each, wallet, height, feerate_per_kw)))
        if not closes.has_open_outcome:
            break
    worst = max(found, key=lambda each: (each.lost_sat, each.deposit_sat))
    return ScenarioForecast(found[0], worst, max(each.deposit_sat for each in found))


async def _run_in_slices(work: Work[T]) -> T:
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result
        await pause()
