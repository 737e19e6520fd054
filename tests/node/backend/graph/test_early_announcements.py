"""Channels that peers announce before their sixth block has reached us, or while nobody can tell."""

from backend_bench import Bench
from strangers import Strangers, offer
from wallets import rpc

from lnsim.chain.rpc import answer
from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.gossip.graph import FORGET_SPENT_AFTER_BLOCKS
from node.gossip.validation import GossipVerdict


# bolt7.channel_announcement.depth
async def test_a_channel_announced_early_is_there_with_its_sixth_block(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    await strangers.fund(chain)
    ahead = await strangers.announcement(chain, chain.chain.height + 1)
    assert await offer(bench, ahead) is GossipVerdict.UNCONFIRMED
    chain.mine(5)
    assert await offer(bench, ahead) is GossipVerdict.UNCONFIRMED
    assert not bench.backend.graph.channels
    chain.mine(1)
    await bench.until(lambda: bench.backend.graph.channels)
    assert await offer(bench, ahead) is GossipVerdict.DUPLICATE
    await bench.drop()


class HookedChain:
    """The chain as the node sees it. `before_txout` is awaited once, before its next gettxout."""

    def __init__(self, bitcoind):
        self.bitcoind, self.before_txout = bitcoind, None

    def __getattr__(self, name):
        return getattr(self.bitcoind, name)

    def client(self, wallet):
        return BitcoindClient(BitcoindRpc(self, lambda: ("", ""), wallet=wallet))

    async def post(self, path, body, headers, timeout_s):
        if self.before_txout and b'"gettxout"' in body:
            hook, self.before_txout = self.before_txout, None
            await hook()
        return answer(body, self.bitcoind.session(""))


async def test_a_channel_that_loses_its_sixth_block_during_the_lookup_is_kept(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", HookedChain(chain)).start(), Strangers()
    await strangers.fund(chain)
    chain.mine(6)
    raw = await strangers.announcement(chain, chain.chain.height - 5)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)

    async def reorg():
        rpc(chain, "invalidateblock", rpc(chain, "getbestblockhash"))
        await bench.until(lambda: bench.backend.chain.height == chain.chain.height)

    bench.chain.before_txout = reorg
    assert await offer(bench, raw) is GossipVerdict.UNCONFIRMED
    chain.mine(2)
    await bench.until(lambda: bench.backend.graph.channels)
    await bench.drop()


async def test_an_early_channel_is_kept_if_its_second_lookup_fails(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", HookedChain(chain)).start(), Strangers()
    await strangers.fund(chain)
    ahead = await strangers.announcement(chain, chain.chain.height + 1)
    assert await offer(bench, ahead) is GossipVerdict.UNCONFIRMED

    async def away():
        raise ChainUnavailable("nobody answers")

    bench.chain.before_txout = away
    chain.mine(6)
    await bench.until(lambda: bench.chain.before_txout is None)
    await bench.settle()
    assert not bench.backend.graph.channels
    chain.mine(1)
    await bench.until(lambda: bench.backend.graph.channels)
    await bench.drop()


async def test_an_invented_channel_is_given_up_with_its_sixth_block(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    strangers.output_index = 0
    invented = await strangers.announcement(chain, chain.chain.height + 1)
    assert await offer(bench, invented) is GossipVerdict.UNCONFIRMED
    chain.mine(6)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    await bench.settle()
    assert not bench.backend.graph.channels
    assert await offer(bench, invented) is GossipVerdict.NOT_ON_CHAIN
    await bench.drop()


async def test_while_the_chain_is_away_nothing_is_decided(chain, tmp_path, monkeypatch):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    await strangers.fund(chain)
    chain.mine(6)
    raw = await strangers.announcement(chain, chain.chain.height - 5)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)

    async def away(heights):
        raise ChainUnavailable("nobody answers")

    with monkeypatch.context() as patch:
        patch.setattr(bench.backend.client, "block_hashes", away)
        assert await offer(bench, raw) is GossipVerdict.BUSY
    assert await offer(bench, raw) is GossipVerdict.ACCEPTED
    await bench.drop()


# bolt7.channel_announcement.spent, bolt7.pruning.watch
async def test_a_channel_whose_funding_is_spent_is_heard_of_and_forgotten_in_time(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    await strangers.fund(chain)
    chain.mine(6)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    assert (
        await offer(bench, await strangers.announcement(chain, chain.chain.height - 5))
        is GossipVerdict.ACCEPTED
    )
    await chain.client("").send_raw_transaction(strangers.close(1_000_000))
    chain.mine(1)
    await bench.until(lambda: bench.backend.graph.spent)
    chain.mine(FORGET_SPENT_AFTER_BLOCKS - 2)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    assert bench.backend.graph.channels
    chain.mine(1)
    await bench.until(lambda: not bench.backend.graph.channels)
    await bench.drop()
