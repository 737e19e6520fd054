"""Adds, inspects and removes the onion service over tor's control port. Blocking, and not thread-safe."""

import os
import re
import stat
from contextlib import suppress
from pathlib import Path

from tor import keyfile, service_options
from tor.config import Config, OnionServiceConfig, password
from tor.control import ControlConnection, OnEvent, TorCommandError
from tor.errors import PermanentError, TransientError

OLDEST_TOR = (0, 4, 7)
OLDEST_POW = {"directory": (0, 4, 8), "ephemeral": (0, 4, 9, 2)}  # ADD_ONION learned of it later than torrc
EVENTS = "HS_DESC SIGNAL CONF_CHANGED"
OWN_CLIENTS = "lntor-"  # files of ours among a directory's authorized clients


def connect(config: Config, on_event: OnEvent) -> ControlConnection:
    """Connect to tor and check that it can host the service. Raises PermanentError if not, TransientError if
    it is away.
    """
    control = config.control
    connection = ControlConnection(
        control.address,
        timeout_s=control.timeout_s,
        password=password(control),
        cookie_file=control.cookie_file,
        on_event=on_event,
    )
    try:
        check_version(connection.tor_version, config.service)
        check_single_hop(connection, config.service)
        if config.service.vanguards_lite_enabled is not None:
            on = "1" if config.service.vanguards_lite_enabled else "0"
            connection.set_conf([("VanguardsLiteEnabled", on)])
        connection.ask(f"SETEVENTS {EVENTS}")
    except BaseException:
        connection.close()
        raise
    return connection


def check_version(version: str, service: OnionServiceConfig) -> None:
    numbers = tuple(map(int, re.findall(r"\d+", version)[:4]))
    if numbers < OLDEST_TOR:
        raise PermanentError(f"tor {version} is too old; lntor needs {_dotted(OLDEST_TOR)} or newer")
    oldest = OLDEST_POW[service.mode]
    is_set = {
        "pow_defenses_enabled": service.pow_defenses_enabled,
        "pow_queue_rate": service.pow_queue_rate is not None,
        "pow_queue_burst": service.pow_queue_burst is not None,
    }
    if numbers < oldest and (field := next((name for name, on in is_set.items() if on), None)):
        raise PermanentError(
            f"service.{field}: needs tor {_dotted(oldest)} in {service.mode} mode, and this one is {version}; "
            "upgrade tor"
        )


def check_single_hop(connection: ControlConnection, service: OnionServiceConfig) -> None:
    """Anonymity depends on how tor was started, so it is checked and never assumed."""
    lines = dict(connection.get_conf("HiddenServiceSingleHopMode"))
    is_single_hop = lines.get("HiddenServiceSingleHopMode") == "1"
    if service.single_hop_mode and not is_single_hop:
        raise PermanentError(
            "service.single_hop_mode: tor has to be started so; put the lines of `lntor torrc` into its torrc"
        )
    if is_single_hop and not service.single_hop_mode:
        raise PermanentError(
            "this tor is in single hop mode: its services are NOT ANONYMOUS; set service.single_hop_mode: true if that "
            "is meant, or use another tor"
        )


def apply(
    connection: ControlConnection, service: OnionServiceConfig, ports: tuple[str, ...], *, replaces: bool
) -> str:
    """Configure tor to serve these ports. Returns the address, without ".onion"."""
    try:
        if service.mode == "directory":
            return _apply_directory(connection, service, ports)
        return _apply_ephemeral(connection, service, ports, replaces=replaces)
    except TorCommandError as error:
        raise TransientError(f"tor will not serve: {error}") from error


def _apply_directory(
    connection: ControlConnection, service: OnionServiceConfig, ports: tuple[str, ...]
) -> str:
    directory = Path(service.directory)
    keyfile.check_directory(directory)
    _prepare_directory(connection, directory)
    _place_files(directory, service)
    current = connection.get_conf("HiddenServiceOptions")
    refuse_duplicate(connection, service, current)
    connection.set_conf(
        [*service_options.merged(current, service.directory, service_options.service_block(service, ports))]
    )
    address = keyfile.address_in(directory)
    if address is None:
        raise TransientError(
            f"{directory}: tor wrote no address there; it has to be a directory of this host"
        )
    return address


def refuse_duplicate(
    connection: ControlConnection, service: OnionServiceConfig, current: service_options.Options
) -> None:
    """Two services with one key overwrite each other's descriptors, so each seems to fail half of the time.

    Raises TransientError where this tor has another; `current` is its HiddenServiceOptions.
    """
    address = keyfile.address_in(Path(service.directory))
    if address is None:
        return
    if address in ephemeral_addresses(connection):
        raise TransientError(
            f"{address}.onion is already served by this tor, by another controller's ADD_ONION; end that"
        )
    for block in service_options.blocks(current):
        other = service_options.directory_of(block)
        if other == service.directory.rstrip("/"):
            continue
        try:
            same = keyfile.address_in(Path(other)) == address
        except PermanentError:  # not ours to read
            continue
        if same:
            raise TransientError(
                f"{address}.onion is already served by this tor, from {other}; take that out of its torrc"
            )


