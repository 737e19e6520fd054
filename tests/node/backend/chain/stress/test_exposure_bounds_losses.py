"""At steady fees, what peers make a new node lose stays within its exposure limits."""

import pytest
import wallets
from chain_rig import Rig
from crash_story import onion
from force_closes import seen, spending
from full_blocks import deposit, full_blocks

from node.bitcoin.transaction import parse
from node.channel import events as ev
from node.channel.onchain.claims import claims
from node.config.exposure import ExposureConfig
from node.crypto.hashes import sha256
from node.wire import bolt1, bolt2, codec
from node.wire.bolt4 import HopPayload

RICH, LARGE, PEER_LIMIT_SAT = 5_000_000, 900_000, 50_000


@pytest.fixture
async def rig(embedded_ledger, tmp_path):
    embedded_ledger.sat_per_vbyte = 10
    config = ExposureConfig(enforce=True)
    rig = await Rig.start(embedded_ledger, tmp_path / "node", exposure=config, **wallets.setting("builtin"))
    yield rig
    await rig.bench.drop()
    assert not rig.bench.runtime.failures


def secret(n):
    return sha256(b"%d" % n)


def limit(rig):
    return rig.bench.backend.chain.htlc_limit


async def opens(rig, peer, push_msat=0):
    await rig.bench.open_from(peer, funding_sat=5_000_000, push_msat=push_msat, feerate_per_kw=253)
    await rig.seen()
    return peer


async def line(rig, wallet_sat):
    await deposit(rig, wallet_sat)
    await opens(rig, rig.alice)
    await opens(rig, rig.bob, 4_000_000_000)


async def bob_settles(rig, preimage):
    (htlc,) = (h for h in rig.bob.channel.received.values() if h.payment_hash == sha256(preimage))
    rig.bob.do(rig.bob.half, ev.Fulfill(htlc.id, preimage))
    await rig.bench.settle()


async def pads(rig, peer):
    """It signs 29 small HTLCs into our commitment, and answers no more."""
    peer.receive = lambda _: None
    for n in range(29):
        peer.do(peer.half, ev.Add(99, 400_000, secret(n), rig.height + 500, bytes(1_366)))
    await rig.bench.settle()


async def sends_error(rig, peer):
    peer.outbox.append(codec.encode(bolt1.Error(peer.channel.channel_id, b"close")))
    await rig.seen()


async def forward(rig, payer, payee, sat, preimage):
    pair, rig.alice, rig.bob = (rig.alice, rig.bob), payer, payee
    await rig.forward(preimage, sat * 1_000, ahead=200)
    rig.alice, rig.bob = pair


async def parks_a_forward(rig, payer, payee, sat):
    """The payee has not reestablished yet, so the forward waits for it."""
    payee.receive = lambda _: None
    payee.pump = lambda: False
    await rig.leave(payee)
    await rig.meet(payee)
    await forward(rig, payer, payee, sat, payer.secret)


async def is_claimed_by(rig, height, preimage):
    while rig.height < height:
        await full_blocks(rig)
        if preimage.hex() in rig.ledger.rpc("getblock", rig.ledger.rpc("getbestblockhash"), 0):
            return True
    return False


async def alice_takes_it_back(rig):
    """Our commitment is mined as if she had paid for it, and then her timeout."""
    commitment = rig.channel(rig.alice).spent.tx
    if not rig.channel(rig.alice).spent.height:
        rig.ledger.mine_only(commitment)
    seen(rig.alice.half, commitment, rig.height)
    (claim,) = (each for each in claims(rig.alice.channel, rig.alice.half.keys) if each.sat == LARGE + 200)
    rig.ledger.mine_only(spending(rig.alice.half, claim))
    return f"Bob is paid, and Alice has taken back {claim.sat} sat"


async def test_other_closes_leave_the_fees_that_an_admitted_htlc_counts_on(rig):
    await line(rig, 50_000)
    others = [await opens(rig, await rig.peer(f"other {n}")) for n in range(3)]
    payees = [await opens(rig, await rig.peer(f"payee {n}"), 1_000_000_000) for n in range(3)]
    await rig.forward(secret(0), LARGE * 1_000, ahead=30)
    expiry = rig.height + 110
    assert rig.bob.channel.received
    for peer, payee in zip(others, payees, strict=True):
        await forward(rig, peer, payee, 49_000, peer.secret)
        await pads(rig, peer)
        await sends_error(rig, peer)
        await full_blocks(rig, 2)
        for htlc in list(payee.channel.received.values()):
            payee.do(payee.half, ev.Fail(htlc.id, b"no"))
        await full_blocks(rig)
    await pads(rig, rig.alice)
    await rig.leave(rig.alice)
    await bob_settles(rig, secret(0))
    while rig.height < expiry - 32:
        rig.ledger.mine_only()
    await rig.seen()
    assert await is_claimed_by(rig, expiry + 2, secret(0)), await alice_takes_it_back(rig)


