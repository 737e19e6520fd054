"""The everyday `lnnode` commands: info, peers, channels, invoices and payments."""

import json
import math
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from typing import Annotated, TypedDict

import typer

from node.access.command_client import CommandClient
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import ErrorCode, Refused
from node.inputs.amounts import parse_msat, parse_sat
from node.inputs.text import printable, quoted
from node.operations.aliases import Aliases
from node.operations.custom_records import MESSAGE_TYPE, custom_records, purpose
from node.operations.node_options import with_node_options
from node.operations.uptime import last_seen_text, uptime_text
from node.payment.bolt12 import pasted
from node.payment.bolt12.text import INVOICE, OFFER
from node.payment.request import peer_text
from node.schema.channels import ChannelInfo
from node.schema.cluster import BitcoindInfo
from node.schema.invoices import InvoiceInfo
from node.schema.opening import ChannelOptions, ChannelRequest, OpenResult
from node.schema.payments import PaymentOutcome
from node.schema.status import GraphTotals

PIPED_WIDTH = 160  # columns if the output is no terminal, so that nothing is truncated
SAT = 1_000  # msat
KW_PER_VBYTE = 250  # 1 sat/vB in sat/kw
ANSWER_MARGIN_S = 10.0  # beyond the time that a payment may take
LOOKUP_S = 5.0
FETCH_S = 30.0  # for the invoice of an offer
CONNECT_ANSWER_S = 450.0  # three addresses, each through Tor
OPEN_ANSWER_S = 90.0  # the slowest peer has a minute
CLOSED_PHASES = ("closing", "force_closed", "data_loss")  # phases in which nothing more is negotiated
SHOWN = 20  # payments and invoices, unless more are asked for
AMOUNT_HELP = "Amount in satoshis, or with a unit: 50,000, 50k, 1.5M, 1500msat, 0.01btc."

