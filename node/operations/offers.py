"""`lnnode offer`, `lnnode refund` and `lnnode decode`: BOLT 12."""

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, TypeVar

import typer

from node.access.command_client import CommandClient
from node.errors import Invalid, Refused
from node.inputs.amounts import parse_msat
from node.inputs.durations import seconds
from node.inputs.text import quoted
from node.operations.daily import (
    AMOUNT_HELP,
    ANSWER_MARGIN_S,
    SHOWN,
    AsJson,
    Count,
    MaxFee,
    Yes,
    confirm_spending,
    format_sat,
    print_json,
    print_pairs,
    print_table,
    waiting,
)
from node.operations.node_options import with_node_options
from node.payment.bolt12 import pasted
from node.schema.invoices import Bolt11Info
from node.schema.offers import Bolt12Info, OfferInfo, RefundInfo

Listed = TypeVar("Listed", OfferInfo, RefundInfo)

IMAGE_KINDS = ("png", "svg")
SHOWN_ID_DIGITS = 16

offer_app = typer.Typer(no_args_is_help=True, help="Create and manage BOLT 12 offers. `lnnode pay` pays one.")
refund_app = typer.Typer(no_args_is_help=True, help="Create and claim BOLT 12 refunds.")

Id = Annotated[str, typer.Argument(metavar="ID", help="Its id in the list, or a unique prefix of it.")]
Issuer = Annotated[str, typer.Option(help="Your name or domain, shown to the other side.")]
Blinded = Annotated[
    bool | None,
    typer.Option(
        "--blinded/--no-blinded",
        help="Hide the node id behind blinded paths. Default: only without announced channels.",
    ),
]
Qr = Annotated[bool, typer.Option("--qr", help="Also print a QR code.")]
QrFile = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Write a QR code to this new .png or .svg file.")
]


def register(app: typer.Typer) -> None:
    panel = "Channels and payments"
    app.command(rich_help_panel=panel)(with_node_options(decode))
    for group, name, commands in (
        (offer_app, "offer", (create_offer, list_offers, show_offer, disable_offer)),
        (refund_app, "refund", (create_refund, list_refunds, show_refund, disable_refund, claim_refund)),
    ):
        for command in commands:
            group.command(command.__name__.partition("_")[0])(with_node_options(command))
        app.add_typer(group, name=name, rich_help_panel=panel)


def create_offer(
    node: CommandClient,
    sat: Annotated[str | None, typer.Argument(help=f"{AMOUNT_HELP} If omitted, the payer chooses.")] = None,
    description: Annotated[
        str, typer.Option("--for", help="Description shown to the payer. Required with an amount.")
    ] = "",
    issuer: Issuer = "",
    expiry: Annotated[
        str | None, typer.Option(help="Time until it expires: 90m, 24h. Default: never.")
    ] = None,
    quantity_max: Annotated[
        int | None, typer.Option(min=0, help="Sell up to so many items per payment; 0 for no limit.")
    ] = None,
    blinded: Blinded = None,
    qr: Qr = False,
    qr_file: QrFile = None,
    as_json: AsJson = False,
) -> None:
    """Create an offer, which can be paid any number of times."""
    _check_image_file(qr_file)
    made = node.createoffer(
        amount_msat=None if sat is None else parse_msat(sat, "amount"),
        description=description,
        issuer=issuer,
        expiry_s=None if expiry is None else round(seconds(expiry)),
        quantity_max=quantity_max,
        blinded=blinded,
    )
    _warn_of_problem(made)
    _publish(made, qr=qr, qr_file=qr_file, as_json=as_json)


def _problem(offer: OfferInfo) -> str:
    return offer.get("problem", "")  # new in 0.4.0


def _warn_of_problem(offer: OfferInfo) -> None:
    if problem := _problem(offer):
        typer.secho(f"this offer may fail to be paid: {problem}", fg="yellow", err=True)


def list_offers(node: CommandClient, count: Count = SHOWN, as_json: AsJson = False) -> None:
    """List offers with what they have received."""
    seen = _newest(node.offers, count)
    if as_json:
        print_json(seen)
        return
    print_table(
        ("offer", "created", "sat", "payments", "received", "state", "for"),
        (
            (
                each["offer_id"][:SHOWN_ID_DIGITS],
                _time(each["created_s"]),
                "any" if each["amount_msat"] is None else format_sat(each["amount_msat"]),
                f"{each['payments']:,}",
                format_sat(each["received_msat"]),
                "see alarms" if _problem(each) else each["state"],
                each["description"],
            )
            for each in reversed(seen)
        ),
        "no offers: lnnode offer create",
    )


