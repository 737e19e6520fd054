"""The chain contract: relay policy, RBF and packages.

The embedded chain accepts only what each of Bitcoin Core 28 to 31 accepts. Where they differ, a test names the
versions that refuse. The exception is ephemeral dust, which it accepts as Core 29 and later do.
"""

from contextlib import nullcontext

import pytest
from contract_kit import ANYONES, ELSEWHERE, NO_SUCH_HASH, Tx, Utxo, confirmed, mempool, refused, send, spend
from ledgers import sat

from lnsim.chain.policy import CORE_POLICIES, STRICTEST
from node.bitcoin.scripts import PAY_TO_ANCHOR
from node.bitcoin.transaction import TxOut

ANCHOR = [TxOut(330, ANYONES)]
VSIZE = 96  # of `spend` with one input and one output


@pytest.fixture(params=[None, 29, 30, 31])
def ledger(shared_ledger, request):
    """The embedded chain also with one release's policy, which must then answer as that release does."""
    if request.param is None:
        yield shared_ledger
        return
    if shared_ledger.version is not None:
        pytest.skip("Bitcoin Core has only its own policy")
    pool = shared_ledger.node.chain.mempool
    pool.policy, shared_ledger.version = CORE_POLICIES[request.param], request.param
    yield shared_ledger
    pool.policy, shared_ledger.version = STRICTEST, None


@pytest.fixture
def coins(ledger):
    return confirmed(ledger, *[5_000_000] * 3)


def refuses(ledger, *, before=99, since=0):
    return ledger.version is None or since <= ledger.version < before


def package(ledger, *txs):
    """Its message, and each transaction's error."""
    answer = ledger.rpc("submitpackage", [tx.hex for tx in txs])
    return answer["package_msg"], [answer["tx-results"].get(tx.wtxid, {}).get("error") for tx in txs]


def descend(ledger, coin, count):
    for _ in range(count):
        coin = send(ledger, spend(coin, fee=200))[0]
    return coin


def test_sending_again_is_no_error_until_it_is_mined(ledger, coins):
    tx = send(ledger, spend(coins[0]))
    assert tx.vsize == VSIZE
    send(ledger, tx)
    ledger.mine()
    with refused(-27):
        send(ledger, tx)
    send(ledger, spend(tx[0]))
    ledger.mine()
    with refused(-25, "missingorspent"):  # with all its outputs spent it is not recognised
        send(ledger, tx)


def test_what_sendrawtransaction_refuses(ledger, coins):
    coin = coins[0]
    wrong_witness = Tx(spend(coin).hex.replace("01015100000000", "01015200000000"))
    for code, why, tx in [
        (-25, "missingorspent", spend(Utxo(NO_SUCH_HASH, 0, 5_000, ANYONES))),
        (-25, "Fee exceeds maximum", spend(coin, fee=10_000 * VSIZE + 1)),
        (-26, "min relay fee not met", spend(coin, fee=0)),
        (-26, "in-belowout", spend(coin, fee=-1)),
        (-26, "dust", spend(coin, first=[TxOut(329, ANYONES)])),
        (-26, "non-final", spend(coin, locktime=ledger.height + 1)),
        (-26, "non-BIP68-final", spend(coin, sequence=2)),
        (-26, "version", spend(coin, version=4)),
        (-26, "scriptpubkey", spend(coin, to=b"\x51" * 30)),
        (-26, "tx-size", spend(coin, fee=200_000, first=ANCHOR * 2_400)),
        (-26, "script-verify-flag", wrong_witness),
    ]:
        with refused(code, why):
            send(ledger, tx)
    with refused(-22):
        ledger.rpc("sendrawtransaction", "00")
    assert mempool(ledger) == set()
    send(ledger, spend(coin, fee=VSIZE, locktime=ledger.height, sequence=1))


