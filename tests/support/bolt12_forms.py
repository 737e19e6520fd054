"""Offers, invoice requests and invoices as another implementation might write them, right or wrong."""

from node.crypto.keys import public_key
from node.payment.blinded_path import make_path
from node.payment.bolt12 import offer, records, request
from node.wire.blinding import BlindedPayInfo, EncryptedData
from node.wire.bolt12 import InvoiceFields
from node.wire.codec import encode_tlvs, split_tlvs
from node.wire.fields import encode_bigsize

ISSUER, PAYER, STRANGER = b"A" * 32, b"B" * 32, b"C" * 32
REGTEST = bytes.fromhex("06226e46111a0b59caaf126043eb5bbf28c34f3a5e332a1fc7b2b73cf188910f")
NOW_S = 1_760_000_000
PATH = make_path(b"D" * 32, [(public_key(ISSUER), EncryptedData(path_id=b"id"))])
PAYINFO = BlindedPayInfo(1_000, 100, 144, 1, 10**12)


def changed(stream, extra=None, **fields):
    """Without its signature, and with these fields; None removes one. `extra`: raw values by their TLV types."""
    found = {number: value for number, value in split_tlvs(stream) if number != 240}
    for name, value in fields.items():
        number = InvoiceFields.__mro__[_owner(name)].__annotations__[name].__metadata__[0].number
        found.pop(number, None)
        found |= dict(split_tlvs(encode_tlvs(InvoiceFields(**{name: value}))))
    found |= extra or {}
    return b"".join(encode_bigsize(n) + encode_bigsize(len(found[n])) + found[n] for n in sorted(found))


def _owner(name):
    return next(n for n, kind in enumerate(InvoiceFields.__mro__) if name in kind.__annotations__)


def an_offer(extra=None, **fields):
    plain = offer.write(
        chain_hash=REGTEST, metadata=b"m", issuer_id=public_key(ISSUER), amount_msat=5_000, description="tea"
    )
    return offer.read(changed(plain.raw, extra, **fields))


def ask(wanted, **arguments):
    return request.for_offer(wanted, chain_hash=REGTEST, metadata=b"n" * 16, payer_secret=PAYER, **arguments)


def a_request(wanted=None, extra=None, secret=PAYER, **fields):
    """Its TLV stream."""
    plain = {"invreq_metadata": b"n", "invreq_chain": REGTEST, "invreq_payer_id": public_key(PAYER)}
    return records.signed(
        "invoice_request", changed((wanted or an_offer()).raw, extra, **plain | fields), secret
    )


def a_refund(**arguments):
    plain = {
        "chain_hash": REGTEST,
        "metadata": b"r",
        "payer_id": public_key(PAYER),
        "amount_msat": 5_000,
        "description": "cold tea",
        "expires_at_s": NOW_S + 60,
    }
    return request.refund(**plain | arguments)


def an_invoice(asked=None, extra=None, secret=ISSUER, **fields):
    """Its TLV stream, for that of a request."""
    plain = {
        "invoice_paths": (PATH,),
        "invoice_blindedpay": (PAYINFO,),
        "invoice_created_at": NOW_S,
        "invoice_payment_hash": b"h" * 32,
        "invoice_amount": 5_000,
        "invoice_node_id": public_key(secret),
    }
    return records.signed("invoice", changed(asked or a_request(), extra, **plain | fields), secret)
