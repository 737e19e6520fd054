"""`lnnode fees`, `maintenance` and `rebalance`: routing policies, the switch above them, and circular rebalancing."""

import time
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from functools import partial
from typing import Annotated, NamedTuple, NotRequired, TypedDict

import typer

from node.access.command_client import CommandClient
from node.errors import Invalid, Refused
from node.inputs.amounts import parse_msat
from node.inputs.text import printable
from node.operations.aliases import Aliases
from node.operations.daily import (
    AMOUNT_HELP,
    ANSWER_MARGIN_S,
    AsJson,
    BaseFee,
    CltvDelta,
    DiscountBase,
    DiscountPpm,
    MaxFee,
    MaxForward,
    MinForward,
    Ppm,
    Yes,
    channel_name,
    confirm_spending,
    find_channel,
    format_sat,
    is_named,
    optional_msat,
    print_json,
    print_table,
    waiting,
)
from node.operations.node_options import with_node_options
from node.schema.forwards import (
    ChannelPolicy,
    DefaultPolicy,
    FeePolicies,
    MaintenanceStatus,
    PeerPolicy,
    ValueSources,
)

DEFAULT = "default"
POLL_S = 0.5
NODE_ID_DIGITS = 66
LEVELS = {"node": DEFAULT}  # as the command line names them
SHORT = {
    "base_msat": "base",
    "cltv_delta": "delta",
    "htlc_minimum_msat": "min",
    "htlc_maximum_msat": "max",
    "inbound_discount_base_msat": "discount",
    "inbound_discount_ppm": "discount",
}


class PolicyScope(NamedTuple):
    """Whose policy is meant: a channel's, a peer's, or with neither the default."""

    channel_id: str | None = None
    node_id: str | None = None


class Policies(TypedDict):
    """A part of what the call `fees` returns."""

    default: NotRequired[DefaultPolicy]
    peers: NotRequired[list[PeerPolicy]]
    channels: list[ChannelPolicy]


def register(app: typer.Typer) -> None:
    for command in (fees, maintenance, rebalance):
        app.command(rich_help_panel="Routing")(with_node_options(command))