def test_the_minimum_relay_fee_is_the_one_that_getmempoolinfo_tells(ledger, coins):
    info = ledger.rpc("getmempoolinfo")
    assert info["mempoolminfee"] == info["minrelaytxfee"] == info["incrementalrelayfee"]
    assert sat(info["minrelaytxfee"]) in (100, 1_000), "100 since 29.1"
    least_sat = -(-VSIZE * sat(info["minrelaytxfee"]) // 1_000)
    with refused(-26, "min relay fee not met"):
        send(ledger, spend(coins[0], fee=least_sat - 1))
    send(ledger, spend(coins[0], fee=least_sat))
    with refused(-26, "insufficient fee"):
        send(ledger, spend(coins[0], fee=2 * least_sat - 1))
    send(ledger, spend(coins[0], fee=2 * least_sat))


def test_mempool_entries_and_spenders(ledger, coins):
    parent = send(ledger, spend(coins[0], fee=300))
    child = send(ledger, spend(parent[0], fee=700))
    above, below = (ledger.rpc("getmempoolentry", tx.txid) for tx in (parent, child))
    assert (above["vsize"], above["weight"], above["height"]) == (VSIZE, parent.parsed.weight, ledger.height)
    assert [sat(above["fees"][key]) for key in ("base", "ancestor", "descendant")] == [300, 300, 1_000]
    assert [sat(below["fees"][key]) for key in ("base", "ancestor", "descendant")] == [700, 1_000, 700]
    assert (
        (below["ancestorcount"], below["ancestorsize"])
        == (above["descendantcount"], above["descendantsize"])
        == (2, 2 * VSIZE)
    )
    assert (above["spentby"], below["depends"]) == ([child.txid], [parent.txid])
    asked = [coins[0].place, coins[1].place]
    assert ledger.rpc("gettxspendingprevout", asked) == [asked[0] | {"spendingtxid": parent.txid}, asked[1]]
    ledger.mine()
    assert ledger.rpc("gettxspendingprevout", asked) == asked
    with refused(-5, "not in mempool"):
        ledger.rpc("getmempoolentry", parent.txid)
    with refused(-8):
        ledger.rpc("gettxspendingprevout", [])


def test_testmempoolaccept_changes_nothing(ledger, coins):
    (good,) = ledger.rpc("testmempoolaccept", [spend(coins[0]).hex])
    (bad,) = ledger.rpc("testmempoolaccept", [spend(spend(coins[0])[0]).hex])
    assert (good["allowed"], good["vsize"], sat(good["fees"]["base"])) == (True, VSIZE, 1_000)
    assert (bad["allowed"], bad["reject-reason"]) == (False, "missing-inputs")
    assert mempool(ledger) == set()


# RBF


def test_a_replacement_pays_for_all_that_it_evicts_and_needs_no_signal(ledger, coins):
    first = send(ledger, spend(coins[0], sequence=0xFFFFFFFF))
    send(ledger, spend(first[0], fee=5_000))
    with refused(-26, "insufficient fee"):
        send(ledger, spend(coins[0], fee=6_000))
    assert {send(ledger, spend(coins[0], fee=6_000 + VSIZE)).txid} == mempool(ledger)


def test_a_replacement_with_a_lower_feerate_is_refused(ledger, coins):
    send(ledger, spend(coins[0], fee=5_000))
    with refused(-26, "insufficient fee"):
        send(ledger, spend(coins[0], fee=10_000, first=ANCHOR * 20))


def test_a_replacement_may_not_spend_what_it_replaces(ledger, coins):
    first = send(ledger, spend(coins[0]))
    with refused(-26, "spends-conflicting-tx"):
        send(ledger, spend(coins[0], first[0], fee=50_000))


def test_a_new_unconfirmed_input_in_a_replacement_is_refused_before_31(ledger, coins):
    send(ledger, spend(coins[0]))
    other = send(ledger, spend(coins[1]))
    with refused(-26, "adds-unconfirmed") if refuses(ledger, before=31) else nullcontext():
        send(ledger, spend(coins[0], other[0], fee=50_000))


def test_a_replacement_must_beat_the_feerate_of_parent_and_child_since_31(ledger, coins):
    first = send(ledger, spend(coins[0], fee=200))
    send(ledger, spend(first[0], fee=20_000))
    with refused(-26, "feerate diagram") if refuses(ledger, since=31) else nullcontext():
        send(ledger, spend(coins[0], fee=30_000, first=ANCHOR * 20))
    send(ledger, spend(coins[0], fee=110_000, first=ANCHOR * 20))


# Limits on unconfirmed families


def test_a_chain_of_26_is_refused_before_31(ledger, coins):
    last = descend(ledger, coins[0], 25)
    with refused(-26, "too-long-mempool-chain") if refuses(ledger, before=31) else nullcontext():
        send(ledger, spend(last))


def test_the_second_anchor_can_be_spent_beside_24_descendants_of_the_first(ledger, coins):
    commitment = send(ledger, spend(coins[0], first=ANCHOR))
    descend(ledger, commitment[1], 24)
    assert send(ledger, spend(commitment[0], coins[1])).txid in mempool(ledger)


def test_a_large_child_of_the_first_anchor_pins_the_second_since_31(ledger, coins):
    commitment = send(ledger, spend(coins[0], first=ANCHOR * 25, fee=2_000))
    pin = send(ledger, spend(commitment[25], fee=110_000, first=ANCHOR * 2_319))
    assert 100_900 < commitment.vsize + pin.vsize <= 101_000
    with refused(-26, "too-large-cluster") if refuses(ledger, since=31) else nullcontext():
        send(ledger, spend(commitment[0], coins[1]))


def test_63_descendants_of_one_anchor_keep_the_other_unspent_since_31(ledger, coins):
    commitment = send(ledger, spend(coins[0], first=ANCHOR))
    has_carve_out = refuses(ledger, before=31)
    descend(ledger, commitment[1], 24 if has_carve_out else 63)
    with nullcontext() if has_carve_out else refused(-26, "too-large-cluster"):
        send(ledger, spend(commitment[0], coins[1]))


def test_truc_allows_one_child_and_evicts_its_sibling(ledger, coins):
    parent = send(ledger, spend(coins[0], version=3, first=ANCHOR))
    with refused(-26, "TRUC-violation"):
        send(ledger, spend(parent[1]))
    child = send(ledger, spend(parent[1], version=3))
    with refused(-26, "TRUC-violation"):
        send(ledger, spend(child[0], version=3))
    sibling = send(ledger, spend(parent[0], coins[1], version=3, fee=9_000))
    assert mempool(ledger) == {parent.txid, sibling.txid}


# Packages


def test_a_package_can_be_sent_again_and_with_a_better_child(ledger, coins):
    parent = spend(coins[0], first=ANCHOR, fee=200)
    for fee_sat in (2_000, 2_000, 6_000):
        child = spend(parent[0], coins[1], fee=fee_sat)
        assert package(ledger, parent, child) == ("success", [None, None])
        assert mempool(ledger) == {parent.txid, child.txid}
    message, (of_parent, of_child) = package(ledger, parent, spend(parent[0], coins[1], fee=3_000))
    assert (message, of_parent) == ("transaction failed", None)
    assert "insufficient fee" in of_child


def test_a_package_with_a_mined_parent_fails_but_its_child_enters(ledger, coins):
    parent = spend(coins[0])
    ledger.mine_only(parent.raw)
    child = spend(parent[0])
    assert package(ledger, parent, child) == ("transaction failed", ["txn-already-known", None])
    assert mempool(ledger) == {child.txid}


def test_a_package_of_the_wrong_shape(ledger, coins):
    parent = spend(coins[0])
    child = spend(parent[0])
    for txs in ([child, parent], [parent, spend(coins[1])], [parent, child, spend(child[0])]):
        with refused(-25, "topology disallowed"):
            package(ledger, *txs)
    with refused(-8):
        package(ledger)
    assert package(ledger, parent, spend(parent[0], coins[0]))[0] == "conflict-in-package"
    assert mempool(ledger) == set()


def test_a_child_with_another_unconfirmed_parent_is_refused_before_30(ledger, coins):
    parent, other = spend(coins[0]), send(ledger, spend(coins[1]))
    message, _ = package(ledger, parent, spend(parent[0], other[0]))
    assert message == (
        "package-not-child-with-unconfirmed-parents" if refuses(ledger, before=30) else "success"
    )


def test_a_parent_without_a_fee_must_be_truc_before_31(ledger, coins):
    for version, coin in zip((2, 3), coins, strict=False):
        parent = spend(coin, fee=0, version=version)
        message, _ = package(ledger, parent, spend(parent[0], version=version))
        assert (message != "success") == (version == 2 and refuses(ledger, before=31))


def test_the_maximum_feerate_applies_to_the_child_alone(ledger, coins):
    parent = spend(coins[0], first=ANCHOR * 50, fee=3_000)
    child = spend(parent[50], fee=10_001 * VSIZE)
    assert package(ledger, parent, child) == ("transaction failed", [None, "max feerate exceeded"])


def test_a_package_replaces_a_rival_commitment_and_its_child(ledger, coins):
    theirs = send(ledger, spend(coins[0], first=ANCHOR, to=ELSEWHERE))
    their_child = send(ledger, spend(theirs[0], coins[1], fee=4_000))
    ours = spend(coins[0], first=ANCHOR, fee=500)
    message, (of_parent, of_child) = package(ledger, ours, spend(ours[0], coins[2], fee=4_000))
    assert message.startswith("package RBF failed: insufficient anti-DoS fees")
    assert of_parent.startswith("insufficient fee"), "each keeps the error that it had alone"
    assert of_child == "bad-txns-inputs-missingorspent"
    large = spend(ours[0], coins[2], fee=8_000, first=ANCHOR * 30)
    assert "feerate diagram" in package(ledger, ours, large)[0]
    child = spend(ours[0], coins[2], fee=8_000)
    answer = ledger.rpc("submitpackage", [ours.hex, child.hex])
    assert set(answer["replaced-transactions"]) == {theirs.txid, their_child.txid}
    assert mempool(ledger) == {ours.txid, child.txid}


def test_a_full_mempool_takes_a_parent_only_with_a_child_that_pays(ledger, coins):
    ledger.fill_mempool(20)
    try:
        info = ledger.rpc("getmempoolinfo")
        assert 20_000 <= sat(info["mempoolminfee"]) <= 21_100
        assert sat(info["minrelaytxfee"]) <= 1_000
        parent = spend(coins[0], first=ANCHOR)
        with refused(-26, "mempool min fee not met"):
            send(ledger, parent)
        message, errors = package(ledger, parent, spend(parent[0], coins[1], fee=4_000))
        assert message == "transaction failed"
        assert [error.split(",")[0] for error in errors] == ["mempool min fee not met"] * 2
        assert package(ledger, parent, spend(parent[0], coins[1], fee=9_000)) == ("success", [None, None])
    finally:
        ledger.fill_mempool(0)


# Zero-fee commitments


def zero_fee(ledger, coin, anchor_sat=0, **more):
    if ledger.version is not None and ledger.version < 29:
        pytest.skip("ephemeral dust needs Bitcoin Core 29")
    return spend(coin, **{"fee": 0, "version": 3, "first": [TxOut(anchor_sat, PAY_TO_ANCHOR)]} | more)


def test_ephemeral_dust_needs_a_parent_without_a_fee_and_a_child_that_spends_it(ledger, coins):
    with refused(-26, "dust, tx with dust output must be 0-fee"):
        send(ledger, zero_fee(ledger, coins[0], 239, fee=1_000))
    with refused(-26, "^dust$"):
        send(ledger, zero_fee(ledger, coins[0], first=[TxOut(0, PAY_TO_ANCHOR), TxOut(329, ANYONES)]))
    parent = zero_fee(ledger, coins[0], 239)
    with refused(-26, "min relay fee not met"):
        send(ledger, parent)
    message, (_, of_child) = package(ledger, parent, spend(parent[1], version=3))
    assert (message, of_child.split(",")[0]) == ("unspent-dust", "missing-ephemeral-spends")
    assert package(ledger, parent, spend(parent[0], coins[1], version=3)) == ("success", [None, None])
    with refused(-26, "missing-ephemeral-spends"):
        send(ledger, spend(parent[1], version=3, fee=9_000))


def test_an_anchor_at_the_dust_limit_need_not_be_spent_and_its_child_evicts_the_sibling(ledger, coins):
    parent = zero_fee(ledger, coins[0], 240)
    assert package(ledger, parent, spend(parent[1], version=3, fee=5_000))[0] == "success"
    with refused(-26, "insufficient fee"):
        send(ledger, spend(parent[0], coins[1], version=3, fee=5_000))
    child = send(ledger, spend(parent[0], coins[1], version=3, fee=9_000))
    assert mempool(ledger) == {parent.txid, child.txid}


def test_a_truc_child_is_small_and_has_no_other_unconfirmed_parent(ledger, coins):
    parent, other = zero_fee(ledger, coins[0]), send(ledger, spend(coins[2], version=3))
    for child in (
        spend(parent[0], coins[1], version=3, fee=9_000, first=ANCHOR * 21),
        spend(parent[0], other[0], version=3),
        spend(parent[0], coins[1], version=2),
    ):
        assert package(ledger, parent, child)[0] != "success"
    largest = spend(parent[0], coins[1], version=3, fee=9_000, first=ANCHOR * 20)
    assert (package(ledger, parent, largest)[0], 957 < largest.vsize <= 1_000) == ("success", True)


def test_a_commitment_stays_without_its_child_and_takes_another(ledger, coins):
    """Replacement cycling: the child is replaced by its other input."""
    parent = zero_fee(ledger, coins[0])
    assert package(ledger, parent, spend(parent[0], coins[1], version=3))[0] == "success"
    other = send(ledger, spend(coins[1], fee=5_000))
    assert mempool(ledger) == {parent.txid, other.txid}
    send(ledger, spend(parent[0], coins[2], version=3))


def test_a_zero_fee_package_replaces_another_if_it_pays_for_both_of_its_transactions(ledger, coins):
    theirs, ours = zero_fee(ledger, coins[0], to=ELSEWHERE), zero_fee(ledger, coins[0])
    assert package(ledger, theirs, spend(theirs[0], coins[1], version=3, fee=4_000))[0] == "success"
    message, _ = package(ledger, ours, spend(ours[0], coins[2], version=3, fee=4_010))
    assert message.startswith("package RBF failed: insufficient anti-DoS fees")
    child = spend(ours[0], coins[2], version=3, fee=4_300)
    assert package(ledger, ours, child)[0] == "success"
    assert mempool(ledger) == {ours.txid, child.txid}


def test_a_package_replaces_nothing_with_two_descendants_before_31(ledger, coins):
    descend(ledger, coins[0], 3)
    ours = zero_fee(ledger, coins[0])
    message, _ = package(ledger, ours, spend(ours[0], coins[1], version=3, fee=9_000))
    assert message.startswith("package RBF failed" if refuses(ledger, before=31) else "success")
