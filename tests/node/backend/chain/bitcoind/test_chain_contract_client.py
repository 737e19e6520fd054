"""The chain contract, through the node's own client: what it makes of either chain's answers."""

import pytest
from contract_kit import ANYONES, ELSEWHERE, NO_SUCH_HASH, Tx, Wallet, confirmed, mempool, pay, send, spend

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, BlockId, UnspentOutput
from node.bitcoin.block import parse_block
from node.bitcoin.transaction import TxOut
from node.errors import Refused

FEERATE_PER_KW = 2_500
UNKNOWN = bytes.fromhex(NO_SUCH_HASH)


@pytest.fixture
def ledger(shared_ledger):
    return shared_ledger


@pytest.fixture
def wallet(ledger):
    return Wallet(ledger)


@pytest.fixture
def client(ledger, wallet):
    return ledger.client_of(wallet.name)


async def test_unknown_blocks_and_transactions_return_none(ledger, client):
    (coin,) = confirmed(ledger, 50_000)
    txid, tip = coin.outpoint[0], await client.best_block()
    before, at_tip, after = await client.block_hashes([tip.height - 1, tip.height, tip.height + 1])
    assert (tip, at_tip, after) == ((await client.state()).tip, tip.hash, None)
    assert await client.previous_block(tip.hash) == BlockId(tip.height - 1, before)
    coinbase, tx = parse_block(await client.block(tip.hash)).transactions
    assert await client.block_txids(tip.hash) == (coinbase.txid, txid)
    assert await client.raw_transaction(txid, tip.hash) == tx.raw
    assert await client.txout(*coin.outpoint) == UnspentOutput(50_000, ANYONES, 1)
    assert await client.unspent([coin.outpoint, (UNKNOWN, 0)]) == [True, False]
    for ask in (client.block, client.block_txids, client.previous_block, client.raw_transaction):
        assert await ask(UNKNOWN) is None
    assert await client.raw_transaction(txid) is None


async def test_a_funding_is_locked_and_signed_and_can_be_sent_any_number_of_times(ledger, wallet, client):
    (coin,) = wallet.given(500_000)
    funded = await client.fund(ELSEWHERE, 100_000, FEERATE_PER_KW)
    tx = Tx(funded.tx.hex()).parsed
    assert (tx.outputs[funded.output_index], funded.fee_sat) == (TxOut(100_000, ELSEWHERE), 1_530)
    assert await client.locked() == {coin.outpoint}
    for _ in range(2):
        assert await client.send_raw_transaction(funded.tx) == tx.txid
    assert await client.locked() == frozenset()
    assert await client.mempool_spenders([coin.outpoint, (UNKNOWN, 0)]) == [tx.txid, None]
    assert await client.raw_transaction(tx.txid) == funded.tx
    ledger.mine()
    assert await client.send_raw_transaction(funded.tx) == tx.txid


async def test_a_funding_spends_the_named_coins_and_no_others(wallet, client):
    large, small, _ = wallet.given(300_000, 200_000, 900_000)
    funded = await client.fund(ELSEWHERE, 250_000, FEERATE_PER_KW, coins=[large.outpoint])
    assert Tx(funded.tx.hex()).outpoints == [large.outpoint]
    with pytest.raises(BitcoindRpcError, match="preselected"):
        await client.fund(ELSEWHERE, 250_000, FEERATE_PER_KW, coins=[small.outpoint])
    assert await client.locked() == {large.outpoint}
    await client.unlock(funded.tx)
    assert await client.locked() == frozenset()


async def test_a_cpfp_child_enters_with_confirmed_coins_and_with_unconfirmed_ones(ledger, wallet, client):
    """Before version 30 Core refuses the second as a package; the client then sends the two one by one."""
    (paying,) = wallet.given(100_000)
    for funding in confirmed(ledger, 500_000, 500_000):
        parent = spend(funding, first=[TxOut(330, ANYONES)], fee=200)
        bare = spend(parent[0], paying, fee=3_000, to=await client.new_script())
        child = await client.sign(bare.raw, {parent[0].outpoint: UnspentOutput(330, ANYONES, 0)})
        for _ in range(2):
            await client.submit_package([parent.raw, child])
        assert {parent.txid, bare.txid} <= mempool(ledger)
        paying = bare[0]
    with pytest.raises(BitcoindRpcError, match="insufficient fee"):
        await client.submit_package([parent.raw, spend(parent[0], parent[1]).raw])


async def test_balances_coins_and_history(ledger, wallet, client):
    (coin,) = wallet.given(100_000)
    tx = wallet.send(wallet.fund(60_000)[0])
    (gift,) = pay(ledger, await client.new_script(), 5_000)
    assert (await client.wallet_balance(), await client.unconfirmed_balance()) == (38_470, 5_000)
    assert sorted(each.output.sat for each in await client.wallet_coins()) == [5_000, 38_470]
    assert [(e.txid, e.sat, e.fee_sat, e.confirmations) for e in await client.wallet_history(10)] == [
        (gift.outpoint[0], 5_000, 0, 0),
        (tx.parsed.txid, -61_530, 1_530, 0),
        (coin.outpoint[0], 100_000, 0, 1),
    ]
    with pytest.raises(Refused, match="address"):
        await client.script_of("nonsense")


async def test_the_balance_leaves_out_a_coin_that_an_evicted_transaction_holds(ledger, wallet, client):
    held, _ = wallet.given(100_000, 20_000)
    ledger.evict(wallet.send(spend(held)).txid)
    assert await client.wallet_balance() == 20_000


