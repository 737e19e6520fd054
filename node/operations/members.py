"""The commands for membership: `token`, `members`, `remove`, `balancers`, `certs renew` and `certs rotate`."""

import datetime as dt
import json
import sys
import time
from collections.abc import Callable
from typing import Annotated, TypedDict, get_args

import typer

from node import certs
from node.access.command_client import CommandClient
from node.errors import FatalError, Invalid
from node.inputs.durations import seconds
from node.inputs.text import printable
from node.operations.daily import PIPED_WIDTH
from node.operations.node_options import with_node_options
from node.schema.cluster import FormerMember, MembershipInfo, TokenRole

POLL_S = 0.25
SHOWN_DEPARTED = 5
ROLES: tuple[TokenRole, ...] = get_args(TokenRole)
SEED_WARNING = "Whoever uses this token gets the seed and the database's credentials, and so all funds."

AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]
Wait = Annotated[str, typer.Option(help="How long to wait for every member: 60s, 5m. With 0, do not wait.")]


class _TokenArguments(TypedDict, total=False):
    """Arguments of `token` that 0.3.0 refuses, so they are sent only when given."""

    max_members: int
    subnet: str
    remove_after_s: int


def register(app: typer.Typer) -> None:
    for command in (token, revoke_token, members, remove, balancers):
        app.command(rich_help_panel="Cluster")(with_node_options(command))
    for upkeep in (renew, rotate):
        certs.app.command()(with_node_options(upkeep))


def token(
    node: CommandClient,
    role: Annotated[
        str, typer.Option(help="What the new member is: frontend, standby, balancer, tower or tor.")
    ] = "frontend",
    ttl: Annotated[
        str | None,
        typer.Option(help="How long it is valid. By default 1h; 10m for a standby, and 30d if reusable."),
    ] = None,
    balancer: Annotated[
        list[str] | None, typer.Option(help="Also trust PROXY headers from this address. Repeatable.")
    ] = None,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Release the seed to a standby without asking.")
    ] = False,
    as_json: AsJson = False,
    max_members: Annotated[
        int | None, typer.Option(help="Make it reusable, for so many frontends at a time. Needs --subnet.")
    ] = None,
    subnet: Annotated[str, typer.Option(help="Admit only hosts in this network, such as 10.0.0.0/24.")] = "",
    remove_after: Annotated[
        str | None,
        typer.Option(
            help="A frontend that is away so long leaves. By default 5m if reusable, and otherwise never."
        ),
    ] = None,
) -> None:
    """Create a token with which a host joins the cluster: single-use, or reusable for frontends that scale."""
    if role not in ROLES:
        raise Invalid(f"--role: {role!r:.80} is not a role; use one of {', '.join(ROLES)}")
    ttl_s = None if ttl is None else seconds(ttl)
    scope = _TokenArguments()
    if max_members is not None:
        scope["max_members"] = max_members
    if subnet:
        scope["subnet"] = subnet
    if remove_after is not None:
        scope["remove_after_s"] = int(seconds(remove_after))
    if role == "standby" and not yes:
        if not sys.stdin.isatty():
            raise Invalid(f"{SEED_WARNING} Confirm with --yes.")
        typer.confirm(f"{SEED_WARNING} Create it?", abort=True, err=True)
    if balancer:
        node.balancers(add=balancer)
    made = node.token(role=role, ttl_s=ttl_s, confirm_seed=role == "standby", **scope)
    if as_json:
        typer.echo(json.dumps(made))
        return
    for warning in made["warnings"]:
        typer.echo(f"warning: {warning}", err=True)
    command = "lntor init" if role == "tor" else "lnnode join"
    use = f"for {max_members} frontends at a time in {made['subnet']}" if max_members else "once"
    typer.echo(
        f"Valid {use}, until {_time(made['expires_s'])}. On the new host, run `{command}` with:", err=True
    )
    typer.echo(made["token"])


def revoke_token(
    node: CommandClient, token_id: Annotated[str, typer.Argument(help="Its id, as in `lnnode members`.")]
) -> None:
    """Revoke an unused or reusable join token. Members that have joined stay."""
    revoked = node.revoketoken(token_id=token_id)
    typer.echo(f"the {revoked['role']} token {revoked['id']} is revoked")


def members(node: CommandClient, as_json: AsJson = False) -> None:
    """List the cluster's members, their state and their certificates."""
    view = node.members()
    if as_json:
        typer.echo(json.dumps(view))
        return
    from rich.console import Console  # noqa: PLC0415 - a frontend never needs it
    from rich.table import Table  # noqa: PLC0415 - as above

    console = Console(width=None if sys.stdout.isatty() else PIPED_WIDTH, markup=False, highlight=False)
    table = Table("name", "role", "state", "address", "certificate until", box=None, pad_edge=False)
    for each in view["members"]:
        until = _time(each["expires_s"])[:10] + (", renewing" if each["renewing"] else "")
        table.add_row(
            each["name"], each["role"], each["state"], each["listen"] or each["link"] or each["host"], until
        )
    console.print(
        table if view["members"] else "No member has a certificate of its own; see `lnnode cluster`."
    )
    for line in _notes(view):
        console.print(line)


