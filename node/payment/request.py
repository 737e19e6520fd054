"""Payment requests as people paste them: BOLT 11 invoices, `lightning:` links, and BIP 21 and BIP 321 URIs."""

import re
from urllib.parse import unquote

from msgspec.structs import replace

from node.errors import Invalid, MalformedMessage
from node.inputs.addresses import parse_address
from node.inputs.amounts import MSAT_PER, parse_msat
from node.inputs.text import quoted
from node.payment import invoice as bolt11

MAX_CHARACTERS = 3 * bolt11.MAX_INVOICE_LENGTH  # a URI may carry an offer and a label beside the invoice
ASK = "ask the payee for a BOLT 11 invoice"

BOLT12_KINDS = {
    "lno": "a BOLT 12 offer; pay it with `payoffer` (`lnnode pay`)",
    "lnr": "a BOLT 12 invoice request; claim a refund with `claimrefund` (`lnnode refund claim`)",
    "lni": "a BOLT 12 invoice; pay it with `pay` (`lnnode pay`)",
}

_INVISIBLE = re.compile(r"[\s\u00ad\u200b-\u200f\u2060\ufeff]+")  # mail and chat programs wrap long words
_ENCLOSING = "\"'`<>\u2018\u2019\u201c\u201d"
_SCHEME = re.compile(r"^lightning:(//)?", re.IGNORECASE)
_INVOICE = re.compile(r"ln(bc|tb|sb)[0-9a-z]+")
_UNPAYABLE = (
    *((f"{prefix}1.*", kind) for prefix, kind in BOLT12_KINDS.items()),
    (r"lnurl.*|keyauth:.*", f"an LNURL, which this node cannot pay; {ASK}"),
    (r"[^@:/]+@[^@:/]+", f"a Lightning address (or BIP 353 name), which this node cannot pay; {ASK}"),
    (r"https?:.*", f"a web link or an LNURL, which this node cannot pay; {ASK}"),
)
_OTHER_KINDS = (
    (r"0[23][0-9a-f]{64}(@.*)?", "a node id, not an invoice; pay it by keysend (`lnnode send`)"),
    *_UNPAYABLE,
    (r"[0-9a-f]{64}", "a payment hash or a preimage, not an invoice; paste the text that begins with ln"),
    (
        r"(bc|tb|bcrt|t?sp)1[0-9a-z]{8,}|[123mn][0-9a-z]{25,34}",
        "an on-chain address, not an invoice; pay it from the wallet (`lnnode withdraw`)",
    ),
)


def parse_invoice(text: str, field: str = "bolt11") -> bolt11.Bolt11Invoice:
    """The invoice in `text`; one without an amount gets that of its URI. Raises Invalid, naming what `text` is."""
    bare, asked_msat = _unwrap(text, field)
    try:
        invoice = bolt11.decode(bare)
    except MalformedMessage as error:
        raise Invalid(f"{field}: {error}") from error
    if not asked_msat:
        return invoice
    if invoice.amount_msat is None:
        return replace(invoice, amount_msat=asked_msat)
    if abs(invoice.amount_msat - asked_msat) >= MSAT_PER["sat"]:  # a URI rounds to satoshis
        raise Invalid(
            f"{field}: the URI asks for {asked_msat:,} msat and its invoice for {invoice.amount_msat:,}; "
            "ask the payee which is right"
        )
    return invoice


def invoice_text(text: str, field: str = "bolt11") -> str:
    """The bare invoice in lower case, as it is stored and shown; not yet decoded. Raises Invalid."""
    return _unwrap(text, field)[0]


