"""Stores the built-in wallet: a row for each transaction, and one for its scan state."""

from msgspec import Struct, msgpack

from node.backend.chain.bitcoind.chain_client import BlockId
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, WALLET_TRANSACTIONS, WalletTransactionRow
from node.bitcoin.block import parse_transaction
from node.wallet.tracker import TrackedTx, UtxoTracker

KEY = "wallet_state"


class WalletScanState(Struct, frozen=True, kw_only=True):
    """Committed with the transactions of the blocks that it says are read."""

    birthday_height: int
    tip: BlockId
    issued: tuple[int, ...] = ()  # address counts, in the order of `keys.BRANCHES`
    is_wide: bool = False  # addresses may have been handed out that this database never knew
    is_restoring: bool = False  # ... and the blocks have yet to show which of them were paid
    rescan_from: int | None = None
    rescan_next: int | None = None
    unread_height: int | None = None  # the lowest block that a rescan was told to pass over
    needs_full_rescan: bool = False  # from the birthday, once it is restored


def stored_state(store: Store) -> WalletScanState | None:
    data = store.meta(KEY)
    return None if data is None else msgpack.decode(data, type=WalletScanState)


def stored_transactions(store: Store) -> list[TrackedTx]:
    rows = sorted(WALLET_TRANSACTIONS.all.read(store), key=lambda row: (row.time_s, row.txid))
    return [
        TrackedTx(parse_transaction(row.tx), row.time_s, row.height, row.block_hash, bool(row.is_sent))
        for row in rows
    ]


def write_state(journal: Journal, state: WalletScanState) -> None:
    journal.write(META.put, KEY, msgpack.encode(state))


def write_transactions(journal: Journal, tracker: UtxoTracker) -> None:
    """Write the transactions that have changed."""
    for txid in tracker.changed:
        if (known := tracker.known.get(txid)) is None:
            journal.write(WALLET_TRANSACTIONS.delete, txid)
        else:
            row = WalletTransactionRow(
                txid, known.tx.raw, known.time_s, known.height, known.block_hash, int(known.is_sent)
            )
            journal.write(WALLET_TRANSACTIONS.put, *row)
    tracker.changed.clear()