def _notes(view: MembershipInfo) -> list[str]:
    notes = [f"{each['name']}: {each['trouble']!r}" for each in view["members"] if each["trouble"]]
    notes += [f"{each['name']}: {each['warning']!r}" for each in view["members"] if each.get("warning")]
    if any(each.get("has_backup") is not None for each in view["members"]):
        keepers = ", ".join(each["name"] for each in view["members"] if each["has_backup"])
        notes.append(f"the newest static channel backup is on: {keepers or 'no frontend'}")
    if view["balancers"]:
        notes.append(f"balancers: {', '.join(view['balancers'])}")
    if removed := [each["name"] for each in view["removed"] if not _has_departed(each)]:
        notes.append(f"removed: {', '.join(removed)}")
    if departed := sorted(
        (each["removed_s"], each["name"]) for each in view["removed"] if _has_departed(each)
    ):
        more = f" and {len(departed) - SHOWN_DEPARTED} earlier" if len(departed) > SHOWN_DEPARTED else ""
        notes.append(f"left by themselves: {', '.join(name for _, name in departed[-SHOWN_DEPARTED:])}{more}")
    for each in view["tokens"]:
        if each.get("max_members"):
            notes.append(
                f"reusable token {each['id']} for {each['subnet']}: {len(each['members'])} of "
                f"{each['max_members']} frontends, valid until {_time(each['expires_s'])}"
            )
        elif not each["used_s"]:
            notes.append(f"unused {each['role']} token {each['id']}, valid until {_time(each['expires_s'])}")
        elif each["role"] == "standby":
            notes.append(
                f"seed released to {each['used_by']} at {each['used_from']}, {_time(each['used_s'])}"
            )
    if (authority := view["authority"]) and authority["rotation"]:
        notes.append(
            f"CA rotation: {authority['rotation']}, waiting for {', '.join(authority['waiting_for']) or 'nobody'}"
        )
    roles: dict[str, list[str]] = {}
    for point in view.get("single_points", ()):  # new in 0.6.0
        roles.setdefault(printable(point["host"]), []).append(point["role"])
    return notes + [f"single point of failure: {host} ({', '.join(found)})" for host, found in roles.items()]


def _has_departed(member: FormerMember) -> bool:
    return member.get("departed", False)  # new in 0.4.0


def remove(
    node: CommandClient, name: Annotated[str, typer.Argument(help="Its name, as in `lnnode members`.")]
) -> None:
    """Remove a member and revoke its certificates. Drain a frontend first to move its peers gradually."""
    removed = node.remove(name=name)
    role = removed["role"]
    typer.echo(f"{name}: removed, and its certificates are revoked")
    if role == "frontend" and node.balancers()["balancers"]:
        typer.echo("a balancer that has not joined needs a new file: `lnnode render haproxy`, then reload")
    token_id: str = removed.get("token_id", "")
    if token_id:
        typer.echo(f"its reusable token can admit it again; `lnnode revoke-token {token_id}` ends that")
    if role == "backend":
        typer.echo(
            "it still has the seed and the database's credentials: wipe the host, and change the password"
        )


def balancers(
    node: CommandClient,
    add: Annotated[
        list[str] | None, typer.Option(help="An IP address or network to trust. Repeatable.")
    ] = None,
    drop: Annotated[
        list[str] | None, typer.Option("--remove", help="One to trust no longer. Repeatable.")
    ] = None,
) -> None:
    """List or change the load balancers whose PROXY headers the frontends trust."""
    listed = node.balancers(add=add or [], remove=drop or [])["balancers"]
    typer.echo("\n".join(listed) or "no balancers; add one with --add ADDRESS")


def renew(
    node: CommandClient,
    name: Annotated[str, typer.Argument(help="The member. If omitted, all.")] = "",
    wait: Wait = "60s",
) -> None:
    """Renew the keys and certificates of joined members now. They also renew by themselves."""
    wait_s = seconds(wait)
    names = node.renew(name=name)["members"]

    def pending(view: MembershipInfo) -> list[str]:
        return [each["name"] for each in view["members"] if each["renewing"] and each["name"] in names]

    typer.echo(f"{'renewed' if _await(node, pending, wait_s) else 'renewing'}: {', '.join(names)}")


def rotate(node: CommandClient, wait: Wait = "60s") -> None:
    """Replace the cluster's CA and all certificates, without closing a link."""
    wait_s = seconds(wait)
    node.rotate_ca()
    if any(each.get("max_members") for each in node.members()["tokens"]):
        typer.echo("warning: reusable tokens name the old CA, and end with it; make new ones", err=True)

    def pending(view: MembershipInfo) -> list[str]:
        authority = view["authority"]
        return (authority["waiting_for"] or ["the leader"]) if authority and authority["rotation"] else []

    if _await(node, pending, wait_s):
        authority = node.members()["authority"]
        assert authority is not None, "`rotate_ca` is refused without a CA"
        typer.echo(f"CA rotated; its SHA-256 fingerprint is {authority['fingerprint']}")
    else:
        typer.echo("CA rotation begun; `lnnode members` shows its progress")


def _await(node: CommandClient, pending: Callable[[MembershipInfo], list[str]], wait_s: float) -> bool:
    """Whether it waited. Raises FatalError if somebody is still missing then."""
    if not wait_s:
        return False
    for _ in range(int(wait_s / POLL_S)):
        if not pending(node.members()):
            return True
        time.sleep(POLL_S)
    if missing := pending(node.members()):
        raise FatalError(
            f"still waiting for {', '.join(missing)} after {wait_s:g} s; it goes on by itself once each is "
            "running or removed"
        )
    return True


def _time(time_s: float) -> str:
    return f"{dt.datetime.fromtimestamp(time_s, dt.UTC):%Y-%m-%d %H:%M} UTC"
