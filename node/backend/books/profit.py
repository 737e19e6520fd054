"""Adds up what each channel has earned and cost in a period, and computes its yield."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import cast

from node.backend.store.rebalances import channel_key
from node.backend.store.report_queries import ForwardSums, RebalanceSums
from node.backend.store.tables import ShortChannelIdRow
from node.channel.model import SAT, Channel
from node.runtime.batched_iteration import CHUNK_SIZE, one_by_one
from node.schema.accounting import LedgerEntry
from node.schema.profit import ProfitFigures

YEAR_S = 365 * 86_400
MIN_YIELD_S = 3_600  # a yearly rate from a shorter time says nothing
UNATTRIBUTED = b""
FEE_FIELDS = {
    "open": "open_fee_msat",
    "splice": "splice_fee_msat",
    "close": "close_fee_msat",
    "cpfp": "close_fee_msat",
    "sweep": "close_fee_msat",
}
ON_CHAIN = tuple(dict.fromkeys(FEE_FIELDS.values()))


class ProfitTally:
    """The figures of one period by channel id, under the names of `ProfitFigures`. Mutable."""

    def __init__(self) -> None:
        self.counts: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        self.has_ledger = False
        self.opened_s: dict[bytes, int] = {}
        self.closed_s: dict[bytes, int] = {}
        self._channel_ids: dict[bytes, bytes] = {}

    async def add_channels(
        self, channels: Sequence[Channel], former_ids: Iterable[ShortChannelIdRow]
    ) -> None:
        """Call it first. Later names win: a peer chooses its aliases, and may choose one of our ids."""
        names = self._channel_ids
        async for ch in one_by_one(channels):
            names[ch.channel_id] = ch.channel_id
            if ch.ready.remote_alias:
                names[channel_key(ch.ready.remote_alias)] = ch.channel_id
        async for row in one_by_one(former_ids):
            if row.short_channel_id and row.channel_id in names:
                names[channel_key(row.short_channel_id)] = row.channel_id
        async for ch in one_by_one(channels, CHUNK_SIZE):
            names |= {channel_key(short_id): ch.channel_id for short_id in ch.short_channel_ids if short_id}

    async def add_forwards(self, rows: Iterable[ForwardSums]) -> None:
        async for row in one_by_one(rows, CHUNK_SIZE):
            figures = row._asdict()
            self._of(channel_key(figures.pop("short_channel_id"))).update(figures)

    async def add_rebalances(self, rows: Iterable[RebalanceSums]) -> None:
        async for row in one_by_one(rows, CHUNK_SIZE):
            self._of(row.channel).update(rebalanced_msat=row.amount_msat, rebalance_fee_msat=row.fee_msat)

    async def add_ledger(self, entries: Sequence[LedgerEntry], since_s: float, until_s: float) -> None:
        """A transaction's fee is shared equally by its channels. The ledger has a batch open's in its first entry."""
        self.has_ledger = True
        batches = defaultdict[str, list[str]](list)
        async for entry in one_by_one(entries):
            if entry["what"] == "open" and entry["wallet_msat"]:
                batches[entry["txid"]] += entry["channel_ids"]
        async for entry in one_by_one(entries, CHUNK_SIZE):
            what, names = entry["what"], entry["channel_ids"]
            if what in ("open", "close"):
                times_s = self.opened_s if what == "open" else self.closed_s
                times_s.update(dict.fromkeys(map(bytes.fromhex, names), entry["time_s"]))
            if what in FEE_FIELDS and entry["fee_msat"] and since_s <= entry["time_s"] < until_s:
                payers = (batches.get(entry["txid"]) if what == "open" else None) or names or [""]
                share_msat, rest_msat = divmod(entry["fee_msat"], len(payers))
                for number, name in enumerate(payers):
                    self._of(bytes.fromhex(name))[FEE_FIELDS[what]] += share_msat + (number < rest_msat)

    def _of(self, key: bytes) -> Counter[str]:
        return self.counts[self._channel_ids.get(key, UNATTRIBUTED)]

    def open_s(self, channel_id: bytes, since_s: float, until_s: float) -> float | None:
        """How much of the period lies between the channel's funding and its close; None if that is unknown."""
        if (opened_s := self.opened_s.get(channel_id)) is None:
            return None
        return min(until_s, self.closed_s.get(channel_id, math.inf)) - max(since_s, opened_s)

    def figures(self, channel_id: bytes) -> ProfitFigures:
        return self._figures(self.counts.get(channel_id, {}))

    async def total(self) -> ProfitFigures:
        total = Counter[str]()
        async for counts in one_by_one(self.counts.values(), CHUNK_SIZE):
            total.update(counts)
        return self._figures(total)

    def _figures(self, counts: Mapping[str, int]) -> ProfitFigures:
        figures = {name: counts.get(name, 0) for name in ProfitFigures.__annotations__}
        costs_msat = sum(figures[name] for name in ("rebalance_fee_msat", *ON_CHAIN))
        figures["net_msat"] = figures["earned_msat"] - costs_msat
        unknown = {} if self.has_ledger else dict.fromkeys((*ON_CHAIN, "net_msat"))
        return cast("ProfitFigures", {**figures, **unknown})


def yield_ppm(net_msat: int | None, capital_sat_s: float) -> int | None:
    """The yearly rate of `net_msat`, on a capital multiplied by the time for which it was held."""
    if net_msat is None or capital_sat_s <= 0:
        return None
    return round(net_msat / SAT / capital_sat_s * YEAR_S * 1_000_000)