AsJson = Annotated[bool, typer.Option("--json", help="Print the API's JSON response.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Count = Annotated[
    int,
    typer.Option("--count", "-n", min=1, max=10_000, help="Number of entries; the newest is printed last."),
]
SatPerVbyte = Annotated[
    float | None,
    typer.Option(min=0, help="Feerate; below 1 where bitcoind relays that. Default: bitcoind's estimate."),
]
Coins = Annotated[
    list[str] | None,
    typer.Option(metavar="TXID:OUTPUT", help="Spend only this UTXO. Repeatable."),
]
MaxFee = Annotated[
    str | None, typer.Option(metavar="AMOUNT", help="Fee limit. Default: 1% or 10 sat, whichever is more.")
]
ChannelPairs = Annotated[
    list[str],
    typer.Argument(
        metavar="PEER SAT ...",
        help="PEER is NODE_ID@HOST:PORT or the id of a known node; SAT is the capacity, such as 1,000,000 or 1M. "
        "Several pairs share one funding transaction.",
    ),
]
Private = Annotated[bool, typer.Option("--private", help="Do not announce the channel.")]
Ppm = Annotated[int | None, typer.Option(min=0, help="Proportional fee in millionths.")]
BaseFee = Annotated[str | None, typer.Option(metavar="AMOUNT", help="Base fee.")]
CltvDelta = Annotated[int | None, typer.Option(min=1, help="cltv_expiry_delta in blocks.")]
MinForward = Annotated[str | None, typer.Option(metavar="AMOUNT", help="Smallest HTLC to forward.")]
MaxForward = Annotated[str | None, typer.Option(metavar="AMOUNT", help="Largest HTLC to forward.")]
DiscountPpm = Annotated[
    int | None, typer.Option(min=0, help="Negative inbound fee (bLIP 18), in millionths.")
]
DiscountBase = Annotated[str | None, typer.Option(metavar="AMOUNT", help="Negative inbound base fee.")]
ChannelName = Annotated[
    str, typer.Argument(help="Its name in `lnnode channels`, or a unique prefix of the channel id.")
]


class ChannelIds(TypedDict):
    """The fields by which any result names a channel."""

    channel_id: str
    short_channel_id: str | None


def register(app: typer.Typer) -> None:
    for command in (
        info,
        peers,
        connect,
        disconnect,
        channels,
        open_channel,
        close,
        pay,
        send,
        invoice,
        payments,
        invoices,
    ):
        name = "open" if command is open_channel else command.__name__
        app.command(name, rich_help_panel="Channels and payments")(with_node_options(command))


def info(node: CommandClient, as_json: AsJson = False) -> None:
    """Show the node's id, addresses, block height, balances and earnings."""
    seen = node.getinfo()
    if as_json:
        print_json(seen)
        return
    wallet_sat = seen["wallet"]["sat"]  # as of the last block
    if not seen["chain_trouble"]:
        with suppress(Refused):
            wallet_sat = node.wallet()["confirmed_sat"]
    print_pairs(
        {
            "node": seen["node_id"],
            "alias": seen["alias"],
            "network": f"{seen['network']}, block {seen['block_height']}",
            **_bitcoinds(seen["bitcoinds"]),
            "addresses": ", ".join(seen["addresses"]) or "none announced",
            "graph": _graph(seen["graph"]),
            **_holdings(node),
            "wallet": f"{wallet_sat:,} sat, of which {seen['wallet']['kept_for_closes_sat']:,} is the anchor reserve",
            "forwards": f"{seen['forwards']['settled']} settled, {format_sat(seen['forwards']['fee_msat'])} sat earned",
        }
    )
    if problem := seen["chain_trouble"]:
        typer.secho(f"NO NEW CHANNELS: {problem}", fg="red", err=True)


def _graph(graph: GraphTotals) -> str:
    size = f"{graph['channels']:,} channels, {graph['nodes']:,} nodes"
    if "synced" not in dict(graph):  # an older backend
        return size
    if graph["synced"]:
        return f"{size}, synced"
    if graph["unverified_channels"]:
        return f"{size}, not synced: {graph['unverified_channels']:,} more channels are unverified"
    if (until_s := graph["synced_until_s"]) is None:
        return f"{size}, not synced yet"
    return f"{size}, not synced since {datetime.fromtimestamp(until_s, UTC):%Y-%m-%d %H:%M} UTC"


def _bitcoinds(found: list[BitcoindInfo]) -> dict[str, str]:
    return {
        f"bitcoind {n}": f"{each['url']}, {each['standing']}{', in use' if each['in_use'] else ''}"
        for n, each in enumerate(found, 1)
    }


def _holdings(node: CommandClient) -> dict[str, str]:
    """The balances of open and closing channels. What a close has already paid counts for the wallet only."""
    known = node.channels()
    live = [each for each in known if each["phase"] not in CLOSED_PHASES]
    live_msat = sum(each["balance_msat"] for each in live)
    closing_msat = [each["balance_msat"] for each in known if each["phase"] == "closing"]
    closing_msat += [each["limbo_sat"] * SAT for each in node.closes()["closes"]]
    lines = {"channels": f"{len(live)}, with {format_sat(live_msat)} sat of ours"}
    if count := sum(map(bool, closing_msat)):
        lines["closing"] = f"{count}, with {format_sat(sum(closing_msat))} sat to come before fees"
    return lines


def peers(node: CommandClient, as_json: AsJson = False) -> None:
    """List peers that are connected or have channels, with their uptime, disconnections and last-seen time (UTC)."""
    seen = node.peers()
    if as_json:
        print_json(seen)
        return
    print_table(
        ("node", "frontend", "address", "channels", "uptime", "drops", "last seen", "alias"),
        (
            (
                *(
                    peer["node_id"],
                    peer["frontend"] or "offline",
                    peer["address"] or "-",
                    str(peer["channels"]),
                ),
                uptime_text(peer),
                f"{peer['disconnections']:,}" if peer.get("observed_s") else "-",
                last_seen_text(peer),
                peer.get("alias", ""),
            )
            for peer in seen
        ),
        "no peers: lnnode connect NODE_ID@HOST:PORT",
        aside=("address", "frontend", "channels", "drops", "last seen", "uptime"),
    )


def connect(
    node: CommandClient,
    peer: Annotated[str, typer.Argument(help="NODE_ID@HOST:PORT, or the id of a known node.")],
    *,
    persistent: Annotated[
        bool,
        typer.Option("--persistent", help="Keep reconnecting, also after a restart, until `disconnect`."),
    ] = False,
) -> None:
    """Connect to a peer."""
    peer = peer_text(peer)
    node.within(CONNECT_ANSWER_S).connect(node_id=peer, persistent=persistent)
    typer.echo(f"connected to {peer.partition('@')[0]}")


def disconnect(node: CommandClient, peer: Annotated[str, typer.Argument(help="The peer's node id.")]) -> None:
    """Disconnect a peer, and stop dialling a persistent one. A peer with channels is reconnected."""
    node_id = peer_text(peer).partition("@")[0]
    node.disconnect(node_id=node_id)
    typer.echo(f"disconnected from {node_id}")


def channels(node: CommandClient, as_json: AsJson = False) -> None:
    """List channels with their outbound and inbound liquidity, and the HTLC value that cannot be enforced."""
    seen = node.channels()
    if as_json:
        print_json(seen)
        return
    aliases = Aliases(node, (channel["node_id"] for channel in seen))
    print_table(
        ("channel", "peer", "state", "capacity", "can send", "can receive", "exposure"),
        (
            (
                channel_name(each),
                aliases.node(each["node_id"]),
                _state(each),
                f"{each['capacity_sat']:,}",
                format_sat(each["spendable_msat"]),
                format_sat(each["receivable_msat"]),
                format_sat(each.get("exposure_msat", 0)),  # 0.5.0 has none
            )
            for each in seen
        ),
        "no channels: lnnode open NODE_ID@HOST:PORT SAT",
        aside=("peer", "state"),
    )


def _state(channel: ChannelInfo) -> str:
    live = [each for each in channel.get("splices", ()) if each["state"] != "conflicted"]  # 0.3.0 has none
    return f"{channel['state']}, splicing to {live[-1]['capacity_sat']:,}" if live else channel["state"]


def open_channel(
    node: CommandClient,
    channels: ChannelPairs,
    private: Private = False,
    sat_per_vbyte: SatPerVbyte = None,
    coin: Coins = None,
    yes: Yes = False,
    zero_conf: Annotated[
        bool, typer.Option("--zero-conf", help="Use it before it confirms. The peer must trust this node.")
    ] = False,
    channel_type: Annotated[
        str | None,
        typer.Option(
            "--type",
            help="anchors, static_remotekey or zero_fee_commitments. Default: the best that both nodes have.",
        ),
    ] = None,
    ppm: Ppm = None,
    base_sat: BaseFee = None,
    delta: CltvDelta = None,
    min_sat: MinForward = None,
    max_sat: MaxForward = None,
    discount_ppm: DiscountPpm = None,
    discount_base_sat: DiscountBase = None,
) -> None:
    """Open one or more channels, connecting to the peers if needed.

    The options of `lnnode fees` set their routing policy before they are announced.
    """
    wanted = peers_and_amounts(channels)
    policy = ChannelOptions(
        ppm=ppm,
        base_msat=optional_msat(base_sat, "--base-sat"),
        cltv_delta=delta,
        min_forward_msat=optional_msat(min_sat, "--min-sat"),
        max_forward_msat=optional_msat(max_sat, "--max-sat"),
        inbound_discount_ppm=discount_ppm,
        inbound_discount_base_msat=optional_msat(discount_base_sat, "--discount-base-sat"),
    )
    options = None if policy == ChannelOptions() else policy
    many = "a channel" if len(wanted) == 1 else f"{len(wanted)} channels"
    names = " and ".join(f"{sat:,} sat with {peer.partition('@')[0]}" for peer, sat in wanted)
    confirm_spending(f"Open {many} of {names}?", yes=yes)
    made = node.within(OPEN_ANSWER_S).openmany(
        channels=connected(
            node, wanted, private=private, zero_conf=zero_conf, channel_type=channel_type, options=options
        ),
        feerate_per_kw=given_per_kw(sat_per_vbyte),
        coins=coin or None,
    )
    print_opened(made, zero_conf=zero_conf)


def connected(
    node: CommandClient,
    wanted: list[tuple[str, int]],
    *,
    private: bool,
    zero_conf: bool = False,
    channel_type: str | None = None,
    options: ChannelOptions | None = None,
) -> list[ChannelRequest]:
    """Connects to the peers; returns the channels as the API takes them."""
    here = {each["node_id"] for each in node.peers() if each["connected"]}
    for peer, _ in wanted:
        if peer.partition("@")[0] not in here:
            node.within(CONNECT_ANSWER_S).connect(node_id=peer)
    return [
        ChannelRequest(
            peer.partition("@")[0],
            sat,
            announce=not private,
            channel_type=channel_type,
            options=options,
            zero_conf=zero_conf,
        )
        for peer, sat in wanted
    ]


def print_opened(made: OpenResult, *, zero_conf: bool = False) -> None:
    typer.echo("\n".join(f"channel {channel_id}" for channel_id in made["channel_ids"]))
    when = "now" if zero_conf else "once it has enough confirmations"
    typer.echo(f"funded by {made['funding_txid']}; usable {when}")


def peers_and_amounts(words: list[str]) -> list[tuple[str, int]]:
    """Raises Refused."""
    peers, amounts = words[::2], words[1::2]
    if len(peers) != len(amounts):
        raise Refused(
            f'expected pairs of PEER SAT, got "{" ".join(words)}"; join a unit to its number: 0.01btc'
        )
    return [
        (peer_text(peer), parse_sat(amount, "capacity")) for peer, amount in zip(peers, amounts, strict=True)
    ]


def close(
    node: CommandClient,
    channel: ChannelName,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Force close. It costs more, and our balance is locked for to_self_delay blocks."
        ),
    ] = False,
    to: Annotated[
        str | None,
        typer.Option(metavar="ADDRESS", help="Pay our balance to this address instead of the wallet."),
    ] = None,
    yes: Yes = False,
    sat_per_vbyte: Annotated[
        float | None,
        typer.Option(min=1, help="Feerate of a cooperative close. Default: bitcoind's estimate."),
    ] = None,
) -> None:
    """Close a channel cooperatively, or force-close it."""
    if force and to is not None:
        raise Refused("--to cannot be used with --force: a force close always pays the wallet")
    if force and sat_per_vbyte is not None:
        raise Refused(
            "--sat-per-vbyte cannot be used with --force; `lnnode bump` raises a force close's feerate"
        )
    found = find_channel(node.channels(), channel)
    ours = f"{format_sat(found['local_msat'])} sat of local balance"
    how = "FORCE CLOSE" if force else "Close"
    confirm_spending(f"{how} the channel with {found['node_id']}, {ours}?", yes=yes)
    if force:
        node.forceclose(found["channel_id"])
    else:
        node.close(found["channel_id"], address=to, feerate_per_kw=given_per_kw(sat_per_vbyte))
    typer.echo(_close_outcome(find_channel(node.channels(), found["channel_id"]), force=force))


