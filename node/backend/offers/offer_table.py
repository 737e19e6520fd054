"""Stores our offers or refunds, and caches those that a message or an HTLC can still refer to."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Generic, TypeVar

from msgspec import Struct, msgpack
from msgspec.structs import replace

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import LAST, OfferRow, PagedQuery, PageRange, SqlTable, only
from node.errors import ErrorCode, Refused
from node.runtime.batched_iteration import collect
from node.runtime.runtime import Runtime
from node.wire.blinding import BlindedPath

MAX_KEPT = 100_000  # in memory
KEPT_S = 30 * 86_400  # after it has ended: longer than an HTLC that pays it can stay unresolved


class OfferRequirements(Struct, frozen=True):
    """The introduction nodes and the liquidity that an offer or a refund needs in order to work."""

    introduction_nodes: tuple[bytes, ...]  # none: it names this node
    inbound_msat: int
    outbound_msat: int = 0  # of a refund

    @classmethod
    def of(
        cls, paths: Iterable[BlindedPath], inbound_msat: int | None, outbound_msat: int = 0
    ) -> "OfferRequirements":
        return cls(tuple(path.first_node_id for path in paths), inbound_msat or 0, outbound_msat)


class StoredOffer(Struct, frozen=True, kw_only=True):
    """An offer or a refund as stored. New fields need defaults."""

    id: bytes
    raw: bytes  # its TLV stream
    number: int  # its number in the history
    created_s: float
    expires_at_s: int | None
    disabled_s: float | None = None
    needs: OfferRequirements | None = None  # stored since 0.4.0: decoding every offer would slow a start down

    @property
    def kept_until_s(self) -> int:
        ends = [each for each in (self.expires_at_s, self.disabled_s) if each is not None]
        return int(min(ends)) + KEPT_S if ends else LAST

    def is_active(self, now_s: float) -> bool:
        return self.disabled_s is None and not self.is_expired(now_s)

    def is_expired(self, now_s: float) -> bool:
        return self.expires_at_s is not None and now_s > self.expires_at_s


E = TypeVar("E", bound=StoredOffer)


class OfferTable(Generic[E]):
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        table: SqlTable[OfferRow],
        kind: type[E],
        read_needs: Callable[[E], OfferRequirements],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._store = store
        self._table = table
        self._kind = kind
        self._read_needs = read_needs
        self.kept: dict[bytes, E] = {}

    def load(self) -> None:
        rows = self._table.query("WHERE kept_until_s > ? ORDER BY made").read(
            self._store, int(self._runtime.now())
        )
        self.kept = {row.id: self._decode_row(row) for row in rows}

    async def add(self, entry: E) -> None:
        """Durable on return. Raises Refused."""
        if len(self.kept) >= MAX_KEPT:
            now_s = self._runtime.now()
            self.kept = {key: each for key, each in self.kept.items() if each.kept_until_s > now_s}
        if len(self.kept) >= MAX_KEPT:
            raise Refused(
                f"{MAX_KEPT} {self._table.name} are active or ended within {KEPT_S // 86_400} days, which is the limit; "
                "reuse one, or give new ones a short expiry",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        self.write(entry)
        await self._journal.stored()

    def write(self, entry: E) -> None:
        self.kept[entry.id] = entry
        self._journal.write(self._table.put, *row_of(entry))

    async def find(self, key: bytes) -> E | None:
        """As it is when this returns; it may not be durable yet."""
        query = partial(self._table.query("WHERE id = ?").read, self._store, key)
        row = None if key in self.kept else only(await self._runtime.run_blocking("store", query))
        return self.kept.get(key) or (None if row is None else self._decode_row(row))

    async def page(self, page: PageRange) -> list[E]:
        rows = await self._journal.read(partial(PagedQuery(self._table, "made").read, page=page))
        return await collect(map(self._decode_row, rows))

    def _decode_row(self, row: OfferRow) -> E:
        entry = msgpack.decode(row.data, type=self._kind)
        return entry if entry.needs else replace(entry, needs=self._read_needs(entry))


def row_of(entry: StoredOffer) -> OfferRow:
    return OfferRow(entry.id, entry.number, entry.kept_until_s, msgpack.encode(entry))
