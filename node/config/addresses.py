"""Addresses as configuration and link write them: "HOST:PORT", "[V6]:PORT" or "unix:PATH"."""

import ipaddress
from typing import Literal

from node.inputs.addresses import parse_address

Kind = Literal["ipv4", "ipv6", "dns", "onion"]


def split_address(address: str) -> tuple[str, str, int]:
    """("unix", path, 0) or ("tcp", host, port). Raises Refused for anything else."""
    return parse_address(address)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def kind_of(address: str) -> Kind | None:
    """The kind of address, for the dial policy. None for the path of a Unix socket."""
    if address.startswith("unix:"):
        return None
    host = address.rpartition(":")[0].strip("[]").rstrip(".").lower()
    if host.endswith(".onion"):
        return "onion"
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return "dns"
    if ip.version == 4 or ip.ipv4_mapped is not None:  # a mapped one is reached over IPv4
        return "ipv4"
    return "ipv6"


def is_loopback(address: str) -> bool:
    """Whether the address can only be on this host."""
    kind, host, _ = split_address(address)
    if kind == "unix" or host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
