"""Whole nodes pay invoices with blinded paths. Carol hides behind Alice (1,000 msat) and Bob (3,000 msat)."""

import pytest
from diamond import on_diamond
from msgspec.structs import replace

from node.config.model import StandaloneConfig
from node.crypto.keys import public_key
from node.errors import AlreadyDone, Refused
from node.payment import invoice
from node.payment.payment_path import BlindedPaymentPath
from node.standalone import StandaloneNode
from node.wire.features import Features

EPHEMERAL = b"\5" * 32
AMOUNT_MSAT = 5_000_000


def blinded_invoice(payee, amount_msat=AMOUNT_MSAT, *, hidden=True, via=(), broken=None, **terms):
    """As LND writes them. `via`: the only introduction nodes to be named. `broken`: one whose fee is understated."""
    receiving, offers = payee.node.backend.receiving, payee.node.backend.offers
    offers.describe, offers.paid = lambda _: "", lambda _: None  # it is for no offer
    issued = receiving.blinded_invoice(amount_msat, 3_600, b"", hidden=hidden)
    paths = [
        BlindedPaymentPath(path, replace(info, **terms))
        for path, info in zip(issued.paths, issued.payinfos, strict=True)
        if not via or path.first_node_id.hex() in [each.id for each in via]
    ]
    paths = [
        replace(each, info=replace(each.info, fee_base_msat=0))
        if broken and each.path.first_node_id.hex() == broken.id
        else each
        for each in paths
    ]
    made = invoice.Bolt11Invoice(
        network="regtest",
        timestamp_s=issued.created_at_s,
        node_id=public_key(EPHEMERAL),
        amount_msat=amount_msat,
        payment_hash=issued.payment_hash,
        payment_secret=b"",
        description="",
        features=Features(1 << 262 | 1 << 17),
        blinded_paths=tuple(paths),
    )
    return invoice.encode(made, EPHEMERAL)


async def details(payer, paid):
    return await payer.ended(paid["payment_hash"])


@on_diamond
async def test_the_cheapest_path_is_paid_once_and_its_fee_counts(d):
    bolt11 = blinded_invoice(d.carol)
    assert (await d.us("decode", bolt11=bolt11))["blinded_paths"] == 2
    with pytest.raises(Refused, match="its fee is 1000 msat, and max_fee_msat is 999"):
        await d.us("pay", bolt11=bolt11, max_fee_msat=999)
    assert await d.us("paymentdetails") == []

    paid = await d.us("pay", bolt11=bolt11, max_fee_msat=1_000)

    assert (paid["status"], paid["fee_msat"], paid["parts"]) == ("settled", 1_000, 1)
    assert (await d.carol("received", payment_hash=paid["payment_hash"]))["received_msat"] == AMOUNT_MSAT
    (attempt,) = (await details(d.us, paid))["attempts"]
    assert [hop["node_id"] for hop in attempt["hops"]] == [d.alice.id, public_key(EPHEMERAL).hex()]
    assert attempt["hops"][-1]["short_channel_id"] is None
    with pytest.raises(AlreadyDone):
        await d.us("pay", bolt11=bolt11)

    # the way to the introduction node costs 500 msat more
    far = blinded_invoice(d.carol, via=[d.bob])
    way = {"out_channel": (await d.alice.channel_with(d.us))["channel_id"]}
    assert (await d.alice("pay", bolt11=far, max_fee_msat=3_499, **way))["failure_code"] == "no_route"
    assert (await d.alice("pay", bolt11=far, max_fee_msat=3_500, **way))["fee_msat"] == 3_500


@on_diamond
async def test_the_introduction_node_may_be_the_payer_or_the_payee(d):
    ours = await d.alice("pay", bolt11=blinded_invoice(d.carol, via=[d.alice]), max_fee_msat=0)
    theirs = await d.us("pay", bolt11=blinded_invoice(d.carol, hidden=False))

    assert [(each["status"], each["fee_msat"]) for each in (ours, theirs)] == [
        ("settled", 0),
        ("settled", 1_000),
    ]
    with pytest.raises(Refused, match="cannot pay itself"):
        await d.carol("pay", bolt11=blinded_invoice(d.carol, hidden=False))


@on_diamond
async def test_parts_keep_to_the_limits_of_the_paths(d):
    small = await d.us("pay", bolt11=blinded_invoice(d.carol, htlc_maximum_msat=1_500_000))
    large = await d.us("pay", bolt11=blinded_invoice(d.carol, 900_000_000))

    assert (small["status"], large["status"]) == ("settled", "settled")
    assert all(each["amount_msat"] <= 1_500_000 for each in (await details(d.us, small))["attempts"])
    assert {each["hops"][0]["node_id"] for each in (await details(d.us, large))["attempts"]} == {
        d.alice.id,
        d.bob.id,
    }


@on_diamond
async def test_after_a_failure_inside_a_path_the_other_one_is_taken(d):
    bolt11, lone = (blinded_invoice(d.carol, via=via, broken=d.alice) for via in ((), [d.alice]))

    paid, failed = await d.us("pay", bolt11=bolt11), await d.us("pay", bolt11=lone)

    first, *_, last = (await details(d.us, paid))["attempts"]
    assert (first["onion_failure"], first["failed_hop"]) == ("invalid_onion_blinding", 1)
    assert (paid["status"], last["hops"][0]["node_id"]) == ("settled", d.bob.id)
    assert failed["status"] == "failed"
    assert "invalid_onion_blinding" in failed["reason"]
    assert failed["parts"] <= 4


@on_diamond
async def test_a_payment_goes_on_after_a_restart(d):
    bolt11 = blinded_invoice(d.carol, broken=d.alice)
    begun = await d.us("startpayment", bolt11=bolt11, timeout_s=600.0)
    config = StandaloneConfig(listen="127.0.0.1:0", backend=d.us.node.backend.config)

    await d.us.node.stop()
    d.us.node = StandaloneNode(config, d.world.process("us"), d.chain.client(""), d.chain.hints())
    await d.us.node.start()
    assert d.us.node.backend.sending.pending == 1

    ended = await details(d.us, begun)
    assert (ended["status"], ended["fee_msat"]) == ("settled", 3_000)