def _close_outcome(channel: ChannelInfo, *, force: bool) -> str:
    if force and channel["phase"] == "force_closed":
        return "force close started; `lnnode closes` shows the progress"
    if force:
        return (
            "nothing was broadcast yet: the peer has not confirmed our channel state; see `lnnode channels`"
        )
    if channel["link"] != "online" and channel["phase"] != "closing":
        return "the peer is offline: the close starts when it reconnects; --force closes without it"
    return "cooperative close started"


def pay(
    node: CommandClient,
    bolt11: Annotated[
        str,
        typer.Argument(
            metavar="INVOICE", help="An invoice, a BOLT 12 offer, or a lightning: or bitcoin: URI."
        ),
    ],
    sat: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="Amount, for an invoice or offer without one.")
    ] = None,
    max_fee_sat: MaxFee = None,
    by: Annotated[
        str | None, typer.Option(metavar="CHANNEL", help="Use only this channel as the first hop.")
    ] = None,
    timeout_s: Annotated[
        float, typer.Option(min=1, help="Start no new attempt after this many seconds.")
    ] = 60.0,
    yes: Yes = False,
    as_json: AsJson = False,
    quantity: Annotated[
        int | None, typer.Option(min=1, help="Number of items, for an offer. Default: 1.")
    ] = None,
    note: Annotated[str, typer.Option(metavar="TEXT", help="A note for the issuer of an offer.")] = "",
) -> None:
    """Pay an invoice or an offer. An invoice is never paid twice; an offer is paid anew each time."""
    max_fee_msat = None if max_fee_sat is None else parse_msat(max_fee_sat, "--max-fee-sat")
    amount_msat = None if sat is None else parse_msat(sat, "--sat")
    prefix = pasted.prefix_of(bolt11, "bolt11")
    if prefix != OFFER and (note or quantity is not None):
        raise Refused("--note and --quantity apply only to an offer; leave them out")
    bolt12 = node.decodebolt12(bolt11) if prefix in (OFFER, INVOICE) else None
    wanted = bolt12 or node.decode(bolt11)
    out_channel = None if by is None else find_channel(node.channels(), by)["channel_id"]
    if bolt12 and prefix == OFFER:
        if bolt12["currency"] is not None and yes and amount_msat is None:
            raise Refused(
                f"the offer is in {quoted(bolt12['currency'], 8)}, so its issuer would choose the amount; "
                "pass --sat, or confirm the amount without --yes"
            )
        with waiting("requesting an invoice"):
            wanted = bolt12 = node.fetchinvoice(
                bolt11,
                amount_msat=amount_msat,
                quantity=quantity,
                payer_note=note,
                timeout_s=min(timeout_s, FETCH_S),
            )
        bolt11 = bolt12["bolt12"]
    asked_msat = wanted["amount_msat"] if amount_msat is None else amount_msat
    if asked_msat is None:
        raise Refused("the invoice has no amount; pass --sat")
    items = f"{bolt12['quantity']} of " if bolt12 and (bolt12["quantity"] or 1) > 1 else ""
    text = f" for {items}{quoted(wanted['description'])}" if wanted["description"] else ""
    issuer = f", who claims to be {quoted(bolt12['issuer'], 60)}," if bolt12 and bolt12["issuer"] else ""
    confirm_spending(
        f"Pay {format_sat(asked_msat)} sat to {wanted['node_id']}{issuer}{text}".rstrip(",") + "?", yes=yes
    )
    assert wanted["payment_hash"] is not None, "every invoice has one"
    with _unless_in_flight(node, wanted["payment_hash"]), waiting("paying"):
        result = node.within(timeout_s + ANSWER_MARGIN_S).pay(
            bolt11,
            amount_msat=amount_msat,
            max_fee_msat=max_fee_msat,
            timeout_s=timeout_s,
            out_channel=out_channel,
        )
    _print_outcome(result, as_json=as_json)


