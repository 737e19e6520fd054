"""The tracked UTXOs depend only on the current chain, whatever reorgs came before."""

from hypothesis import given, settings
from hypothesis import strategies as st

from node.bitcoin.block import Block, parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut
from node.wallet import funds, tracker
from node.wallet.addresses import AddressPool
from node.wallet.keys import Keychain, KeyPath
from node.wallet.tracker import UtxoTracker

KEYS = Keychain(bytes(32), "regtest")
OURS, THEIRS = KEYS.script(KeyPath("bech32", False, 0)), b"\0\x14" + bytes(20)
LATER = [KEYS.script(KeyPath("bech32", False, number)) for number in (3, 7)]


def transaction(outpoints, *outputs):
    inputs = [TxIn(*each) for each in outpoints]
    return parse_transaction(serialize_transaction(2, inputs, [TxOut(*each) for each in outputs], 0))


def block(*txs):
    return Block(b"hash", b"", 0, b"", txs)


def held(book):
    return {coin.outpoint: coin.height for coin in book.coins()}


@settings(max_examples=40, deadline=None)
@given(st.randoms(use_true_random=False))
def test_reorgs_restarts_and_rescans_come_to_the_same_utxos(draw):
    book, chain = UtxoTracker(AddressPool(KEYS)), []

    def utxos():
        found = {(bytes([n]) * 32, 0): (THEIRS, 0) for n in range(1, 4)}
        for height, tx in enumerate(chain, 1):
            for each in tx.inputs:
                del found[each.outpoint]
            found |= {(tx.txid, n): (each.script, height) for n, each in enumerate(tx.outputs)}
        return found

    for step in range(25):
        inputs = draw.sample(sorted(utxos()), draw.randint(1, 2))
        tx = transaction(
            inputs, *((1_000 + step, draw.choice((OURS, *LATER, THEIRS, THEIRS))) for _ in range(2))
        )
        match draw.choice(("mine", "mine", "see", "reorg", "restart", "rescan")):
            case "mine":
                chain.append(tx)
                book.connect(block(tx), len(chain), 0)
            case "see":
                book.add(tx, 0)
            case "reorg":
                del chain[draw.randint(0, len(chain)) :]
                book.disconnect(len(chain))
            case "restart":
                book = UtxoTracker(AddressPool(KEYS), draw.sample(list(book.known.values()), len(book.known)))
            case "rescan":
                for height, each in enumerate(chain, 1):
                    book.connect(block(each), height, 0)
        assert held(book) == {
            place: height for place, (script, height) in utxos().items() if script != THEIRS
        }
        restarted = UtxoTracker(AddressPool(KEYS), book.known.values())
        assert book.addresses.gap("bech32") == restarted.addresses.gap("bech32")
        by_age = sorted(book.known.values(), key=lambda each: (not each.height, each.height), reverse=True)
        assert [each.height for each in book.newest_first()] == [each.height for each in by_age]
        assert set(book.newest_first()) == set(by_age)


def test_a_withdrawal_keeps_its_inputs_until_a_block_rules_it_out():
    """Its other input is a deposit that the sender replaces."""
    book, senders = UtxoTracker(AddressPool(KEYS)), (b"s" * 32, 0)
    coin, deposit = transaction([(b"c" * 32, 0)], (50_000, OURS)), transaction([senders], (9_000, OURS))
    sent = transaction([(coin.txid, 0), (deposit.txid, 0)], (58_000, THEIRS))
    book.connect(block(coin), 1, 0)
    assert book.add(deposit, 0)
    assert book.add(sent, 0)
    book.set_sent(sent.txid, is_sent=True)
    assert (held(book), book.is_replaced(sent.txid)) == ({}, False)
    book.connect(block(transaction([senders], (8_000, THEIRS))), 2, 0)
    assert (held(book), book.is_replaced(sent.txid), book.to_rebroadcast()) == ({(coin.txid, 0): 1}, True, [])
    book.disconnect(1)
    assert (held(book), [each.tx for each in book.to_rebroadcast()]) == ({}, [sent])


def test_replaced_deposits_are_not_kept_without_limit(monkeypatch):
    monkeypatch.setattr(tracker, "MAX_INACTIVE", 3)
    book = UtxoTracker(AddressPool(KEYS))
    for sat in range(9_000, 9_010):
        book.add(newest := transaction([(b"s" * 32, 0)], (sat, OURS)), sat)
        book.set_mempool([newest.txid])
        book.prune()
    assert (len(book.known), funds.balance(book, 1)) == (4, funds.WalletFunds(0, 9_009, 0))
