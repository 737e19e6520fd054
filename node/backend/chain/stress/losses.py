"""HTLCs that we have lost. They go on counting as exposure, or a peer could take the limit again and again."""

from collections.abc import Iterator

from msgspec import Struct, msgpack

from node.backend.channels.channels import ChannelRecord
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.channel.model import FulfillResolution, FundingSpend
from node.channel.onchain.received import outcomes
from node.channel.onchain.spends import SETTLED_BLOCKS
from node.payment.exposure import trimmed_below_msat
from node.wire.ids import NodeId

KEY = "htlc_losses"
LOSS_MEMORY_BLOCKS = 4_320  # 30 days, and not for ever: honest force closes lose dust too
MAX_LOSSES = 1_000  # the largest are kept


class HtlcLoss(Struct, frozen=True):
    node_id: NodeId
    amount_msat: int
    height: int
    cpfp_channel_id: bytes = b""  # set if it is no HTLC, but the fee of that channel's latest CPFP child


class RecentLosses:
    """Derived from a force-closed channel while the backend has it, and stored when it ends."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._stored: list[HtlcLoss] = []
        self._outcomes: dict[ChannelRecord, tuple[FundingSpend | None, dict[int, bool]]] = {}

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self._stored = msgpack.decode(data, type=list[HtlcLoss])

    def stored(self, height: int) -> Iterator[HtlcLoss]:
        return (each for each in self._stored if height < each.height + LOSS_MEMORY_BLOCKS)

    def add(self, loss: HtlcLoss) -> None:
        replaced = loss.cpfp_channel_id or None
        others = (each for each in self.stored(loss.height) if each.cpfp_channel_id != replaced)
        losses = sorted((*others, loss), key=lambda each: each.amount_msat)
        self._stored = losses[-MAX_LOSSES:]
        self._journal.write(META.put, KEY, msgpack.encode(self._stored))

    def forget(self, record: ChannelRecord) -> None:
        self._outcomes.pop(record, None)

    def of_close_msat(self, record: ChannelRecord, height: int) -> int:
        """Forwards that a force close has trimmed, and fulfilled HTLCs that it has not claimed by their expiry."""
        ch = record.channel
        failed = (h for h in map(ch.offered.get, ch.given_up) if h and not h.is_own_payment)
        lost_msat = sum(h.amount_msat for h in failed if h.amount_msat < trimmed_below_msat(ch))
        for htlc in ch.received.values() if ch.is_force_close_confirmed else ():
            if isinstance(htlc.resolution, FulfillResolution) and height > htlc.cltv_expiry:
                lost_msat += 0 if self._is_claimed(record, htlc.id, height) else htlc.amount_msat
        return lost_msat

    def _is_claimed(self, record: ChannelRecord, htlc_id: int, height: int) -> bool:
        ch, known = record.channel, self._outcomes.get(record)
        if known is None or known[0] is not ch.spent:  # it rebuilds the commitment
            known = self._outcomes[record] = ch.spent, outcomes(ch, record.keys, height + SETTLED_BLOCKS)
        return known[1].get(htlc_id, False)
