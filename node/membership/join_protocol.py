"""Join tokens, and the JSON that members exchange with the leader's join endpoint.

Unknown fields are ignored and new ones have defaults, so that members of neighbouring releases work together.
"""

import base64
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from node.errors import Invalid
from node.runtime.diagnosis.disk import DiskSpace

TOKEN_PREFIX = "lnjoin1."  # noqa: S105 - names the format
SYNC_INTERVAL_S = 2.0
MAX_AUTHORITIES = 8
MAX_DISKS = 4

TokenRole = Literal["frontend", "standby", "tor", "balancer", "tower"]
Port = Annotated[int, Meta(ge=0, le=65_535)]
Tag = Annotated[str, Meta(pattern=r"^[0-9a-f]{0,32}\Z")]  # becomes part of a file name


class JoinToken(Struct, frozen=True, omit_defaults=True):
    """`ca`: SHA-256 of each CA certificate that is trusted. `backends`: their join endpoints."""

    role: TokenRole
    secret: str
    ca: Annotated[tuple[str, ...], Meta(min_length=1)]
    backends: Annotated[tuple[str, ...], Meta(min_length=1)]
    reusable: bool = False  # a hint for `lnnode join`; the leader uses its own record

    @property
    def text(self) -> str:
        return TOKEN_PREFIX + base64.urlsafe_b64encode(msgspec.json.encode(self)).decode().rstrip("=")


def parse_token(text: str) -> JoinToken:
    """Parse a token, even if it was wrapped or quoted. Raises Invalid, without showing it."""
    packed = "".join(text.split()).strip("\"'`")
    if not packed.startswith(TOKEN_PREFIX):
        raise Invalid(f"token: does not begin with {TOKEN_PREFIX}; `lnnode token` on the backend makes one")
    try:
        raw = base64.urlsafe_b64decode(packed.removeprefix(TOKEN_PREFIX) + "==")
        return msgspec.json.decode(raw, type=JoinToken)
    except (ValueError, msgspec.MsgspecError) as error:
        raise Invalid("token: is incomplete or damaged; copy the whole line again") from error


class MemberPorts(Struct, frozen=True):
    """Where other hosts reach a member; 0 for what it does not serve."""

    listen: Port = 0
    proxy_listen: Port = 0
    link: Port = 0
    join: Port = 0
    admin: Port = 0
    tower: Port = 0
    public_tower: Port = 0


DEFAULT_PORTS = {
    "frontend": MemberPorts(listen=9735, proxy_listen=9738, admin=9740),
    "standby": MemberPorts(link=9736, join=9737, admin=9740),
    "tor": MemberPorts(),
    "balancer": MemberPorts(listen=9735, admin=8404),
    "tower": MemberPorts(tower=9911, admin=9740),
}


class BackendEntry(Struct, frozen=True):
    name: str
    link: str  # empty where it has a Unix socket
    join: str


class FrontendEntry(Struct, frozen=True):
    name: str
    listen: str
    proxy_listen: str = ""
    admin: str = ""


class AllowedPort(Struct, frozen=True):
    """A port of this member, and the addresses and networks that may reach it. None: everybody."""

    port: Port
    sources: tuple[str, ...] | None


class Roster(Struct, frozen=True):
    """A member's view of the cluster, as the leader sends it."""

    name: str
    role: str
    node_id: str
    network: str
    authority: str  # PEM of every CA that is trusted
    backends: tuple[BackendEntry, ...]
    renew: bool = False
    frontends: tuple[FrontendEntry, ...] = ()
    proxy_from: tuple[str, ...] = ()
    limits_exempt: tuple[str, ...] = ()
    openings: tuple[AllowedPort, ...] | None = None  # None from a leader before 0.4.0
    firewall_on_join: bool = False
    targets: dict[str, tuple[str, ...]] = {}  # for backends: what Prometheus scrapes, by job
    backup_id: Tag = ""  # for frontends: the static channel backup to keep
    host: str = ""  # where the others reach this member; empty from a leader before 0.6.0


class EncryptedBackup(Struct, frozen=True):
    """An encrypted static channel backup. `id` changes with its channels, `run` with each leader start."""

    id: Tag
    run: Tag
    sealed: bytes


class JoinRequest(Struct, frozen=True):
    secret: str
    role: TokenRole
    name: str
    csr: str
    host: str = ""
    ports: MemberPorts | None = None


class JoinResponse(Struct, frozen=True):
    certificate: str
    roster: Roster
    settings: dict[str, Any] = {}
    seed: str = ""
    warnings: tuple[str, ...] = ()


class MemberSyncRequest(Struct, frozen=True):
    """`trusts`: fingerprints of the CAs in its file. `trouble`: why a standby could not take over now."""

    trusts: Annotated[tuple[str, ...], Meta(max_length=MAX_AUTHORITIES)] = ()
    ports: MemberPorts | None = None
    trouble: str = ""
    probe: bool = False  # sent by `doctor`, so it is no sign of life of the member
    warning: str = ""  # failures on its host: firewall, HAProxy, storing the backup
    backup_id: Tag = ""  # the leader's static channel backup, if it has that
    version: Annotated[str, Meta(max_length=64)] = ""  # the release that it runs, from 0.4.0 on
    tower_key: Annotated[str, Meta(pattern=r"^(0[23][0-9a-f]{64})?\Z")] = ""  # of a tower's own port
    disks: Annotated[tuple[DiskSpace, ...], Meta(max_length=MAX_DISKS)] = ()  # that of its files


class MoveRequest(Struct, frozen=True):
    """A frontend is now at the address that it calls from. `host`, if given, must be that."""

    host: str = ""


class RenewRequest(Struct, frozen=True):
    csr: str


class RenewResponse(Struct, frozen=True):
    certificate: str


class OnionAddressRequest(Struct, frozen=True):
    address: str = ""
    announce: bool = True
