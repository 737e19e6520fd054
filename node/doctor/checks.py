"""Runs the `lnnode doctor` checks for one configuration file. It changes nothing."""

import asyncio
import errno
import os
import socket
import stat
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import assert_never

from msgspec import Struct

from node.access.probe import is_alive
from node.config.addresses import split_address
from node.config.loading import KINDS, kind_of_environment, kind_of_file, load
from node.config.model import BackendConfig, FrontendConfig, StandaloneConfig, TlsConfig, managed_tls
from node.config.section import ConfigSection
from node.config.tower import TowerConfig
from node.doctor import alarms as doctor_alarms
from node.doctor import backend as doctor_backend
from node.doctor import database as doctor_database
from node.doctor import link as doctor_link
from node.doctor import tor as doctor_tor
from node.doctor.finding import Finding, Severity, bad, good, warn, without_consequences
from node.errors import Refused
from node.runtime import seed_file
from node.runtime.files import raise_file_limit
from node.runtime.periodic_thread import since_boot_s
from node.runtime.release import release
from node.runtime.tls import mutual as tls
from node.runtime.tls.certificates import MemberRole, member_of, read_certificate

MIN_FILES = 4_096  # sockets are files
MIN_DAYS = 30  # of remaining certificate validity, below which it warns
BACKEND_MODULES = ("node.standalone", "node.doctor.wallet", "node.doctor.fallbacks")
POSTGRES_MODULES = ("node.doctor.postgres", "node.doctor.state")


class ExaminedConfig(Struct, frozen=True):
    """The configuration under examination, and the kind of process that it is for."""

    kind: str
    config: ConfigSection


def load_examined(path: Path | None, kind: str | None) -> ExaminedConfig:
    """Load a configuration; None is the environment's. Its fields show its kind, unless that is given. Raises Refused."""
    name = kind or (kind_of_file(path) if path else kind_of_environment())
    if name not in KINDS:
        raise Refused(f'"{name}" is not a kind of process; use one of {", ".join(KINDS)}')
    return ExaminedConfig(name, load(KINDS[name], path))


async def examine(who: ExaminedConfig, now_s: float) -> list[Finding]:
    """All findings, including the good ones."""
    found = [good(f"lnnode {release()}, configuration of a {who.kind}"), *_files()]
    config = who.config
    match config:
        case BackendConfig():
            found += [each async for each in _backend(config, now_s)]
            found += [each async for each in doctor_tor.socks("tor.socks", config.tor.socks, elsewhere=True)]
        case FrontendConfig():
            found += [each async for each in _frontend(config, now_s)]
            found += [each async for each in doctor_tor.socks("socks", config.socks, elsewhere=False)]
        case StandaloneConfig():
            found += port("listen", config.listen)
            found += [each async for each in _backend(config.backend, now_s)]
            proxy = config.backend.tor.socks
            found += [each async for each in doctor_tor.socks("tor.socks", proxy, elsewhere=False)]
        case TowerConfig():
            found += [each async for each in _tower(config, now_s)]
        case _:
            assert_never(config)  # type: ignore[arg-type]  # no other section is in KINDS
    return without_consequences(found)


def worst(found: list[Finding]) -> Severity:
    return max((each.level for each in found), default=Severity.GOOD)


async def _backend(config: BackendConfig, now_s: float) -> AsyncIterator[Finding]:
    """The checks that wait for another program run side by side, so that their deadlines do not add up."""
    began_s = since_boot_s()
    # First, since an import would count against the deadlines, and two threads may see a library half loaded.
    for module in (*BACKEND_MODULES, *(POSTGRES_MODULES if config.database else ())):
        with suppress(ImportError):
            import_module(module)
    is_running, database, chain, running = await asyncio.gather(
        asyncio.to_thread(is_alive, config.admin),
        asyncio.to_thread(lambda: list(doctor_database.database(config, now_s + since_boot_s() - began_s))),
        _collect(doctor_backend.chain(config, now_s)),
        asyncio.to_thread(lambda: list(doctor_backend.running(config))),
    )
    for name, address in (*leaders_ports(config), ("admin", config.admin)):
        for finding in port(name, address, is_running=is_running):
            yield finding
    own = [
        *doctor_alarms.disks(config),
        *credentials(config, MemberRole.BACKEND, now_s),
        *_secrets(config),
        *doctor_tor.address_file(config.tor),
        *database,
        *chain,
    ]
    said = {finding.code for finding in own if finding.code}
    for finding in (*own, *(finding for finding in running if finding.code not in said)):
        yield finding


async def _collect(findings: AsyncIterator[Finding]) -> list[Finding]:
    return [finding async for finding in findings]


def leaders_ports(config: BackendConfig) -> list[tuple[str, str]]:
    """Each setting with its address; a standby opens these when it takes over."""
    return [
        ("link", config.link_address),
        ("api", config.api_address),
        ("cluster.listen", config.cluster.listen),
        ("web.listen", config.web.listen),
    ]


async def _frontend(config: FrontendConfig, now_s: float) -> AsyncIterator[Finding]:
    certified = list(credentials(config, MemberRole.FRONTEND, now_s))
    found = [*doctor_alarms.disks(config), *certified, *_certified_name(config)]
    is_running = await asyncio.to_thread(is_alive, config.admin)
    found += port("listen", config.listen, is_running=is_running or config.cluster.is_managed)  # it is shared
    found += port("own_listen", config.own_listen, is_running=is_running)
    found += port("proxy_listen", config.proxy_listen, is_running=is_running)
    found += port("admin", config.admin, is_running=is_running)
    for finding in found:
        yield finding
    async for finding in doctor_link.backends(config, has_certificate=worst(certified) is not Severity.BAD):
        yield finding


