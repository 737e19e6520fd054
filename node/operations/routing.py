"""For a node that forwards: what it asks for that, and moving its balance to where it is needed."""

from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import typer

from node.errors import Refused
from node.inputs.amounts import parse_msat
from node.inputs.text import printable
from node.operations.asking import Node, asks
from node.operations.daily import (
    AMOUNT_HELP,
    ANSWER_MARGIN_S,
    AsJson,
    MaxFee,
    Yes,
    ask_first,
    channel_name,
    find_channel,
    is_named,
    print_json,
    print_table,
    shown_sat,
    waiting,
)

DEFAULT = "default"
NODE_ID_DIGITS = 66
SHORT = {
    "base_msat": "base",
    "cltv_delta": "delta",
    "htlc_minimum_msat": "min",
    "htlc_maximum_msat": "max",
    "inbound_discount_base_msat": "discount",
    "inbound_discount_ppm": "discount",
}


def register(app: typer.Typer) -> None:
    for command in (fees, rebalance):
        app.command(rich_help_panel="Routing")(asks(command))


def fees(
    node: Node,
    of: Annotated[
        str | None,
        typer.Argument(
            metavar="[CHANNEL|PEER|default]",
            help="The channel or peer to show or set, or `default` for the node.",
        ),
    ] = None,
    ppm: Annotated[int | None, typer.Option(min=0, help="Proportional fee in millionths.")] = None,
    base_sat: Annotated[str | None, typer.Option(metavar="AMOUNT", help="Base fee.")] = None,
    delta: Annotated[int | None, typer.Option(min=1, help="cltv_expiry_delta in blocks.")] = None,
    min_sat: Annotated[str | None, typer.Option(metavar="AMOUNT", help="Smallest HTLC to forward.")] = None,
    max_sat: Annotated[str | None, typer.Option(metavar="AMOUNT", help="Largest HTLC to forward.")] = None,
    discount_ppm: Annotated[
        int | None,
        typer.Option(min=0, help="Negative inbound fee (bLIP 18), in millionths."),
    ] = None,
    discount_base_sat: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="Negative inbound base fee.")
    ] = None,
    disabled: Annotated[
        bool | None, typer.Option("--disable/--enable", help="Stop or resume forwarding, and announce it.")
    ] = None,
    reset: Annotated[bool, typer.Option("--reset", help="Clear the values set at this level.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show or set the routing policy of a channel, a peer or the node.

    A channel's setting overrides its peer's, which overrides the default. A change is announced at once, and
    the previous policy is still accepted for ten minutes.
    """
    wanted = {
        "ppm": ppm,
        "cltv_delta": delta,
        "inbound_discount_ppm": discount_ppm,
        "base_msat": _msat(base_sat, "--base-sat"),
        "htlc_minimum_msat": _msat(min_sat, "--min-sat"),
        "htlc_maximum_msat": _msat(max_sat, "--max-sat"),
        "inbound_discount_base_msat": _msat(discount_base_sat, "--discount-base-sat"),
        "disabled": disabled,
    }
    changes = {name: value for name, value in wanted.items() if value is not None}
    seen = node("fees")
    if not changes and not reset:
        shown = seen if of is None else _only(seen, _scope(seen, of))
        if as_json:
            print_json(shown)
        else:
            _print(node, shown)
        return
    if of is None:
        raise Refused("name a channel, a peer or `default` to set a policy for")
    scope = _scope(seen, of)
    changed = node("setfees", **scope, **changes, reset=reset)["changed"]
    if as_json:
        print_json(changed)
    elif changed:
        _print(node, {"channels": changed})
    else:
        typer.echo("saved, but no channel's policy changes; `lnnode fees` shows the overrides")


def rebalance(
    node: Node,
    out: Annotated[str, typer.Argument(metavar="FROM", help="The channel to send from.")],
    into: Annotated[str, typer.Argument(metavar="TO", help="The channel to receive on.")],
    sat: Annotated[str, typer.Argument(help=AMOUNT_HELP)],
    max_fee_sat: MaxFee = None,
    timeout_s: Annotated[
        float, typer.Option(min=1, help="Start no new attempt after this many seconds.")
    ] = 60.0,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Move balance from one channel to another with a circular payment."""
    amount_msat, max_fee_msat = parse_msat(sat, "amount"), _msat(max_fee_sat, "--max-fee-sat")
    known = node("channels")
    first, last = find_channel(known, out), find_channel(known, into)
    limit = {} if max_fee_msat is None else {"max_fee_msat": max_fee_msat}
    cost = "one percent" if max_fee_msat is None else f"{shown_sat(max_fee_msat)} sat"
    moved = f"{shown_sat(amount_msat)} sat"
    ask_first(
        f"Move {moved} from {channel_name(first)} to {channel_name(last)}, for fees of {cost} at most?",
        yes=yes,
    )
    channels = {"out_channel": first["channel_id"], "in_channel": last["channel_id"]}
    with waiting("looking for a route"):
        result = node(
            "rebalance",
            answer_s=timeout_s + ANSWER_MARGIN_S,
            timeout_s=timeout_s,
            amount_msat=amount_msat,
            **channels,
            **limit,
        )
    if as_json:
        print_json(result)
    elif result["status"] == "settled":
        typer.echo(f"moved {moved} for {shown_sat(result['fee_msat'])} sat of fees")
    else:
        typer.secho(f"not moved: {printable(result['reason'])}", fg="red", err=True)
    if result["status"] != "settled":
        raise typer.Exit(1)


def _scope(seen: dict[str, Any], name: str) -> dict[str, Any]:
    """The argument of `setfees` that a user's word stands for. Raises Refused where it could be several, or none."""
    if name == DEFAULT:
        return {}
    channels = [{"channel_id": each["channel_id"]} for each in seen["channels"] if is_named(each, name)]
    peers = {each["node_id"] for each in (*seen["channels"], *seen["peers"])}
    if len(name) == NODE_ID_DIGITS:  # of whom there is no channel yet
        peers.add(name)
    found = [*channels, *({"node_id": each} for each in peers if name and each.startswith(name))]
    if len(found) != 1:
        raise Refused(f'"{name}" matches {len(found) or "no"} channels or peers; see `lnnode fees`')
    return found[0]


def _only(seen: dict[str, Any], scope: dict[str, Any]) -> dict[str, Any]:
    """What concerns a channel, or a peer; the default, where neither is named."""
    if not scope:
        return {"default": seen["default"], "channels": []}
    ((name, value),) = scope.items()
    return {kind: [each for each in seen[kind] if each.get(name) == value] for kind in ("peers", "channels")}


def _print(node: Node, seen: dict[str, Any]) -> None:
    """With how much of each channel is ours: what fees are to steer."""
    ours = {c["channel_id"]: f"{c['local_msat'] // (c['capacity_sat'] * 10)} %" for c in node("channels")}
    print_table(
        ("channel", "peer", "local", "base", "ppm", "delta", "min", "max", "discount", "set for"),
        _rows(seen, ours),
        "no such channel",
        aside=("set for", "discount", "peer"),
    )


def _rows(seen: dict[str, Any], ours: dict[str, str]) -> Iterator[tuple[str, ...]]:
    if "default" in seen:
        yield DEFAULT, "", "", *_terms(seen["default"])
    for each in seen.get("peers", ()):
        yield "all with", each["node_id"][:16], "", *_terms(each)
    for each in seen["channels"]:
        yield channel_name(each), each["node_id"][:16], ours.get(each["channel_id"], "-"), *_terms(each)


def _terms(each: dict[str, Any]) -> Iterable[str]:
    """In satoshis, and "-" for what is not said."""
    off = [
        f"{shown_sat(each.get('inbound_discount_base_msat') or 0)} sat"
        if each.get("inbound_discount_base_msat")
        else "",
        f"{each.get('inbound_discount_ppm')} ppm" if each.get("inbound_discount_ppm") else "",
    ]
    return (
        _shown(each.get("base_msat")),
        str(each.get("ppm", "-")),
        str(each.get("cltv_delta", "-")),
        _shown(each.get("htlc_minimum_msat")),
        _shown(each.get("htlc_maximum_msat")),
        " + ".join(filter(None, off)) or "-",
        "; ".join(filter(None, ("disabled" if each.get("disabled") else "", _nearer(each.get("from", {}))))),
    )


def _nearer(sources: dict[str, str]) -> str:
    """Which terms are not the default's; whether it is disabled is said already."""
    sources = {name: source for name, source in sources.items() if name != "disabled"}
    places = {
        place: dict.fromkeys(SHORT.get(name, name) for name, source in sources.items() if source == place)
        for place in ("channel", "peer")
    }
    return "; ".join(f"{place}: {', '.join(names)}" for place, names in places.items() if names)


def _shown(msat: int | None) -> str:
    return "-" if msat is None else shown_sat(msat)


def _msat(text: str | None, option: str) -> int | None:
    return None if text is None else parse_msat(text, option)
