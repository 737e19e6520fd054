"""Coin selection pays what was ordered, at the feerate, and leaves the anchor reserve alone."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.bitcoin.block import parse_transaction
from node.bitcoin.transaction import TxOut
from node.errors import Refused
from node.feebump.fee_inputs import CandidateUtxo
from node.wallet import signing
from node.wallet.addresses import AddressPool
from node.wallet.keys import Keychain, KeyPath
from node.wallet.selection import SpendRequest, select

BOOK = AddressPool(Keychain(bytes(32), "regtest"))
SCRIPTS = [BOOK.keys.script(KeyPath(kind, False, 0)) for kind in ("bech32", "bech32m")]
PAYEE = b"\0\x20" + bytes(32)


def utxos(*amounts_sat):
    return [
        CandidateUtxo((n.to_bytes(32, "big"), 0), sat, SCRIPTS[n % 2]) for n, sat in enumerate(amounts_sat, 1)
    ]


def order(sat, feerate_per_kw=1_000, **options):
    return SpendRequest(outputs=(TxOut(sat, PAYEE),), feerate_per_kw=feerate_per_kw, **options)


@settings(max_examples=100, deadline=None)
@given(
    amounts_sat=st.lists(st.integers(300, 400_000), min_size=1, max_size=8),
    percent=st.integers(1, 100),
    rate=st.integers(253, 30_000),
    less_fee=st.booleans(),
    reserve_sat=st.sampled_from((0, 10_000, 100_000)),
)
def test_the_signed_transaction_pays_the_order_at_the_feerate(
    amounts_sat, percent, rate, less_fee, reserve_sat
):
    sat, free = sum(amounts_sat) * percent // 100, utxos(*amounts_sat)
    worth_sat = sum(max(0, each.sat - rate * each.weight // 1_000 - 1) for each in free)
    try:
        plan = select(order(sat, rate, less_fee=less_fee, reserve_sat=reserve_sat), free)
    except Refused:
        assert sat > worth_sat - rate or sat < 330 + 3 * rate * less_fee, "only if it is too much, or dust"
        return
    bare = signing.unsigned(plan, SCRIPTS[:1] * len(plan.change_sat), 0, lambda places: places - 1)
    tx = parse_transaction(
        signing.sign(BOOK, bare, {u.outpoint: TxOut(u.sat, u.script) for u in plan.inputs})
    )
    assert sum(each.sat for each in plan.inputs) - sum(each.sat for each in tx.outputs) == plan.fee_sat
    slack_sat = (
        rate * (4 * len(tx.inputs) + 8) // 1_000 + 1 + (0 if plan.change_sat else 294 + rate * 400 // 1_000)
    )
    assert 0 <= plan.fee_sat - rate * tx.vsize * 4 // 1_000 <= slack_sat
    assert sat - plan.fee_sat * less_fee <= tx.outputs[0].sat <= sat
    assert all(each.sat * 1_000 > rate * each.weight for each in plan.inputs)


def test_the_reserve_is_spent_last_and_made_anew_from_change():
    free = utxos(30_000, 30_000, 500_000)
    assert [each.sat for each in select(order(5_000), free).inputs] == [30_000]
    spared = select(order(5_000, reserve_sat=20_000), free)
    assert ([each.sat for each in spared.inputs], len(spared.change_sat)) == ([500_000], 1)
    assert len(select(order(520_000, reserve_sat=20_000), free).inputs) == 2
    assert select(order(5_000, reserve_sat=100_000), free[2:]).change_sat[:-1] == (25_000,) * 4


def test_an_unconfirmed_utxo_is_spent_only_if_needed_and_pays_for_its_parent():
    (confirmed,), slow = utxos(100_000), CandidateUtxo((bytes(32), 1), 900_000, SCRIPTS[0], 1_000, 253)
    assert select(order(50_000), [slow, confirmed]).inputs == (confirmed,)
    alone = select(order(500_000), [CandidateUtxo(slow.outpoint, slow.sat, slow.script)])
    assert select(order(500_000), [slow, confirmed]).fee_sat == alone.fee_sat + 1_000 - 253


@pytest.mark.parametrize(
    ("wanted", "free", "complaint"),
    [
        (order(100_000), utxos(100_000), "insufficient funds"),
        (order(329), utxos(100_000), "pay at least 330 sat"),
        (order(1_900_000_000), utxos(*[1_000_000] * 2_000), "send the amount in parts"),
        (order(1_000, 25_000_000), utxos(1_000_000_000), "use a lower feerate"),
    ],
)
def test_what_no_mempool_should_get_is_refused(wanted, free, complaint):
    with pytest.raises(Refused, match=complaint):
        select(wanted, free)