async def test_a_forward_that_was_never_admitted_spends_no_fees_of_one_that_was(rig):
    await line(rig, 100_000)
    absent = await opens(rig, await rig.peer("absent"), 4_000_000_000)
    others = [await opens(rig, await rig.peer(f"other {n}")) for n in range(6)]
    await rig.forward(secret(0), LARGE * 1_000, ahead=30)
    expiry = rig.height + 110
    assert rig.bob.channel.received
    for peer in others:
        await parks_a_forward(rig, peer, absent, 100_000)
        await pads(rig, peer)
        await sends_error(rig, peer)
        await full_blocks(rig, 2)
    await pads(rig, rig.alice)
    await rig.leave(rig.alice)
    await bob_settles(rig, secret(0))
    while rig.height < expiry - 32:
        rig.ledger.mine_only()
    await rig.seen()
    assert await is_claimed_by(rig, expiry + 2, secret(0)), await alice_takes_it_back(rig)


async def test_forwards_that_were_never_admitted_do_not_block_a_hold_invoice(rig):
    await line(rig, 60_000)
    carol = await opens(rig, await rig.peer("carol"))
    invoice = await rig.ask("invoice", amount_msat=100_000_000, hold=True, preimage=secret(0).hex())
    await rig.pay_us(rig.alice, invoice["bolt11"])
    assert rig.alice.channel.offered
    await parks_a_forward(rig, carol, rig.bob, 101_000)
    for n in range(1, 25):
        await forward(rig, carol, rig.bob, 101_000, secret(n))
    await sends_error(rig, carol)
    await full_blocks(rig, 10)
    await rig.ask("settle", preimage=secret(0).hex())


async def test_many_small_forwards_lose_no_more_than_the_limit(rig):
    sat = 2_400
    await deposit(rig, RICH, RICH)
    await rig.bench.open_to(rig.bob, 2_000_000, 0)
    payers = [await opens(rig, await rig.peer(f"payer {n}")) for n in range(2)]
    for n in range(60):
        rig.alice = payers[n // 30]
        await rig.forward(secret(n), sat * 1_000, ahead=10 + n)
    counted_sat = limit(rig).of_peer_msat(rig.bob.node_id) // 1_000
    wallet_sat = limit(rig).wallet_sat
    await rig.leave(rig.bob)
    await full_blocks(rig, 90 + 60)
    assert not any(each.channel.offered for each in payers), "all are refunded"
    spent = rig.channel(rig.bob).spent
    outputs = enumerate(parse(spent.tx).outputs)
    left_sat = sum(out.sat for n, out in outputs if out.sat == sat and n not in spent.outputs)
    fees_sat = wallet_sat - limit(rig).wallet_sat
    preimages = {sha256(secret(n)): secret(n) for n in range(60)}
    for htlc in list(rig.bob.channel.received.values()):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc.id, preimages[htlc.payment_hash]))
    seen(rig.bob.half, spent.tx, spent.height)
    bobs = (
        each for each in claims(rig.bob.channel, rig.bob.half.keys) if each.output_index not in spent.outputs
    )
    taken = [spending(rig.bob.half, each) for each in bobs]
    rig.ledger.mine_only(*taken)
    assert len(taken) * sat == left_sat
    assert left_sat + max(0, fees_sat) <= PEER_LIMIT_SAT, f"{counted_sat=} {left_sat=} {fees_sat=}"


async def test_a_short_keysend_is_claimed_from_a_padded_commitment_after_a_restart(rig):
    await line(rig, 25_000)
    us, expiry, receive = rig.bench.backend.node_id, rig.height + 20, rig.alice.receive

    def until_fulfilled(raw):
        if isinstance(codec.decode(raw), bolt2.UpdateFulfillHtlc):
            rig.alice.receive = lambda _: None
        else:
            receive(raw)

    rig.alice.receive, payment_hash = until_fulfilled, sha256(secret(99))
    last = HopPayload(amt_to_forward=LARGE * 1_000, outgoing_cltv_value=expiry, keysend_preimage=secret(99))
    await rig.add(rig.alice, LARGE * 1_000, payment_hash, expiry, onion(us, payment_hash, (us, last)))
    await pads(rig, rig.alice)
    await full_blocks(rig, 3)
    await rig.restart()
    assert await is_claimed_by(rig, expiry, secret(99))


async def test_one_peers_closes_cost_no_more_than_its_limit(rig):
    await line(rig, RICH)
    before_sat, receive = limit(rig).wallet_sat, rig.alice.receive
    for n in range(5):
        await forward(rig, rig.alice, rig.bob, 100_000, secret(n))
        await pads(rig, rig.alice)
        await sends_error(rig, rig.alice)
        await full_blocks(rig, 2)
        for htlc_id in list(rig.bob.channel.received):
            rig.bob.do(rig.bob.half, ev.Fail(htlc_id, b"no"))
        rig.alice.receive = receive
        await opens(rig, rig.alice)
    assert before_sat - limit(rig).wallet_sat <= PEER_LIMIT_SAT, f"counted: {limit(rig).of_peers_msat}"


async def test_no_htlc_is_admitted_on_what_an_unconfirmed_child_spends(rig):
    await line(rig, 50_000)
    carol = await opens(rig, await rig.peer("carol"))
    await forward(rig, carol, rig.bob, LARGE, secret(0))
    await pads(rig, carol)
    await sends_error(rig, carol)
    rig.bob.do(rig.bob.half, ev.Fail(0, b"no"))
    await rig.bench.settle()
    await rig.blocks(empty=True)
    await rig.forward(secret(1), LARGE * 1_000)
    assert not rig.bob.channel.received
