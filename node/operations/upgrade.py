"""`lnnode upgrade` and `lnnode switchover`: planned restarts and changes of the leader."""

import re
import time
from collections.abc import Callable
from typing import Annotated, NamedTuple

import typer

from node.access.command_client import CommandClient
from node.errors import ErrorCode, FatalError, Refused
from node.inputs.text import printable
from node.operations.daily import AsJson, print_json, print_table
from node.operations.node_options import with_node_options
from node.runtime.extras import pip_command
from node.runtime.release import release
from node.runtime.runtime import SystemRuntime
from node.schema.cluster import MemberInfo

FIRST_TO_REPORT = "0.4.0"
OLDER = f"before {FIRST_TO_REPORT}"  # a member that runs and names no release
UNKNOWN = "unknown"
LAST_ROLES = ("standby", "leader")  # the leader migrates the database, which an older standby could not use
REPORT_S = 5.0  # for a member that was just restarted to report its release
POLL_S = 0.25


class UpgradeStep(NamedTuple):
    name: str
    role: str
    host: str
    version: str


def register(app: typer.Typer) -> None:
    app.command(rich_help_panel="Monitoring and maintenance")(with_node_options(upgrade))
    app.command(rich_help_panel="Cluster")(with_node_options(switchover))


def switchover(
    node: CommandClient,
    to: Annotated[str, typer.Argument(help="The standby's name. If omitted, any that is fit.")] = "",
    *,
    force: Annotated[bool, typer.Option("--force", help="Also to a standby that is less fit.")] = False,
    wait_s: Annotated[float, typer.Option("--wait", min=1, help="Seconds for the standby to lead.")] = 60,
) -> None:
    """Make a standby the leader. The former leader stands by, and peers stay connected."""
    epoch = node.getinfo()["epoch"]
    to = node.switchover(to=to, force=force)["leader"]
    if why := _wait_until_ready(lambda: _no_leader(node, after_epoch=epoch), wait_s):
        raise FatalError(f"{to} has not taken over after {wait_s:g} s: {why}; see its log")
    if (leader := node.backends()[0]["name"]) != to:
        raise FatalError(f"{to} did not take over, and {leader} leads; see the log of {to}")
    typer.echo(f"{leader} leads")


def upgrade(
    node: CommandClient,
    *,
    check: Annotated[
        bool, typer.Option("--check", help="Change nothing: list the members in order, and what is left.")
    ] = False,
    wait_s: Annotated[
        float, typer.Option("--wait", min=1, help="Seconds for each service to be ready.")
    ] = 300,
    as_json: AsJson = False,
    force: Annotated[
        bool, typer.Option("--force", help="Restart the backend although it is not its turn.")
    ] = False,
) -> None:
    """After `pip install --force-reinstall`: restart this host's services one by one, on the new code.

    A backend is restarted only after the frontends, and the leader only once an upgraded standby can take over.
    """
    if as_json and not check:
        raise Refused("--json needs --check")
    if not check:
        _restart(node, wait_s, is_forced=force)
        return
    from node.install import host_services  # noqa: PLC0415 - loads much

    steps, unseen = _members(node)
    target = max([release(), *(each.version for each in steps if each.version[:1].isdigit())], key=_number)
    left = [each for each in steps if each.version != target]
    stale = (
        [each.name for each in host_services.active() if each.is_stale] if host_services.has_systemd() else []
    )
    if as_json:
        members = [each._asdict() | {"done": each not in left} for each in steps]
        view = {"installed": release(), "target": target, "members": members, "restart_here": stale}
        print_json(view | {"left": [each.name for each in left], "unseen": unseen})
        return
    typer.echo(f"installed on this host: {release()}")
    if steps:
        rows = ((str(n), *each, "left" if each in left else "done") for n, each in enumerate(steps, 1))
        print_table(("order", "member", "role", "host", "runs", f"to {target}"), rows, "")
    if unseen:
        typer.echo(f"not seen from here: {unseen}")
    if stale:
        typer.echo(f"started before the last installation here: {', '.join(stale)}; run `lnnode upgrade`")
    if left:
        typer.echo(f"next: {left[0].name}. On its host, with the extras that it has:")
        typer.echo(f'  {pip_command()} install --force-reinstall "lnsim[EXTRAS] @ SOURCE" && lnnode upgrade')
    elif not (unseen or stale):
        typer.echo("nothing is left")


def _number(version: str) -> list[int]:
    return [int(each) for each in re.findall(r"\d+", version)[:3]]


def _members(node: CommandClient) -> tuple[list[UpgradeStep], str]:
    """In the order of the upgrade, and what could not be seen."""
    from node.runtime.http.api_client import BackendUnreachable, if_known  # noqa: PLC0415 - a frontend never needs it

    try:
        cluster = node.cluster()
    except BackendUnreachable as error:
        if error.error_code is not ErrorCode.NOT_LEADER:
            return [], "the other members, since no backend answers here; run this on a backend's host"
        own = node.role()
        steps = [
            UpgradeStep("this backend", "standby", "", own["version"]),
            UpgradeStep(own["leader"], "leader", "", UNKNOWN),
        ]
        return steps, f"the other members: {error}"
    membership = if_known(node.members)
    members = {each["name"]: each for each in (membership["members"] if membership else ())}
    versions = {each["id"]: ("frontend", each["version"]) for each in cluster["frontends"]}
    backends = if_known(node.backends)
    for each in backends or ():
        is_down = each["state"] == "down"
        versions[each["name"]] = ("standby", UNKNOWN) if is_down else (each["state"], each["version"])
    leaders = [name for name, each in members.items() if each["state"] == "leader"]
    found = {name: _of_member(each) for name, each in members.items() if name not in leaders}
    found |= {name: each for name, each in versions.items() if each[0] != "leader"}
    found[leaders[0] if leaders else "backend"] = ("leader", cluster["backend"]["version"])
    steps = [
        UpgradeStep(name, role, members[name]["host"] if name in members else "", ver)
        for name, (role, ver) in found.items()
    ]
    steps.sort(key=lambda each: (each.role in LAST_ROLES, each.role == "leader", each.role, each.name))
    return steps, ""


