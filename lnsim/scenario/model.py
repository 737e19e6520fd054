"""The model of a scenario file: its topology, its workloads and its expectations."""

from collections.abc import Iterator
from typing import Annotated, Any

from msgspec import Meta, Struct
from msgspec.structs import asdict

from lnsim.scenario import registry

MAX_FRONTENDS = 16  # of one run, on one machine
MAX_PEERS_WITH_CHANNELS = 500  # each is a whole node
MAX_LIGHT_PEERS = 50_000  # of a group; a port has as many numbers for connections
MAX_CAPACITY_SAT = 1_000_000_000  # of a channel: no node of ours takes a larger one
MAX_UTXOS = 200  # of a wallet at the start
MAX_LATENCY_S = 1.0  # one way
MIN_QUOTA_S = 0.001  # of CPU time in a period: the kernel takes no less
MAX_DURATION_S = 24 * 3_600.0

OURS = "ours"  # what a peer with channels runs; the others are `lnsim.peers.foreign`
IMPLEMENTATIONS = (OURS, "lnd", "cln", "eclair", "ldk", "electrum")
MORTAL = frozenset({"lnd"})  # can be killed in a run: tested to resume from its state
HOLDING = frozenset({OURS, "ldk"})  # these support hold invoices
DIRECT, ONION = "direct", "onion"  # how peers get to the node

FieldErrors = Iterator[tuple[str, str]]  # paths of fields, each with what it should be
Count = Annotated[int, Meta(ge=0)]
Positive = Annotated[int, Meta(gt=0)]
Seconds = Annotated[float, Meta(ge=0)]
Share = Annotated[float, Meta(ge=0, le=1)]
Cores = Annotated[float, Meta(ge=0.001, le=1_024)]


