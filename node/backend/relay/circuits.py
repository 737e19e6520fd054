"""Payment circuits: map each forward's incoming HTLC to its outgoing one, in memory and in the store."""

from collections.abc import Collection, Iterator, Mapping

import msgspec

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import FORWARDS, CircuitRow
from node.payment.forward import ForwardCircuit
from node.payment.htlc import HtlcKey


class CircuitMap:
    """Circuits are keyed by their offered HTLC."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._forwards: dict[HtlcKey, ForwardCircuit] = {}
        self._by_upstream: dict[HtlcKey, HtlcKey] = {}

    def __len__(self) -> int:
        return len(self._forwards)

    def __iter__(self) -> Iterator[tuple[HtlcKey, ForwardCircuit]]:
        """Iterate over a snapshot, so circuits may be added or deleted meanwhile."""
        return iter(list(self._forwards.items()))

    @property
    def by_downstream(self) -> Mapping[HtlcKey, ForwardCircuit]:
        return self._forwards

    @property
    def upstream_keys(self) -> Collection[HtlcKey]:
        return self._by_upstream.keys()

    def load(self, store: Store) -> None:
        for row in FORWARDS.all.read(store):
            circuit = msgspec.msgpack.decode(row.data, type=ForwardCircuit)
            assert circuit.downstream is not None, "a circuit is stored with both of its ends"
            self._enter(circuit.downstream, circuit)

    def get(self, downstream: HtlcKey) -> ForwardCircuit | None:
        return self._forwards.get(downstream)

    def downstream(self, upstream: HtlcKey) -> HtlcKey | None:
        return self._by_upstream.get(upstream)

    def paired_htlc(self, key: HtlcKey) -> HtlcKey | None:
        """The other HTLC of a forward."""
        if key.offered:
            circuit = self.get(key)
            return None if circuit is None else circuit.upstream
        return self.downstream(key)

    def add(self, downstream: HtlcKey, circuit: ForwardCircuit) -> None:
        self._enter(downstream, circuit)
        self.write(downstream, circuit)

    def replace(self, downstream: HtlcKey, circuit: ForwardCircuit) -> None:
        """Update a circuit in memory only. The change is stored with its HTLCs, or by `write`."""
        self._forwards[downstream] = circuit

    def write(self, downstream: HtlcKey, circuit: ForwardCircuit) -> None:
        upstream, data = circuit.upstream, msgspec.msgpack.encode(circuit)
        row = CircuitRow(
            downstream.channel_id, downstream.htlc_id, upstream.channel_id, upstream.htlc_id, data
        )
        self._journal.write(FORWARDS.put, *row)

    def end(self, upstream: HtlcKey) -> None:
        """Delete the circuit of an incoming HTLC that is irrevocably removed."""
        downstream = self._by_upstream.pop(upstream, None)
        if downstream is not None:
            self._forwards.pop(downstream, None)
            self._journal.write(FORWARDS.delete, downstream.channel_id, downstream.htlc_id)

    def _enter(self, downstream: HtlcKey, circuit: ForwardCircuit) -> None:
        self._forwards[downstream] = circuit
        self._by_upstream[circuit.upstream] = downstream