def fees(
    node: CommandClient,
    of: Annotated[
        str | None,
        typer.Argument(
            metavar="[CHANNEL|PEER|default]",
            help="The channel or peer to show or set, or `default` for the node.",
        ),
    ] = None,
    ppm: Ppm = None,
    base_sat: BaseFee = None,
    delta: CltvDelta = None,
    min_sat: MinForward = None,
    max_sat: MaxForward = None,
    discount_ppm: DiscountPpm = None,
    discount_base_sat: DiscountBase = None,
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
    set_fees = partial(
        node.setfees,
        ppm=ppm,
        cltv_delta=delta,
        inbound_discount_ppm=discount_ppm,
        base_msat=optional_msat(base_sat, "--base-sat"),
        htlc_minimum_msat=optional_msat(min_sat, "--min-sat"),
        htlc_maximum_msat=optional_msat(max_sat, "--max-sat"),
        inbound_discount_base_msat=optional_msat(discount_base_sat, "--discount-base-sat"),
        disabled=disabled,
    )
    seen = node.fees()
    if not reset and all(value is None for value in set_fees.keywords.values()):
        shown = _all(seen) if of is None else _only(seen, _scope(seen, of))
        if as_json:
            print_json(seen if of is None else shown)
        else:
            _print(node, shown)
        return
    if of is None:
        raise Refused("name a channel, a peer or `default` to set a policy for")
    scope = _scope(seen, of)
    changed = set_fees(channel_id=scope.channel_id, node_id=scope.node_id, reset=reset)["changed"]
    if as_json:
        print_json(changed)
    elif changed:
        _print(node, {"channels": changed})
    else:
        typer.echo("saved, but no channel's policy changes; `lnnode fees` shows the overrides")


def maintenance(
    node: CommandClient,
    switch: Annotated[
        str | None, typer.Argument(metavar="[on|off]", help="Without it, show the state.")
    ] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until it is safe to stop the node.")] = False,
    timeout_s: Annotated[
        int, typer.Option(min=0, help="With --wait: exit with 1 after this many seconds.")
    ] = 600,
    as_json: AsJson = False,
) -> None:
    """Stop all forwards and payments, whatever the fee settings say, so that the node can be stopped safely.

    Each channel peer is disconnected once it has no HTLC pending. Maintenance lasts until it is switched off, also
    across a restart.
    """
    if switch not in (None, "on", "off"):
        raise Invalid(f'"{printable(switch or "")}" is neither on nor off')
    if wait and switch == "off":
        raise Invalid("--wait: waits for maintenance to take effect; leave it out with off")
    status = node.maintenance() if switch is None else node.setmaintenance(enabled=switch == "on")
    with waiting("waiting for pending HTLCs") if wait else nullcontext():
        for _ in range(int(timeout_s / POLL_S) if wait else 0):
            if status["safe"] or not status["enabled"]:
                break
            time.sleep(POLL_S)
            status = node.maintenance()
    if as_json:
        print_json(status)
    else:
        typer.echo(_maintenance_text(status))
    if wait and not status["safe"]:
        raise typer.Exit(1)


def _maintenance_text(status: MaintenanceStatus) -> str:
    if not status["enabled"]:
        return "maintenance is off; `lnnode maintenance on --wait` prepares the node for a stop"
    if status["safe"]:
        return "maintenance is on, and no HTLC is pending: it is safe to stop the node"
    return (
        f"maintenance is on, but it is not safe to stop yet (pending HTLCs: {status['pending_htlcs']}, "
        f"connected channel peers: {status['connected_peers']}); see `lnnode htlcs` and `lnnode waits`"
    )


def rebalance(
    node: CommandClient,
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
    amount_msat, max_fee_msat = parse_msat(sat, "amount"), optional_msat(max_fee_sat, "--max-fee-sat")
    known = node.channels()
    first, last = find_channel(known, out), find_channel(known, into)
    cost = "one percent" if max_fee_msat is None else f"{format_sat(max_fee_msat)} sat"
    moved = f"{format_sat(amount_msat)} sat"
    confirm_spending(
        f"Move {moved} from {channel_name(first)} to {channel_name(last)}, for fees of {cost} at most?",
        yes=yes,
    )
    with waiting("looking for a route"):
        result = node.within(timeout_s + ANSWER_MARGIN_S).rebalance(
            timeout_s=timeout_s,
            amount_msat=amount_msat,
            out_channel=first["channel_id"],
            in_channel=last["channel_id"],
            max_fee_msat=max_fee_msat,
        )
    if as_json:
        print_json(result)
    elif result["status"] == "settled":
        typer.echo(f"moved {moved} for {format_sat(result['fee_msat'])} sat of fees")
    else:
        typer.secho(f"not moved: {printable(result['reason'])}", fg="red", err=True)
    if result["status"] != "settled":
        raise typer.Exit(1)


def _scope(seen: FeePolicies, name: str) -> PolicyScope:
    """Resolve a name to a channel, a peer or the default. Raises Refused if it matches several or none."""
    if name == DEFAULT:
        return PolicyScope()
    channels = [
        PolicyScope(channel_id=each["channel_id"]) for each in seen["channels"] if is_named(each, name)
    ]
    peers = {each["node_id"] for each in seen["channels"]} | {each["node_id"] for each in seen["peers"]}
    if len(name) == NODE_ID_DIGITS:  # a peer may have no channel yet
        peers.add(name)
    found = [*channels, *(PolicyScope(node_id=each) for each in peers if name and each.startswith(name))]
    if len(found) != 1:
        raise Refused(f'"{name}" matches {len(found) or "no"} channels or peers; see `lnnode fees`')
    return found[0]


def _all(seen: FeePolicies) -> Policies:
    return {"default": seen["default"], "peers": seen["peers"], "channels": seen["channels"]}


def _only(seen: FeePolicies, scope: PolicyScope) -> Policies:
    """What concerns a channel, or a peer; the default, where neither is named."""
    if not any(scope):
        return {"default": seen["default"], "channels": []}
    return {
        "peers": [each for each in seen["peers"] if each["node_id"] == scope.node_id],
        "channels": [
            each
            for each in seen["channels"]
            if each["channel_id"] == scope.channel_id or each["node_id"] == scope.node_id
        ],
    }


def _print(node: CommandClient, seen: Policies) -> None:
    """Print the policies with each channel's local balance share, which fees are meant to steer."""
    ours = {c["channel_id"]: f"{c['local_msat'] // (c['capacity_sat'] * 10)} %" for c in node.channels()}
    node_ids = [peer["node_id"] for peer in seen.get("peers", ())]
    aliases = Aliases(node, node_ids + [channel["node_id"] for channel in seen["channels"]])
    print_table(
        ("channel", "peer", "local", "base", "ppm", "delta", "min", "max", "discount", "set for"),
        _rows(seen, ours, aliases),
        "no such channel",
        aside=("discount", "peer"),
    )


def _rows(seen: Policies, ours: dict[str, str], aliases: Aliases) -> Iterator[tuple[str, ...]]:
    if default := seen.get("default"):
        yield DEFAULT, "", "", *_policy_cells(default, default["from"])
    for peer in seen.get("peers", ()):
        yield "all with", aliases.node(peer["node_id"]), "", *_policy_cells(peer, {})
    for each in seen["channels"]:
        local = ours.get(each["channel_id"], "-")
        yield channel_name(each), aliases.node(each["node_id"]), local, *_policy_cells(each, each["from"])


def _policy_cells(each: DefaultPolicy | PeerPolicy | ChannelPolicy, sources: ValueSources) -> Iterable[str]:
    """A policy's table cells, in satoshis, with "-" for an unset value."""
    off_msat: int = each.get("inbound_discount_base_msat", 0)
    off_ppm: int = each.get("inbound_discount_ppm", 0)
    ppm: int | str = each.get("ppm", "-")
    delta: int | str = each.get("cltv_delta", "-")
    is_disabled: bool | None = each.get("disabled")
    off = [f"{format_sat(off_msat)} sat" if off_msat else "", f"{off_ppm} ppm" if off_ppm else ""]
    return (
        _format_optional_amount(each.get("base_msat")),
        str(ppm),
        str(delta),
        _format_optional_amount(each.get("htlc_minimum_msat")),
        _format_optional_amount(each.get("htlc_maximum_msat")),
        " + ".join(filter(None, off)) or "-",
        "; ".join(filter(None, (_describe_switch(sources, is_disabled=is_disabled), _nearer(sources)))),
    )


def _describe_switch(sources: ValueSources, *, is_disabled: bool | None) -> str:
    """Who has disabled or enabled forwarding. A peer's row has no sources, only what was set for it."""
    word = "disabled" if is_disabled else "enabled"
    if source := sources.get("disabled"):
        return f"{word} by {LEVELS.get(source, source)}"
    return "" if sources or is_disabled is None else word


def _nearer(sources: ValueSources) -> str:
    """Which values are set at each level; the others are configured. `disabled` is shown separately."""
    named = {name: source for name, source in sources.items() if name != "disabled"}
    places = {
        LEVELS.get(place, place): dict.fromkeys(
            SHORT.get(name, name) for name, source in named.items() if source == place
        )
        for place in ("channel", "peer", "node")
    }
    return "; ".join(f"{place}: {', '.join(names)}" for place, names in places.items() if names)


def _format_optional_amount(msat: int | None) -> str:
    return "-" if msat is None else format_sat(msat)
