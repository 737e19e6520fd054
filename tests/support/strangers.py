"""Gossip about a channel between two other nodes."""

from lnsim.scenario.graph_generator import REGTEST
from node.bitcoin.scripts import funding_script, p2wsh
from node.bitcoin.transaction import (
    Transaction,
    TxIn,
    TxOut,
    script_signature,
    sighash,
    txid_of,
    with_witness,
)
from node.crypto.hashes import hash256, sha256
from node.crypto.keys import public_key, sign
from node.gossip.validation import GossipVerdict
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
        self.txid, self.output_index = txid_of(made.tx), made.output_index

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
        bare = Transaction(2, (TxIn(self.txid, self.output_index),), (TxOut(sat - 1_000, ANYONE),), 0)
        digest = sighash(bare.serialize(), 0, script, sat)
        signed = [script_signature(sign(secret, digest)) for secret in sorted(self.funders, key=public_key)]
        return with_witness(bare.serialize(), 0, (b"", *signed, script))


async def offer(bench, raw) -> GossipVerdict:
    frontend = bench.frontend()
    frontend.raw(frames.offer(1, 1, raw))
    await bench.settle()
    ((_, verdict),) = frontend.last(lm.GossipVerdicts).verdicts
    return GossipVerdict(verdict)
