"""Parses network addresses: HOST:PORT, [V6]:PORT, unix:PATH and URLs. Errors never show credentials."""

import ipaddress
import re
from pathlib import Path

from node.errors import Invalid
from node.inputs.text import quoted

MAX_SOCKET_PATH_BYTES = 107  # sun_path on Linux, less its terminator
FORMS = "use HOST:PORT, [V6]:PORT or unix:PATH"

_HOST_NAME = re.compile(r"[\w.-]*")
_ENDS_IN_NUMBER = re.compile(r"(.*\.)?[0-9]+\.?")  # no top-level domain does
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")


def parse_address(address: str, field: str = "") -> tuple[str, str, int]:
    """("unix", path, 0) or ("tcp", host, port). Raises Invalid."""
    problem = f"{field}: {shown(address)}" if field else shown(address)
    if address == "unix:":
        raise Invalid(f"{problem} has no path; use unix:PATH")
    if address.startswith("unix:"):
        return "unix", str(expand_home(address.removeprefix("unix:"), problem)), 0
    problem += " is not an address"
    if scheme := _SCHEME.match(address):
        raise Invalid(f"{problem} but a URL; leave out {scheme[0]} and use HOST:PORT")
    if "@" in address:
        raise Invalid(f"{problem}; leave out the login or node id before the @")
    host, colon, port = address.rpartition(":")
    if _ip_version(address) == 6:
        readings = f"[{host}]:{port} or " if _ip_version(host) and port.isdigit() else ""
        raise Invalid(f"{problem}; put an IPv6 address in brackets: {readings}[{address}]:PORT")
    if not colon or not re.fullmatch("[0-9]{1,9}", port):
        raise Invalid(f"{problem}; {FORMS}")
    if int(port) > 65_535:
        raise Invalid(f"{problem}; use HOST:PORT with a port of at most 65535")
    return "tcp", _host(host, problem), int(port)


def check_address(address: str, field: str) -> None:
    """As `parse_address`, for one that the kernel is to bind or dial. Raises Invalid."""
    kind, path, _ = parse_address(address, field)
    size = len(path.encode(errors="replace"))
    if kind == "unix" and size > MAX_SOCKET_PATH_BYTES:
        raise Invalid(
            f"{field}: {shown(path)} is too long: a socket's path has at most {MAX_SOCKET_PATH_BYTES} bytes, "
            f"not {size}; use a shorter directory"
        )


def check_announceable(address: str, field: str) -> None:
    """Raise Invalid for an address that no peer can dial."""
    kind, host, _ = parse_address(address, field)
    if kind == "unix":
        raise Invalid(f"{field}: {address}: peers can't reach a Unix socket")
    if not _ip_version(host):
        return
    ip = ipaddress.ip_address(host)
    ip = getattr(ip, "ipv4_mapped", None) or ip
    if ip.is_unspecified or ip.is_multicast or str(ip) == "255.255.255.255" or "%" in host:
        raise Invalid(f"{field}: {address}: peers can't dial {host}; give this node's public address")


def check_url(url: str, field: str, schemes: tuple[str, ...], login: str = "leave it out") -> None:
    """SCHEME://HOST[:PORT][/PATH]. `login` is the remedy for a URL that has one. Raises Invalid."""
    scheme, separator, rest = url.partition("://")
    if not separator or scheme not in schemes or not rest or re.search(r"\s", url):
        raise Invalid(f"{field}: {shown(url)} is not a URL; use {schemes[0]}://HOST:PORT")
    if "@" in rest:
        raise Invalid(f"{field}: {shown(url)} contains a login; {login}")
    place = rest.partition("/")[0]
    has_port = ":" in place and not place.endswith("]")
    if not parse_address(place if has_port else f"{place}:80", field)[1]:
        raise Invalid(f"{field}: {shown(url)} has no host; use {schemes[0]}://HOST:PORT")


def shown(address: str) -> str:
    """In quotes, without a login."""
    is_path = address.startswith(("unix:", "/"))
    return quoted(address if is_path else re.sub(r"(?s)^([\w+.-]+://)?.*@", r"\1***@", address), 160)


def expand_home(path: str, field: str) -> Path:
    """Raises Invalid."""
    try:
        return Path(path).expanduser()
    except RuntimeError:
        raise Invalid(
            f"{field}: there is no home directory for {quoted(path)}; write the full path"
        ) from None


def _host(host: str, problem: str) -> str:
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if _ip_version(bare):
        return bare
    if ":" in bare:
        raise Invalid(f"{problem}; write one port, and a valid IPv6 address in brackets: [::1]:9735")
    if _ENDS_IN_NUMBER.fullmatch(bare):
        raise Invalid(f"{problem}; an IPv4 address has four numbers from 0 to 255, without leading zeros")
    if not _HOST_NAME.fullmatch(bare) or (
        bare and not all(0 < len(x) < 64 for x in bare.rstrip(".").split("."))
    ):
        raise Invalid(f"{problem}; a host name has letters, digits and hyphens, separated by dots")
    return bare


def _ip_version(host: str) -> int | None:
    try:
        return ipaddress.ip_address(host).version
    except ValueError:
        return None
