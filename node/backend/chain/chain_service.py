"""The backend's chain service: passes each block to the channels, wallet, publisher and sweeper."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

from node.backend.chain.bitcoind.chain_client import (
    AddressType,
    BlockId,
    ChainClient,
    ChainUnavailable,
    FundedTransaction,
)
from node.backend.chain.chain_health import ChainHealth
from node.backend.chain.chain_start import (
    BitcoindStartupInfo,
    check_blocks_only,
    max_gap_s,
    tip_age_s,
    zero_fee_problem,
)
from node.backend.chain.channel_lookup import ScidLookup
from node.backend.chain.commitment_fees import CommitmentFeeUpdater
from node.backend.chain.feebump.funding_cpfp import FundingCpfp
from node.backend.chain.feebump.sweeper import Sweeper
from node.backend.chain.public_channels import PUBLIC, PublicFundingWatcher
from node.backend.chain.publisher import FUNDING, MUTUAL_CLOSE, SPLICE, TxPublisher
from node.backend.chain.stress.htlc_limit import HtlcLimit
from node.backend.chain.stress.stress import StressTester
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.contributions import Contributions
from node.backend.chain.wallet.funding_cancellation import FundingCanceller
from node.backend.chain.wallet.funding_conflicts import FUNDING_INPUT, FundingConflictDetector
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.chain.wallet.health import WalletHealth
from node.backend.chain.wallet.manual_spends import ManualSpends
from node.backend.chain.wallet.psbts import WalletPsbts
from node.backend.chain.wallet.reserve import AnchorReserve
from node.backend.chain.wallet.spend_priority import SpendPriorityLock
from node.backend.chain.wallet.unbroadcast_fundings import UnbroadcastFundings
from node.backend.chain.watch import recent_blocks
from node.backend.chain.watch.chain_watcher import ChainNotifications, ChainWatcher, RescanInProgress
from node.backend.chain.watch.channel_watches import ChannelWatches
from node.backend.chain.watch.former_height import HighestSeenHeight
from node.backend.chain.watch.offline_reorgs import reorg_events
from node.backend.chain.watch.recent_blocks import NOWHERE, ProcessedBlocks
from node.backend.chain.watch.rescan import UnreadableBlocks
from node.backend.chain.watch.watches import Key, NewTip, OutpointSpent, OutpointUnspent, WatchNotification
from node.backend.channels.batch import FundingRequests, FundingTxOptions
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.summary import Trait
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.bitcoin.transaction import TxOut, txid_of
from node.chain.sync_health import STALLED
from node.channel import events as ev
from node.channel.dual.attempts import ask_wallet
from node.channel.feerates import for_opening
from node.channel.model import ENDED, Channel
from node.channel.opening import output_script
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.config.model import BackendConfig
from node.errors import Refused
from node.gossip.raw import block_height
from node.gossip.validation import AnnouncedOutput
from node.payment.htlc import HtlcKey
from node.runtime import logs
from node.runtime.batched_iteration import in_batches
from node.runtime.runtime import Runtime
from node.wire.ids import ChannelId

RETRY_S = 1.0
MAX_UNREFRESHED_BLOCKS = 24  # while catching up, fees and the wallet are refreshed once in this many blocks
CHANNELS_PER_YIELD = 50  # some 5 ms


log = logs.get("chain")


class ChainHandler(Protocol):
    """Receives chain events for the parts of the backend outside this package."""

    def tip(self, height: int, time_s: int | None) -> None:
        """A new tip. `time_s` is its timestamp, or None after a reorg."""
        ...

    def caught_up(self, unread: Collection[object]) -> None:
        """All chain events up to the tip have been delivered, except for these channel ids."""
        ...

    def public_spent(self, short_channel_id: int, height: int | None) -> None: ...
    def public_spliced(self, short_channel_id: int, height: int) -> None:
        """A public channel's output is spent by a transaction that may be a splice."""
        ...


