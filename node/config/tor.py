"""The `tor` section, and the checks that keep a Tor-only node from leaking its address."""

import ipaddress
import re
from collections.abc import Mapping
from typing import Annotated, Literal
from urllib.parse import parse_qs, urlsplit

from node.config.addresses import is_loopback, kind_of, split_address
from node.config.section import ConfigSection, about
from node.errors import MalformedMessage, Refused
from node.inputs.addresses import check_announceable, parse_address
from node.wire.addresses import encode_address

Way = Literal["direct", "proxy", "never"]


class TorConfig(ConfigSection, frozen=True):
    """For all frontends: the backend sends it to them."""

    socks: Annotated[
        str, about("HOST:PORT of the SOCKS proxy, as frontends see it. A frontend's `socks` overrides it.")
    ] = ""
    onion: Annotated[Literal["proxy", "never"], about("How onion addresses are dialled: proxy or never.")] = (
        "proxy"
    )
    ipv4: Annotated[Way, about("How IPv4 addresses are dialled: direct, proxy or never.")] = "direct"
    ipv6: Annotated[Way, about("How IPv6 addresses are dialled: direct, proxy or never.")] = "direct"
    dns: Annotated[
        Way, about("How host names are dialled: direct, proxy (which resolves them) or never.")
    ] = "direct"
    isolate: Annotated[
        bool, about("Stream isolation: use a separate SOCKS user name, and so a separate circuit, per peer.")
    ] = True
    only: Annotated[
        bool,
        about("Tor-only mode: dial everything through the proxy, and refuse settings that would leak."),
    ] = False
    address_file: Annotated[
        str, about("File from which the onion address is read (lntor's `service.address_file`).")
    ] = ""
    announce: Annotated[
        bool, about("Put the onion address reported by lntor into the node_announcement.")
    ] = True


def check_announced(addresses: tuple[str, ...], source: str) -> None:
    """Raise Refused for addresses that a node_announcement cannot carry."""
    for address in addresses:
        check_announceable(address, f"{source}: announce_addresses")
        try:
            encode_address(*split_address(address)[1:])
        except MalformedMessage as error:
            raise Refused(f"{source}: announce_addresses: {address}: {error}") from error
    names = [address for address in addresses if kind_of(address) == "dns"]
    if len(names) > 1:  # bolt7.node_announcement.host_name
        raise Refused(f"{source}: announce_addresses: {', '.join(names)}: one host name is allowed (BOLT 7)")


def check_tor(
    tor: TorConfig, source: str, announced: tuple[str, ...], elsewhere: Mapping[str, str], listen: str
) -> None:
    """`elsewhere`: URLs that this process connects to, by the fields that hold them. Raises Refused."""
    check_socks(tor.socks, f"{source}: tor.socks")
    proxied = [kind for kind in ("ipv4", "ipv6", "dns") if getattr(tor, kind) == "proxy"]
    if proxied and not tor.socks:
        raise Refused(
            f"{source}: tor.{proxied[0]}: proxy: tor.socks is empty; set it, usually to 127.0.0.1:9050"
        )
    if not tor.only:
        return
    if not tor.socks:
        raise Refused(f"{source}: tor.only: needs tor.socks; set it, usually to 127.0.0.1:9050")
    if not _stays_near(f"socks://{tor.socks}"):
        raise Refused(
            f"{source}: tor.socks: {tor.socks}: is outside the private network, and tor.only is set; {NEAR}"
        )
    for address in announced:
        if kind_of(address) != "onion":
            raise Refused(f"{source}: announce_addresses: {address}: tor.only allows only onion addresses")
    for field, url in elsewhere.items():
        if url and not _stays_near(url):
            raise Refused(f"{source}: {field}: is outside the private network, and tor.only is set; {NEAR}")
    if listen and not is_loopback(listen):
        raise Refused(f"{source}: listen: {listen}: tor.only allows only a loopback address; use 127.0.0.1")


NEAR = "use a loopback or private address, not a host name (its DNS lookup would leak)"


def check_socks(address: str, field: str) -> None:
    """Raises Refused."""
    if not address:
        return
    kind, host, port = parse_address(address, field)
    if kind == "unix" or not host or not port:
        raise Refused(f"{field}: {address}: use HOST:PORT, such as 127.0.0.1:9050")


def _stays_near(url: str) -> bool:
    """Whether all hosts in this URL are local, in a private network, or Unix sockets."""
    try:
        parts = urlsplit(re.sub("(?<=://)[^/?#]*@", "", url, count=1))  # a password may contain brackets
        hosts = [urlsplit(f"//{each}").hostname or "" for each in parts.netloc.split(",")]
    except ValueError:  # its text may show a piece of the password
        return False
    query = parse_qs(parts.query)  # where PostgreSQL's hosts may be, too
    named = ",".join((*query.get("host", ()), *query.get("hostaddr", ())))
    return all(map(_is_near, (*hosts, *named.split(","))))


def _is_near(host: str) -> bool:
    if host in ("", "localhost") or host.startswith("/"):
        return True
    try:
        return ipaddress.ip_address(host).is_private  # loopback and link-local are among them
    except ValueError:
        return False
