"""Validates a scenario beyond its types: names that must exist, and values that must be consistent."""

from collections.abc import Set as AbstractSet
from itertools import chain, islice
from typing import Any

import msgspec

from lnsim.scenario import rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.clusters import (
    cluster_errors,
    cluster_only,
)
from lnsim.scenario.expectation import parse
from lnsim.scenario.metrics import FORWARDS, closest, is_metric
from lnsim.scenario.model import (
    DIRECT,
    IMPLEMENTATIONS,
    MAX_PEERS_WITH_CHANNELS,
    ONION,
    OURS,
    BetweenSpec,
    ChannelsSpec,
    FieldErrors,
    Limits,
    PeersSpec,
    Scenario,
    Topology,
)
from lnsim.scenario.network import SHAPES, edges, pairs_of, wallets
from lnsim.scenario.policies import policy_errors
from lnsim.scenario.running import as_groups, running_errors
from lnsim.scenario.scopes import WARMUP, name_of
from lnsim.scenario.values import example
from node.bitcoin.fees import opener_cost_sat
from node.bitcoin.formats import ANCHORS, STATIC_REMOTEKEY
from node.channel.feerates import ANCHOR_FEERATE_PER_KW
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.config.model import BackendConfig, ChannelConfig, FeeConfig
from node.errors import Refused
from tor.config import HealthCheckConfig, OnionServiceConfig

# Of all channels. Wallets need up to ten times that, and regtest's subsidy halves every 150 blocks.
MAX_TOTAL_SAT = 70_000_000_000
MAX_COINS_SAT = 10 * MAX_TOTAL_SAT  # of all wallets: the coinbases of the first 140 blocks
MAX_WALLET_SAT = 2_000_000_000
MAX_ERRORS = 10  # per file: fixing these may fix others
MODES = ("cluster", "world")
CHANNEL_TYPES = ("anchors", "static_remotekey", "zero_fee_commitments")
WALLET_KINDS = ("builtin", "bitcoind")
MIN_FULL_PER_KW = 500  # of what blocks take where something else is to stay in the mempool
ON_THE_DATABASE = (wl.SlowDisk, wl.DatabaseAway, wl.DiskFault, wl.DataLoss)
MAX_BETWEEN = 2_000  # channels between peers: a mesh of some dozens, or a long ring
SET_BY_THE_RUN = frozenset(
    ("data_dir", "link", "api", "bitcoind", "network", "channels", "log")
)  # that the run itself sets
OURS_OF_TOR = frozenset(
    ("mode", "directory", "key_file", "port", "address_file", "keep", "export_circuit_id", "single_hop_mode")
)


def check(scenario: Scenario) -> None:
    """Raises Refused with field paths: the topology's first error, or else one per workload and expectation."""
    for path, error_text in running_errors(scenario) if scenario.topology.nodes else _topology(scenario):
        raise Refused(f"{path}: {error_text}")
    check_workloads(scenario)


def check_workloads(scenario: Scenario) -> None:
    """As `check`, for a topology that is known to be valid."""
    if lines := [f"{path}: {error_text}" for path, error_text in _lines(scenario)]:
        raise Refused("\n".join(lines[:MAX_ERRORS]))


def _lines(scenario: Scenario) -> FieldErrors:
    """Only a workload's first error is reported, since it may make other fields look wrong too."""
    grouped = as_groups(scenario)
    names = {WARMUP.rstrip(".")} if scenario.warmup_s else set[str]()
    if scenario.warmup_s >= scenario.duration_s:
        yield "warmup_s", f"{scenario.warmup_s:g} s leaves nothing to measure; use less than duration_s"
    for number, workload in enumerate(scenario.workloads):
        for field, error_text in islice(chain(_workload(workload, grouped), _names(workload, names)), 1):
            yield f"workloads[{number}].{field}", error_text
    for number, line in enumerate(scenario.expect):
        if error_text := _expectation(line, scenario):
            yield f"expect[{number}]", error_text


