"""API schema: the cluster's frontends, backends, members and certificates."""

from collections.abc import Sequence
from typing import Literal, TypedDict

from node.schema.call import Permission, call

TokenRole = Literal["frontend", "standby", "tor", "balancer", "tower"]


class BitcoindInfo(TypedDict):
    """One of several bitcoinds."""

    url: str
    zmq: str
    standing: str
    why: str | None
    block_height: int | None
    in_use: bool


class FrontendInfo(TypedDict):
    """A frontend that is connected to the backend."""

    id: str
    version: str
    sessions: int
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int
    delay_ms: float
    graph_sequence: int


class FrontendDetails(FrontendInfo):
    """A frontend with the state of its link. `state` is serving, syncing, draining or drained."""

    state: str
    protocol: int
    capabilities: list[str]
    queue_bytes: int
    silent_s: float
    graph_behind: int
    graph_age_s: float


class AbsentFrontend(TypedDict):
    """A frontend whose link is down, and the count of sessions that are held for it."""

    id: str
    held: int


class LeaderInfo(TypedDict):
    """The backend that leads."""

    node_id: str
    version: str
    network: str
    epoch: int
    block_height: int
    chain_failure: str | None
    chain_trouble: str | None
    bitcoinds: list[BitcoindInfo]
    channels: int
    graph_sequence: int


class ClusterInfo(TypedDict):
    """The leading backend and its frontends."""

    backend: LeaderInfo
    frontends: list[FrontendDetails]
    away: list[AbsentFrontend]


class BackendInfo(TypedDict):
    """A backend. `state` is leader, standby or down. `problems`: why it cannot serve, or could not. `objection`: why the node
    would be worse off if this standby led.
    """

    name: str
    state: str
    version: str
    differs: list[str]
    problems: list[str]
    objection: str


class BackendRole(TypedDict):
    """`role` is leader or standby. A standby's `epoch` is 0."""

    role: str
    version: str
    leader: str
    epoch: int


class MemberInfo(TypedDict):
    """A member of the cluster. `listen`, `proxy_listen`, `link`, `join` and `admin` are HOST:PORT, or empty."""

    name: str
    role: str
    host: str
    source: str
    state: str
    version: str
    trouble: str
    warning: str
    has_backup: bool | None
    remove_after_s: int | None
    joined_s: int
    seen_s: int | None
    listen: str
    proxy_listen: str
    link: str
    join: str
    admin: str
    serial: str
    expires_s: int
    renewing: bool


class FormerMember(TypedDict):
    """A member that was removed, or that `departed` by staying away."""

    name: str
    role: str
    removed_s: int
    departed: bool


class TokenInfo(TypedDict):
    """A join token, without its secret."""

    id: str
    role: str
    created_s: int
    expires_s: int
    used_s: int | None
    used_by: str
    used_from: str
    max_members: int | None
    subnet: str
    members: list[str]


class AuthorityInfo(TypedDict):
    """The cluster's CA, and the progress of its rotation."""

    fingerprint: str
    expires_s: int
    rotation: str
    waiting_for: list[str]


class SinglePoint(TypedDict):
    """The only working host of a role: backend, frontend, database, bitcoind, balancer or tor."""

    role: str
    host: str


class TrustedAuthorities(TypedDict):
    """The certificates of the cluster's CAs, in PEM. There are two during a rotation."""

    certificates: str


class MembershipInfo(TypedDict):
    """The cluster's members, tokens and CA."""

    node_id: str
    network: str
    managed: bool
    balancers: list[str]
    service_discovery: bool
    members: list[MemberInfo]
    removed: list[FormerMember]
    tokens: list[TokenInfo]
    authority: AuthorityInfo | None
    database_hosts: list[str]
    single_points: list[SinglePoint]


class NewToken(TypedDict):
    """A join token. `token` is secret."""

    token: str
    role: str
    id: str
    expires_s: int
    max_members: int | None
    subnet: str
    remove_after_s: int | None
    warnings: list[str]


class RevokedToken(TypedDict):
    """A join token that no longer works."""

    id: str
    role: str


