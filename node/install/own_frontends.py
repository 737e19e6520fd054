"""The frontends that `lnnode init` and `lnnode recover` set up beside the backend."""

import itertools
import time

from msgspec.structs import replace

from node.access.probe import is_alive
from node.config.loading import load
from node.config.model import FrontendConfig
from node.install import join
from node.install.host import InstallHost, is_public
from node.install.service import POLL_S, ServiceInstaller, say
from node.membership.files import read_roster
from node.membership.join_protocol import parse_token
from node.schema.api import BlockingApi
from node.schema.cluster import MembershipInfo

LINK_S = 8.0  # for a running frontend to reach a backend that it knows


def set_up(
    host: InstallHost, api: BlockingApi, asked: join.JoinOptions, count: int | None, *, is_restored: bool
) -> tuple[list[ServiceInstaller], list[ServiceInstaller]]:
    """All frontends of this host, and those of them that were started by hand and need a restart. Raises Refused."""
    frontends, members = join.frontends_of(host), api.members()
    present = list(frontends)
    # Asked first: joining again may move the listeners.
    by_hand = [
        each for each in present if is_restored and not each.has_systemd and is_alive(_config(each).admin)
    ]
    rejoined = _rejoin(host, api, present, asked.port) if is_restored else []
    lost = _remove_lost(api, present, asked.address) if is_restored else 0
    has_balancer = bool(members["balancers"]) or any(
        member["role"] == "balancer" for member in members["members"]
    )
    if count is None and is_restored:  # the members that a surviving database lists may all be gone
        count = len(present) + lost or (0 if has_balancer or api.cluster()["frontends"] else 1)
    elif count is None:
        count = 0 if has_balancer or members["removed"] or len(members["members"]) > 1 else 1
    asked = replace(asked, is_admin_local=is_public(asked.address) and not members["balancers"])
    for _ in range(count - len(present)):
        name = _free_name(api.members(), frontends) if is_restored else ""
        token = parse_token(api.token(role="frontend")["token"])
        frontends.append(join.enrol_frontend(host, token, replace(asked, name=name)))
    if not is_restored:
        return frontends, []
    _name_absent(api.members(), frontends)
    return frontends, [each for each in by_hand if each.name in rejoined or not _links(api, each.name)]


def _config(frontend: ServiceInstaller) -> FrontendConfig:
    return load(FrontendConfig, frontend.config, {})


def _rejoin(host: InstallHost, api: BlockingApi, present: list[ServiceInstaller], port: int) -> list[str]:
    """Of the lost cluster, whose CA is gone; or of this one, but without the backend's new address."""
    members, rejoined = api.members()["members"], []
    link = next(member["link"] for member in members if member["state"] == "leader")
    for frontend in present:
        is_member = any(member["name"] == frontend.name for member in members)
        with host.acting_as(frontend.user):
            roster = read_roster(frontend.directory / join.CLUSTER)
        if is_member and roster is not None and any(backend.link == link for backend in roster.backends):
            continue
        if is_member:
            api.remove(name=frontend.name)
        token = parse_token(api.token(role="frontend")["token"])
        join.enrol_frontend(host, token, join.JoinOptions(name=frontend.name, port=port))
        rejoined.append(frontend.name)
    return rejoined


def _remove_lost(api: BlockingApi, present: list[ServiceInstaller], address: str) -> int:
    """The frontends that the database lists at this host's address, and whose files are gone."""
    names = [
        member["name"]
        for member in api.members()["members"]
        if (member["role"], member["host"], member["state"]) == ("frontend", address, "down")
        and member["name"] not in [frontend.name for frontend in present]
        and not is_alive(member["admin"])
    ]
    for name in names:
        api.remove(name=name)
        say(f"removed the member {name}, which was lost with this host")
    return len(names)


def _free_name(members: MembershipInfo, frontends: list[ServiceInstaller]) -> str:
    taken = {member["name"] for member in members["members"]} | {frontend.name for frontend in frontends}
    names = (f"{join.host_name()}-{number}" for number in itertools.count(1))
    return next(name for name in names if name not in taken)


def _name_absent(members: MembershipInfo, frontends: list[ServiceInstaller]) -> None:
    own = {frontend.name for frontend in frontends}
    absent = [
        member["name"]
        for member in members["members"]
        if member["state"] == "down" and member["name"] not in own
    ]
    if absent:
        say(
            f"The database also lists {', '.join(absent)}. A member returns by itself if it knows this backend's "
            "address; otherwise `lnnode remove` it, and join it again if its host is still there."
        )


def _links(api: BlockingApi, name: str) -> bool:
    for _ in range(int(LINK_S / POLL_S)):
        if any(frontend["id"] == name for frontend in api.cluster()["frontends"]):
            return True
        time.sleep(POLL_S)
    return False