async def test_a_failed_package_replacement_is_reported_with_its_own_reason(ledger, client):
    (funding,) = confirmed(ledger, 500_000)
    send(ledger, spend(funding, fee=9_000, to=ELSEWHERE))
    ours = spend(funding)
    with pytest.raises(BitcoindRpcError, match="package RBF failed"):
        await client.submit_package([ours.raw, spend(ours[0]).raw])


async def test_the_history_shows_what_a_claim_with_a_wallet_input_brought(ledger, wallet, client):
    (coin,) = wallet.given(100_000)
    wallet.send(spend(*confirmed(ledger, 50_000), coin, to=wallet.script()))
    claim, _ = await client.wallet_history(10)
    assert (claim.sat, claim.fee_sat) == (49_000, 0)


async def test_a_stranded_child_is_found_and_abandoned(ledger, wallet, client):
    (coin,) = wallet.given(100_000)
    (funding,) = confirmed(ledger, 500_000)
    parent = send(ledger, spend(funding, first=[TxOut(330, ANYONES)], fee=200))
    child = wallet.send(spend(parent[0], coin, to=await client.new_script())).parsed
    entry = await client.mempool_entry(child.txid)
    assert (entry.fee_sat, entry.weight, entry.ancestors, entry.ancestor_fee_sat) == (
        1_000,
        child.weight,
        2,
        1_200,
    )
    ledger.mine_only(spend(funding, to=ELSEWHERE).raw)
    assert await client.mempool_entry(child.txid) is None
    assert await client.unconfirmed_txids() == [child.txid]
    assert await client.wallet_transaction(child.txid) == child.raw
    await client.abandon(child.txid)
    assert (await client.unconfirmed_txids(), await client.wallet_balance()) == ([], 100_000)


async def test_a_lock_that_cannot_be_released_holds_up_no_other(ledger, wallet, client):
    (own,) = wallet.given(100_000)
    (foreign,) = confirmed(ledger, 5_000)
    wallet.fund(50_000, foreign, lockUnspents=True, input_weights=[foreign.place | {"weight": 168}])
    assert await client.unlock_coins([foreign.outpoint, own.outpoint]) == [foreign.outpoint]
    assert await client.locked() == {foreign.outpoint}


async def test_a_fee_by_weight_at_the_estimate_enters_a_full_mempool(ledger, client):
    (coin,) = confirmed(ledger, 500_000)
    ledger.fill_mempool(20)
    try:
        feerate_per_kw = await client.fee_estimate(6)
        send(ledger, spend(coin, fee=feerate_per_kw * spend(coin).parsed.weight // 1_000))
    finally:
        ledger.fill_mempool(0)


async def test_the_client_loads_its_wallet_after_a_restart(ledger, wallet, client):
    wallet.given(100_000)
    tx = send(ledger, spend(*confirmed(ledger, 50_000)))
    ledger.restart()
    assert wallet.name not in await client.wallets()
    assert await client.raw_transaction(tx.parsed.txid) == tx.raw
    assert await client.wallet_balance() == 100_000


@pytest.mark.parametrize(("address_type", "purpose"), [("bech32", 84), ("bech32m", 86), ("p2sh-segwit", 49)])
async def test_each_address_type_is_listed_and_can_fund_a_channel(ledger, client, address_type, purpose):
    address, change = (
        await client.new_address(address_type),
        await client.new_address(address_type, change=True),
    )
    assert await client.receive_addresses() == {address: False}
    assert await client.is_mine(change)
    confirmed(ledger, 300_000, script=await client.script_of(address))
    assert await client.receive_addresses() == {address: True}
    (account,) = (each for each in await client.wallet_accounts() if each.address_type == address_type)
    assert (account.path, account.receive_keys, account.change_keys) == (f"m/{purpose}'/1'/0'", 1, 1)
    assert account.xpub.startswith("tpub")
    with pytest.raises(BitcoindRpcError, match="Insufficient funds"):
        await client.fund(ELSEWHERE, 100_000, FEERATE_PER_KW, min_confirmations=2)
    funded = await client.fund(ELSEWHERE, 100_000, FEERATE_PER_KW, min_confirmations=1)
    entry = await client.mempool_entry(await client.send_raw_transaction(funded.tx))
    assert FEERATE_PER_KW <= entry.feerate_per_kw < 1.02 * FEERATE_PER_KW


async def test_a_quote_costs_what_the_payment_does_and_details_say_what_is_ours(wallet, client):
    (coin,) = wallet.given(500_000)
    output, address = TxOut(100_000, ELSEWHERE), await client.new_address()
    accounts = await client.wallet_accounts()
    quote = await client.quote_payment(
        [output], FEERATE_PER_KW, (), less_fee=False, min_confirmations=1, change_address=address
    )
    assert await client.wallet_accounts() == accounts
    draft = await client.draft_payment(output, FEERATE_PER_KW, (), less_fee=False, locktime=0)
    assert quote.fee_sat == draft.fee_sat
    (details,) = await client.wallet_details([draft.tx], "regtest")
    assert (details.our_inputs, details.our_outputs) == ({0: 500_000}, {1 - draft.output_index})
    assert list(await client.raw_wallet_transactions([coin.outpoint[0], UNKNOWN])) == [coin.outpoint[0]]
