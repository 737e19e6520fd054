"""Steps of a force close on a `Bench`: pay, close, mine, and see what is left."""

from backend_bench import Bench
from forwards import PREIMAGE, forward

from node.bitcoin.transaction import Transaction, TxIn, TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.step import step
from node.crypto.hashes import sha256


async def mine(bench: Bench, count: int = 1) -> None:
    """Block by block, with time for everybody to see each of them."""
    for _ in range(count):
        bench.chain.mine(1)
        await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
        await rest(bench)


async def rest(bench: Bench) -> None:
    await bench.settle()
    await bench.until(lambda: not bench.backend.chain.sweeper._is_running)
    await bench.settle()


async def send(bench: Bench, tx: bytes) -> None:
    await bench.chain.client("").send_raw_transaction(tx)
    await rest(bench)


async def close(bench: Bench, peer) -> None:
    bench.backend.channels.apply(bench.record(peer), ev.StartForceClose(1, "for the test"))
    await rest(bench)


def left(record) -> list[str]:
    return sorted(claim.what for claim in claims(record.channel, record.keys))


async def paid(bench: Bench, payer, payee) -> None:
    """A payment through us, so that both have a revoked commitment."""
    payee.answers[sha256(PREIMAGE)] = lambda htlc_id: ev.Fulfill(htlc_id, PREIMAGE)
    forward(bench, PREIMAGE)
    await bench.settle()
    assert payer.told(fx.HtlcFulfilled)


def spending(half, claim) -> bytes:
    """A peer takes an output, as we would."""
    paid = claim.pays or TxOut(claim.sat - 1_000, b"\0\x14" + bytes(20))
    spent = TxIn(claim.txid, claim.output_index, claim.sequence)
    bare = Transaction(claim.version, (spent,), (paid,), claim.locktime).serialize()
    return signed(half.channel, half.keys, claim, bare, 0)


def seen(half, commitment: bytes, height: int) -> dict:
    """What of a commitment a peer can take, by what it is."""
    half.channel, _ = step(
        half.channel, ev.FundingSpent(commitment, height), half.keys, ChannelAcceptanceLimits()
    )
    return {claim.what: claim for claim in claims(half.channel, half.keys)}