class Removal(TypedDict):
    """A member that was removed, and the token by which it had joined."""

    name: str
    role: str
    token_id: str


class Balancers(TypedDict):
    """The addresses and networks whose PROXY headers are trusted."""

    balancers: list[str]


class FirewallPolicy(TypedDict):
    """The policy of the hosts' firewalls."""

    subnet: list[str]
    monitoring: list[str]
    on_join: bool


class Renewal(TypedDict):
    """The members that were told to renew their certificates."""

    members: list[str]


class ClusterCalls:
    """Cluster and members."""

    @call(Permission.READ)
    def cluster(self) -> ClusterInfo:
        """Return the state, load and version of the backend and each frontend."""

    @call(Permission.ADMIN)
    def drain(self, *, frontend: str, over_s: float = 60.0) -> FrontendDetails:
        """Stop a frontend from accepting peers, and disconnect its peers gradually over `over_s` seconds."""

    @call(Permission.ADMIN)
    def undrain(self, *, frontend: str) -> FrontendDetails:
        """Let a drained frontend accept peers again."""

    @call(Permission.READ)
    def backends(self) -> list[BackendInfo]:
        """List the leader and the standbys with their releases and fitness, and the keys in which their files differ."""

    @call(Permission.ADMIN)
    def switchover(self, *, to: str = "", force: bool = False) -> BackendRole:
        """Hand over to the standby `to`, or to any, and stand by. One that is less fit than the leader needs `force`.

        Returns at once, with the chosen standby as `leader`.
        """

    @call(Permission.READ)
    def role(self) -> BackendRole:
        """Say whether this backend leads or stands by. A standby answers this call itself."""

    @call(Permission.READ)
    def members(self) -> MembershipInfo:
        """List the members with their addresses, state and certificate expiry, the tokens, and the CA."""

    @call(Permission.ADMIN)
    def token(
        self,
        *,
        role: TokenRole,
        ttl_s: float | None = None,
        confirm_seed: bool = False,
        max_members: int | None = None,
        subnet: str = "",
        remove_after_s: float | None = None,
    ) -> NewToken:
        """Create a join token. A standby's token releases the seed, and needs `confirm_seed`.

        It works once, and only from `subnet` if that is given. With `max_members` and `subnet`, a frontend token is
        reusable. A frontend that stays away for `remove_after_s` leaves the membership: by default after 300 s with a
        reusable token, and otherwise never.
        """

    @call(Permission.ADMIN)
    def revoketoken(self, *, token_id: str) -> RevokedToken:
        """Revoke an unused or reusable join token; members that have joined stay. `token` and `members` give its id."""

    @call(Permission.ADMIN)
    def remove(self, *, name: str) -> Removal:
        """Remove a member: revoke its certificates and end its link, at once and for every later leader."""

    @call(Permission.ADMIN)
    def balancers(self, *, add: Sequence[str] = (), remove: Sequence[str] = ()) -> Balancers:
        """Change or list the addresses and networks whose PROXY headers joined frontends trust."""

    @call(Permission.ADMIN)
    def firewall(
        self,
        *,
        subnet: Sequence[str] | None = None,
        monitoring: Sequence[str] | None = None,
        on_join: bool | None = None,
    ) -> FirewallPolicy:
        """Change or show the policy of the hosts' firewalls. What is left out stays.

        `subnet`: who may reach the join port besides members; if empty, anybody. `monitoring`: who may reach the admin
        ports. `on_join`: whether `lnnode join` enables the firewall of a new host.
        """

    @call(Permission.ADMIN)
    def renew(self, *, name: str = "") -> Renewal:
        """Have one member, or all, replace key and certificate now. `members` shows the progress."""

    @call(Permission.ADMIN)
    def rotate_ca(self) -> AuthorityInfo:
        """Begin to replace the CA and every certificate, unless that is under way. `members` shows the progress."""

    @call(Permission.READ)
    def authorities(self) -> TrustedAuthorities:
        """Return the CAs to trust; none with an offline CA. A client that asks every 2 s misses no rotation."""
