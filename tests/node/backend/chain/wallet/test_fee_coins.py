"""What the planner is told of unconfirmed UTXOs when bitcoind hangs, lacks their transaction, or may lie."""

from node.backend.chain.bitcoind.chain_client import ChainUnavailable, MempoolEntry, UnspentOutput, WalletCoin
from node.backend.chain.wallet.fee_coins import MAX_UNTRUSTED_WEIGHT, MempoolCache

COINS = [
    WalletCoin((bytes([n]) * 32, 0), "", UnspentOutput(50_000, b"\x00\x14" + bytes(20), 0)) for n in range(3)
]
HEAVY = MempoolEntry(
    fee_sat=1, weight=400, descendant_fee_sat=1, ancestors=2, ancestor_fee_sat=2, ancestor_weight=400_000
)


class Client:
    def __init__(self, answer, *, is_trusted=True):
        self.answer, self.is_trusted, self.asked = answer, is_trusted, 0

    async def mempool_entry(self, _):
        self.asked += 1
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


async def weights(client):
    return [each.ancestor_weight for each in await MempoolCache(client).listed(COINS)]


async def test_a_bitcoind_that_hangs_costs_one_timeout_and_no_utxo():
    client = Client(ChainUnavailable("no answer"))
    assert (len(await weights(client)), client.asked) == (3, 1)


async def test_a_utxo_whose_transaction_the_mempool_lacks_is_not_taken_for_confirmed():
    assert all(await weights(Client(None)))


async def test_the_ancestors_that_a_fallback_reports_are_bounded():
    assert await weights(Client(HEAVY)) == [400_000] * 3
    assert await weights(Client(HEAVY, is_trusted=False)) == [MAX_UNTRUSTED_WEIGHT] * 3
