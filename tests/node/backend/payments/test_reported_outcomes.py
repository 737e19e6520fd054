"""Paid, cancelled, expired and failed are true when they are reported, in the node's API and in LND's."""

import asyncio

import pytest
from force_closes import seen, spending
from offered_htlcs import HASH, PREIMAGE, keysend, offer

from lndapi.backend import BackendClient
from lndapi.errors import GrpcCode, LndError
from lndapi.events import EventFanout
from lndapi.handlers import closing, invoices, payments
from lndapi.handlers.channels import channel_point
from lndapi.node import HandlerContext
from lndapi.protos import invoices_pb2, router_pb2
from lndapi.protos import lightning_pb2 as ln
from node.backend.api.server import ApiServer
from node.backend.chain.watch import rescan
from node.channel import deadlines
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.channel.onchain.spends import SETTLED_BLOCKS
from node.errors import AlreadyDone, ErrorCode, Invalid, Refused
from node.payment import invoice as bolt11
from node.runtime.http.server import HttpServer
from node.wire.bolt4 import PaymentData
from node.wire.features import Feature, Features

AMOUNT_MSAT = 100_000_000
MESSAGE_RECORD = 34_349_334

pytestmark = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


@pytest.fixture
async def lnd(rig, tmp_path):
    """Calls a handler of LND's API, which reaches the backend over HTTP. A stream gives its first message."""
    server = HttpServer(
        ApiServer(rig.bench.backend.commands, "").application, f"unix:{tmp_path / 'api'}", None
    )
    await server.start()
    async with BackendClient(server.address) as backend:

        async def call(handler, request):
            answer = handler(HandlerContext(backend, EventFanout(backend)), request)
            is_stream = hasattr(answer, "aclose")
            task = asyncio.ensure_future(anext(answer) if is_stream else answer)
            await rig.bench.until(task.done)
            if is_stream:
                await answer.aclose()
            await rig.bench.settle()
            return task.result()

        yield call
    await server.stop()


async def received(rig):
    return await rig.ask("received", payment_hash=HASH.hex())


async def looked_up(lnd):
    found = await lnd(invoices.lookup_invoice, ln.PaymentHash(r_hash=HASH))
    return ln.Invoice.InvoiceState.Name(found.state), found.amt_paid_msat


def bobs_invoice(rig):
    invoice = bolt11.Bolt11Invoice(
        network=rig.bench.backend.invoice_network,
        amount_msat=AMOUNT_MSAT,
        timestamp_s=int(rig.bench.runtime.now()),
        node_id=rig.bob.node_id,
        payment_hash=HASH,
        payment_secret=b"\1" * 32,
        description="tea",
        expiry_s=10,
        min_final_cltv_expiry_delta=40,
        features=Features.of(compulsory=(Feature.VAR_ONION_OPTIN, Feature.PAYMENT_SECRET)),
    )
    return bolt11.encode(invoice, rig.bob.secret)


# keysends


@pytest.mark.parametrize("before", ["paid", "cancelled", "expired", "keysend"])
async def test_a_keysend_with_a_used_hash_is_refused(rig, before):
    await rig.bench.open_from(rig.alice)
    if before == "keysend":
        keysend(rig, AMOUNT_MSAT)
        await rig.bench.settle()
    else:
        made = await rig.ask("invoice", amount_msat=AMOUNT_MSAT, preimage=PREIMAGE.hex(), expiry_s=10)
    if before == "paid":
        await rig.pay_us(rig.alice, made["bolt11"])
    elif before == "cancelled":
        await rig.ask("cancel", payment_hash=HASH.hex())
    elif before == "expired":
        rig.bench.runtime.time_s += 11
        await rig.restart()
        await rig.meet(rig.alice)
    record, income = await received(rig), rig.bench.backend.books.totals.sum.received_msat
    keysend(rig)
    await rig.bench.settle()
    assert len(rig.alice.told(fx.HtlcFailed)) == 1
    assert (await received(rig), rig.bench.backend.books.totals.sum.received_msat) == (record, income)


