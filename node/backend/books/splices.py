"""Stores each splice of a channel for the ledger. The channel itself forgets its earlier fundings."""

from msgspec import Struct, msgpack

from node.backend.store.journal import Journal
from node.backend.store.tables import META, META_OF_KEY, RowReader
from node.bitcoin.transaction import TxOut
from node.channel.fundings import current
from node.channel.model import Channel, Funding, FundingTxInfo


class SpliceRecord(Struct, frozen=True):
    """Our part in one splice. This is a stored format: new fields come last, with a default."""

    txid: bytes
    capacity_sat: int
    local_sat: int  # the change of our channel balance
    fee_sat: int  # ours
    paid: tuple[TxOut, ...]  # out of the channel, to the wallet or elsewhere
    previous: FundingTxInfo  # the funding that it spent
    previous_sat: int


def splice_record(previous: Funding, funding: Funding) -> SpliceRecord | None:
    """None for a funding that was not negotiated as the next one, as after data loss or a reorg."""
    if funding.splice is None or funding.index != previous.index + 1:
        return None
    tx, spent = funding.splice.shared, previous.info
    return SpliceRecord(
        funding.info.txid,
        funding.sat,
        tx.parameters.local_sat,
        tx.local_fee_sat,
        () if tx.local_inputs else tx.local_outputs,
        FundingTxInfo(spent.txid, spent.output_index, first_height=spent.first_height, height=spent.height),
        previous.sat,
    )


def note_splice(journal: Journal, ch: Channel, previous: Funding, funding: Funding) -> None:
    """Store the splice that made `funding`, in place of any other at its position."""
    if (record := splice_record(previous, funding)) is not None:
        journal.write(META.put, _key(ch, funding.index), msgpack.encode(record))


def splices_of(ch: Channel, store: RowReader) -> list[SpliceRecord]:
    """The splices that led to the current funding, oldest first. It blocks."""
    keys = (_key(ch, index) for index in range(1, current(ch).index + 1))
    return [
        msgpack.decode(row.value, type=SpliceRecord) for key in keys for row in META_OF_KEY.read(store, key)
    ]


def _key(ch: Channel, index: int) -> str:
    return f"splice {ch.channel_id.hex()} {index}"