def send(
    node: CommandClient,
    to: Annotated[str, typer.Argument(metavar="NODE_ID", help="The payee.")],
    sat: Annotated[str, typer.Argument(help=AMOUNT_HELP)],
    timeout_s: Annotated[
        float, typer.Option(min=1, help="Start no new attempt after this many seconds.")
    ] = 60.0,
    yes: Yes = False,
    as_json: AsJson = False,
    message: Annotated[
        str | None, typer.Option(metavar="TEXT", help=f"A message for the payee (record {MESSAGE_TYPE}).")
    ] = None,
    record: Annotated[
        list[str] | None,
        typer.Option(metavar="TYPE=HEX", help="A custom record, of type 65536 or above. Repeatable."),
    ] = None,
) -> None:
    """Pay a node without an invoice (keysend)."""
    amount_msat, records = parse_msat(sat, "amount"), custom_records(message, record or [])
    to = peer_text(to).partition("@")[0]
    confirm_spending(f"Send {format_sat(amount_msat)} sat to {to}?", yes=yes)
    with waiting("paying"):
        result = node.within(timeout_s + ANSWER_MARGIN_S).keysend(
            to, amount_msat, timeout_s=timeout_s, custom_records=records or None
        )
    _print_outcome(result, as_json=as_json)


def invoice(
    node: CommandClient,
    sat: Annotated[str | None, typer.Argument(help=f"{AMOUNT_HELP} If omitted, the payer chooses.")] = None,
    description: Annotated[str, typer.Option("--for", help="Description shown to the payer.")] = "",
    expiry_s: Annotated[int, typer.Option(min=1, help="Seconds until the invoice expires.")] = 3_600,
    as_json: AsJson = False,
    private: Annotated[bool, typer.Option("--private", help="Add route hints for private channels.")] = False,
) -> None:
    """Create an invoice."""
    made = node.invoice(
        amount_msat=None if sat is None else parse_msat(sat, "amount"),
        description=description,
        expiry_s=expiry_s,
        private=private,
    )
    if as_json:
        print_json(made)
        return
    typer.echo(made["bolt11"])
    if "warning" in made:
        typer.secho(f"warning: {printable(made['warning'])}", fg="yellow", err=True)