@pytest.mark.parametrize("first", ["invoice", "keysend"])
async def test_a_keysend_in_the_same_commitment_as_the_payment_is_refused(rig, first):
    await rig.bench.open_from(rig.alice)
    if first == "keysend":
        keysend(rig, AMOUNT_MSAT)
    else:
        made = await rig.ask("invoice", amount_msat=AMOUNT_MSAT, preimage=PREIMAGE.hex())
        data = PaymentData(bolt11.decode(made["bolt11"]).payment_secret, AMOUNT_MSAT)
        offer(rig, rig.alice, {"amt_to_forward": AMOUNT_MSAT, "payment_data": data}, 50)
    keysend(rig)
    await rig.bench.settle()
    assert [len(rig.alice.told(kind)) for kind in (fx.HtlcFulfilled, fx.HtlcFailed)] == [1, 1]
    assert (await received(rig))["received_msat"] == AMOUNT_MSAT


async def test_a_keysend_keeps_its_custom_records(rig, lnd):
    await rig.bench.open_from(rig.alice)
    keysend(rig, records=[(100, b"even, and no custom type")])
    await rig.bench.settle()
    assert rig.alice.told(fx.HtlcFailed)
    keysend(rig, records=[(MESSAGE_RECORD, b"thank you"), (7_629_169, b"{}")])
    await rig.bench.settle()
    assert (await received(rig))["custom_records"] == {"7629169": "7b7d", "34349334": b"thank you".hex()}
    (htlc,) = (await lnd(invoices.lookup_invoice, ln.PaymentHash(r_hash=HASH))).htlcs
    assert htlc.custom_records[MESSAGE_RECORD] == b"thank you"


async def test_an_invoice_is_paid_with_an_even_custom_record(rig, lnd):
    await rig.bench.open_from(rig.alice)
    made = await rig.ask("invoice", amount_msat=AMOUNT_MSAT, preimage=PREIMAGE.hex())
    data = PaymentData(bolt11.decode(made["bolt11"]).payment_secret, AMOUNT_MSAT)
    offer(
        rig, rig.alice, {"amt_to_forward": AMOUNT_MSAT, "payment_data": data}, 50, [(MESSAGE_RECORD, b"hi")]
    )
    await rig.bench.settle()
    assert rig.alice.told(fx.HtlcFulfilled)
    (htlc,) = (await lnd(invoices.lookup_invoice, ln.PaymentHash(r_hash=HASH))).htlcs
    assert htlc.custom_records[MESSAGE_RECORD] == b"hi"


async def test_a_keysend_with_22_blocks_closes_late_and_is_claimed_if_the_peer_stalls(rig):
    alice = rig.alice
    await rig.bench.open_from(alice)
    rig.ledger.give(1_000_000)
    await rig.seen()
    expiry = rig.height + 22
    keysend(rig, AMOUNT_MSAT, blocks=22)
    await rig.bench.until(lambda: alice.channel.offered[0].state.name == "COMMITTED")
    alice.pump()
    alice.pump = lambda: False
    await rig.bench.settle()
    assert (await received(rig))["paid"]

    await rig.blocks(22 - deadlines.CLOSE_FOR_KEYSEND_BLOCKS - 1)
    assert rig.channel(alice).phase is ChannelLifecycle.NORMAL
    await rig.blocks(1)
    assert rig.channel(alice).phase is ChannelLifecycle.FORCE_CLOSED
    await rig.blocks(3)
    assert rig.channel(alice).spent.preimage_outputs
    assert rig.height < expiry - deadlines.CONFIRMATION_BLOCKS


# invoices