def _of_member(member: MemberInfo) -> tuple[str, str]:
    """Its role and release. A leader of 0.3.0 does not note releases, but a standby's admin listener tells."""
    from node.access.probe import ProbeFailed  # noqa: PLC0415 - as above
    from node.doctor import self_check  # noqa: PLC0415 - loads much

    role = "standby" if member["role"] == "backend" else member["role"]
    if member["state"] in ("down", "unknown"):
        return role, UNKNOWN
    version: str | None = member.get("version")
    if version is not None:
        return role, version or OLDER
    try:
        return role, (self_check.ask(member["admin"]).version or OLDER) if role == "standby" else UNKNOWN
    except ProbeFailed:
        return role, UNKNOWN


def await_turn(node: CommandClient, wait_s: float) -> bool:
    """Returns once this host's backend may be restarted: whether a standby then takes over. Raises Refused."""
    from node.runtime.http.api_client import if_known  # noqa: PLC0415 - a frontend never needs it

    try:
        role = if_known(node.role)
        steps, unseen = _members(node)
    except Refused as error:
        role, steps, unseen = None, [], f"the other members: {error}"
    if unseen:
        typer.echo(f"warning: the order is not checked; not seen from here: {unseen}", err=True)
        return False
    is_leader = role is None or role["role"] == "leader"
    later = ("leader",) if is_leader else LAST_ROLES

    def older() -> str:
        earlier = [step for step in _members(node)[0] if step.role not in later]
        return ", ".join(f"{step.name} ({step.version})" for step in earlier if _is_older(step.version))

    def absent() -> str:
        return ", ".join(
            step.name for step in _members(node)[0] if (step.role, step.version) == ("standby", UNKNOWN)
        ) or _unfit_standbys(node)

    if is_leader and (names := absent()):
        typer.echo(f"waiting for the standby {names}")
        if names := _wait_until_ready(absent, wait_s):
            raise Refused(
                f"the standby {names} could not take over after {wait_s:g} s, so the leader was not restarted; start "
                "it, `lnnode remove` it if it is gone, or add --force"
            )
    if names := _wait_until_ready(older, min(wait_s, REPORT_S)):
        raise Refused(
            f"this backend was not restarted, since others come first: {names}; run `lnnode upgrade` on their hosts "
            "and then here again, or add --force"
        )
    return is_leader and any(step.role == "standby" for step in steps)


def _is_older(version: str) -> bool:
    return version == OLDER or (version[:1].isdigit() and _number(version) < _number(release()))


def _wait_until_ready(unready_reason: Callable[[], str], wait_s: float) -> str:
    """Return why it is still not ready after this time, or an empty string."""
    clock = SystemRuntime(lambda *_: None).monotonic
    end_s = clock() + wait_s
    while (why := unready_reason()) and clock() < end_s:
        time.sleep(POLL_S)
    return why


def _no_leader(node: CommandClient, after_epoch: int = 0) -> str:
    try:
        return "" if node.getinfo()["epoch"] > after_epoch else "the former leader is still stopping"
    except Refused as error:
        return str(error)


def _unfit_standbys(node: CommandClient) -> str:
    """Each with its reason. A leader of 0.5.0 knows only what members report."""
    from node.runtime.http.api_client import if_known  # noqa: PLC0415 - a frontend never needs it

    membership = if_known(node.members)
    troubles = {each["name"]: each["trouble"] for each in (membership["members"] if membership else ())}
    return ", ".join(
        f"{each['name']} ({printable(why)})"
        for each in if_known(node.backends) or ()
        if each["state"] == "standby" and (why := each.get("objection", troubles.get(each["name"])))
    )


def _restart(node: CommandClient, wait_s: float, *, is_forced: bool) -> None:
    from node.install import host_services  # noqa: PLC0415 - loads much

    if not host_services.has_systemd():
        raise Refused(
            "systemd does not run here; restart this host's processes yourself, in the order of `lnnode upgrade --check`, the backend last"
        )
    services = host_services.active()
    if not services:
        raise Refused("no service of the node runs on this host; start it with systemctl")
    for each in services:
        each.check()
    for number, each in enumerate(services):
        hands_over = each.kind == "backend" and not is_forced and await_turn(node, wait_s)
        try:
            each.restart(wait_s)
        except Refused as error:
            rest = ", ".join(later.name for later in services[number + 1 :]) or "none"
            raise FatalError(f"{error}; see `journalctl -u {each.name}`. Not restarted: {rest}") from error
        if hands_over and (why := _wait_until_ready(lambda: _no_leader(node), wait_s)):
            raise FatalError(f"no backend has taken over after {wait_s:g} s: {why}; see the standby's log")
        typer.echo(f"{each.name} runs {release()}")
