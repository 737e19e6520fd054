"""`lnnode doctor --cluster`: every member as peers and the other members see it, from the leader's host."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence

from node.access.probe import ProbeFailed
from node.config.addresses import join_address, kind_of
from node.doctor import handshake as doctor_handshake
from node.doctor import self_check
from node.doctor.checks import MIN_DAYS
from node.doctor.finding import Finding, Severity, bad, good, warn
from node.inputs.text import printable
from node.runtime.socks import loopback_hint
from node.schema.cluster import MemberInfo, MembershipInfo
from node.schema.status import NodeInfo

PEER_PORT = 9735
DAY_S = 86_400
FIREWALL = "check the process with `lnnode doctor` on its host, and the firewall between the hosts"


async def examine(
    info: NodeInfo, members: MembershipInfo, through: Sequence[str], socks: str, now_s: float
) -> list[Finding]:
    """`info`, `members`: the leader's answers to `getinfo` and `members`. `through`: the balancers' addresses."""
    node_id = bytes.fromhex(info["node_id"])
    everyone = members["members"]
    links = {each["name"]: each["link"] for each in everyone if each["role"] == "backend"}
    balancers = through or [join_address(each, PEER_PORT) for each in members["balancers"] if "/" not in each]
    if not through:
        joined = [each["listen"] for each in everyone if each["role"] == "balancer"]
        balancers = list(dict.fromkeys((*balancers, *joined)))
    checks: list[Awaitable[list[Finding]]] = [
        *(_all(_member(each, info, links, now_s)) for each in everyone),
        *(_all(_balancer(each, node_id)) for each in balancers),
        *(
            _all(_check_announced_address(each, node_id, socks))
            for each in info["addresses"]
            if each not in balancers
        ),
    ]
    found = [good(f"node {info['node_id']} leads in epoch {info['epoch']}"), *_whole(info, members)]
    return found + [finding for findings in await asyncio.gather(*checks) for finding in findings]


async def _all(findings: AsyncIterator[Finding]) -> list[Finding]:
    return [each async for each in findings]


def _whole(info: NodeInfo, members: MembershipInfo) -> Iterator[Finding]:
    if not info["frontends"]:
        yield bad("no frontend is connected, so no peer can be", "start one, or add one with `lnnode token`")
    if not members["managed"]:
        yield warn(
            "this cluster was set up by hand, so the leader knows neither its standby nor its frontends' addresses",
            "run `lnnode doctor` on each host, and name the frontends and balancers here with --through",
        )
    elif (
        info["store"]["lease_left_s"] is not None
        and sum(each["role"] == "backend" for each in members["members"]) < 2
    ):
        yield warn("there is no standby", "add one with `lnnode token --role standby`")


async def _member(
    member: MemberInfo, info: NodeInfo, links: dict[str, str], now_s: float
) -> AsyncIterator[Finding]:
    name = member["name"]
    after_s: int | None = member.get("remove_after_s")
    has_backup: bool | None = member.get("has_backup")
    if member["state"] == "down" and after_s:
        remedy = f"expected after a scale-in; otherwise run `lnnode doctor` on {member['host']}"
        yield warn(f"{name}: is down, and leaves the membership after {after_s} s", remedy)
        return
    if member["state"] == "down":
        why = f": {printable(member['trouble'])}" if member.get("trouble") else ""
        yield bad(
            f"{name}: is down{why}", f"run `lnnode doctor` on {member['host']}, or `lnnode remove {name}`"
        )
        return
    if member["expires_s"] and (days := (member["expires_s"] - now_s) / DAY_S) < MIN_DAYS:
        yield warn(f"{name}: its certificate expires in {days:.0f} days", f"lnnode certs renew {name}")
    if member.get("warning"):
        yield warn(f"{name}: {printable(member['warning'])}", "fix that on its host; it retries by itself")
    if has_backup:
        yield good(f"{name}: keeps the newest static channel backup")
    elif has_backup is not None:
        yield warn(
            f"{name}: lacks the newest static channel backup", "it takes seconds; otherwise upgrade it"
        )
    if member["role"] == "balancer":
        yield good(f"{name}: follows the membership")
    elif member["role"] == "tower":
        yield good(f"{name}: follows the chain; `lnnode tower list` shows what it has")
    elif member["role"] == "tor":
        yield good(f"{name}: lntor reports to the leader over mutual TLS")
    elif member["role"] == "frontend" and member["listen"]:
        async for finding in _frontend(member, bytes.fromhex(info["node_id"]), links):
            yield finding
    elif member["state"] == "standby":
        for finding in await asyncio.to_thread(_standby, member, info):
            yield finding


async def _frontend(member: MemberInfo, node_id: bytes, links: dict[str, str]) -> AsyncIterator[Finding]:
    name, listen = member["name"], member["listen"]
    if member["state"] in ("draining", "drained"):
        yield warn(f"{name}: is drained, and accepts no peers", f"lnnode undrain {name}")
    elif why := await doctor_handshake.failure(listen, node_id):
        yield bad(f"{name}: no BOLT 8 handshake at {listen}: {why}", FIREWALL)
    else:
        yield good(f"{name}: BOLT 8 handshake at {listen}")
    try:
        report = await asyncio.to_thread(self_check.ask, member["admin"])
    except ProbeFailed as error:
        if len(links) > 1:
            yield bad(f"{name}: cannot be asked whether it reaches the standby: {error}", FIREWALL)
        return
    if report.socks_failure:
        yield bad(
            f"{name}: cannot dial onion peers: {report.socks}: {report.socks_failure}",
            f"start Tor, and let this frontend reach its SocksPort (docs/operate/tor.md).{loopback_hint(report.socks)}",
        )
    elif report.socks:
        yield good(f"{name}: reaches the SOCKS proxy at {report.socks}")
    if len(links) < 2:
        return
    known = report.backends
    blocked = {
        backend: why for backend, link in links.items() if (why := known.get(link, "it has not heard of it"))
    }
    for backend, why in blocked.items():
        yield bad(f"{name}: could not follow {backend} at {links[backend]}: {why}", FIREWALL)
    if not blocked:
        yield good(f"{name}: reaches every backend")


def _standby(member: MemberInfo, info: NodeInfo) -> list[Finding]:
    name = member["name"]
    try:
        report = self_check.ask(member["admin"])
    except ProbeFailed as error:
        return [bad(f"{name}: cannot be asked whether it could take over: {error}", FIREWALL)]
    found = [Finding(each.level, f"{name}: {each.text}", each.mend) for each in report.problems]
    if any(each.level is Severity.BAD for each in found):
        return found
    if (report.node_id, report.epoch) != (info["node_id"], info["epoch"]):
        text = f"{name}: waits on another database, with node {report.node_id} in epoch {report.epoch}"
        return [*found, bad(text, "give it the leader's `database`")]
    return [
        *found,
        good(
            f"{name}: could take over: seed, database, certificate, bitcoind, wallet and ports are in order"
        ),
    ]


async def _balancer(address: str, node_id: bytes) -> AsyncIterator[Finding]:
    if why := await doctor_handshake.failure(address, node_id):
        yield bad(
            f"balancer: no BOLT 8 handshake through {address}: {why}",
            "check HAProxy there, and that it has joined or has a current `lnnode render haproxy`; name another port with --through",
        )
    else:
        yield good(f"balancer: BOLT 8 handshake through {address}")


async def _check_announced_address(address: str, node_id: bytes, socks: str) -> AsyncIterator[Finding]:
    is_onion = kind_of(address) == "onion"
    if is_onion and not socks:
        yield warn(
            f"announced: {address} was not dialled",
            "name a SOCKS port of Tor with --socks, or run `lntor check`",
        )
    elif why := await doctor_handshake.failure(address, node_id, socks if is_onion else ""):
        text = f"announced: no BOLT 8 handshake at {address}: {why}"
        yield (
            bad(text, "run `lntor check`")
            if is_onion
            else warn(text, "expected behind some NATs; otherwise check the port forwarding")
        )
    else:
        yield good(f"announced: BOLT 8 handshake at {address}")