async def test_a_hold_invoice_has_the_requested_cltv_expiry(rig, lnd):
    await rig.bench.open_from(rig.alice)
    made = await lnd(
        invoices.add_hold_invoice,
        invoices_pb2.AddHoldInvoiceRequest(hash=HASH, value=100_000, cltv_expiry=500),
    )
    assert bolt11.decode(made.payment_request).min_final_cltv_expiry_delta == 500
    await rig.pay_us(rig.alice, made.payment_request)
    assert (await received(rig))["release_height"] >= rig.height + 500 - deadlines.LAST_CLAIM_BLOCKS
    with pytest.raises(LndError, match="cltv_expiry: 5000"):
        await lnd(invoices.add_invoice, ln.Invoice(value=1, cltv_expiry=5_000))
    with pytest.raises(Invalid, match="min_final_cltv_expiry_delta: 18"):
        await rig.ask("invoice", amount_msat=1, min_final_cltv_expiry_delta=18)


async def test_the_nodes_clock_decides_when_an_invoice_has_expired(rig, lnd):
    await rig.ask("invoice", amount_msat=1, preimage=PREIMAGE.hex(), expiry_s=10)
    assert await looked_up(lnd) == ("OPEN", 0)
    rig.bench.runtime.time_s += 11
    assert await looked_up(lnd) == ("CANCELED", 0)


async def held_in_a_closed_channel(rig, stranded_msat, *, by_us=False):
    """Alice's part of a hold invoice is on the chain; Bob brings the rest."""
    made = await rig.ask(
        "invoice", amount_msat=AMOUNT_MSAT, hold=True, payment_hash=HASH.hex(), min_final_cltv_expiry_delta=40
    )
    data = PaymentData(bolt11.decode(made["bolt11"]).payment_secret, AMOUNT_MSAT)
    for peer, amount_msat in ((rig.alice, stranded_msat), (rig.bob, AMOUNT_MSAT - stranded_msat)):
        if amount_msat:
            await rig.bench.open_from(peer)
            offer(rig, peer, {"amt_to_forward": amount_msat, "payment_data": data}, 50)
            await rig.bench.settle()
    if by_us:
        rig.ledger.give(1_000_000)
        await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
        await rig.blocks(1)
    else:
        rig.ledger.mine_only(rig.commitment_of(rig.alice))
        await rig.seen()
    await rig.ask("settle", preimage=PREIMAGE.hex())
    await rig.seen()


