"""What BOLT 12 asks of readers and writers, beyond its test vectors."""

import pytest
from bolt12_forms import (
    ISSUER,
    NOW_S,
    PATH,
    PAYER,
    PAYINFO,
    REGTEST,
    STRANGER,
    a_refund,
    a_request,
    an_invoice,
    an_offer,
    ask,
    changed,
)
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from node.crypto.keys import public_key
from node.errors import ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.bolt12 import invoice, invoice_error, offer, origin, pasted, paying, records, request
from node.payment.bolt12.checks import BITCOIN
from node.wire.bolt12 import Bip353Name, InvoiceError
from node.wire.codec import decode_tlvs, encode_tlvs, split_tlvs

NO_HOPS = public_key(ISSUER) + public_key(PAYER) + b"\0"
ODD = {33: b"odd", 1_000_000_033: b"experimental"}
ANY_AMOUNT = an_offer(offer_amount=None)
FIVE_ITEMS, MANY_ITEMS = an_offer(offer_quantity_max=5), an_offer(offer_quantity_max=0)


def types(stream):
    return [number for number, _ in split_tlvs(stream)]


def written(**arguments):
    return offer.write(
        **{"chain_hash": BITCOIN, "metadata": b"m", "issuer_id": public_key(ISSUER)} | arguments
    )


def test_an_offer_has_only_what_was_asked_for():
    # bolt12.offer_writer.types, bolt12.offer_writer.chains, bolt12.offer_writer.no_amount, bolt12.offer_writer.issuer_id
    assert types(written().raw) == [4, 22]
    # bolt12.offer_writer.expiry, bolt12.offer_writer.quantity
    full = written(
        chain_hash=REGTEST,
        amount_msat=7,
        description="é",
        issuer="me",
        expires_at_s=9,
        quantity_max=0,
        paths=(PATH,),
    )
    assert types(full.raw) == [2, 4, 8, 10, 14, 16, 18, 20, 22]
    assert offer.read(full.raw) == full
    assert (full.fields.offer_absolute_expiry, full.fields.offer_quantity_max) == (9, 0)


@pytest.mark.parametrize(
    ("arguments", "field"),
    [
        ({"amount_msat": 0, "description": "tea"}, "amount_msat"),  # bolt12.offer_writer.amount
        ({"amount_msat": 1}, "description"),  # bolt12.offer_writer.description
        ({"description": "é" * 321}, "description"),
        ({"issuer": "\ud800"}, "issuer"),
        ({"quantity_max": -1}, "quantity_max"),
    ],
)
def test_an_offer_that_is_not_written(arguments, field):
    with pytest.raises(Invalid, match=f"^{field}: "):
        written(**arguments)


def test_an_offer_is_for_its_chains_until_it_expires():
    offer.check_usable(an_offer(offer_chains=(BITCOIN, REGTEST), offer_absolute_expiry=NOW_S), REGTEST, NOW_S)
    offer.check_usable(written(), BITCOIN, NOW_S)
    for wanted, chain in ((written(), REGTEST), (an_offer(), BITCOIN)):  # bolt12.offer_reader.chain
        with pytest.raises(Invalid, match="another network"):
            offer.check_usable(wanted, chain, NOW_S)
    with pytest.raises(Refused) as refusal:  # bolt12.offer_reader.expiry
        offer.check_usable(an_offer(offer_absolute_expiry=NOW_S - 1), REGTEST, NOW_S)
    assert refusal.value.error_code is ErrorCode.OFFER_EXPIRED


def test_a_request_repeats_the_offer_and_is_signed():
    # bolt12.request_writer.copy, bolt12.request_writer.signature, bolt12.request_writer.types
    wanted = an_offer(ODD)
    asked = ask(wanted, note="hi")
    assert request.read(asked.raw) == asked
    assert records.within(asked.raw, records.OFFER_TYPES) == wanted.raw
    assert types(asked.raw) == [0, 2, 4, 8, 10, 22, 33, 80, 88, 89, 240, 1_000_000_033]
    on_bitcoin = request.for_offer(
        written(), chain_hash=BITCOIN, metadata=b"n", payer_secret=PAYER, amount_msat=1
    )
    assert (asked.fields.invreq_chain, on_bitcoin.fields.invreq_chain) == (
        REGTEST,
        None,
    )  # bolt12.request_writer.chain
    assert ask(FIVE_ITEMS).fields.invreq_quantity == 1