def payments(node: CommandClient, count: Count = SHOWN, as_json: AsJson = False) -> None:
    """List outgoing payments."""
    seen = node.payments(count=count)
    if as_json:
        print_json(seen)
        return
    aliases = Aliases(node, (payment["destination"] for payment in seen))
    print_table(
        ("payment", "to", "sat", "fee", "state", "for"),
        (
            (
                each["payment_hash"][:16],
                "ourselves" if each["to_ourselves"] else aliases.node(each["destination"]),
                format_sat(each["amount_msat"]),
                format_sat(each["fee_msat"]),
                f"failed: {each['reason']}" if each["status"] == "failed" else each["status"],
                purpose(each),
            )
            for each in reversed(seen)
        ),
        "no payments",
    )


def invoices(node: CommandClient, count: Count = SHOWN, as_json: AsJson = False) -> None:
    """List invoices."""
    seen = node.invoices(count=count)
    if as_json:
        print_json(seen)
        return
    print_table(
        ("payment", "created", "sat", "paid", "state", "for"),
        (
            (
                each["payment_hash"][:16],
                time.strftime("%Y-%m-%d %H:%M", time.localtime(each["created_s"])),
                _format_invoice_amount(each),
                format_sat(each["received_msat"] or each["held_msat"]),
                "expired" if each["expired"] else each["state"],
                purpose(each),
            )
            for each in reversed(seen)
        ),
        "no invoices",
    )