@pytest.mark.parametrize(("stranded_msat", "by_us"), [(AMOUNT_MSAT, False), (AMOUNT_MSAT // 2, True)])
async def test_a_hold_invoice_is_settled_once_its_claim_confirms(rig, lnd, stranded_msat, by_us):
    await held_in_a_closed_channel(rig, stranded_msat, by_us=by_us)
    assert await looked_up(lnd) == ("ACCEPTED", AMOUNT_MSAT)
    assert await rig.ask("invoices", state="settled") == []
    await rig.blocks(1)
    assert await looked_up(lnd) == ("SETTLED", AMOUNT_MSAT)
    totals = rig.bench.backend.books.totals.sum
    assert (totals.received, totals.received_msat) == (1, AMOUNT_MSAT)


async def test_a_claim_that_confirms_while_the_node_is_down_settles_the_invoice(rig):
    await held_in_a_closed_channel(rig, AMOUNT_MSAT)
    await rig.bench.drop()
    rig.ledger.mine(3)
    await rig.bench.start()
    await rig.seen()
    assert (await received(rig))["received_msat"] == AMOUNT_MSAT


async def test_a_part_that_is_trimmed_on_chain_is_not_counted(rig):
    await held_in_a_closed_channel(rig, 100_000)
    await rig.blocks(SETTLED_BLOCKS)
    found = await received(rig)
    assert (found["state"], found["received_msat"], found["lost_msat"]) == (
        "settled",
        AMOUNT_MSAT - 100_000,
        100_000,
    )


async def test_a_hold_invoice_whose_htlc_the_peer_times_out_is_cancelled(rig, lnd):
    await held_in_a_closed_channel(rig, AMOUNT_MSAT)
    (timeout,) = (
        claim
        for what, claim in seen(rig.alice.half, rig.commitment_of(rig.alice), rig.height).items()
        if what == "htlc_timeout"
    )
    while rig.height < timeout.locktime:
        rig.ledger.mine_only()
    rig.ledger.mine_only(spending(rig.alice.half, timeout))
    await rig.seen()
    assert await looked_up(lnd) == ("ACCEPTED", AMOUNT_MSAT)
    await rig.blocks(SETTLED_BLOCKS - 1)
    assert await looked_up(lnd) == ("CANCELED", 0)


# payments


async def test_paying_again_after_the_expiry_reports_the_first_payment(rig, lnd):
    await rig.bench.open_from(rig.bob)
    text = bobs_invoice(rig)
    paying = asyncio.ensure_future(rig.bench.backend.commands.pay(bolt11=text))
    await rig.bench.until(lambda: bool(rig.bob.receives))
    rig.bench.runtime.time_s += 11

    async def refusals(code, lnd_text):
        with pytest.raises(AlreadyDone) as refused:
            await rig.ask("pay", bolt11=text)
        assert refused.value.error_code is code
        for more in ({}, {"outgoing_chan_id": 7}):
            with pytest.raises(LndError) as failed:
                await lnd(payments.send_payment, router_pb2.SendPaymentRequest(payment_request=text, **more))
            assert (failed.value.code, failed.value.text) == (GrpcCode.ALREADY_EXISTS, lnd_text)

    await refusals(ErrorCode.PAYMENT_IN_FLIGHT, "payment is in transition")
    rig.bob.do(rig.bob.half, ev.Fulfill(0, PREIMAGE))
    await rig.bench.until(paying.done)
    await refusals(ErrorCode.ALREADY_PAID, "invoice is already paid")


async def test_a_failure_has_a_code_in_both_apis(rig, lnd):
    text = bobs_invoice(rig)
    assert (await rig.ask("pay", bolt11=text))["failure_code"] == "insufficient_balance"
    tracked = await lnd(payments.track_payment, router_pb2.TrackPaymentRequest(payment_hash=HASH))
    assert tracked.failure_reason == ln.FAILURE_REASON_INSUFFICIENT_BALANCE
    rig.bench.runtime.time_s += 11
    with pytest.raises(Refused) as refused:
        await rig.ask("pay", bolt11=text)
    assert refused.value.error_code is ErrorCode.INVOICE_EXPIRED


async def test_a_lookup_behind_a_stalled_disk_does_not_find_the_failed_attempt(rig):
    await rig.bench.open_from(rig.bob)
    await rig.leave(rig.bob)
    order = {"node_id": rig.bob.node_id.hex(), "amount_msat": AMOUNT_MSAT, "preimage": PREIMAGE.hex()}
    assert (await rig.ask("keysend", **order))["status"] == "failed"
    await rig.restart()
    await rig.meet(rig.bob)
    disk, commands = asyncio.Lock(), rig.bench.backend.commands

    async def in_turn(lane, work):
        async with disk:
            await asyncio.sleep(0)
            return work()

    rig.bench.runtime.run_blocking = in_turn
    async with disk:
        paying = asyncio.ensure_future(commands.keysend(**order))
        finding = asyncio.ensure_future(commands.payment(payment_hash=HASH.hex()))
        await rig.bench.settle()
    await rig.bench.until(finding.done)
    assert finding.result()["status"] == "running"
    paying.cancel()


@pytest.mark.parametrize("closer", ["we", "the peer"])
async def test_a_dust_payment_in_a_force_close_is_pending_until_its_htlc_expires(rig, closer):
    bob = rig.bob
    await rig.bench.open_from(bob)
    order = {"node_id": bob.node_id.hex(), "amount_msat": 100_000, "preimage": PREIMAGE.hex()}
    paying = asyncio.ensure_future(rig.bench.backend.commands.keysend(**order))
    await rig.bench.until(lambda: bool(bob.receives))
    await rig.bench.settle()
    paying.cancel()
    expiry = rig.channel(bob).offered[0].cltv_expiry
    await rig.leave(bob)
    if closer == "we":
        await rig.ask("forceclose", channel_id=rig.id_of(bob))
    else:
        rig.ledger.mine_only(rig.commitment_of(bob))
    await rig.blocks(SETTLED_BLOCKS)
    await rig.restart()
    await rig.mine(expiry - 1 - rig.height)
    await rig.seen()
    assert (await rig.ask("payment", payment_hash=HASH.hex()))["status"] == "running"
    await rig.blocks()
    assert (await rig.ask("payment", payment_hash=HASH.hex()))["status"] == "failed"


@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_late_preimage_corrects_a_dust_payment_written_off_in_a_force_close(rig, is_killed):
    bob = rig.bob
    await rig.bench.open_from(bob)
    order = {"node_id": bob.node_id.hex(), "amount_msat": 100_000, "preimage": PREIMAGE.hex()}
    paying = asyncio.ensure_future(rig.bench.backend.commands.keysend(**order))
    await rig.bench.until(lambda: bool(bob.receives))
    await rig.bench.settle()
    pump, bob.pump = bob.pump, lambda: False
    bob.do(bob.half, ev.Fulfill(0, PREIMAGE))
    await rig.ask("forceclose", channel_id=rig.id_of(bob))
    await rig.mine(rig.channel(bob).offered[0].cltv_expiry - rig.height)
    await rig.seen()
    assert (await paying)["status"] == "failed"
    bob.pump = pump
    if is_killed:  # the channel has stored the preimage, and the payment is still being read
        rig.bench.backend.sending._read = lambda _: asyncio.Event().wait()
    await rig.bench.settle()
    if is_killed:
        await rig.restart()
    assert (await rig.ask("payment", payment_hash=HASH.hex()))["preimage"] == PREIMAGE.hex()
    totals = rig.bench.backend.books.totals.sum
    assert (totals.sent, totals.sent_msat, totals.lost_sat) == (1, 100_000, 0)
    with pytest.raises(AlreadyDone):
        await rig.ask("keysend", **order)


# forwards and closes


@pytest.mark.parametrize(
    "when", ["after the commitment", "with the commitment", "while down", "in an unreadable block"]
)
async def test_blocks_are_read_for_preimages_before_a_forward_is_failed(rig, when):
    alice, bob = rig.alice, rig.bob
    for peer in (alice, bob):
        await rig.bench.open_from(peer)
    await rig.forward(PREIMAGE, 300_000_000, ahead=20)
    last, commitment = rig.height + 100 - deadlines.STUCK_FAILURE_BLOCKS, rig.commitment_of(bob)
    await rig.leave(bob)
    bob.do(bob.half, ev.Fulfill(0, PREIMAGE))
    claim = spending(bob.half, seen(bob.half, commitment, rig.height + 1)["htlc_success"])
    if when == "after the commitment":
        rig.ledger.mine_only(commitment)
    while rig.height < last - 2:
        rig.ledger.mine_only()
    await rig.seen()
    is_down = when in ("while down", "in an unreadable block")
    if is_down:
        await rig.bench.drop()
    rig.ledger.mine_only(*([] if when == "after the commitment" else [commitment]))
    rig.ledger.mine_only(claim)
    if is_down:
        await rig.bench.start()
        if when == "in an unreadable block":
            rig.ledger.failing["getblock"] = -1
            await rig.bench.until(lambda: rig.bench.backend.chain.unread is not None)
            await rig.bench.settle()
            rig.ledger.failing.clear()
        await rig.meet(alice)
    await rig.seen()
    await rig.bench.until(lambda: bool(alice.told(fx.HtlcFulfilled) or alice.told(fx.HtlcFailed)))
    assert alice.told(fx.HtlcFulfilled)
    assert await rig.ask("forwards", failed=True) == []


async def test_a_rescan_for_another_channel_does_not_delay_failing_a_forward(rig, monkeypatch):
    monkeypatch.setattr(rescan, "BLOCKS_BETWEEN_LOOKS", 1)
    alice, bob, watcher = rig.alice, rig.bob, rig.bench.backend.chain._watcher
    for peer in (alice, bob):
        await rig.bench.open_from(peer)
    await rig.forward(PREIMAGE, 300_000_000, ahead=20)
    last = rig.height + 100 - deadlines.STUCK_FAILURE_BLOCKS
    await rig.leave(bob)
    await rig.ask("forceclose", channel_id=rig.id_of(bob))
    while rig.height < last - 1:
        rig.ledger.mine_only()
    await rig.seen()
    was_searching, fail = [], rig.bench.backend.htlcs._answers.fail
    rig.bench.backend.htlcs._answers.fail = lambda each: (
        was_searching.append(bool(watcher._searches)),
        fail(each),
    )
    rig.ledger.mine_only()
    watcher.watch_spent((b"spending", b"recovered"), b"r" * 32, 0, since_height=0)
    await rig.bench.until(lambda: bool(alice.told(fx.HtlcFailed)))
    assert was_searching == [True]


async def test_a_forward_is_not_failed_while_the_next_block_is_unreadable(rig):
    alice, bob, client = rig.alice, rig.bob, rig.bench.backend.client
    for peer in (alice, bob):
        await rig.bench.open_from(peer)
    await rig.forward(PREIMAGE, 300_000_000, ahead=20)
    last, commitment = rig.height + 100 - deadlines.STUCK_FAILURE_BLOCKS, rig.commitment_of(bob)
    await rig.leave(bob)
    bob.do(bob.half, ev.Fulfill(0, PREIMAGE))
    rig.ledger.mine_only(commitment)
    await rig.seen()
    while rig.height < last:
        rig.ledger.mine_only()
    rig.ledger.mine_only(spending(bob.half, seen(bob.half, commitment, rig.height)["htlc_success"]))
    tip, read, failures = bytes.fromhex(rig.ledger.rpc("getbestblockhash"))[::-1], client.block, [None]

    async def fails_once(block_hash):
        return failures.pop() if block_hash == tip and failures else await read(block_hash)

    client.block = fails_once
    await rig.bench.until(lambda: bool(alice.told(fx.HtlcFulfilled) or alice.told(fx.HtlcFailed)))
    assert (len(alice.told(fx.HtlcFulfilled)), failures) == (1, [])


async def test_a_close_keeps_to_max_fee_per_vbyte(rig, lnd):
    rig.ledger.give(2_000_000)
    await rig.bench.open_to(rig.bob, push_msat=0)
    rig.ledger.sat_per_vbyte = 200
    await rig.blocks(1)
    txid, index = channel_point((await rig.ask("channels"))[0]).split(":")
    point = ln.ChannelPoint(funding_txid_str=txid, output_index=int(index))
    with pytest.raises(LndError, match="is less than the required fee rate"):
        await lnd(
            closing.close_channel,
            ln.CloseChannelRequest(channel_point=point, max_fee_per_vbyte=10, sat_per_vbyte=11),
        )
    await lnd(closing.close_channel, ln.CloseChannelRequest(channel_point=point, max_fee_per_vbyte=10))
    await rig.blocks(8, empty=True)  # long enough for a fee bump
    (entry,) = (rig.ledger.rpc("getmempoolentry", name) for name in rig.ledger.rpc("getrawmempool"))
    assert 9 <= entry["fees"]["base"] * 1e8 / entry["vsize"] <= 10
