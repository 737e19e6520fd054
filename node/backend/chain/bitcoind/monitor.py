"""Polls several bitcoinds, verifies each one's header chain, and runs the failover state machine."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from node.backend.chain.bitcoind import proofs
from node.backend.chain.bitcoind.chain_client import BlockId, ChainState, ChainUnavailable
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.source import BULK_ANSWER_S, MonitoredBitcoind, Server
from node.backend.chain.chain_start import max_gap_s
from node.backend.chain.watch.block_follower import MAX_REORG
from node.backend.store.identity import CHAIN_HASHES
from node.bitcoin.block_contents import mean_feerate_per_kw
from node.bitcoin.headers import CONSENSUS, BlockHeader, HeaderTree
from node.chain import failover
from node.chain.failover import (
    BitcoindHealth,
    FailoverEvent,
    FailoverState,
    HeadersReset,
    NoAnswer,
    StandingChanged,
    TipUnverifiable,
    TipVerified,
)
from node.chain.fee_bounds import FeeBounds
from node.chain.sync_health import MAX_BEHIND, download_matters
from node.config.model import BackendConfig
from node.errors import MalformedMessage, Refused
from node.runtime import logs

MAX_POLL_S = 1.0  # whatever `poll_interval_s` says: ZMQ does not tell that a bitcoind is gone
GRACE_S = 1.0  # for the one in use to get a new block too, which saves a switch and reading the block twice
FIRST_HEADERS = 144  # below the tip, at the start: more than the watcher stores
KEPT_HEADERS = 2_016

log = logs.get("bitcoind")


class BitcoindMonitor:
    """Polls the bitcoinds. Its header tree has only blocks that the primary has, or another served whole."""

    def __init__(
        self, servers: Sequence[Server], config: BackendConfig, tell: Callable[[failover.Effect], None]
    ) -> None:
        self.sources = [
            MonitoredBitcoind(index, server, self._report) for index, server in enumerate(servers)
        ]
        self.pool = FailoverState(members=(BitcoindHealth(),) * len(servers))
        self.headers = HeaderTree()
        self.states: dict[int, ChainState] = {}  # the last of each that was proved
        self.fees = FeeBounds(config.channels.feerate_per_kw)
        self._config = config
        self._consensus = CONSENSUS[config.network]
        self._tell = tell
        self._anchor_index = len(servers)  # whose word the tree's heights and chainwork rest on
        self._work_below = 0  # the tree's first header
        self._checkpoint: BlockId | None = None
        self._surveying = [asyncio.Lock() for _ in servers]
        self._due = [asyncio.Event() for _ in servers]
        self.heard = [asyncio.Event() for _ in servers]

    def resume(self, followed: Sequence[BlockId]) -> None:
        """Set the last blocks from before the restart, ascending. A fallback's chain must extend them."""
        if followed:
            self.pool = replace(self.pool, seen_height=followed[-1].height)
            self._checkpoint = next(b for b in followed if b.height >= followed[-1].height - FIRST_HEADERS)

    def wake(self, source: MonitoredBitcoind) -> None:
        self._due[source.index].set()

    async def poll(self, source: MonitoredBitcoind) -> None:
        """Poll one bitcoind, without end."""
        if not source.is_trusted:
            await self.heard[0].wait()
        while True:
            self._due[source.index].clear()
            with suppress(ChainUnavailable):  # it is in the pool
                await self.survey(source)
            member, pause_s = self.pool.members[source.index], self._config.bitcoind.poll_interval_s
            is_foreign = (
                member.standing == "forked" and not member.is_at_tip
            )  # each look reads thousands of headers
            with suppress(TimeoutError):
                async with asyncio.timeout(failover.QUARANTINE_S if is_foreign else min(MAX_POLL_S, pause_s)):
                    await self._due[source.index].wait()

    async def survey(self, source: MonitoredBitcoind) -> None:
        """Poll this bitcoind and update the failover state. Raises ChainUnavailable."""
        async with self._surveying[source.index]:
            if failover.is_quarantined(self.pool.members[source.index], _now_s()):
                return
            try:
                await self._survey(source)
            except Refused as error:
                why = str(error).removeprefix(f"{source.server.name}: ")
                self._report(NoAnswer(source.index, why))
                raise ChainUnavailable(f"{source.server.name}: {why}") from error

    async def _survey(self, source: MonitoredBitcoind) -> None:
        if not self.pool.members[source.index].is_up:
            await self._check_network(source)
        state = await source.ask(_state)
        try:
            await self._prove(source, state)
        except MalformedMessage as error:
            if (await source.ask(_state)).tip == state.tip:
                raise source.report_invalid(str(error)) from error
            raise ChainUnavailable("its chain changed while its headers were read") from error

    async def _check_network(self, source: MonitoredBitcoind) -> None:
        (genesis,) = await source.ask(lambda client: client.block_hashes([0]))
        if genesis != CHAIN_HASHES[self._config.network]:
            actual = next((name for name, known in CHAIN_HASHES.items() if known == genesis), "another chain")
            raise source.report_invalid(f"it is on {actual}, and the node on {self._config.network}")

    async def _prove(self, source: MonitoredBitcoind, state: ChainState) -> None:
        """Raises MalformedMessage, Refused."""
        known, height = self.headers, state.tip.height
        is_syncing = state.headers > height or state.downloading
        found = await proofs.new_headers(source, state.tip, known, self._consensus)
        fits = found and (found[-1].height, found[-1].work + self._work_below) == (height, state.work)
        if found and fits:
            await self._check_blocks(source, found[1:])
            if known is self.headers:
                self._add(found)
                self.states[source.index] = state
                self._report(TipVerified(source.index, found[-1], is_syncing))
        elif known is not self.headers:
            self.wake(source)
        elif self._may_anchor(source, state):
            await self._anchor(source, state)
        elif found:
            raise MalformedMessage("its headers do not prove the height and chainwork that it claims")
        else:
            self._report(
                TipUnverifiable(source.index, height, is_behind=is_syncing or height <= known.lowest_height)
            )

    def _may_anchor(self, source: MonitoredBitcoind, state: ChainState) -> bool:
        """An earlier bitcoind overrules a later one, which then has to prove its chain again."""
        is_downloading = state.downloading and (
            download_matters(max_gap_s(self._config)) or state.tip.height < self.headers.lowest_height
        )
        is_far = state.headers - state.tip.height > MAX_BEHIND or is_downloading
        return not is_far and (source.is_trusted or source.index < self._anchor_index)

    async def _anchor(self, source: MonitoredBitcoind, state: ChainState) -> None:
        await self._check_network(source)
        known, tip = self.headers, state.tip
        checkpoint = None if source.is_trusted else self._checkpoint
        height = max(0, tip.height - FIRST_HEADERS) if checkpoint is None else checkpoint.height
        is_near = height <= tip.height <= height + MAX_REORG
        found = await proofs.headers_from(source, height, tip, self._consensus) if is_near else []
        if not found or (checkpoint is not None and found[0].hash != checkpoint.hash):
            self._report(TipUnverifiable(source.index, tip.height, is_behind=tip.height < height))
            return
        await self._check_blocks(source, found[-1:])
        if known is self.headers:
            self.headers, self._work_below = HeaderTree(found), state.work - found[-1].work
            self._anchor_index, self.states[source.index] = source.index, state
            self._report(HeadersReset(source.index, found[-1]))
            for each in self.sources:
                self.wake(each)

    async def _check_blocks(self, source: MonitoredBitcoind, headers: Sequence[BlockHeader]) -> None:
        """A header without its block must not lead us off the chain. Raises Refused."""
        if source.is_trusted or not headers:
            return
        in_use = self.pool.in_use
        if in_use is not None and in_use != source.index and self.pool.members[in_use].is_up:
            await asyncio.sleep(GRACE_S)
        for header in headers:
            if header.hash in self.headers.by_hash:
                continue
            found = await source.ask(partial(proofs.checked_block, header.hash), BULK_ANSWER_S)
            if found is None:
                raise source.report_invalid(f"it does not serve its block {header.height}")
            paid_per_kw = mean_feerate_per_kw(found[0], header.height // self._consensus.halving_blocks)
            if paid_per_kw is not None:
                self.fees.mined(paid_per_kw)

    def _add(self, found: Sequence[BlockHeader]) -> None:
        best = self.pool.best
        if len(found) > 1 and best is not None and len(self.headers.by_hash) > 2 * KEPT_HEADERS:
            tips = [best, found[0], *(each.tip for each in self.pool.members if each.tip)]
            self.headers.keep(tips, best.height - KEPT_HEADERS)
        self.headers.add(found)

    def _report(self, event: FailoverEvent) -> None:
        self.pool, effects = failover.step(self.pool, event, self.headers, _now_s())
        self.heard[event.index].set()
        for effect in effects:
            if isinstance(effect, StandingChanged):
                self._log(effect)
            self._tell(effect)

    def _log(self, change: StandingChanged) -> None:
        """Log a change of standing, except the moment that each is one block behind at every block."""
        member, url = self.pool.members[change.index], self.sources[change.index].server.name
        if failover.is_alarming(member, self.pool.best, _now_s()):
            log.warning("bitcoind_trouble", url=url, standing=member.standing, why=member.why)
        elif member.standing == "synced" and change.before != "behind":
            log.info("bitcoind_synced", url=url, height=member.height)


async def _state(client: BitcoindClient) -> ChainState:
    """The chain state, with its numbers validated."""
    state = await client.state()
    numbers = (state.tip.height, state.headers, state.time_s, state.pruned_below or 0)
    if not all(type(each) is int and each >= 0 for each in numbers):
        raise MalformedMessage("its getblockchaininfo is malformed")
    return state


def _now_s() -> float:
    return asyncio.get_running_loop().time()
