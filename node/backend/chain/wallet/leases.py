"""UTXOs that the operator keeps out of opens and withdrawals for a while.

They are not locked in bitcoind: a fee bump for a force close may need them, and comes first.
"""

from collections.abc import Callable, Sequence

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
    outflow_sat: int = 0  # on the first input of a PSBT: what its transaction takes out of the wallet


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
        others, known = self._without(outpoint, holder), self.held.get(outpoint)
        lease = UtxoLease(outpoint, holder, int(self._now()) + for_s, known.outflow_sat if known else 0)
        self._add(others, [lease])
        return lease

    def lease_inputs(self, inputs: Sequence[Outpoint], holder: str, for_s: int, outflow_sat: int) -> int:
        """Lease a transaction's inputs for at least `for_s`, and return until when. Raises Refused.

        An input that is leased already keeps its holder. Of conflicting transactions, the larger outflow counts.
        """
        until_s, others = int(self._now()) + for_s, self.held
        known = [others.pop(outpoint, UtxoLease(outpoint, holder, until_s)) for outpoint in inputs]
        outflow_sat = max(outflow_sat, sum(lease.outflow_sat for lease in known))
        leases = [
            UtxoLease(lease.outpoint, lease.holder, max(lease.until_s, until_s), 0 if index else outflow_sat)
            for index, lease in enumerate(known)
        ]
        self._add(list(others.values()), leases)
        return until_s

    def _add(self, others: list[UtxoLease], new: list[UtxoLease]) -> None:
        if len(others) + len(new) > MAX_LEASES:
            raise Refused(
                f"{len(others)} UTXOs are leased, and the limit is {MAX_LEASES}; release some",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        self._write([*others, *new])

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
