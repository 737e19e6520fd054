"""Stored sets have the same bytes in every process, so that one seed has one trace."""

from msgspec import msgpack

from node.backend.chain.wallet.fundings import UtxoLockRecord
from node.backend.chain.wallet.shared_txs import SignedSharedTx, encode_signed

OUTPOINTS = frozenset((bytes([number]) * 32, number % 3) for number in range(20))
IN_ORDER = [list(outpoint) for outpoint in sorted(OUTPOINTS)]


def test_utxo_locks_are_stored_in_order():
    record = UtxoLockRecord(wallet="built-in", before=OUTPOINTS, ours=OUTPOINTS)
    assert msgpack.decode(record.encode()) == {"wallet": "built-in", "before": IN_ORDER, "ours": IN_ORDER}
    assert msgpack.decode(record.encode(), type=UtxoLockRecord) == record


def test_the_confirmed_inputs_of_a_shared_transaction_are_stored_in_order():
    txid = bytes(32)
    stored = msgpack.decode(encode_signed({txid: SignedSharedTx(None, 100, confirmed=OUTPOINTS)}))
    assert stored[txid]["confirmed"] == IN_ORDER