def show_offer(
    node: CommandClient, name: Id, qr: Qr = False, qr_file: QrFile = None, as_json: AsJson = False
) -> None:
    """Print an offer again, to publish it."""
    _check_image_file(qr_file)
    found = _find_offer(node, name)
    if found["state"] != "active":
        typer.secho(f"this offer is {found['state']}, and cannot be paid", fg="yellow", err=True)
    _warn_of_problem(found)
    _publish(found, qr=qr, qr_file=qr_file, as_json=as_json)


def disable_offer(node: CommandClient, name: Id, yes: Yes = False) -> None:
    """Refuse all further payments of an offer. This cannot be undone."""
    found = _find_offer(node, name)
    shown = found["offer_id"][:SHOWN_ID_DIGITS]
    confirm_spending(f"Disable offer {shown} for {quoted(found['description'])}, for good?", yes=yes)
    node.disableoffer(offer_id=found["offer_id"])
    typer.echo(f"offer {shown} is disabled")


def create_refund(
    node: CommandClient,
    sat: Annotated[str, typer.Argument(help=AMOUNT_HELP)],
    description: Annotated[str, typer.Option("--for", help="Description shown to the recipient.")],
    issuer: Issuer = "",
    expiry: Annotated[str, typer.Option(help="Time until it expires: 90m, 24h.")] = "1h",
    max_fee_sat: MaxFee = None,
    blinded: Blinded = None,
    signed: Annotated[
        bool, typer.Option("--signed", help="Add the signature that Core Lightning requires and LDK refuses.")
    ] = False,
    yes: Yes = False,
    qr: Qr = False,
    qr_file: QrFile = None,
    as_json: AsJson = False,
) -> None:
    """Create a refund. It is paid once, to whoever claims it first."""
    _check_image_file(qr_file)
    amount_msat, expiry_s = parse_msat(sat, "amount"), round(seconds(expiry))
    max_fee_msat = None if max_fee_sat is None else parse_msat(max_fee_sat, "--max-fee-sat")
    confirm_spending(f"Pay {format_sat(amount_msat)} sat to whoever claims this refund first?", yes=yes)
    made = node.createrefund(
        amount_msat=amount_msat,
        description=description,
        issuer=issuer,
        expiry_s=expiry_s,
        max_fee_msat=max_fee_msat,
        blinded=blinded,
        signed=signed,
    )
    _publish(made, qr=qr, qr_file=qr_file, as_json=as_json)


def list_refunds(node: CommandClient, count: Count = SHOWN, as_json: AsJson = False) -> None:
    """List this node's refunds."""
    seen = _newest(node.refunds, count)
    if as_json:
        print_json(seen)
        return
    print_table(
        ("refund", "expires", "sat", "state", "for"),
        (
            (
                each["refund_id"][:SHOWN_ID_DIGITS],
                _time(each["expires_at_s"]),
                format_sat(each["amount_msat"]),
                each["state"],
                each["description"],
            )
            for each in reversed(seen)
        ),
        "no refunds",
    )


def show_refund(
    node: CommandClient, name: Id, qr: Qr = False, qr_file: QrFile = None, as_json: AsJson = False
) -> None:
    """Print a refund again."""
    _check_image_file(qr_file)
    found = _find_refund(node, name)
    if found["state"] != "open":
        typer.secho(f"this refund is {found['state']}, and cannot be claimed", fg="yellow", err=True)
    _publish(found, qr=qr, qr_file=qr_file, as_json=as_json)


def disable_refund(node: CommandClient, name: Id) -> None:
    """Withdraw a refund that nobody has claimed."""
    found = node.disablerefund(refund_id=_find_refund(node, name)["refund_id"])
    shown = found["refund_id"][:SHOWN_ID_DIGITS]
    if found["state"] != "disabled":
        raise Refused(
            f"refund {shown} was claimed before: payment {found['payment_hash']} is {found['state']}"
        )
    typer.echo(f"refund {shown} is disabled")


