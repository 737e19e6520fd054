"""The validated cluster membership from which deployment files are rendered.

Members choose their own names and addresses, and the files are read by root: nothing unchecked may reach a template.
"""

import re
from collections.abc import Iterable
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta, Struct

from node.config.addresses import join_address, split_address
from node.errors import Refused

HOST = r"[A-Za-z0-9_:][A-Za-z0-9_.:-]{0,252}"
Name = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")]
Host = Annotated[str, Meta(pattern=rf"^({HOST})?\Z")]
Address = Annotated[str, Meta(pattern=rf"^((\[{HOST}\]|{HOST}):[0-9]{{1,5}})?\Z")]
NETWORKS = ("mainnet", "testnet", "testnet4", "signet", "regtest")


class DeployedMember(Struct, frozen=True):
    """`source` is the address that it calls from. An address is empty where it does not listen for others."""

    name: Name
    role: str
    host: Host = ""
    source: Host = ""
    link: Address = ""
    join: Address = ""
    listen: Address = ""
    proxy_listen: Address = ""
    admin: Address = ""


class Deployment(Struct, frozen=True):
    """The cluster's members and balancers, as the templates use them."""

    network: Annotated[str, Meta(pattern=rf"^({'|'.join(NETWORKS)})\Z")]
    members: tuple[DeployedMember, ...]
    managed: bool = True
    balancers: tuple[Annotated[str, Meta(pattern=r"^[0-9A-Fa-f.:]+(/[0-9]{1,3})?\Z")], ...] = ()
    service_discovery: bool = False
    database_hosts: tuple[str, ...] = ()  # only IP addresses among them reach a file

    @property
    def all_balancers(self) -> tuple[str, ...]:
        """Those that have joined, too."""
        return tuple(dict.fromkeys((*self.balancers, *(each.source for each in self.with_role("balancer")))))

    def with_role(self, role: str) -> list[DeployedMember]:
        return sorted((each for each in self.members if each.role == role), key=lambda each: each.name)


class RenderedFiles(NamedTuple):
    """Texts by file name, and what the operator should know about them."""

    files: dict[str, str]
    notes: tuple[str, ...] = ()


# Set up by hand: its frontends have `proxy_on_listen`.
EXAMPLE = Deployment(
    network="signet",
    managed=False,
    balancers=("10.0.0.5",),
    members=(
        *(
            DeployedMember(name, "backend", host, link=f"{host}:9736", admin=f"{host}:9740")
            for name, host in (("main", "10.0.0.21"), ("standby", "10.0.0.22"))
        ),
        *(
            DeployedMember(name, "frontend", host, proxy_listen=f"{host}:9735", admin=f"{host}:9740")
            for name, host in (("f1", "10.0.0.11"), ("f2", "10.0.0.12"))
        ),
        DeployedMember("tor", "tor", "10.0.0.40"),
    ),
)


def checked(answer: object, source: str) -> Deployment:
    try:
        return msgspec.convert(answer, Deployment)
    except msgspec.ValidationError as error:
        raise Refused(f"{source}: {error}; expected what `lnnode members --json` prints") from error


def host_of(address: str) -> str:
    return split_address(address)[1]


def port_of(address: str) -> int:
    return split_address(address)[2]


def ports_of(addresses: Iterable[str]) -> list[int]:
    return sorted({port_of(each) for each in addresses if each})


def checked_address(text: str, option: str, port: int) -> str:
    """HOST:PORT from HOST or HOST:PORT."""
    found = re.fullmatch(
        r"(?:\[([0-9A-Fa-f.:]+)\]|([\w.-]+))(?::([0-9]{1,5}))?|([0-9A-Fa-f.:]+)", text, re.ASCII
    )
    if not found or not 0 < (number := int(found[3] or port)) <= 65_535:
        raise Refused(f"{option}: {text!r:.80} is not an address; use HOST, HOST:PORT or [V6]:PORT")
    return join_address(found[1] or found[2] or found[4], number)