async def _tower(config: TowerConfig, now_s: float) -> AsyncIterator[Finding]:
    from node.doctor.tower import chain  # noqa: PLC0415 - a frontend never needs it

    is_running = await asyncio.to_thread(is_alive, config.admin)
    for name, address in (
        ("listen", config.listen),
        ("public.listen", config.public.listen),
        ("admin", config.admin),
    ):
        for finding in port(name, address, is_running=is_running):
            yield finding
    for finding in doctor_alarms.disks(config):
        yield finding
    if config.cluster.is_managed:
        for finding in certificates(managed_tls(config.cluster), MemberRole.TOWER, now_s):
            yield finding
    async for finding in chain(config):
        yield finding


def _files() -> Iterator[Finding]:
    limit = raise_file_limit()
    if limit < MIN_FILES:
        yield warn(
            f"{limit} open files are allowed",
            f"raise LimitNOFILE to {MIN_FILES} or more: each peer needs one",
        )
    else:
        yield good(f"{limit} open files are allowed")


def port(
    name: str, address: str, *, is_running: bool = False, must_be_free: bool = False
) -> Iterator[Finding]:
    """Check whether the port is free or in use. `is_running`: whether the process that needs it runs."""
    if not address:
        return
    kind, host, number = split_address(address)
    if kind == "unix":
        folder = Path(host).parent
        if folder.exists() and stat.S_IMODE(folder.stat().st_mode) & 0o002:
            yield bad(f"{name}: everybody may write to {folder}", f"chmod o-w {folder}")
        return
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, number))
        except OSError as error:
            text, remedy = f"{name}: {address}: {error.strerror}", "see `ss -ltnp`, or choose another address"
            if must_be_free:
                yield bad(text, remedy)
            elif is_running and error.errno == errno.EADDRINUSE:
                yield good(f"{name}: {address} is in use")
            else:
                yield warn(text, f"expected while this process runs; otherwise {remedy}")
        else:
            yield good(f"{name}: {address} is free")


def credentials(config: BackendConfig | FrontendConfig, role: MemberRole, now_s: float) -> Iterator[Finding]:
    if not config.cluster.is_managed:
        yield from certificates(config.tls, role, now_s)
    elif role is MemberRole.BACKEND and not os.path.lexists(Path(config.tls.certificate).expanduser()):
        yield good("certificates: the backend issues its own when it starts to lead")
    else:
        remedy = "check the clock first. A running member renews by itself; one that was removed or has expired joins with a new token"
        found = certificates(config.tls, role, now_s)
        yield from (Finding(each.level, each.text, each.mend and remedy) for each in found)


def certificates(config: TlsConfig, role: MemberRole, now_s: float) -> Iterator[Finding]:
    """Check the certificate files, permissions, dates and role, as a starting process would."""
    if not config.configured:
        return
    try:
        tls.check(config, role)
    except Refused as error:
        yield bad(f"certificates: {error}", "see docs/operate/manual-setup.md")
        return
    path = Path(config.certificate).expanduser()
    held = read_certificate(path.read_bytes(), "tls.certificate")
    days = int((held.not_valid_after_utc.timestamp() - now_s) / 86_400)
    if days < MIN_DAYS:
        yield warn(
            f"certificates: {path} ends in {days} days", "lnnode certs issue it again, and copy both files"
        )
    else:
        yield good(f"certificates: {path} is good for {days} days")


def _certified_name(config: FrontendConfig) -> Iterator[Finding]:
    """A frontend is admitted only under its certificate's name. Its systemd unit names it HOST-N."""
    path = Path(config.tls.certificate).expanduser()
    try:
        member = member_of(read_certificate(path.read_bytes(), "tls.certificate"))
    except (OSError, Refused):  # there is none, or it was reported already
        return
    if member.role is MemberRole.SHARED:
        return
    if config.id and config.id != member.name:
        yield bad(
            f'certificates: {path} is that of "{member.name}", not of "{config.id}"',
            f"lnnode certs issue {config.id}, or set id to {member.name}",
        )
    else:
        yield good(f'certificates: the backend takes this frontend as "{member.name}", and under no other id')


def _secrets(config: BackendConfig) -> Iterator[Finding]:
    from node.backend.store.identity import SEED_FILE  # noqa: PLC0415 - a frontend never needs it

    path = config.directory / SEED_FILE
    if not path.exists():
        yield warn(
            f"{path} is not there", "expected before the first start; otherwise restore it from your backup"
        )
        return
    mode = stat.S_IMODE(path.stat().st_mode)
    if mode & 0o077:
        yield bad(f"{path} may be read by others ({mode:o})", f"chmod 600 {path}")
    else:
        yield good(f"{path} is its owner's alone")
    try:
        found = seed_file.parse(path)
    except Refused as error:
        yield bad(str(error), "see docs/operate/backup-recovery.md")
        return
    if isinstance(found, seed_file.EncryptedSeed):
        yield good(f"{path} is encrypted ({found.method})")
