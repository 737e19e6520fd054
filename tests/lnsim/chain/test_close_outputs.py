"""Of what closes by force leave on the chain: what nobody has claimed is counted, and who took which HTLC is told."""

from lnsim.chain.close_outputs import SpentHtlcOutput, scan_force_closes
from node.bitcoin.block import ChainTransaction
from node.bitcoin.scripts import htlc_scripts
from node.bitcoin.transaction import TxIn, TxOut
from node.crypto.hashes import ripemd160, sha256

P2WSH = b"\x00\x20" + bytes(32)
WALLET = b"\x00\x14" + bytes(20)
FUNDING = bytes(32)
PREIMAGE = bytes(range(32))
POINT = b"\2" * 33


def tx(name, spent, *outputs, sequence=0, locktime=0, witness=()):
    inputs = tuple(
        TxIn(each if isinstance(each, bytes) else each.encode(), index, sequence, witness=witness)
        for each, index in spent
    )
    paid = tuple(TxOut(sat, script) for sat, script in outputs)
    return ChainTransaction(b"", name.encode(), b"", 2, inputs, paid, locktime, 0)


def commitment(name):
    outputs = ((330, P2WSH), (5_000, P2WSH), (70_000, P2WSH))
    return tx(name, [(FUNDING, 0)], *outputs, sequence=0x80 << 24, locktime=0x20 << 24)


def left_sat(transactions):
    return sum(scan_force_closes(transactions).left_sat)


def test_anchors_and_unclaimed_outputs_count_as_unswept():
    claim = tx("claim", [("force", 2)], (69_000, WALLET))
    assert scan_force_closes([commitment("force"), claim]).left_sat == (330, 5_000)


def test_an_htlc_transactions_output_stays_in_the_channel_and_its_change_does_not():
    success = tx("success", [("force", 1), ("coin", 0)], (5_000, P2WSH), (900, WALLET))
    claim = tx("claim", [("force", 2)], (69_000, WALLET))
    assert left_sat([commitment("force"), success, claim]) == 330 + 5_000
    assert (
        left_sat([commitment("force"), success, claim, tx("delayed", [("success", 0)], (4_500, WALLET))])
        == 330
    )


def test_a_mutual_close_leaves_nothing():
    assert left_sat([tx("close", [(FUNDING, 0)], (400_000, WALLET), (500_000, P2WSH))]) == 0


def test_the_spender_of_an_htlc_is_read_from_the_witness():
    """With the preimage, without one, and as a penalty, which opens it with a key."""
    payment_hash = sha256(PREIMAGE)
    made = htlc_scripts(POINT, POINT, POINT, is_delayed=True)
    scripts = (made.offered(payment_hash), made.received(payment_hash, 500))
    for script in scripts:
        for item, with_preimage in ((PREIMAGE, True), (b"", False)):
            claim = tx("claim", [("force", 2)], (69_000, WALLET), witness=(b"signature", item, script))
            found = scan_force_closes([commitment("force"), claim])
            (taken,) = found.with_channel_ids({f"{FUNDING.hex()}:0": "aa"}).taken
            assert taken == SpentHtlcOutput("aa", ripemd160(payment_hash), 70_000, with_preimage)
        penalty = tx("claim", [("force", 2)], (69_000, WALLET), witness=(b"signature", POINT, script))
        assert scan_force_closes([commitment("force"), penalty]).taken == ()