def _expectation(line: str, scenario: Scenario) -> str:
    try:
        wanted = parse(line)
    except Refused as error:
        return str(error)
    metric, window = wanted.metric, wanted.window
    if window is not None and not window.from_s < window.until_s <= scenario.duration_s:
        return f"between: two moments in order, within the scenario's {scenario.duration_s:g} s"
    if window is not None and metric.startswith(FORWARDS):
        return f"between: {metric} is counted for the whole run only; leave it out"
    if is_metric(metric, scenario):
        return wanted.misfit()
    meant = closest(metric, scenario)
    return f"no run measures {metric}; " + (
        f"is it {meant}?" if meant else "`lnsim run FILE --json` prints all that it measured"
    )


def _topology(scenario: Scenario) -> FieldErrors:
    topology = scenario.topology
    if not scenario.modes or not set(scenario.modes) <= set(MODES):
        yield "modes", f"a list of {' and '.join(MODES)}"
    for number, between in enumerate(topology.channels):
        for field, error_text in _between(between, scenario):
            yield f"topology.channels[{number}].{field}", error_text
    for name, spec in topology.peers.items():
        path = f"topology.peers.{name}"
        if not name.isidentifier() or name in (wl.HUB, wl.BACKEND, wl.ANY_FRONTEND, *frontends(scenario)):
            yield path, "use letters, digits and _, and not the name of a process"
        if spec.channels is not None and spec.channels.type not in CHANNEL_TYPES:
            yield f"{path}.channels.type", f"one of {', '.join(CHANNEL_TYPES)}"
        if spec.through not in (DIRECT, ONION):
            yield f"{path}.through", f"one of {DIRECT}, {ONION}"
        if spec.through == ONION and topology.cluster.tor is None:
            yield f"{path}.through", "there is no onion service; topology.cluster.tor: {} makes one"
        if spec.channels is not None and spec.count > MAX_PEERS_WITH_CHANNELS:
            yield (
                f"{path}.count",
                f"at most {MAX_PEERS_WITH_CHANNELS} for peers with channels: each is a full node",
            )
        if spec.implementation != OURS:
            yield from _neighbour(path, spec, scenario)
        yield from _peer_settings(path, spec)
    yield from cluster_errors(scenario)
    yield from _balances(scenario)
    yield from supply_errors(topology)
    yield from policy_errors(topology)
    if topology.graph is not None and bool(topology.graph.file) == bool(topology.graph.channels):
        yield "topology.graph", "either channels (to generate) or file"
    if topology.chain.bitcoind:
        yield from _bitcoind(scenario)
    cluster = topology.cluster
    yield from _wallet(scenario)
    if cluster.tower:
        yield from _world_only("topology.cluster.tower", "a tower", scenario)
    if cluster.bitcoinds > 1:
        yield from _world_only("topology.cluster.bitcoinds", "a second bitcoind", scenario)
    yield from _settings("topology.cluster.channels", cluster.channels, ChannelConfig)
    yield from _settings("topology.cluster.backend", cluster.backend, BackendConfig, SET_BY_THE_RUN)
    if cluster.tor is not None:
        yield from cluster_only(scenario, "topology.cluster.tor is set", "has no Tor")
        yield from _settings(
            "topology.cluster.tor.service", cluster.tor.service, OnionServiceConfig, OURS_OF_TOR
        )
        yield from _settings("topology.cluster.tor.check", cluster.tor.check, HealthCheckConfig)


def supply_errors(topology: Topology) -> FieldErrors:
    """A regtest chain has only so many coins."""
    groups = topology.peers.values()
    star_sat = sum(it.count * it.channels.each * it.channels.capacity_sat for it in groups if it.channels)
    between_sat = sum(edge.spec.capacity_sat for edge in edges(topology))
    if star_sat + between_sat > MAX_TOTAL_SAT:
        yield "topology.peers", f"at most {MAX_TOTAL_SAT:,} sat in all channels: a regtest chain has no more"
    needed_sat = sum(coins * sat for coins, sat in wallets(topology).values())
    if needed_sat > MAX_COINS_SAT:
        too_much = f"the openers' wallets need {needed_sat:,} sat, and a regtest chain has {MAX_COINS_SAT:,}"
        yield "topology.channels", f"{too_much}; use fewer or smaller channels"


