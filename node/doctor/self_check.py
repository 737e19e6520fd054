"""GET /checkz: a running process tests its own settings, permissions and network access.

A standby proves that it could take over, and a frontend that it could follow. `lnnode doctor --cluster` asks.
"""

import asyncio

import msgspec
from msgspec import Struct

from node.access.probe import ProbeFailed, get, printable
from node.config.model import BackendConfig, FrontendConfig
from node.doctor import alarms as doctor_alarms
from node.doctor import backend as doctor_backend
from node.doctor import checks as doctor
from node.doctor import database as doctor_database
from node.doctor import link as doctor_link
from node.doctor import tor as doctor_tor
from node.doctor.finding import Finding, Severity, bad
from node.errors import Refused
from node.membership import joining
from node.runtime.release import release
from node.runtime.tls.certificates import MemberRole

PATH = "/checkz"
TIMEOUT_S = 30.0


class SelfCheckReport(Struct, frozen=True):
    """It is served without authentication, so it holds nothing but problems and public facts."""

    problems: tuple[Finding, ...] = ()
    node_id: str = ""  # a standby's, from its seed
    epoch: int = 0  # in the database that a standby would lead on
    backends: dict[str, str] = {}  # a frontend's link addresses, each with what blocks it
    socks: str = ""  # a frontend's proxy
    socks_failure: str = ""
    version: str = ""  # a standby's, from 0.4.0 on


async def answer(
    config: BackendConfig | FrontendConfig | None,
    now_s: float,
    *,
    has_api: bool = False,
    has_link: bool = False,
    socks: str = "",
) -> bytes:
    """Run the self-check. `config` is None for the leader, which has none. `has_api`, `has_link`: a standby holds that port.

    `socks`: the proxy that a frontend dials through.
    """
    if config is None:
        return msgspec.json.encode(SelfCheckReport())
    return msgspec.json.encode(
        await (
            _of_standby(config, now_s, {"api": has_api, "link": has_link})
            if isinstance(config, BackendConfig)
            else _of_frontend(config, socks)
        )
    )


async def _of_standby(config: BackendConfig, now_s: float, is_held: dict[str, bool]) -> SelfCheckReport:
    from node.doctor import state as doctor_state  # noqa: PLC0415 - a frontend never needs it

    def blocking() -> SelfCheckReport:
        found = [
            *doctor_alarms.disks(config),
            *doctor.credentials(config, MemberRole.BACKEND, now_s),
            *doctor_database.database(config, now_s),
        ]
        for name, address in doctor.leaders_ports(config):
            if not is_held.get(name):
                found += doctor.port(name, address, must_be_free=True)
        if doctor.worst(found) is Severity.BAD:
            return SelfCheckReport(tuple(found))
        node_id, epoch = (
            doctor_state.node_id_of(config).hex(),
            doctor_database.contents(config).position.epoch,
        )
        return SelfCheckReport(tuple(found), node_id, epoch)

    try:
        report = await asyncio.to_thread(blocking)
    except (Refused, OSError) as error:
        report = SelfCheckReport((bad(str(error), "run `lnnode doctor` on its host"),))
    found = [*report.problems, *[each async for each in doctor_backend.chain(config, now_s)]]
    return msgspec.structs.replace(
        report, version=release(), problems=tuple(each for each in found if each.level is not Severity.GOOD)
    )


async def _of_frontend(config: FrontendConfig, socks: str) -> SelfCheckReport:
    addresses = joining.frontend_backends(config)
    errors = await asyncio.gather(*map(doctor_link.unreachable, addresses))
    # A standby may not listen: its host's refusal shows that no firewall drops the packets.
    blocked = (
        "" if each is None or isinstance(each, ConnectionRefusedError) else doctor_link.why(each)
        for each in errors
    )
    failure = (await doctor_tor.no_proxy(socks) if socks else None) or ""
    return SelfCheckReport(
        backends=dict(zip(addresses, blocked, strict=True)), socks=socks, socks_failure=failure
    )


def ask(admin: str) -> SelfCheckReport:
    """Raises ProbeFailed."""
    try:
        report = msgspec.json.decode(get(admin, PATH, TIMEOUT_S), type=SelfCheckReport)
    except msgspec.MsgspecError as error:
        raise ProbeFailed(f"{admin}: is not the admin listener of an lnnode process") from error
    problems = tuple(
        Finding(each.level, printable(each.text), printable(each.mend)) for each in report.problems
    )
    backends = {address: printable(why) for address, why in report.backends.items()}
    return SelfCheckReport(
        problems,
        printable(report.node_id),
        report.epoch,
        backends,
        printable(report.socks),
        printable(report.socks_failure),
        printable(report.version),
    )


def unready_reason(admin: str) -> str:
    """What keeps that standby from taking over; empty if nothing does."""
    try:
        return "; ".join(each.text for each in ask(admin).problems if each.level is Severity.BAD)
    except ProbeFailed as error:
        return str(error)
