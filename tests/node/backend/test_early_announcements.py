"""Channels that peers announce before their sixth block has reached us, or while nobody can tell."""

from backend_bench import Bench

from lnsim.scenario.graph_generator import REGTEST
from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.bitcoin.scripts import funding_script, p2wsh
from node.bitcoin.transaction import (
    Input,
    Output,
    Transaction,
    script_signature,
    sighash,
    txid,
    with_witness,
)
from node.crypto.hashes import hash256, sha256
from node.crypto.keys import public_key, sign
from node.gossip.graph import FORGET_SPENT_AFTER_BLOCKS
from node.gossip.validation import Verdict
from node.link import frames
from node.link import messages as lm
from node.wire.bolt7 import ChannelAnnouncement
from node.wire.codec import encode

ANYONE = b"\0\x14" + bytes(20)  # a script: nobody has its key


class Strangers:
    """Two nodes that have a channel with each other."""

    nodes = sorted((sha256(name) for name in (b"one", b"two")), key=public_key)
    funders = (sha256(b"funding one"), sha256(b"funding two"))

    async def fund(self, chain) -> None:
        """In the next block."""
        client = chain.client("")
        script = p2wsh(funding_script(*map(public_key, self.funders)))
        made = await client.fund(script, 1_000_000, 2_500)
        await client.send_raw_transaction(made.tx)
        self.txid, self.output_index = txid(made.tx), made.output_index

    async def announcement(self, chain, height: int) -> bytes:
        client = chain.client("")
        (block_hash,) = await client.block_hashes([height])
        index = 1 if block_hash is None else (await client.block_txids(block_hash)).index(self.txid)
        keys = [public_key(secret) for secret in (*self.nodes, *self.funders)]
        scid = height << 40 | index << 16 | self.output_index
        unsigned = encode(ChannelAnnouncement(*[bytes(64)] * 4, b"", REGTEST, scid, *keys))
        digest = hash256(unsigned[2 + 4 * 64 :])
        signatures = b"".join(sign(secret, digest) for secret in (*self.nodes, *self.funders))
        return unsigned[:2] + signatures + unsigned[2 + 4 * 64 :]

    def close(self, sat: int) -> bytes:
        script = funding_script(*map(public_key, self.funders))
        bare = Transaction(2, (Input(self.txid, self.output_index),), (Output(sat - 1_000, ANYONE),), 0)
        digest = sighash(bare.serialize(), 0, script, sat)
        signed = [script_signature(sign(secret, digest)) for secret in sorted(self.funders, key=public_key)]
        return with_witness(bare.serialize(), 0, (b"", *signed, script))


async def offer(bench, raw) -> Verdict:
    frontend = bench.frontend()
    frontend.raw(frames.offer(1, 1, raw))
    await bench.settle()
    ((_, verdict),) = frontend.last(lm.Verdicts).verdicts
    return Verdict(verdict)


# bolt7.channel_announcement.depth
async def test_a_channel_announced_early_is_there_with_its_sixth_block(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    await strangers.fund(chain)
    ahead = await strangers.announcement(chain, chain.chain.height + 1)
    assert await offer(bench, ahead) is Verdict.UNCONFIRMED
    chain.mine(5)
    assert await offer(bench, ahead) is Verdict.UNCONFIRMED
    assert not bench.backend.graph.channels
    chain.mine(1)
    await bench.until(lambda: bench.backend.graph.channels)
    assert await offer(bench, ahead) is Verdict.DUPLICATE
    await bench.drop()


async def test_an_invented_channel_is_given_up_with_its_sixth_block(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    strangers.output_index = 0
    invented = await strangers.announcement(chain, chain.chain.height + 1)
    assert await offer(bench, invented) is Verdict.UNCONFIRMED
    chain.mine(6)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    await bench.settle()
    assert not bench.backend.graph.channels
    assert await offer(bench, invented) is Verdict.NOT_ON_CHAIN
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
        assert await offer(bench, raw) is Verdict.BUSY
    assert await offer(bench, raw) is Verdict.ACCEPTED
    await bench.drop()


# bolt7.channel_announcement.spent, bolt7.pruning.watch
async def test_a_channel_whose_funding_is_spent_is_heard_of_and_forgotten_in_time(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    await strangers.fund(chain)
    chain.mine(6)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    assert await offer(bench, await strangers.announcement(chain, chain.chain.height - 5)) is Verdict.ACCEPTED
    await chain.client("").send_raw_transaction(strangers.close(1_000_000))
    chain.mine(1)
    await bench.until(lambda: bench.backend.graph.spent)
    chain.mine(FORGET_SPENT_AFTER_BLOCKS - 2)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    assert bench.backend.graph.channels
    chain.mine(1)
    await bench.until(lambda: not bench.backend.graph.channels)
    await bench.drop()