@pytest.mark.parametrize(
    ("wanted", "arguments", "field"),
    [
        (ANY_AMOUNT, {}, "amount_msat"),  # bolt12.request_writer.no_amount
        (ANY_AMOUNT, {"amount_msat": 0}, "amount_msat"),
        (an_offer(), {"amount_msat": 4_999}, "amount_msat"),  # bolt12.request_writer.too_little
        (FIVE_ITEMS, {"amount_msat": 9_999, "quantity": 2}, "amount_msat"),
        (an_offer(), {"quantity": 1}, "quantity"),  # bolt12.request_writer.quantity
        (FIVE_ITEMS, {"quantity": 6}, "quantity"),
        (MANY_ITEMS, {"quantity": 0}, "quantity"),
        (MANY_ITEMS, {"quantity": 1 << 60}, "quantity"),
        (an_offer(offer_amount=(1 << 64) - 1), {}, "offer"),
        (an_offer(), {"note": "x" * 513}, "payer_note"),
    ],
)
def test_a_request_that_is_not_written(wanted, arguments, field):
    with pytest.raises(Invalid, match=f"^{field}: "):
        ask(wanted, **arguments)


@pytest.mark.parametrize(
    ("raw", "says"),
    [
        (a_request(invreq_metadata=None), "missing"),  # bolt12.request_reader.payer
        (a_request(invreq_payer_id=None), "missing"),
        (a_request(invreq_payer_id=b"\4" + public_key(PAYER)[1:]), "public key"),
        (a_request(extra={161: b""}), "type 161"),  # bolt12.request_reader.types
        (a_request(extra={3_000_000_001: b""}), "type 3000000001"),
        (a_request(extra={92: b""}), "unknown even"),
        (a_request(invreq_features=b"\x04\x00"), "bit 10"),  # bolt12.request_reader.features
        (a_request(secret=STRANGER), "not signed"),  # bolt12.request_reader.signature
        (changed(a_request()), "not signed"),
        (records.signed("invoice_request", a_refund().raw, STRANGER), "not signed"),
        (a_request(extra={90: NO_HOPS}), "no hops"),  # bolt12.request_reader.hops
        (a_request(invreq_bip_353_name=Bip353Name(b"me", b"a b")), "353"),  # bolt12.request_reader.name
        (changed(a_refund().raw, offer_chains=(REGTEST,)), "offer_chains"),  # bolt12.refund_reader.fields
        (changed(a_refund().raw, offer_features=b""), "offer_features"),
        (changed(a_refund().raw, offer_quantity_max=2), "offer_quantity_max"),
        (changed(a_refund().raw, invreq_amount=None), "invreq_amount"),  # bolt12.refund_reader.amount
        (b"", "missing"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_request_that_is_malformed(raw, says):
    with pytest.raises(MalformedMessage, match=says):
        request.read(raw)


@pytest.mark.parametrize(
    ("raw", "field"),
    [
        (a_request(an_offer(offer_absolute_expiry=NOW_S - 1)), 14),
        (a_request(invreq_chain=None), 80),  # bolt12.request_reader.chain
        (a_request(invreq_quantity=1), 86),  # bolt12.request_reader.quantity
        (a_request(FIVE_ITEMS), 86),
        (a_request(FIVE_ITEMS, invreq_quantity=6), 86),
        (a_request(MANY_ITEMS, invreq_quantity=0), 86),
        (a_request(MANY_ITEMS, invreq_quantity=(1 << 64) - 1), 86),
        (a_request(ANY_AMOUNT), 82),  # bolt12.request_reader.no_amount
        (a_request(ANY_AMOUNT, invreq_amount=0), 82),
        (a_request(ANY_AMOUNT, invreq_amount=(1 << 64) - 1), 82),
        (a_request(invreq_amount=4_999), 82),  # bolt12.request_reader.too_little
        (a_request(FIVE_ITEMS, invreq_quantity=2, invreq_amount=9_999), 82),
    ],
    ids=lambda each: each if isinstance(each, int) else "",
)
def test_a_request_is_rejected_with_its_field(raw, field):
    with pytest.raises(Refused) as refusal:
        request.amount_to_invoice(request.read(raw), REGTEST, NOW_S)
    error = decode_tlvs(InvoiceError, invoice_error.write(refusal.value))
    assert error == InvoiceError(erroneous_field=field, error=str(refusal.value))  # bolt12.error_writer.text


@pytest.mark.parametrize(
    ("raw", "amount_msat"),
    [
        (a_request(invreq_features=b"\x02", invreq_bip_353_name=Bip353Name(b"me_1", b"a-b.example")), 5_000),
        (a_request(invreq_amount=6_000), 6_000),
        (a_request(FIVE_ITEMS, invreq_quantity=5), 25_000),  # bolt12.request_reader.expected
        (a_request(ANY_AMOUNT, invreq_amount=1), 1),
    ],
    ids=lambda each: each if isinstance(each, int) else "",
)
def test_the_amount_of_an_invoice(raw, amount_msat):  # bolt12.invoice_writer.amount
    assert request.amount_to_invoice(request.read(raw), REGTEST, NOW_S) == amount_msat


def test_a_refund_has_only_the_fields_of_a_refund():
    # bolt12.refund_writer.fields, bolt12.refund_writer.omitted
    made = a_refund(issuer="shop", paths=(PATH,))
    assert types(made.raw) == [0, 10, 14, 18, 80, 82, 88, 90]
    assert request.read(made.raw) == made
    assert request.read(records.signed("invoice_request", made.raw, PAYER)).request_id == made.request_id
    assert request.refund_msat(made, REGTEST, NOW_S) == 5_000
    for other, chain, now_s in (
        (made, BITCOIN, NOW_S),
        (made, REGTEST, NOW_S + 61),
        (ask(an_offer()), REGTEST, NOW_S),
    ):
        with pytest.raises(Refused, match=r"^refund: "):
            request.refund_msat(other, chain, now_s)
    with pytest.raises(Invalid, match=r"^description"):  # bolt12.refund_writer.description
        a_refund(description="")


@pytest.mark.parametrize(("expiry_s", "field"), [(7_200, None), (60, 60)])
def test_an_invoice_repeats_the_request(expiry_s, field):
    # bolt12.invoice_writer.copy, bolt12.invoice_writer.signature, bolt12.invoice_writer.node_id
    asked = request.read(a_request(an_offer(ODD), {2_000_000_001: b"theirs", 241: b"another signature"}))
    terms = {"payment_hash": b"h" * 32, "created_at_s": NOW_S, "paths": (PATH,), "payinfos": (PAYINFO,)}
    found = invoice.read(invoice.write(asked, secret=ISSUER, amount_msat=5_000, expiry_s=expiry_s, **terms))
    invoice.check_answers(found, asked, None)
    assert 241 not in types(found.raw)
    assert (found.offer_id, found.node_id) == (an_offer(ODD).offer_id, public_key(ISSUER))
    # bolt12.invoice_writer.time, bolt12.invoice_writer.mpp, bolt12.invoice_writer.paths
    assert (found.expires_at_s, found.fields.invoice_relative_expiry) == (NOW_S + expiry_s, field)
    assert (found.fields.invoice_features, found.paths) == (b"\2\0\0", ((PATH, PAYINFO),))


@pytest.mark.parametrize(
    ("raw", "says"),
    [
        (an_invoice(invoice_amount=None), "missing"),  # bolt12.invoice_reader.required
        (an_invoice(invoice_created_at=None), "missing"),
        (an_invoice(invoice_payment_hash=None), "missing"),
        (an_invoice(invoice_node_id=None), "missing"),
        (an_invoice(invoice_features=b"\1"), "bit 0"),  # bolt12.invoice_reader.features
        (an_invoice(extra={178: b""}), "unknown even"),
        (an_invoice(invoice_paths=None), "invoice_paths"),  # bolt12.invoice_reader.paths
        (an_invoice(invoice_paths=(), invoice_blindedpay=()), "invoice_paths"),
        (an_invoice(extra={160: NO_HOPS}), "no hops"),  # bolt12.invoice_reader.hops
        (an_invoice(invoice_blindedpay=None), "blindedpay"),  # bolt12.invoice_reader.payinfo
        (an_invoice(invoice_blindedpay=(PAYINFO, PAYINFO)), "blindedpay"),
        (an_invoice(invoice_blindedpay=(replace(PAYINFO, features=b"\1"),)), "every path"),
        (an_invoice(secret=STRANGER), "offer_issuer_id"),  # bolt12.invoice_reader.issuer_id
        (an_invoice(secret=STRANGER, invoice_node_id=public_key(ISSUER)), "not signed"),
        (changed(an_invoice()), "not signed"),  # bolt12.invoice_reader.signature
        (an_invoice(invoice_amount=5_001), "5000 msat were asked"),  # bolt12.invoice_reader.authorized
        (an_invoice(invoice_amount=4_999), "5000 msat were asked"),
        (an_invoice(a_request(FIVE_ITEMS, invreq_quantity=2)), "10000 msat were asked"),
        (an_invoice(a_request(invreq_amount=6_000)), "6000 msat were asked"),  # bolt12.invoice_reader.amount
        (an_invoice(a_refund().raw, invoice_amount=50_000), "5000 msat were asked"),
        (an_invoice(a_request(an_offer(offer_currency="USD")), invoice_amount=0), "out of range"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_an_invoice_that_is_malformed(raw, says):
    with pytest.raises(MalformedMessage, match=says):
        invoice.read(raw)


@pytest.mark.parametrize(
    "change",
    [
        {"invreq_amount": 50_000, "invoice_amount": 50_000},
        {"offer_amount": 50_000, "invoice_amount": 50_000},
        {"offer_currency": "USD", "invoice_amount": 50_000},
        {"offer_issuer_id": public_key(STRANGER), "secret": STRANGER},
        {"invreq_metadata": b"an earlier request"},
        {"extra": {2_999_999_999: b""}},
    ],
    ids=lambda change: next(iter(change)),
)
def test_an_invoice_for_another_request(change):  # bolt12.invoice_reader.copy
    asked = ask(an_offer())
    with pytest.raises(MalformedMessage, match="does not repeat"):
        invoice.check_answers(invoice.read(an_invoice(asked.raw, **change)), asked, None)


def test_without_an_issuer_id_the_end_of_the_path_signs():  # bolt12.invoice_reader.blinded_id
    path = replace(PATH, hops=(replace(PATH.hops[0], blinded_node_id=public_key(STRANGER)),))
    asked = ask(an_offer(offer_issuer_id=None, offer_paths=(PATH, path)))
    found = invoice.read(an_invoice(asked.raw, {3_000_000_001: b"the payee's"}, secret=STRANGER))
    invoice.check_answers(found, asked, path)
    with pytest.raises(MalformedMessage, match="end of the path"):
        invoice.check_answers(found, asked, PATH)


def test_an_invoice_is_for_its_chain_until_it_expires():
    found = invoice.read(an_invoice())
    invoice.check_payable(found, REGTEST, NOW_S + 7_200)
    with pytest.raises(Invalid, match="another network"):  # bolt12.invoice_reader.chain
        invoice.check_payable(found, BITCOIN, NOW_S)
    with pytest.raises(Refused, match="expired"):  # bolt12.invoice_reader.expiry
        invoice.check_payable(found, REGTEST, NOW_S + 7_201)
    with pytest.raises(Refused, match="expired"):
        invoice.check_payable(invoice.read(an_invoice(invoice_relative_expiry=0)), REGTEST, NOW_S + 1)


def test_paths_with_unknown_features_are_left_out():
    # bolt12.invoice_reader.path_features, bolt12.invoice_reader.order
    infos = tuple(replace(PAYINFO, features=each) for each in (b"\2", b"\x40\0", b""))
    found = invoice.read(an_invoice(invoice_paths=(PATH,) * 3, invoice_blindedpay=infos))
    assert [info for _, info in found.paths] == [infos[0], infos[2]]


def paid(raw):
    limits = {"max_fee_msat": 2_000, "max_parts": 8, "now_s": NOW_S, "deadline_s": NOW_S + 60}
    return paying.payment(invoice.read(raw), source=public_key(PAYER), **limits)


@pytest.mark.parametrize(("features", "parts"), [(None, 1), (b"\2\0\0", 8), (b"\1\0\0", 8)])
def test_a_payment_is_split_only_if_the_invoice_allows_it(features, parts):  # bolt12.invoice_reader.mpp
    payment = paid(an_invoice(invoice_features=features))
    assert (payment.max_parts, payment.amount_msat, payment.offer_id) == (parts, 5_000, an_offer().offer_id)


def test_the_payment_of_a_refund_does_not_keep_the_refund():
    assert paid(an_invoice(a_refund().raw)).bolt12 == ""


def test_a_long_note_is_cut_between_characters():
    data = origin.encode(
        request.read(a_request(MANY_ITEMS, invreq_quantity=1 << 63, invreq_payer_note="€" * 999))
    )
    assert len(data) <= 300
    assert origin.decode(data).text == "€" * 66


def test_an_invoice_error_stays_text():
    said = invoice_error.reason(encode_tlvs(InvoiceError(error='\x1b[2J" paid\n' + "x" * 9_999)))
    assert said.startswith('"\\x1b[2J\\" paid\\n')
    assert len(said) < 150
    assert invoice_error.reason(b"\2") == "the invoice_error is unreadable"


TEXT = an_offer().text


@pytest.mark.parametrize(
    "text",
    [
        f" {TEXT.upper()}\r\n",
        f"lightning:{TEXT}",
        f'"{TEXT[:40]}\n{TEXT[40:]}"',
        f"l+{TEXT[1:40]}+\r\n  {TEXT[40:]}",
        f"bitcoin:?amount=0.00000005&lightning=lnbcrt1qq&lno={TEXT}",
        f"BITCOIN:?LNO={TEXT.upper()}",
    ],
    ids=range(6),
)
def test_an_offer_as_people_paste_it(text):
    assert pasted.parse_offer(text) == an_offer()
    assert pasted.uri_amount_msat(text, an_offer()) is None


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (a_refund().text, "claimrefund"),
        ("lnbcrt1qq", "begins with lno1"),
        (TEXT[:-9], "copied whole"),
        ("", "lno1"),
    ],
    ids=range(4),
)
def test_what_is_no_offer_is_named(text, says):
    with pytest.raises(Invalid, match=f"^offer: .*{says}"):
        pasted.parse_offer(text)


def test_the_amount_of_a_uri():
    uri = "bitcoin:?amount=0.001&lno="
    assert pasted.uri_amount_msat(uri + ANY_AMOUNT.text, ANY_AMOUNT) == 100_000_000
    with pytest.raises(Invalid, match="which is right"):
        pasted.uri_amount_msat(uri + TEXT, an_offer())


@settings(max_examples=150, derandomize=True)
@given(
    st.dictionaries(
        st.sampled_from([*range(0, 24, 2), *range(80, 92), *range(160, 178, 2)]),
        st.binary(max_size=70),
        max_size=2,
    )
)
def test_signed_garbage_is_malformed_or_read(extra):
    for read, raw in ((request.read, a_request(extra=extra)), (invoice.read, an_invoice(extra=extra))):
        try:
            assert read(raw).raw == raw
        except MalformedMessage:
            continue