def _format_invoice_amount(received: InvoiceInfo) -> str:
    if received["amount_msat"] is None:
        return "-" if received["keysend"] else "any"
    return format_sat(received["amount_msat"])


@contextmanager
def _unless_in_flight(node: CommandClient, payment_hash: str) -> Iterator[None]:
    """Report a payment in flight as such: if it read like a failure, the user might pay again another way."""
    try:
        yield
    except Refused as error:
        is_in_flight = error.error_code is ErrorCode.PAYMENT_IN_FLIGHT
        if error.error_code is ErrorCode.OUTCOME_UNKNOWN:
            with suppress(Refused):
                seen = node.within(LOOKUP_S).payment(payment_hash=payment_hash)
                is_in_flight = seen["status"] == "running"
        if not is_in_flight:
            raise
        raise Refused(
            f"payment {payment_hash} is under way (in flight) and may still succeed; do not pay another way. "
            "Follow it with `lnnode payments` or `lnnode htlcs`",
            error_code=ErrorCode.PAYMENT_IN_FLIGHT,
        ) from error


def _print_outcome(result: PaymentOutcome, *, as_json: bool) -> None:
    """Print the result. Exits with status 1 if the payment failed, in which case nothing was paid."""
    if as_json:
        print_json(result)
    elif result["status"] == "settled":
        typer.echo(
            f"paid in {result['duration_ms'] / 1_000:.1f} s, {format_sat(result['fee_msat'])} sat of fees"
        )
        typer.echo(f"preimage {result['preimage']}")
    else:
        typer.secho(f"not paid: {printable(result['reason'])}", fg="red", err=True)
    if result["status"] != "settled":
        raise typer.Exit(1)