def _balances(scenario: Scenario) -> FieldErrors:
    """The opener of a channel pays its first commitment's fee out of what it keeps."""
    topology = scenario.topology
    specs: dict[str, ChannelsSpec | BetweenSpec] = {
        f"topology.peers.{name}.channels": spec.channels
        for name, spec in topology.peers.items()
        if spec.channels is not None and spec.channels.each and spec.implementation == OURS
    }
    specs |= {f"topology.channels[{number}]": spec for number, spec in enumerate(topology.channels)}
    estimate_per_kw = max(MIN_FEERATE_PER_KW, 2 * (topology.chain.min_feerate_per_kw or 0))
    for path, spec in specs.items():
        if spec.type == "anchors":
            cost_sat = opener_cost_sat(ANCHORS, min(estimate_per_kw, ANCHOR_FEERATE_PER_KW), 0)
        else:
            cost_sat = (
                opener_cost_sat(STATIC_REMOTEKEY, estimate_per_kw, 0)
                if spec.type == "static_remotekey"
                else 0
            )
        if (kept_sat := spec.capacity_sat * (1 - spec.balance)) < cost_sat:
            short = f"{spec.balance:g} leaves the opener {kept_sat:,.0f} sat, and the commitment fee is {cost_sat:,} sat"
            yield f"{path}.balance", f"{short}; lower balance or raise capacity_sat"


def _peer_settings(path: str, spec: PeersSpec) -> FieldErrors:
    if spec.latency_s and (spec.implementation != OURS or spec.frontends):
        yield f"{path}.latency_s", f"only for peers that run {OURS} without frontends; leave it out"
    for field, settings, kind in (
        ("channel_config", spec.channel_config, ChannelConfig),
        ("fees", spec.fees, FeeConfig),
    ):
        if settings and (spec.channels is None or spec.implementation != OURS):
            yield f"{path}.{field}", f"only for peers with channels that run {OURS}; leave it out"
        yield from _settings(f"{path}.{field}", settings, kind)


def _wallet(scenario: Scenario) -> FieldErrors:
    if (kind := scenario.topology.cluster.wallet_kind) is not None:
        yield from rules.one_of("topology.cluster.wallet_kind", kind, WALLET_KINDS)
    wallet = scenario.topology.cluster.wallet
    if wallet is None:
        return
    total_sat = wallet.utxos * wallet.utxo_sat
    funded_sat = sum(edge.spec.capacity_sat for edge in edges(scenario.topology) if edge.opener == wl.HUB)
    if not funded_sat < total_sat <= MAX_WALLET_SAT:
        limits = f"more than the {funded_sat:,} sat that {wl.HUB} funds, and at most {MAX_WALLET_SAT:,}"
        yield "topology.cluster.wallet", f"holds {total_sat:,} sat; it needs {limits}"


def _neighbour(path: str, spec: PeersSpec, scenario: Scenario) -> FieldErrors:
    """A group whose nodes are not ours."""
    if spec.implementation not in IMPLEMENTATIONS:
        yield f"{path}.implementation", f"one of {', '.join(IMPLEMENTATIONS)}"
    if spec.channels is None:
        yield f"{path}.channels", "{} for channels with the hub, or name the group in topology.channels"
    if spec.through != DIRECT:
        yield f"{path}.through", "other implementations cannot connect through Tor"
    yield from cluster_only(scenario, f"there is {spec.implementation}", "runs only this implementation")


def _bitcoind(scenario: Scenario) -> FieldErrors:
    """The settings that a real bitcoind does not support."""
    yield from cluster_only(scenario, "topology.chain.bitcoind is set", "has no real bitcoind")
    if scenario.topology.chain.min_feerate_per_kw is not None:
        yield "topology.chain.min_feerate_per_kw", "a real bitcoind fills its blocks by itself"
    for number, workload in enumerate(scenario.workloads):
        if isinstance(workload, wl.FeeSpike | wl.FeeMarket):
            tag = workload.__struct_config__.tag
            yield f"workloads[{number}].run", f"a real bitcoind estimates fees by itself; leave {tag} out"


