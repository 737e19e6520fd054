"""The configuration files of a backend, a frontend and a standalone node, with defaults and descriptions."""

from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.config.admission import AdmissionConfig
from node.config.allowance import AllowanceConfig
from node.config.backup import ChannelBackupConfig
from node.config.bitcoind import BitcoindConfig as BitcoindConfig  # noqa: PLC0414 - released here
from node.config.cluster import AUTHORITY_FILE, MEMBER_FILE, ClusterConfig
from node.config.dual_funding import DualFundingConfig
from node.config.exposure import ExposureConfig
from node.config.features import FeaturesConfig
from node.config.limits import LimitsConfig
from node.config.lsp import LspConfig
from node.config.peers import BootstrapConfig
from node.config.section import ConfigSection, about
from node.config.stress import StressConfig
from node.config.tor import TorConfig
from node.config.towers import TowersConfig
from node.config.wallet import WalletConfig
from node.config.web import WebConfig
from node.payment.routing_policy import MAX_FEE

Reach = Literal["ipv4", "ipv6", "dns", "onion"]


class LogConfig(ConfigSection, frozen=True):
    level: Annotated[
        str,
        about("Minimum log level: debug, info, warning or error.", pattern="^(debug|info|warning|error)$"),
    ] = "info"
    format: Annotated[
        str, about("Log format: json (one object per line) or text.", pattern="^(json|text)$")
    ] = "json"


class FeeConfig(ConfigSection, frozen=True):
    """The default routing policy; `lnnode fees` overrides it."""

    base_msat: Annotated[int, about("Base fee of a forward.", ge=0, le=MAX_FEE)] = 1_000
    ppm: Annotated[int, about("Proportional fee, in millionths of the amount.", ge=0, le=MAX_FEE)] = 200
    cltv_delta: Annotated[
        int, about("cltv_expiry_delta of a forward, in blocks.", ge=MIN_DELTA_BLOCKS, le=2016)
    ] = 80


NodeIdText = Annotated[str, Meta(pattern="^0[23][0-9a-fA-F]{64}$")]


class ChannelConfig(ConfigSection, frozen=True):
    minimum_depth: Annotated[
        Annotated[int, Meta(ge=1, le=144)] | None,
        about(
            "Confirmations required of a channel that a peer opens; more above 1 BTC. If null: 6, or 3 on "
            "regtest."
        ),
    ] = None
    max_accepted_htlcs: Annotated[
        int, about("Maximum number of HTLCs that a peer may offer on a channel.", ge=1, le=483)
    ] = 30
    max_htlc_value_in_flight_msat: Annotated[
        int, about("Maximum total value of the HTLCs that a peer may offer on a channel.", ge=1)
    ] = 20_000_000_000
    htlc_minimum_msat: Annotated[int, about("Smallest HTLC that is accepted.", ge=0)] = 1
    to_self_delay: Annotated[
        int,
        about(
            "Blocks that a peer must wait for its balance after it force-closes; more above 0.7 BTC.",
            ge=1,
            le=2016,
        ),
    ] = 144
    max_dust_exposure_msat: Annotated[
        int,
        about(
            "Maximum total of trimmed (dust) HTLCs with one peer, which a force close loses to fees. With "
            "`exposure.enforce`, of all its unenforceable HTLCs.",
            ge=0,
        ),
    ] = 50_000_000
    max_pending_per_peer: Annotated[int, about("Maximum pending channels per peer.", ge=1)] = 3
    max_pending: Annotated[
        int, about("Maximum pending channels of all peers that have no open channel.", ge=1)
    ] = 100
    max_peers_without_channels: Annotated[int, about("Maximum connected peers without channels.", ge=1)] = (
        1_000
    )
    feerate_per_kw: Annotated[int, about("Fallback feerate when bitcoind has no estimate.", ge=253)] = 2_500

    dust_limit_sat: Annotated[
        int, about("Our dust limit in new channels: smaller outputs are trimmed.", ge=354, le=1_000)
    ] = 354
    reserve_ppm: Annotated[
        int,
        about(
            "Channel reserve that the peer must keep in new channels, in millionths of the capacity (at least 1,000 sat).",
            ge=0,
            le=100_000,
        ),
    ] = 10_000
    zero_conf_peers: Annotated[
        tuple[NodeIdText, ...],
        about(
            "Node ids of peers whose channels are used before they confirm. Such a peer can take back what it "
            "paid us by double-spending the funding."
        ),
    ] = ()
    max_peer_dust_limit_sat: Annotated[
        int,
        about(
            "Largest dust limit that a peer may have in a new channel. Smaller HTLCs count as dust exposure.",
            ge=546,
            le=10_000,
        ),
    ] = 1_000