def channel_name(channel: ChannelIds) -> str:
    """The short channel id, or else both ends of the channel id: those of one funding transaction begin alike."""
    return channel["short_channel_id"] or f"{channel['channel_id'][:10]}..{channel['channel_id'][-4:]}"


def is_named(channel: ChannelIds, name: str) -> bool:
    start, _, end = name.lower().partition("..")
    is_its_id = (
        bool(start) and channel["channel_id"].startswith(start) and channel["channel_id"].endswith(end)
    )
    return bool(is_its_id or name == channel["short_channel_id"])


def find_channel(known: list[ChannelInfo], name: str) -> ChannelInfo:
    """Raises Refused where it names no channel, or several."""
    found = [c for c in known if is_named(c, name)]
    if len(found) != 1:
        raise Refused(
            f'"{name}" matches {len(found) or "no"} channel{"s" if found else ""}; see `lnnode channels`'
        )
    return found[0]


def confirm_spending(question: str, *, yes: bool) -> None:
    """Ask for confirmation before money moves."""
    if yes:
        return
    question = printable(question)
    if not sys.stdin.isatty():
        raise Refused(f"{question} Cannot ask without a terminal; pass --yes")
    typer.confirm(question, abort=True)


def optional_msat(text: str | None, option: str) -> int | None:
    return None if text is None else parse_msat(text, option)


def format_sat(msat: int) -> str:
    """Whole satoshis, with the fraction if there is one."""
    whole, rest = divmod(abs(msat), SAT)
    return f"{'-' if msat < 0 else ''}{whole:,}" + (f".{rest:03}" if rest else "")


def waiting(what: str) -> AbstractContextManager[object]:
    if not sys.stderr.isatty():
        return nullcontext()
    from rich.console import Console  # noqa: PLC0415 - a frontend never needs it

    return Console(stderr=True).status(what)


def print_json(view: object) -> None:
    typer.echo(json.dumps(view))


def per_kw(sat_per_vbyte: float) -> int:
    """1 sat/vB is 250 sat/kw, which weight rounding leaves just below the relay minimum."""
    if not math.isfinite(sat_per_vbyte * KW_PER_VBYTE):
        raise Refused(f"{sat_per_vbyte} is not a feerate; give a number of sat/vB")
    feerate_per_kw = int(sat_per_vbyte * KW_PER_VBYTE)
    return feerate_per_kw if sat_per_vbyte < 1 else max(MIN_FEERATE_PER_KW, feerate_per_kw)


def given_per_kw(sat_per_vbyte: float | None) -> int | None:
    """None leaves the feerate to the node."""
    return None if sat_per_vbyte is None else per_kw(sat_per_vbyte)


def print_pairs(pairs: dict[str, str]) -> None:
    width = max(map(len, pairs))
    for name, value in pairs.items():
        typer.echo(f"{name:<{width}}  {printable(value)}")


def print_table(
    columns: tuple[str, ...], rows: Iterable[tuple[str, ...]], empty: str, aside: tuple[str, ...] = ()
) -> None:
    """`aside`: the columns that move below their row first in a narrow terminal. A pipe gets one line per row."""
    from rich.console import Console  # noqa: PLC0415 - a frontend never needs it

    from node.operations.terminal_tables import ResponsiveTable  # noqa: PLC0415 - as above

    listing, console = ResponsiveTable(columns, rows, aside), Console()
    if not listing.rows:
        typer.echo(empty)
    elif sys.stdout.isatty():
        console.print(listing)
    else:
        typer.echo("\n".join(line.plain for line in listing.lines(console, None)))