def _between(spec: BetweenSpec, scenario: Scenario) -> FieldErrors:
    known = (wl.HUB, *scenario.topology.peers)
    if strangers := [name for name in spec.of if name not in known]:
        yield "of", f'"{strangers[0]}" is not a group; use one of {", ".join(known)}'
        return
    if spec.shape not in SHAPES:
        yield "shape", f"one of {', '.join(SHAPES)}"
        return
    if spec.type not in CHANNEL_TYPES:
        yield "type", f"one of {', '.join(CHANNEL_TYPES)}"
    if spec.opener_limits != Limits():
        yield from rules.ours("opener_limits", spec.of, scenario)
    pairs = list(islice(pairs_of(spec, scenario.topology), MAX_BETWEEN + 1))
    if not pairs or any(opener == acceptor for opener, acceptor in pairs):
        yield "of", f"two groups or more for layers, else two nodes; each group once, for {spec.shape}"
    if len(pairs) > MAX_BETWEEN:
        yield "of", f"at most {MAX_BETWEEN:,} channels"


def _settings(
    path: str, settings: dict[str, Any], kind: type[Any], ours: AbstractSet[str] = frozenset()
) -> FieldErrors:
    for key in sorted(ours & set(settings)):
        yield f"{path}.{key}", "is set by the run itself"
    try:
        msgspec.convert(settings, kind)
    except msgspec.ValidationError as error:
        message, where = located(error, path)
        valid = example(settings, kind, where.removeprefix(path).split(".")[1:], where)
        yield where, f"{message}; write for example {valid}" if valid and where != path else message


def located(error: msgspec.ValidationError, within: str = "") -> tuple[str, str]:
    """An error with the path of its field."""
    message, _, where = str(error).partition(" - at `$")
    return message, within + where.rstrip("`")


def _workload(workload: wl.Workload, scenario: Scenario) -> FieldErrors:
    if workload.start_s >= scenario.duration_s:
        yield "start_s", f"has to be before the end of the scenario at {scenario.duration_s:g} s"
    if isinstance(workload, ON_THE_DATABASE) and scenario.topology.cluster.backend.get("database"):
        yield (
            "run",
            "lnsim cannot disturb a database that it did not start; leave out topology.cluster.backend.database",
        )
    able = rules.CAPABILITIES[rules.CLUSTER]
    for need in rules.unmet(workload, able):
        yield from _world_only(need.field, need.what, scenario)
    if scenario.topology.cluster.standby:
        for need in rules.unmet(workload, able - {rules.Capability.HOST_FAULTS}):
            yield from _world_only(need.field, f"{need.what} beside a standby", scenario)
    yield from rules.rules_of(workload).errors(workload, scenario)


def _world_only(field: str, what: str, scenario: Scenario) -> FieldErrors:
    if scenario.modes != ("world",):
        yield field, f"{what} exists in world mode only; write `modes: [world]`"


def _names(workload: wl.Workload, taken: set[str]) -> FieldErrors:
    """Check the names of a workload and its stages, which are the prefixes of metrics."""
    if not isinstance(workload, wl.Payments | wl.Script):
        return
    stages = enumerate(workload.stages if isinstance(workload, wl.Payments) else ())
    others = ((f"stages[{number}].name", stage.name) for number, stage in stages)
    for field, name in (("name", name_of(workload)), *others):
        if name and (name in taken or not name.isidentifier()):
            yield field, "use a unique name of letters, digits and _; metrics begin with it"
        taken.add(name)


def frontends(scenario: Scenario) -> tuple[str, ...]:
    """Names of the frontends: f1, f2 ..."""
    return tuple(f"f{number + 1}" for number in range(scenario.topology.cluster.frontends))


def needs(scenario: Scenario, kind: type[Any]) -> bool:
    """Whether a workload of this kind is in it."""
    return any(isinstance(workload, kind) for workload in scenario.workloads)
