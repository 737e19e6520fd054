"""The wallet's coins add up to its balance, and its transactions say what changed it."""

from backend_bench import ask


async def test_a_transaction_to_ourselves_costs_its_fee(bench):
    before = await ask(bench, "wallet")
    address = (await ask(bench, "newaddress"))["address"]
    paid = await ask(bench, "withdraw", address=address, amount_sat=50_000)
    wallet, coins = await ask(bench, "wallet"), await ask(bench, "coins")
    assert sum(coin["sat"] for coin in coins) == wallet["confirmed_sat"]
    newest, *others = await ask(bench, "transactions")
    assert (newest["txid"], newest["block_height"]) == (paid["txid"], None)
    assert newest["sat"] == -newest["fee_sat"] == wallet["confirmed_sat"] - before["confirmed_sat"]
    assert address in newest["addresses"]
    assert all(each["block_hash"] and each["confirmations"] > 0 for each in others)