class ChainService:
    """Serves the chain requests of the channels and of the graph.

    It is built before bitcoind has answered, and has a tip from `start` on.
    """

    _handler: ChainHandler

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        hints: ChainNotifications | None,
        store: Store,
        wallets: WalletSelector,
        paired_htlc: Callable[[HtlcKey], HtlcKey | None],
        config: BackendConfig,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._client = client
        self._config = config
        self._wallets = wallets
        watcher = self._watcher = ChainWatcher(client, config.bitcoind.poll_interval_s, hints, wallets)
        self.health = ChainHealth(runtime, lambda: watcher.failure, max_gap_s(config), lambda: watcher.lag)
        self.reserve = AnchorReserve(channels, client, wallets)
        self.spend_lock = SpendPriorityLock()
        self.publisher = TxPublisher(runtime, journal, channels, client, wallets)
        self.fundings = WalletFunder(
            runtime, journal, channels, client, self.reserve, wallets, self.publisher
        )
        self.wallet = WalletHealth(journal, channels, wallets)
        self._build_stress(paired_htlc)
        self.sweeper = Sweeper(
            runtime,
            journal,
            channels,
            store,
            client,
            self.fundings,
            self.publisher,
            wallets,
            self.wallet,
            paired_htlc,
            self.htlc_limit,
        )
        self.conflicts = FundingConflictDetector(
            runtime, journal, channels, client, watcher, wallets, self.fundings, self.publisher
        )
        spenders = self.reserve, self.fundings, self.publisher
        self.contributions = Contributions(
            runtime, journal, channels, client, wallets, *spenders, lambda: self.height
        )
        self._build_manual_spends()
        spending = self.reserve, self.spend_lock, self.fundings, self.publisher, self.manual
        self.funding_cpfp = FundingCpfp(channels, client, wallets, *spending, paired_htlc)
        self.unused_addresses: dict[AddressType, str] = {}  # per type, the last one handed out as unused
        self.watches = ChannelWatches(journal, channels, watcher, self.sweeper.look)
        self._looking = False
        self._unrefreshed_blocks = 0  # since fees and the wallet were last refreshed
        self._lookup = ScidLookup(client)
        self._trail = NOWHERE  # the processed blocks, as stored at startup
        self._undone: list[tuple[ChannelRecord, ev.ChannelInput]] = []
        self._former_height = HighestSeenHeight(journal)
        self._all_delivered = True  # if not, the events are replayed after a restart
        self.public = PublicFundingWatcher(
            runtime,
            journal,
            self._lookup,
            watcher,
            lambda scid: self._handler.public_spent(scid, self.height),
        )
        self.height = 0
        self._commitment_fees = CommitmentFeeUpdater(channels, client, config.channels.feerate_per_kw)

    def _build_stress(self, paired_htlc: Callable[[HtlcKey], HtlcKey | None]) -> None:
        channels, reserve, config = self._channels, self.reserve, self._config
        self.htlc_limit = HtlcLimit(
            self._journal, channels, reserve, self.health, paired_htlc, lambda: self.height, config.exposure
        )
        wallet = self._client, self._wallets, reserve, self.fundings
        self.stress = StressTester(
            self._runtime, config.stress, channels, *wallet, paired_htlc, self.htlc_limit, self.wallet
        )
        reserve.set_handlers(self.htlc_limit.reserved_sat, self.stress.refresh_limit)

    def _build_manual_spends(self) -> None:
        runtime, journal, channels = self._runtime, self._journal, self._channels
        client, wallets = self._client, self._wallets
        self.canceller = FundingCanceller(client, wallets, self.fundings, self.publisher)
        self.manual = ManualSpends(channels, client, wallets, self.reserve, self.fundings, self.publisher)
        self.psbts = WalletPsbts(wallets, self.fundings, self.manual, self.conflicts)
        self.unbroadcast = UnbroadcastFundings(
            runtime, journal, channels, client, self.fundings, self.publisher, self.publish
        )

    def start(self, found: BitcoindStartupInfo, handler: ChainHandler) -> None:
        """Take bitcoind's first answer, before anything is loaded."""
        self._handler = handler
        self.height = found.state.tip.height
        self._watcher.start(found.state.tip)
        age_s = tip_age_s(self._config, found, self._runtime.now())
        self.health.start(age_s, sees_mempool=found.sees_mempool, is_blocks_only=found.is_blocks_only)
        self.health.zero_fee_problem = found.zero_fee_problem
        self.wallet.start(found.wallet_script)
        self.sweeper.start(self.height)
        self.stress.start()

    @property
    def shutdown_script(self) -> bytes:
        """The wallet's script for closes."""
        return self.wallet.script

    @property
    def tip(self) -> BlockId:
        return self._watcher.tip

    @property
    def failure(self) -> str | None:
        """Why the chain cannot be followed now, or None."""
        return self._watcher.failure

    @property
    def mempool_failure(self) -> str | None:
        return self._watcher.mempool_failure

    @property
    def unread(self) -> UnreadableBlocks | None:
        """Past blocks that channels need and bitcoind does not serve."""
        return self._watcher.unread

    @property
    def missed_blocks(self) -> int:
        return self.health.missed_blocks

    def htlc_refusal(self, channel_id: ChannelId, *, is_final: bool = False) -> str | None:
        """Why this channel must not accept or offer a new HTLC now, or None."""
        if self.watches.is_spent_unseen(channel_id):
            return "the channel's funding output may be spent, and the rescan has yet to tell"
        if self.conflicts.is_conflicted(self._channels.by_id.get(channel_id)):
            return "the channel's funding transaction was double-spent"
        problem = self.health.stale_height_problem
        # a long gap between blocks may be chance: a payment to us then only needs a later expiry
        return None if problem is None or (is_final and problem.cause == STALLED) else problem.text

    @property
    def unconfirmed(self) -> int:
        """The number of our unconfirmed transactions."""
        return len(self.publisher.waiting)

    def load(self, store: Store) -> None:
        self.publisher.load(store)
        self.conflicts.load(store)
        self.contributions.load(store)
        self.wallet.load(store)
        self.public.load(store)
        self.htlc_limit.losses.load(store)
        self._trail = recent_blocks.load(store)
        self._former_height.load(store, self.height, self._trail.height if self._channels.by_id else None)
        self.health.lost_blocks = self._former_height.missing(self.height)

    async def reorg_events(self) -> None:
        """Collect the events that undo blocks reorged during downtime. Call it after loading channels."""
        while True:
            try:
                self._trail = await self._trail.standing(self._client)
                records = self._channels.by_id.values()
                self._undone = [each async for each in reorg_events(self._client, records, self._trail)]
            except Refused as error:
                log.warning("chain_unavailable", error=str(error))
                await asyncio.sleep(RETRY_S)
            else:
                return

    def take_undone(self) -> list[tuple[ChannelRecord, ev.ChannelInput]]:
        """Return the events that `reorg_events` collected, and clear them."""
        found, self._undone = self._undone, []
        return found

    def resume(self) -> None:
        """After a restart: watch every channel's outputs again, from the last processed block."""
        self._watcher.resume(self._trail)
        self.public.drop_unused()
        self.htlc_limit.recount()
        self.watches.resume(self._trail.read_height)

    async def run(self) -> None:
        """Follow the chain for ever."""
        self.publisher.block()
        self.fundings.retry_unlocks()
        self.conflicts.look()
        self.sweeper.look()
        self._runtime.spawn(self.check_wallet(), "wallet")
        self._runtime.spawn(self._fees(), "fees")
        async for news in self._watcher.events():
            try:
                await self._dispatch(news)
            # a bug triggered by one peer's transaction must not stop us from watching the others
            except Exception:
                log.exception("internal_error", news=type(news).__name__)
                self._all_delivered = False
            await asyncio.sleep(0)  # yield, since one block may have a thousand closes

    async def look(self) -> None:
        """Check bitcoind's height, since it may answer and still be far behind."""
        if self._looking:
            return
        self._looking = True
        try:
            await self._watcher.look()
        except Refused as error:
            log.debug("not_seen", error=str(error))
        else:
            self.health.answered()
            before = self.health.is_blocks_only
            self.health.is_blocks_only = await check_blocks_only(self._client, before=before)
            await self._check_zero_fee()
            if not self._commitment_fees.has_estimates:
                await self._fees()
        finally:
            self._looking = False

    async def _check_zero_fee(self) -> None:
        """Bitcoind may be replaced while we run, and zero-fee channels outlive the setting."""
        health = self.health
        if self._config.features.zero_fee_commitments or self._channels.summary[Trait.ZERO_FEE]:
            health.zero_fee_problem = await zero_fee_problem(self._client, before=health.zero_fee_problem)
        else:
            health.zero_fee_problem = ""

    async def check_wallet(self) -> None:
        """Check the wallet, and run the sweeper if its health changed: sweeps may be waiting for it."""
        before = self.wallet.problem
        await self.wallet.look(self.height)
        if before is not self.wallet.problem:
            self.sweeper.look()

    async def use_builtin_wallet(self) -> None:
        """Switch to the built-in wallet, durably. Raises Refused.

        The UTXOs of bitcoind's wallet stay there.
        """

        def switch() -> None:
            self._wallets.switch()
            self.wallet.use_builtin()
            self.unused_addresses.clear()

        await self._wallets.prepare_builtin()
        async with self.wallet.looking:
            if self._wallets.kind == "bitcoind":
                await self.fundings.leave_wallet(switch)
        await self._journal.stored()
        await self.reserve.look()

    # chain events

    async def _dispatch(self, news: WatchNotification | ProcessedBlocks | RescanInProgress) -> None:
        match news:
            case ProcessedBlocks():  # stored with the rows that those blocks changed, or after them
                if self._all_delivered:
                    self._journal.write(META.put, recent_blocks.KEY, recent_blocks.encode(news))
                if self._unrefreshed_blocks:
                    self._refresh()
                keys = () if (unread := self.unread) is None else unread.keys
                self._caught_up(keys)
            case RescanInProgress(keys):
                self._caught_up(keys)
            case NewTip(height, _, time_s):
                await self._tip(height, time_s)
            case OutpointSpent((kind, scid), tx, _, height) if kind == PUBLIC and isinstance(scid, int):
                if height is not None and self.public.note_spend(scid, tx):
                    self._handler.public_spliced(scid, height)
                elif height is not None:
                    self._handler.public_spent(scid, height)
            case OutpointUnspent((kind, scid)) if kind == PUBLIC and isinstance(scid, int):
                self.public.note_spend(scid, b"")
                self._handler.public_spent(scid, None)
            case OutpointSpent((kind, _, bytes(name), _), _, spender, int(height)) if kind == FUNDING_INPUT:
                self.conflicts.input_spent(news.key, name, spender, height)
            case OutpointUnspent((kind, _, bytes(name), _)) if kind == FUNDING_INPUT:
                self.conflicts.input_unspent(news.key, name)
            case _:
                self.watches.tell(news)

    def _caught_up(self, unread: Collection[Key]) -> None:
        if self.failure is None:  # else the next block is unreadable, and may hold a preimage
            channel_ids = {key[1] for key in unread if isinstance(key, tuple)}
            self.unbroadcast.caught_up(self.tip.hash, channel_ids)
            self._handler.caught_up(channel_ids)

    async def _tip(self, height: int, time_s: int | None) -> None:
        self.height = height
        self.health.note_block()
        self.health.lost_blocks = self._former_height.missing(height)
        self._handler.tip(height, time_s)
        await self._apply_height(height)
        self.publisher.block(is_reorg=time_s is None)
        await asyncio.sleep(0)
        self.fundings.retry_unlocks()
        self.public.look_up()
        self.sweeper.block(height)
        self._unrefreshed_blocks += 1
        lag = self._watcher.lag
        if lag.unread <= lag.behind or self._unrefreshed_blocks >= MAX_UNREFRESHED_BLOCKS:
            self._refresh()

    def _refresh(self) -> None:
        """Refresh fees and the wallet, once per burst of blocks: bitcoind's answers would not differ."""
        blocks, self._unrefreshed_blocks = self._unrefreshed_blocks, 0
        self.conflicts.look()
        self.contributions.look(self.feerate_per_kw)
        self._runtime.spawn(self.check_wallet(), "wallet")
        self._runtime.spawn(self._fees(blocks), "fees")

    async def _apply_height(self, height: int) -> None:
        """Apply the height to all channels but confirmed force closes, which the sweeper updates."""
        await asyncio.sleep(0)  # yield: a full block has just been scanned
        by_id, is_behind = self._channels.by_id, bool(self._watcher.lag.unread)
        async for part in in_batches(by_id.values(), CHANNELS_PER_YIELD):
            there = [
                r
                for r in part
                if by_id.get(r.channel.channel_id) is r and not r.channel.is_force_close_confirmed
            ]
            if is_behind:  # the blocks ahead may show that the database is stale
                there = [record for record in there if not _may_close_unconfirmed(record.channel, height)]
            self._channels.apply_all(there, ev.NewBlock(height, self.health.follows_outage))

    # fees

    async def fetch_first_estimates(self) -> None:
        """Before peers and commands, which would else meet default feerates. If it fails, `look` retries."""
        try:
            await self._commitment_fees.fetch()
        except Refused as error:
            log.warning("no_fee_estimate", error=str(error))

    async def _fees(self, blocks: int = 1) -> None:
        try:
            await self._commitment_fees.follow(blocks)
        except Refused as error:
            log.debug("no_fee_estimate", error=str(error))
        await self.funding_cpfp.bump(self.height, self.feerate_per_kw)
        await self.reserve.look()

    @property
    def feerate_per_kw(self) -> int:
        """The estimate for confirmation within an hour."""
        return self._commitment_fees.market.normal_per_kw

    @property
    def floor_per_kw(self) -> int:
        """The lowest feerate that bitcoind's mempool took at the last block; 1 sat/vB until it has said."""
        fees = self._commitment_fees
        return fees.market.floor_per_kw if fees.has_estimates else MIN_FEERATE_PER_KW

    @property
    def lacks_fee_estimates(self) -> bool:
        """Whether `feerate_per_kw` is the configured fallback."""
        return self._commitment_fees.is_fallback

    def commitment_feerate_per_kw(self, *, anchors: bool) -> int:
        """The first commitment's feerate for a channel that we open now."""
        return for_opening(self._commitment_fees.market, anchors=anchors)

    # funding

    @asynccontextmanager
    async def spending(self) -> AsyncIterator[None]:
        """Hold the spending locks for a wallet command, then refresh the anchor reserve and its alarms."""
        async with self.spend_lock.own(), self.reserve.spending:
            yield
        await self.reserve.look()

    def fund(self, wants: FundingRequests, funding_options: FundingTxOptions) -> None:
        if (record := wants[0][0]).channel.dual is not None:
            self.contributions.run(record, ask_wallet(record.channel))
            return
        feerate_per_kw = (
            funding_options.feerate_per_kw or self.feerate_per_kw
        )  # bolt2.funding_created.our_fee
        if self.lacks_fee_estimates and not funding_options.feerate_per_kw:
            log.warning("fallback_feerate", feerate_per_kw=feerate_per_kw)
        self.fundings.fund(
            wants,
            feerate_per_kw,
            funding_options.coins,
            funding_options.min_confirmations,
            funding_options.max_fee_sat,
        )

    async def quote(
        self, outputs: Sequence[TxOut], funding_options: FundingTxOptions, *, less_fee: bool
    ) -> FundedTransaction:
        """The unsigned transaction that would pay these outputs now. Raises Refused."""
        return await self.fundings.quote(
            outputs,
            funding_options.feerate_per_kw or self.feerate_per_kw,
            funding_options.coins,
            less_fee=less_fee,
            min_confirmations=funding_options.min_confirmations,
            change_address=self.wallet.address or await self._wallets.current.new_address(),
        )

    def release_funding(self, tx: bytes) -> None:
        self.fundings.release(tx)

    def forget(self, record: ChannelRecord) -> None:
        self.watches.forget(record)
        self.htlc_limit.closed(record)
        self.contributions.release(record)
        for outpoint in record.channel.funding_outpoints:
            self.publisher.forget(outpoint)

    async def has_funding(self, channel: Channel) -> bool:
        """Whether the funding output exists, if only in the mempool. True while bitcoind is unreachable."""
        if channel.funding is None:
            return False
        try:
            found = await self._client.txout(channel.funding.txid, channel.funding.output_index)
        except Refused:
            return True
        return found is not None and (found.script, found.sat) == (
            output_script(channel),
            channel.funding_sat,
        )

    # publishing

    def broadcast_again(self) -> None:
        """Rebroadcast after a failover: the other bitcoind's mempool may lack our transactions."""
        self.publisher.block(is_reorg=True)
        self.sweeper.look()

    def publish(self, tx: bytes, why: str) -> None:
        """Broadcast a stored transaction now, and at every block until it confirms."""
        self.fundings.published(tx)
        self.publisher.publish(tx, why)
        if why == FUNDING:
            self.conflicts.look()
        if why != MUTUAL_CLOSE:
            self.sweeper.look()  # it may need CPFP
        if why in (FUNDING, SPLICE):
            self._runtime.spawn(self._look_after(txid_of(tx)), "reserve")

    async def _look_after(self, funding: bytes) -> None:
        await self.publisher.tried(funding)
        await self.reserve.look()

    # the graph

    async def funding_output(self, short_channel_id: int) -> AnnouncedOutput | None:
        """Look up a public channel's funding output. Raises ChainUnavailable or BitcoindRpcError."""
        if self.height < block_height(short_channel_id) <= self.height + self.missed_blocks:
            raise ChainUnavailable(f"the chain is followed only up to block {self.height}")
        return await self.public.funding_output(short_channel_id)

    def watch_public(self, short_channel_id: int) -> None:
        """Watch a public channel's funding output for a spend."""
        self.public.watch(short_channel_id)


def _may_close_unconfirmed(channel: Channel, height: int) -> bool:
    """Whether this new height could make us broadcast a state that the peer has not confirmed since our start."""
    is_doubt_over = channel.awaits_reestablish and height >= channel.restart.grace_until_height
    return is_doubt_over and height > channel.height and channel.phase not in ENDED