def claim_refund(
    node: CommandClient,
    refund: Annotated[str, typer.Argument(help="Somebody else's refund: lnr1...")],
    timeout_s: Annotated[float, typer.Option(min=1, help="Seconds to wait for the payment.")] = 60.0,
    as_json: AsJson = False,
) -> None:
    """Claim a refund, and wait to be paid. Exits with 1 if no payment arrives in time."""
    with waiting("waiting for the payment"):
        claim = node.within(timeout_s + ANSWER_MARGIN_S).claimrefund(refund=refund, timeout_s=timeout_s)
    if as_json:
        print_json(claim)
    elif claim["paid"]:
        typer.echo(f"received {format_sat(claim['amount_msat'])} sat")
    else:
        typer.secho(
            f"not paid yet; `lnnode invoices` lists {claim['payment_hash'][:16]} once it is", err=True
        )
    if not claim["paid"]:
        raise typer.Exit(1)


def decode(
    node: CommandClient,
    text: Annotated[str, typer.Argument(help="A BOLT 11 invoice, or a BOLT 12 offer, refund or invoice.")],
    as_json: AsJson = False,
) -> None:
    """Show what an invoice, an offer or a refund says."""
    is_bolt12 = pasted.prefix_of(text, "text") is not None
    seen = node.decodebolt12(bolt12=text) if is_bolt12 else node.decode(bolt11=text)
    if as_json:
        print_json(seen)
        return
    print_pairs(dict(_fields(seen)))


def _fields(decoded: Bolt11Info | Bolt12Info) -> Iterator[tuple[str, str]]:
    """All that have a value, also those that a newer backend adds."""
    amount_msat, expires_at_s = decoded["amount_msat"], decoded["expires_at_s"]
    for name, value in decoded.items():
        if name == "amount_msat" and amount_msat is not None:
            yield "amount", f"{format_sat(amount_msat)} sat"
        elif name == "expires_at_s" and expires_at_s is not None:
            yield "expires", _time(expires_at_s)
        elif value not in (None, "", []) and name != "bolt12":
            yield name.replace("_", " "), ", ".join(value) if isinstance(value, list) else str(value)


def _time(at_s: float) -> str:
    try:
        return time.strftime("%Y-%m-%d %H:%M", time.localtime(at_s))
    except (OverflowError, OSError, ValueError):  # somebody else's expiry
        return f"{at_s} s after 1970"


def _newest(read: Callable[..., list[Listed]], count: int) -> list[Listed]:
    found: list[Listed] = []
    while len(found) < count and (page := read(before=found[-1]["number"] if found else None)):
        found += page
    return found[:count]


def _find_offer(node: CommandClient, name: str) -> OfferInfo:
    return _find({each["offer_id"]: each for each in _newest(node.offers, sys.maxsize)}, "offer", name)


def _find_refund(node: CommandClient, name: str) -> RefundInfo:
    return _find({each["refund_id"]: each for each in _newest(node.refunds, sys.maxsize)}, "refund", name)


def _find(by_id: dict[str, Listed], kind: str, name: str) -> Listed:
    start = name.strip().lower()
    found = [each for its_id, each in by_id.items() if start and its_id.startswith(start)]
    if len(found) != 1:
        raise Refused(f"{quoted(name)} matches {len(found) or 'no'} {kind}s; see `lnnode {kind} list`")
    return found[0]


def _check_image_file(path: Path | None) -> None:
    """Before anything is created."""
    if path is not None and path.suffix.lower()[1:] not in IMAGE_KINDS:
        raise Invalid(f"--qr-file: {path} is of an unknown kind; end it in .png or .svg")
    if path is not None and (path.exists() or not path.parent.is_dir()):
        raise Invalid(f"--qr-file: {path} exists, or its directory does not; name a new file")


def _publish(made: OfferInfo | RefundInfo, *, qr: bool, qr_file: Path | None, as_json: bool) -> None:
    """The string alone goes to the standard output, for scripts."""
    from node.runtime import qr as codes  # noqa: PLC0415 - a frontend never needs it

    if as_json:
        print_json(made)
    else:
        typer.echo(made["bolt12"])
    if qr:
        lines = codes.terminal_lines(made["bolt12"])
        width = 2 * len(lines) - 1
        if sys.stderr.isatty() and shutil.get_terminal_size().columns < width:
            typer.secho(f"the QR code needs {width} columns; widen the terminal, or use --qr-file", err=True)
        else:
            typer.echo("\n".join(lines), err=True)
    if qr_file is not None:
        try:
            with qr_file.open("xb") as file:
                file.write(codes.image(made["bolt12"], qr_file.suffix.lower()[1:]))
        except OSError as error:
            raise Refused(
                f"--qr-file: {qr_file}: {error.strerror}; retry with `show` and another file"
            ) from error