class TlsConfig(ConfigSection, frozen=True):
    certificate: Annotated[str, about("Path of this member's certificate, from `lnnode certs`.")] = ""
    key: Annotated[str, about("Path of the certificate's private key (mode 0600).")] = ""
    authority: Annotated[
        str, about("Path of the CA certificate. With a shared certificate, that same file.")
    ] = ""
    revoked: Annotated[
        str, about("Path of the certificate revocation list. It is reloaded when it changes.")
    ] = ""
    clear_on_loopback: Annotated[
        bool,
        about("Allow a TCP link without TLS on loopback. Any local user can then connect as a frontend."),
    ] = False

    @property
    def configured(self) -> bool:
        return bool(self.certificate)


def managed_tls(cluster: ClusterConfig) -> TlsConfig:
    member = str(cluster.path / MEMBER_FILE)
    return TlsConfig(certificate=member, key=member, authority=str(cluster.path / AUTHORITY_FILE))


def _fill_tls(config: "BackendConfig | FrontendConfig") -> None:
    if config.cluster.is_managed and config.tls == TlsConfig():
        msgspec.structs.force_setattr(config, "tls", managed_tls(config.cluster))


Host = Annotated[str, Meta(max_length=300)]


class NodeKeyConfig(ConfigSection, frozen=True):
    """Where a frontend that runs handshakes itself has the node's key from; checked against the backend's."""

    provider: Annotated[
        str, about("Source of the node key: seed, file, env or aws-sm.", pattern="^(seed|file|env|aws-sm)$")
    ] = "file"
    path: Annotated[str, about("For `seed`, the backend's seed file. For `file`, the key in hex.")] = ""
    variable: Annotated[str, about("For `env`, the environment variable that holds the key in hex.")] = (
        "NODE_PRIV_KEY"
    )
    secret: Annotated[str, about("For `aws-sm`, the secret that holds the key in hex.")] = "node-priv-key"  # noqa: S105 - the name of it
    region: Annotated[str, about("For `aws-sm`, the region. If empty, the AWS SDK's default.")] = ""
    endpoint: Annotated[str, about("For `aws-sm`, the service URL. If empty, Amazon's.")] = ""