class ScenarioSection(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A part of the file: an unknown field is an error, not a setting without effect."""


class TorSpec(ScenarioSection, frozen=True, kw_only=True):
    """An onion service in front of the frontends, in a private Tor network; `lntor` keeps it."""

    service: dict[str, Any] = {}  # tor.config.OnionServiceConfig, by field
    check: dict[str, Any] = {}  # tor.config.HealthCheckConfig, by field


class WalletSpec(ScenarioSection, frozen=True, kw_only=True):
    """The on-chain wallet of the node under test at the start."""

    utxos: Annotated[int, Meta(ge=1, le=MAX_UTXOS)] = 1
    utxo_sat: Annotated[int, Meta(ge=1_000, le=MAX_CAPACITY_SAT)] = 10_000_000  # of each


class HostsSpec(ScenarioSection, frozen=True, kw_only=True):
    """Small hosts for the node's processes: a CPU limit on each, and a delay on the links between them."""

    backend_cores: Cores | None = None  # of each backend, or of a standalone node. None: no limit
    frontend_cores: Cores | None = None  # of each frontend
    # A process that has used its quota waits for the next period, which adds to every latency.
    period_s: Annotated[float, Meta(ge=MIN_QUOTA_S, le=1)] = 0.01
    link_delay_s: Annotated[float, Meta(ge=0, le=MAX_LATENCY_S)] = 0.0  # one way


class ClusterSpec(ScenarioSection, frozen=True, kw_only=True):
    """The node under test: one backend and its frontends."""

    frontends: Annotated[int, Meta(ge=0, le=MAX_FRONTENDS)] = 2  # 0: a standalone node, all in one process
    standby: bool = False  # a second backend, which shares a database with the first and waits for its lease
    max_connections: Positive = 20_000  # of one frontend
    backend: dict[str, Any] = {}  # node.config.model.BackendConfig, by field
    channels: dict[str, int] = {}  # node.config.model.ChannelConfig, by field; simulated peers have it too
    tor: TorSpec | None = None
    wallet: WalletSpec | None = None  # None: a large UTXO for each channel that it funds, and four more
    # builtin or bitcoind. None: builtin, unless the scenario has a `wallet_fault`. Simulated peers have bitcoind's.
    wallet_kind: str | None = None
    bitcoinds: Annotated[int, Meta(ge=1, le=3)] = 1  # all but the first are fallbacks without a wallet
    hosts: HostsSpec = HostsSpec()
    tower: bool = False  # a watchtower, which gets every revoked state


class ChannelsSpec(ScenarioSection, frozen=True, kw_only=True):
    """The channels that each peer of a group has with the node under test."""

    each: Annotated[int, Meta(ge=0, le=20)] = 1  # 0: none before a `channel_churn` opens some
    capacity_sat: Annotated[int, Meta(ge=20_000, le=MAX_CAPACITY_SAT)] = 1_000_000
    balance: Share = 0.5  # of the capacity that the node under test has at the start
    type: str = "anchors"  # or static_remotekey, or zero_fee_commitments
    announce: bool = True


class PeersSpec(ScenarioSection, frozen=True, kw_only=True):
    """A group of simulated peers: whole nodes where it has channels, light ones (BOLT 8, BOLT 1, gossip) where not."""

    count: Annotated[int, Meta(ge=1, le=MAX_LIGHT_PEERS)]
    channels: ChannelsSpec | None = None
    implementation: str = OURS  # one of IMPLEMENTATIONS
    frontends: Annotated[int, Meta(ge=0, le=MAX_FRONTENDS)] = 0  # with any, each peer is a cluster
    through: str = DIRECT  # or onion: to the onion service, each peer on circuits of its own
    ping_interval_s: Annotated[float, Meta(gt=0)] = 20.0  # of light peers
    listens: bool = False  # light peers: asks for gossip from now on (gossip_timestamp_filter)
    connect_per_s: Annotated[float, Meta(gt=0)] = 500.0  # light peers: how fast they come in at the start
    # node.config.model.ChannelConfig, by field: where these peers differ from topology.cluster.channels
    channel_config: dict[str, int] = {}
    fees: dict[str, int] = {}  # node.config.model.FeeConfig, by field: their forwarding fees and CLTV delta
    # added to all that each sends or receives
    latency_s: Annotated[float, Meta(ge=0, le=MAX_LATENCY_S)] = 0.0


class Policy(ScenarioSection, frozen=True, kw_only=True):
    """The routing policy of one direction of a channel. What is left out stays as it was."""

    base_msat: Count | None = None
    ppm: Count | None = None
    cltv_delta: Positive | None = None
    htlc_minimum_msat: Count | None = None
    htlc_maximum_msat: Positive | None = None
    disabled: bool | None = None

    @property
    def given(self) -> dict[str, int]:
        fields = asdict(self).items()
        return {
            name: value for name, value in fields if name in Policy.__struct_fields__ and value is not None
        }


class FeeRule(Policy, frozen=True, kw_only=True):
    """Sets the policy of `at` for payments that leave it: on all its channels, those with `to`, or one `channel`."""

    at: str  # hub, a group, or a node
    to: str = ""  # the same
    channel: str = ""  # its name in metrics


class Limits(ScenarioSection, frozen=True, kw_only=True):
    """What the opener of a channel lets its peer have in flight. What is left out is as the opener is configured."""

    max_accepted_htlcs: Annotated[int, Meta(ge=1, le=483)] | None = None
    max_htlc_value_in_flight_msat: Positive | None = None


class BetweenSpec(ScenarioSection, frozen=True, kw_only=True):
    """Channels beyond those that each peer has with the node under test: a shape over the nodes of some groups."""

    of: tuple[str, ...]  # groups in order, or hub
    shape: str = "layers"  # one of lnsim.scenario.network.SHAPES
    capacity_sat: Annotated[int, Meta(ge=20_000, le=MAX_CAPACITY_SAT)] = 1_000_000
    balance: Share = 0.5  # of the capacity that the later one of the two has at the start
    type: str = "anchors"
    announce: bool = True
    # of a single channel, in metrics and fee rules
    name: Annotated[str, Meta(pattern=r"^[A-Za-z0-9_]{0,40}$")] = ""
    opener_fees: Policy = Policy()
    acceptor_fees: Policy = Policy()
    opener_limits: Limits = Limits()


class GraphSpec(ScenarioSection, frozen=True, kw_only=True):
    """A graph around the node: generated with the shape of the real one, or the messages of a file."""

    channels: Count = 0
    nodes: Count = 0  # 0: as many as the real graph has for so many channels
    file: str = ""


class ChainSpec(ScenarioSection, frozen=True, kw_only=True):
    bitcoind: bool = False  # a real one, in place of the embedded chain
    block_interval_s: Annotated[float, Meta(gt=0)] | None = None  # None: only what workloads mine
    min_feerate_per_kw: Annotated[int, Meta(ge=253)] | None = (
        None  # of what blocks take; estimates are twice that
    )
    # while force closes settle at the end, so many times empty blocks replace those that confirmed a claim
    claim_reorgs: Annotated[int, Meta(ge=0, le=20)] = 0


class NodeSpec(ScenarioSection, frozen=True, kw_only=True):
    """A node that is already running. `lnsim.scenario.running` has the fields of each implementation."""

    implementation: str = ""  # lnd, cln, eclair or lnsim; without one it can only be paid
    id: str = ""  # its public key; of a node without an implementation also its alias
    address: str = ""
    cert: str = ""
    macaroon: str = ""
    ca_cert: str = ""
    client_cert: str = ""
    client_key: str = ""
    username: str = ""
    password: str = ""
    password_file: str = ""


class Topology(ScenarioSection, frozen=True, kw_only=True):
    cluster: ClusterSpec = ClusterSpec()
    peers: dict[str, PeersSpec] = {}
    channels: tuple[BetweenSpec, ...] = ()
    graph: GraphSpec | None = None
    chain: ChainSpec = ChainSpec()
    fees: tuple[FeeRule, ...] = ()  # later ones win
    nodes: dict[str, NodeSpec] = {}  # in place of all the above


class Scenario(ScenarioSection, frozen=True, kw_only=True):
    """One file. `claim` is its first comment, `name` the file's; both are filled in where it is read."""

    duration_s: Annotated[float, Meta(gt=0, le=MAX_DURATION_S)]
    topology: Topology = Topology()
    workloads: "tuple[registry.AnyWorkload, ...]" = ()
    expect: tuple[str, ...] = ()  # lnsim.scenario.expectation
    fail_fast: bool = False  # end as soon as one of them can't hold any more
    modes: tuple[str, ...] = ("cluster", "world")  # in which it makes sense
    seed: int | None = None
    name: str = ""
    claim: str = ""
    warmup_s: Seconds = 0.0  # payments that are due before this count as warmup.payments.* alone
