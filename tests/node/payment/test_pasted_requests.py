"""Payment requests as people paste them."""

import textwrap

import pytest

from node.crypto.keys import public_key
from node.errors import Invalid
from node.payment.bolt12 import text
from node.payment.bolt12.pasted import parse as parse_bolt12
from node.payment.invoice import Bolt11Invoice, encode
from node.payment.request import invoice_text, onchain_address, parse_invoice, peer_text
from node.wire.features import Features

SECRET = b"\x07" * 32
ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"


def made(**fields):
    invoice = Bolt11Invoice(
        network="regtest",
        timestamp_s=1_760_000_000,
        node_id=public_key(SECRET),
        payment_hash=b"h" * 32,
        payment_secret=b"s" * 32,
        description="tea",
        **fields,
    )
    return encode(invoice, SECRET)


TEXT = made(amount_msat=21_000)


@pytest.mark.parametrize(
    "pasted",
    [
        *(f"lightning:{TEXT}", f"LIGHTNING:{TEXT.upper()}", f" Lightning://{TEXT}\r\n", TEXT.capitalize()),
        *(f'"{TEXT}"', f"<lightning:{TEXT}>", f"\ufeff{TEXT}\u200b", textwrap.fill(TEXT, 72)),
        f"bitcoin:?lightning={TEXT}",
        f"bitcoin:{ADDRESS}?amount=0.00000021&label=a%20b&lightning={TEXT}&lno=lno1pgqq",
        f"BITCOIN:{ADDRESS}?LIGHTNING={TEXT}".upper(),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_pasted_invoice_is_read(pasted):
    assert invoice_text(pasted) == TEXT
    assert parse_invoice(pasted).amount_msat == 21_000


@pytest.mark.parametrize(
    ("pasted", "name"),
    [
        ("me@example.invalid", "Lightning address"),
        ("lightning:me@example.invalid", "Lightning address"),
        ("LNURL1DP68GURN8GHJ7", "LNURL"),
        ("lnurlp://example.invalid/me", "LNURL"),
        ("lno1pgqq", "offer"),
        ("bitcoin:?lno=lno1pgqq", "offer"),
        ("lni1qqgq", "BOLT 12 invoice"),
        (ADDRESS, "on-chain address"),
        (f"bitcoin:{ADDRESS}?amount=1", "on-chain address"),
        (public_key(SECRET).hex(), "keysend"),
        (made(features=Features(1 << 30)), "AMP invoice"),
        (made(features=Features(1 << 262)), "blinded"),
        (TEXT[:30] + "\u2026" + TEXT[-9:], "shortened"),
        (TEXT[:-1], "checksum"),
        (f"bitcoin:?lightning={TEXT}&req-pop=x", "requires"),
        (f"bitcoin:?lightning={TEXT}&amount=0.001", "100,000,000 msat and its invoice for 21,000"),
        ("", "not a BOLT 11 invoice"),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_what_cannot_be_paid_is_named(pasted, name):
    with pytest.raises(Invalid, match=f"^bolt11: .*{name}"):
        parse_invoice(pasted)


def test_an_invoice_without_an_amount_takes_that_of_its_uri():
    assert parse_invoice(f"bitcoin:?amount=0.001&lightning={made()}").amount_msat == 100_000_000


def test_on_chain_address_is_taken_from_a_uri_only_for_its_amount():
    assert onchain_address(f" {ADDRESS}\n") == onchain_address(f"bitcoin:?bcrt={ADDRESS}") == ADDRESS
    assert onchain_address(f"bitcoin:{ADDRESS}?amount=0.001", 100_000) == ADDRESS
    with pytest.raises(Invalid, match="asks for 100,000 sat"):
        onchain_address(f"bitcoin:{ADDRESS}?amount=0.001", 10_000)
    with pytest.raises(Invalid, match="Lightning invoice"):
        onchain_address(f"lightning:{TEXT}")


def test_a_pasted_peer_is_read_or_named():
    peer = f"{public_key(SECRET).hex()}@127.0.0.1:9735"
    assert peer_text(f" lightning:{peer.upper()}\n") == peer
    for pasted, name in ((TEXT, "an invoice"), ("me@example.invalid", "Lightning address")):
        with pytest.raises(Invalid, match=f"^node_id: .*{name}"):
            peer_text(pasted)


@pytest.mark.parametrize(
    ("prefix", "key_type", "size"), [("lno", 30, 32), ("lno", 30, 33), ("lni", 30, 33), ("lnr", 38, 32)]
)
def test_a_draft_of_bolt12_is_named_as_such(prefix, key_type, size):
    old = text.encode(
        prefix, bytes((10, 4)) + b"tips" + bytes((key_type, size)) + public_key(b"k" * 32)[-size:]
    )
    with pytest.raises(Invalid, match=r"draft format .* ask its issuer for a new one$"):
        parse_bolt12(old, "offer")