class BackendConfig(ConfigSection, frozen=True):
    """`lnnode backend`: channels, wallet, database, graph."""

    data_dir: Annotated[str, about("Directory of the seed, the SQLite database and the sockets.")] = (
        "~/.lnnode"
    )
    network: Annotated[
        str,
        about(
            "Bitcoin network: mainnet, testnet (testnet3), testnet4, signet or regtest.",
            pattern="^(mainnet|testnet|testnet4|signet|regtest)$",
        ),
    ] = "regtest"
    alias: Annotated[str, about("Alias in the node_announcement, at most 32 bytes.", max_length=32)] = (
        "lnnode"
    )
    color: Annotated[str, about("Color in the node_announcement, as RRGGBB.", pattern="^[0-9a-fA-F]{6}$")] = (
        "3399ff"
    )
    announce_addresses: Annotated[
        tuple[str, ...], about("Public HOST:PORT addresses at which peers reach the frontends.")
    ] = ()
    database: Annotated[
        str,
        about(
            "PostgreSQL URL, postgresql://USER@HOST/NAME. If empty, SQLite in DATA_DIR. Changing it does "
            "not migrate data."
        ),
    ] = ""
    lease_s: Annotated[
        float,
        about(
            "Length of the leader's lease on PostgreSQL. A standby takes over when it expires, or after 18% of it if the leader is silent.",
            ge=0.5,
        ),
    ] = 10.0
    link: Annotated[str, about("Address on which frontends connect. If empty, DATA_DIR/link.sock.")] = ""
    link_group_access: Annotated[
        bool,
        about("Let the group of a Unix `link` socket connect, so that frontends can run as another user."),
    ] = False
    api: Annotated[str, about("Address of the HTTP API. If empty, DATA_DIR/api.sock.")] = ""
    api_password: Annotated[str, about("Password that authorizes every API call. Required on TCP.")] = ""
    api_read_password: Annotated[str, about("Password that authorizes read-only API calls.")] = ""
    api_onion_password: Annotated[
        str,
        about("Password that authorizes only `onion_address`, for lntor on another host."),
    ] = ""
    api_tls: Annotated[bool, about("Serve a TCP API over TLS, with `tls.certificate`.")] = False
    handshakes: Annotated[
        str,
        about(
            "Where the BOLT 8 handshake runs. `backend`: frontends hold no key. `frontend`: they hold the "
            "node key and are trusted to authenticate peers.",
            pattern="^(backend|frontend)$",
        ),
    ] = "backend"
    allowance: AllowanceConfig = AllowanceConfig()
    web: WebConfig = WebConfig()
    admin: Annotated[
        str, about("Address of /healthz, /readyz and /metrics, which have no authentication. If empty, off.")
    ] = ""
    handshakes_per_s: Annotated[int, about("Rate limit on inbound handshakes, over all frontends.", ge=1)] = (
        500
    )
    flush_interval_s: Annotated[float, about("Interval at which gossip is relayed to peers.", gt=0)] = 60.0
    keep_expired_invoices_s: Annotated[
        int, about("Delete unpaid invoices so long after they have expired. 0: keep them.", ge=0)
    ] = 0
    reconnect: Annotated[
        bool, about("Reconnect automatically to peers with channels, and to persistent ones.")
    ] = True
    assume_channels_valid: Annotated[
        bool,
        about(
            "Skip the funding output check of announced channels, for a pruned bitcoind or a simulation. "
            "Anyone can then add fake channels to the graph."
        ),
    ] = False
    bitcoind: BitcoindConfig = BitcoindConfig()
    fees: FeeConfig = FeeConfig()
    channels: ChannelConfig = ChannelConfig()
    channel_backup: ChannelBackupConfig = ChannelBackupConfig()
    limits: LimitsConfig = LimitsConfig()
    tor: TorConfig = TorConfig()
    tls: TlsConfig = TlsConfig()
    log: LogConfig = LogConfig()
    cluster: ClusterConfig = ClusterConfig()
    wallet: WalletConfig = WalletConfig()
    lsp: LspConfig = LspConfig()
    stress: StressConfig = StressConfig()
    features: FeaturesConfig = FeaturesConfig()
    towers: TowersConfig = TowersConfig()
    dual_funding: DualFundingConfig = DualFundingConfig()
    peers: Annotated[
        tuple[str, ...],
        about("Peers to stay connected to, with or without channels, each as NODE_ID@HOST:PORT."),
    ] = ()
    bootstrap: BootstrapConfig = BootstrapConfig()
    programs_need_local_socket: Annotated[
        bool | None,
        about(
            "Refuse changes of `channel_backup.command`, and of this setting, that come over TCP. If null: true, "
            "unless the node's database was created before 0.5.0."
        ),
    ] = None
    file_id: Annotated[
        str,
        about(
            "Written by `lnnode init`, `join`, `recover` and `render`. A file with another id than before is a new "
            "file, not an edit: the lines that it lacks change no setting.",
            max_length=64,
        ),
    ] = ""
    admission: AdmissionConfig = AdmissionConfig()
    exposure: ExposureConfig = ExposureConfig()
    require_replication: Annotated[
        bool,
        about(
            "Commit nothing while PostgreSQL waits for no synchronous replica. The node then stands still."
        ),
    ] = False

    def __post_init__(self) -> None:
        _fill_tls(self)

    @property
    def directory(self) -> Path:
        return Path(self.data_dir).expanduser()

    @property
    def link_address(self) -> str:
        return self.link or f"unix:{self.directory / 'link.sock'}"

    @property
    def api_address(self) -> str:
        return self.api or f"unix:{self.directory / 'api.sock'}"

    @property
    def local_api_address(self) -> str:
        """A Unix socket, also where `api` is TCP."""
        is_unix = self.api_address.startswith("unix:")
        return self.api_address if is_unix else f"unix:{self.directory / 'local.sock'}"


