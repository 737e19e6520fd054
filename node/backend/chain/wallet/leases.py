"""UTXOs that the operator keeps out of opens and withdrawals for a while.

They are not locked in bitcoind: a fee bump for a force close may need them, and comes first.
"""

from collections.abc import Callable

from msgspec import Struct, msgpack

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.errors import AlreadyDone, ErrorCode, Refused

KEY = "leases"
MAX_LEASES = 1_000  # all are stored in one row


class UtxoLease(Struct, frozen=True):
    outpoint: Outpoint
    holder: str  # needed to renew or release the lease
    until_s: int


class UtxoLeases:
    def __init__(self, now: Callable[[], float], journal: Journal) -> None:
        self._now = now
        self._journal = journal
        self._leases: list[UtxoLease] = []

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self._leases = msgpack.decode(data, type=list[UtxoLease])

    @property
    def held(self) -> dict[Outpoint, UtxoLease]:
        now_s = self._now()
        return {each.outpoint: each for each in self._leases if each.until_s > now_s}

    def lease(self, outpoint: Outpoint, holder: str, for_s: int) -> UtxoLease:
        """Lease a UTXO, or renew its lease. Raises Refused."""
        others = self._without(outpoint, holder)
        if len(others) >= MAX_LEASES:
            raise Refused(
                f"{MAX_LEASES} UTXOs are leased, which is the limit; release some",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        lease = UtxoLease(outpoint, holder, int(self._now()) + for_s)
        self._write([*others, lease])
        return lease

    def release(self, outpoint: Outpoint, holder: str) -> None:
        """End a lease. Raises Refused if it has another holder."""
        self._write(self._without(outpoint, holder))

    def _without(self, outpoint: Outpoint, holder: str) -> list[UtxoLease]:
        held = self.held
        known = held.pop(outpoint, None)
        if known is not None and known.holder != holder:
            raise AlreadyDone("coin: it is leased to another holder; `coins` shows to whom, and until when")
        return list(held.values())

    def _write(self, leases: list[UtxoLease]) -> None:
        self._leases = leases
        self._journal.write(META.put, KEY, msgpack.encode(leases))