def onchain_address(text: str, amount_sat: int | None = None, field: str = "address") -> str:
    """The address in `text`, not yet decoded. Raises Invalid, also if a URI asks for other than `amount_sat`."""
    address = _clean(text, field)
    if address.lower().startswith("bitcoin:"):
        address, parameters = _split_uri(address, field)
        address = address or parameters.get("bc") or parameters.get("tb") or parameters.get("bcrt") or ""
        if not address:
            raise Invalid(f"{field}: the URI has no on-chain address; pay its invoice with `lnnode pay`")
        asked_sat = _amount_msat(parameters, field) // MSAT_PER["sat"]
        if asked_sat and asked_sat != amount_sat:
            raise Invalid(
                f"{field}: the URI asks for {asked_sat:,} sat; send that amount, or give the address alone"
            )
    if _INVOICE.fullmatch(_SCHEME.sub("", address).lower()):
        raise Invalid(f"{field}: is a Lightning invoice, not an on-chain address; pay it with `lnnode pay`")
    return address


def peer_text(text: str, field: str = "node_id") -> str:
    """NODE_ID or NODE_ID@HOST:PORT as pasted, with the id in lower case and not yet decoded. Raises Invalid."""
    bare = _SCHEME.sub("", _clean(text, field))
    node_id, _, address = bare.partition("@")
    if re.fullmatch("[0-9a-fA-F]+", node_id):
        if address:
            parse_address(address)
        return node_id.lower() + bare[len(node_id) :]
    if _INVOICE.fullmatch(bare.lower()):
        raise Invalid(f"{field}: is an invoice, not a node id; pay it with `lnnode pay`")
    for pattern, kind in _UNPAYABLE:
        if re.fullmatch(pattern, bare.lower()):
            raise Invalid(f"{field}: is {kind}")
    return bare


def unwrapped(text: str, field: str, keys: tuple[str, ...] = ("lightning", "lno")) -> tuple[str, int]:
    """The bare request, and the msat that a URI around it asks for, or 0. Of a URI's `keys`, the first counts."""
    bare = _SCHEME.sub("", _clean(text, field))
    if not bare.lower().startswith("bitcoin:"):
        return bare, 0
    address, parameters = _split_uri(bare, field)
    bare = next(filter(None, map(parameters.get, keys)), address)
    return _SCHEME.sub("", bare), _amount_msat(parameters, field)


def _unwrap(text: str, field: str) -> tuple[str, int]:
    """As `unwrapped`, for a BOLT 11 invoice alone."""
    bare, asked_msat = unwrapped(text, field)
    bare = bare.lower()
    if _INVOICE.fullmatch(bare):
        return bare, asked_msat
    for pattern, kind in _OTHER_KINDS:
        if re.fullmatch(pattern, bare):
            raise Invalid(f"{field}: is {kind}")
    if "..." in bare or "\u2026" in bare:
        raise Invalid(f"{field}: is shortened with an ellipsis; copy the whole invoice")
    raise Invalid(
        f"{field}: {quoted(text.strip(), 24)} is not a BOLT 11 invoice, which begins with lnbc or lntb"
    )


def _clean(text: str, field: str) -> str:
    if len(text) > MAX_CHARACTERS:
        raise Invalid(f"{field}: has {len(text):,} characters, and the limit is {MAX_CHARACTERS:,}")
    return _INVISIBLE.sub("", text).strip(_ENCLOSING)


def _split_uri(uri: str, field: str) -> tuple[str, dict[str, str]]:
    """BIP 321: keys have no case, and of several payment instructions of one kind the first will do."""
    address, _, query = uri.partition(":")[2].removeprefix("//").partition("?")
    parameters: dict[str, str] = {}
    for pair in re.split("&(?:amp;)?", query):
        written, _, value = pair.partition("=")
        key = written.lower()
        if key.startswith("req-"):
            raise Invalid(f"{field}: the URI requires {quoted(key, 24)}, which this node does not support")
        if key == "amount" and key in parameters:
            raise Invalid(f"{field}: the URI has two amounts; ask the payee which is right")
        parameters.setdefault(key, unquote(value))
    return address, parameters


def _amount_msat(parameters: dict[str, str], field: str) -> int:
    return parse_msat(parameters.get("amount") or "0", f"{field}: the URI's amount", "btc")