class FrontendConfig(ConfigSection, frozen=True):
    """`lnnode frontend`: connections and gossip, no keys, no state."""

    id: Annotated[
        str,
        about("Name in logs and metrics. If empty, the name in its certificate, or `f` and the process id."),
    ] = ""
    listen: Annotated[str, about("Address on which peers connect. Frontends on one host can share it.")] = (
        "0.0.0.0:9735"
    )
    backend: Annotated[
        str | tuple[str, ...], about("Link address of the backend, or a list that includes its standbys.")
    ] = "unix:~/.lnnode/link.sock"
    max_connections: Annotated[int, about("Maximum peer connections of this frontend.", ge=1)] = 20_000
    backend_away_timeout_s: Annotated[
        float, about("How long peers stay connected while no backend is available.", gt=0)
    ] = 60.0
    reconnect_s: Annotated[float, about("Delay between attempts to reach the backend.", gt=0)] = 0.5
    proxy_listen: Annotated[
        str, about("Extra address for a load balancer, on which every connection starts with a PROXY header.")
    ] = ""
    proxy_on_listen: Annotated[bool, about("Expect PROXY headers from `proxy_from` on `listen` too.")] = False
    proxy_from: Annotated[
        tuple[Host, ...], about("Addresses and networks whose PROXY headers are trusted.")
    ] = ()
    limits_exempt: Annotated[
        tuple[Host, ...],
        about("Addresses and networks exempt from per-address limits, such as a Tor daemon."),
    ] = ("127.0.0.0/8", "::1")
    handshakes: Annotated[
        str,
        about(
            "Where the BOLT 8 handshake runs. `frontend` needs `node_key` and the same setting on the "
            "backend.",
            pattern="^(backend|frontend)$",
        ),
    ] = "backend"
    node_key: NodeKeyConfig = NodeKeyConfig()
    tls: TlsConfig = TlsConfig()
    admin: Annotated[
        str, about("Address of /healthz, /readyz and /metrics, which have no authentication. If empty, off.")
    ] = ""
    drain_s: Annotated[float, about("On SIGTERM, disconnect peers gradually over this time.", ge=0)] = 0.0
    reaches: Annotated[
        tuple[Reach, ...], about("Address types that this frontend can dial: ipv4, ipv6, dns, onion.")
    ] = ("ipv4", "ipv6", "dns", "onion")
    socks: Annotated[
        str, about("HOST:PORT of this host's SOCKS proxy. If empty, the backend's `tor.socks`.")
    ] = ""
    log: LogConfig = LogConfig()
    cluster: ClusterConfig = ClusterConfig()
    own_listen: Annotated[
        str, about("Extra address for peers, which reaches this frontend alone where `listen` is shared.")
    ] = ""

    def __post_init__(self) -> None:
        _fill_tls(self)

    @property
    def backends(self) -> tuple[str, ...]:
        return (self.backend,) if isinstance(self.backend, str) else self.backend


class StandaloneConfig(ConfigSection, frozen=True):
    """`lnnode standalone`: a backend and one frontend in one process."""

    listen: Annotated[str, about("Address on which peers connect.")] = "127.0.0.1:9735"
    backend: BackendConfig = BackendConfig()