def _apply_ephemeral(
    connection: ControlConnection, service: OnionServiceConfig, ports: tuple[str, ...], *, replaces: bool
) -> str:
    path = Path(service.key_file)
    key = keyfile.read_key(path)
    if key is None:
        key = keyfile.new_key()
        keyfile.write_key(path, key)
    command = service_options.add_onion(service, keyfile.blob(key), ports)
    if replaces:
        for address in ephemeral_addresses(connection, own=True):
            connection.ask(f"DEL_ONION {address}")
    try:
        answer = connection.ask(command)
    except TorCommandError as error:
        if "collision" in error.text:
            raise TransientError(
                "this key's address is already served by this tor, by another controller; end that, or it will be tried again"
            ) from error
        raise
    return answer[0].removeprefix("ServiceID=")


def ephemeral_addresses(connection: ControlConnection, *, own: bool = False) -> set[str]:
    """The ephemeral services of this control connection, and unless `own`, the detached ones."""
    found: set[str] = set()
    for key in ("onions/current",) if own else ("onions/current", "onions/detached"):
        try:
            found |= set(connection.get_info(key).split())
        except TorCommandError:  # "No onion services of the specified type."
            continue
    return found


def observe_service(
    connection: ControlConnection, service: OnionServiceConfig, address: str
) -> tuple[tuple[str, ...] | None, int]:
    """The service's ports in tor (empty if ephemeral, None if absent), and the number of client circuits."""
    circuits = connection.get_info("circuit-status").count("PURPOSE=HS_SERVICE_REND")
    if service.mode == "directory":
        return service_options.ports_of(
            connection.get_conf("HiddenServiceOptions"), service.directory
        ), circuits
    return (() if address in ephemeral_addresses(connection, own=True) else None), circuits


def remove_service(connection: ControlConnection, service: OnionServiceConfig) -> None:
    """Remove our service and no other. An ephemeral one ends with its connection by itself."""
    if service.mode == "directory":
        left = service_options.merged(connection.get_conf("HiddenServiceOptions"), service.directory, [])
        connection.set_conf([*left] if left else [("HiddenServiceDir", None)])


def _prepare_directory(connection: ControlConnection, directory: Path) -> None:
    """Raises PermanentError. Tor refuses a directory that is not its own, but exits if it cannot create or fill one."""
    with suppress(TorCommandError):  # a filtered control port
        _check_mounts(Path("/proc", connection.get_info("process/pid")), directory)
    if not directory.exists():
        _own_directory(directory)
        if os.geteuid() == 0 == directory.stat().st_uid:
            os.chown(directory, int(connection.get_info("process/uid")), -1)
    own = directory.stat()
    if own.st_mode & stat.S_IRWXU != stat.S_IRWXU:
        raise PermanentError(f"{directory}: tor cannot write there; run `chmod 700 {directory}`")
    for path in (
        directory / name for name in (keyfile.SECRET_FILE, keyfile.PUBLIC_FILE, "authorized_clients")
    ):
        if path.exists() and (found := path.stat()).st_uid != own.st_uid:
            readable = stat.S_IRGRP if found.st_gid == own.st_gid else stat.S_IROTH
            if path.is_dir() or (own.st_uid and not found.st_mode & readable):
                raise PermanentError(
                    f"{path}: belongs to another user than its directory; give both to tor's user"
                )


def _check_mounts(process: Path, directory: Path) -> None:
    """Systemd may hide a place from tor, or make it read-only. Not checked where /proc does not show us that."""
    place = directory if directory.exists() else directory.parent
    with suppress(OSError):
        if not place.exists() or not (process / "exe").readlink().name.startswith("tor"):
            return
        seen = process / "root" / place.resolve().relative_to("/")
        if not seen.exists() or not seen.samefile(place) or os.statvfs(seen).f_flag & os.ST_RDONLY:
            raise PermanentError(
                f"service.directory: {place} is hidden from tor, or read-only for it; use a place in its DataDirectory"
            )


def _place_files(directory: Path, service: OnionServiceConfig) -> None:
    """Write the authorized clients and the Onionbalance address into the service directory."""
    if service.onion_balance_master:
        _place(directory / "ob_config", f"MasterOnionAddress {service.onion_balance_master}\n")
    clients = directory / "authorized_clients"
    wanted = {f"{OWN_CLIENTS}{name}.auth": key for name, key in service.authorized_clients.items()}
    if wanted:
        _own_directory(clients)
    for stale in clients.glob(f"{OWN_CLIENTS}*.auth"):
        if stale.name not in wanted:
            stale.unlink()
    for name, key in wanted.items():
        _place(clients / name, f"descriptor:x25519:{key.upper()}\n")


def _own_directory(directory: Path) -> None:
    if directory.exists():
        return
    try:
        directory.mkdir(mode=0o700)
        _give(directory)
    except OSError as error:
        raise PermanentError(
            f"{directory}: {error.strerror}; let lntor's user write in {directory.parent}"
        ) from error


def _place(path: Path, text: str) -> None:
    keyfile.write_atomically(path, text.encode(), 0o600)
    _give(path)


def _give(path: Path) -> None:
    """As root, give the path to the owner of its directory, who is tor's user."""
    if os.geteuid() == 0:
        owner = path.parent.stat()
        os.chown(path, owner.st_uid, owner.st_gid)


def _dotted(numbers: tuple[int, ...]) -> str:
    return ".".join(map(str, numbers))
