"""Validates a scenario beyond its types: names that must exist, and values that must be consistent."""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from itertools import chain, islice, pairwise
from math import ceil
from pathlib import Path
from typing import Any, assert_never

import msgspec

from lnsim.chain.fee_market import MAX_BLOCKS
from lnsim.scenario import workloads as wl
from lnsim.scenario.clusters import (
    cluster_errors,
    cluster_only,
    clustered,
    other_processes,
)
from lnsim.scenario.expectation import parse
from lnsim.scenario.metrics import FORWARDS, closest, is_metric
from lnsim.scenario.model import (
    DIRECT,
    HOLDING,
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
from lnsim.scenario.network import SHAPES, edges, killable_peers, pairs_of, wallet_kind, wallets
from lnsim.scenario.policies import policy_errors
from lnsim.scenario.running import as_groups, running_errors
from lnsim.scenario.scopes import WARMUP, end_s, name_of
from lnsim.scenario.script import load_script
from lnsim.scenario.values import example
from node.bitcoin.fees import opener_cost_sat
from node.bitcoin.formats import ANCHORS, STATIC_REMOTEKEY
from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.channel.feerates import ANCHOR_FEERATE_PER_KW
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.config.model import BackendConfig, ChannelConfig, FeeConfig
from node.errors import Refused
from node.runtime.diagnosis.clock import MAX_STEP_S
from tor.config import HealthCheckConfig, OnionServiceConfig

# Of all channels. Wallets need up to ten times that, and regtest's subsidy halves every 150 blocks.
MAX_TOTAL_SAT = 70_000_000_000
MAX_COINS_SAT = 10 * MAX_TOTAL_SAT  # of all wallets: the coinbases of the first 140 blocks
MAX_WALLET_SAT = 2_000_000_000
MAX_ERRORS = 10  # per file: fixing these may fix others
MAX_SKIPPED_DAYS = 730  # a world begins in 2023, and the chain takes no block from the real future
MODES = ("cluster", "world")
CHANNEL_TYPES = ("anchors", "static_remotekey", "zero_fee_commitments")
AMOUNTS = ("log", "uniform", "lognormal")
ARRIVALS = ("poisson", "fixed", "interval")
PAIRS = ("uniform", "capacity")
CLOSERS = ("any", wl.HUB, "peer")
STUCK_CLOSERS = ("deadline", wl.HUB, "peer", "race")
DIRECTIONS = ("incoming", "outgoing")
FUNDS = ("wallet", "every_utxo", "psbt")
WALLET_KINDS = ("builtin", "bitcoind")
DISK_FAULTS = ("full", "read_only")
WALLET_FAULTS = ("locked", "unloaded", "missing")
RESTORES = ("static_backup", "database", "snapshot")
MIN_FULL_PER_KW = 500  # of what blocks take where something else is to stay in the mempool
BESIDE_EDGE_CASES = (wl.Kill, wl.Restart, wl.SlowDisk, wl.ReconnectStorm)
ON_THE_DATABASE = (wl.SlowDisk, wl.DatabaseAway, wl.DiskFault, wl.DataLoss)
LINK_FAULTS = ("cut", "clog", "delay")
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
        yield from _one_of("topology.cluster.wallet_kind", kind, WALLET_KINDS)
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
        yield from _ours("opener_limits", spec.of, scenario)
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
    yield from _any_workload(workload, scenario)
    match workload:
        case wl.Payments() | wl.PossiblePayments():
            yield from (
                _payments(workload, scenario)
                if isinstance(workload, wl.Payments)
                else _possible_payments(workload, scenario)
            )
        case wl.Script():
            yield from _payers("payers", workload.payers, scenario)
            try:
                load_script(Path(workload.file))
            except Refused as error:
                yield "file", str(error)
        case wl.Hodl():
            yield from _ends(workload, scenario)
            yield from _ours("payees", workload.payees, scenario, HOLDING)
        case wl.Wallets():
            yield from _wallets(workload, scenario)
        case wl.ConnectionChurn() | wl.SyncStorm():
            yield from _group(workload.group, scenario, light=True)
        case wl.ReconnectStorm():  # connections of whole nodes can be cut as well
            yield from _group(workload.group, scenario, light=None)
        case wl.GossipStorm() | wl.OnionFlood():
            yield from _flood(workload, scenario)
        case wl.ChannelChurn() | wl.Growth() | wl.SkipTime():
            yield from _recurring(workload, scenario)
        case wl.PeerHabit() | wl.EdgeCases():
            yield from _provoking(workload, scenario)
        case wl.Rude():
            yield from _ways(workload.ways, wl.Rude().ways)
        case wl.Kill() | wl.Restart() | wl.Pause():
            yield from _process(workload.what, _exposed(workload, scenario))
        case wl.LinkFault():
            yield from _link(workload, scenario)
        case (
            wl.Partition() | wl.HostLoss() | wl.DiskHang() | wl.DatabaseFailover() | wl.InterruptedPayments()
        ):
            yield from _cluster_fault(workload, scenario)
        case wl.TorRestart() | wl.TorKill() | wl.TorControlCut() | wl.TorCircuits():
            if scenario.topology.cluster.tor is None:
                yield "run", "there is no tor; topology.cluster.tor: {} makes an onion service"
        case wl.ForceClose() | wl.Cheat() | wl.Withhold() | wl.Contest() | wl.StuckHtlcs():
            yield from _by_force(workload, scenario)
        case (
            wl.RpcErrors()
            | wl.BitcoindRestart()
            | wl.WalletFault()
            | wl.DataLoss()
            | wl.DatabaseAway()
            | wl.DiskFault()
            | wl.ClockJump()
        ):
            yield from _host_fault(workload, scenario)
        case wl.InvalidHtlcs() | wl.PeerOffline() | wl.Withdraw():
            yield from _of_peers(workload, scenario)
        case wl.FeeMarket() | wl.Deposit() | wl.Open() | wl.MigrateWallet() | wl.Splice() | wl.DualOpen():
            yield from _on_chain(workload, scenario)
        case wl.RollingRestart() | wl.SlowDisk() | wl.Mine() | wl.Reorg() | wl.FeeSpike() | wl.BlockStall():
            pass
        case _:
            assert_never(workload)


def _any_workload(workload: wl.Workload, scenario: Scenario) -> FieldErrors:
    if workload.start_s >= scenario.duration_s:
        yield "start_s", f"has to be before the end of the scenario at {scenario.duration_s:g} s"
    if isinstance(workload, ON_THE_DATABASE) and scenario.topology.cluster.backend.get("database"):
        yield (
            "run",
            "lnsim cannot disturb a database that it did not start; leave out topology.cluster.backend.database",
        )


def _link(workload: wl.LinkFault, scenario: Scenario) -> FieldErrors:
    yield from _process(workload.what, (wl.ANY_FRONTEND, *frontends(scenario)))
    if workload.how not in LINK_FAULTS:
        yield "how", f"one of {', '.join(LINK_FAULTS)}"


def _cluster_fault(workload: wl.ClusterFault | wl.InterruptedPayments, scenario: Scenario) -> FieldErrors:
    yield from _world_only("run", str(workload.__struct_config__.tag), scenario)
    has_standby = scenario.topology.cluster.standby
    backends = (wl.BACKEND, wl.STANDBY) if has_standby else (wl.BACKEND,)
    fronts = (wl.ANY_FRONTEND, *frontends(scenario))
    match workload:
        case wl.Partition():
            yield from _partition(workload, (*backends, wl.ALL_BACKENDS), (*fronts, wl.ALL_FRONTENDS))
        case wl.HostLoss():
            yield from _process(workload.what, (*backends, *fronts))
        case wl.DiskHang():
            yield from _process(workload.what, backends)
        case wl.DatabaseFailover() if not has_standby:
            yield "run", "SQLite has no replica; set topology.cluster.standby: true"
        case wl.InterruptedPayments():
            yield from _group(workload.group, scenario, light=False)
            yield from _simulated("group", (workload.group,), scenario)
            for how in workload.interruptions or ("",):
                yield from _one_of("interruptions", how, wl.InterruptedPayments(group="").interruptions)
            group = scenario.topology.peers[workload.group]
            if group.count < 2 or not (group.channels and group.channels.each):
                yield "group", f'"{workload.group}" needs two peers or more, with channels to the hub'
            if not all(each is workload or isinstance(each, wl.SlowDisk) for each in scenario.workloads):
                yield "run", "interrupted_payments counts messages; leave out all workloads but slow_disk"


def _partition(workload: wl.Partition, backends: tuple[str, ...], fronts: tuple[str, ...]) -> FieldErrors:
    servers = (wl.DATABASE, wl.BITCOIND) if wl.STANDBY in backends else (wl.BITCOIND,)
    roles = set(workload.between)
    for role in workload.between:
        yield from _one_of("between", role, (*backends, *fronts, *servers, wl.PEERS))
    yield from _one_of("how", workload.how, ("drop", "reject", "reset", "throttle"))
    if not any(
        roles & {*ones} and roles & {*others}
        for ones, others in ((backends, fronts + servers), (fronts, (wl.PEERS,)))
    ):
        yield (
            "between",
            f"{' and '.join(workload.between)} have no connection; name a backend and a frontend or a server, or a frontend and peers",
        )
    if roles & {*servers} and (workload.one_way or workload.how not in ("drop", "reject")):
        yield "how", "a server's connections are simulated call by call; use drop or reject, without one_way"
    if workload.one_way and workload.how == "reject":
        yield "one_way", "both ends see a reject; use drop or reset"
    if (workload.how == "throttle") != (workload.bytes_per_s is not None):
        yield "bytes_per_s", "goes with how: throttle; set both or neither"


def _recurring(workload: wl.ChannelChurn | wl.Growth | wl.SkipTime, scenario: Scenario) -> FieldErrors:
    if isinstance(workload, wl.SkipTime):
        yield from _world_only("run", "skip_time", scenario)
        skips = ceil((scenario.duration_s - workload.start_s) / (workload.every_s or scenario.duration_s))
        if (days := skips * workload.by_s / 86_400) > MAX_SKIPPED_DAYS:
            yield "by_s", f"skips {days:,.0f} days in all; skip at most {MAX_SKIPPED_DAYS}"
        return
    yield from _group(workload.group, scenario, light=False)
    if isinstance(workload, wl.ChannelChurn):
        yield from _one_of("arrivals", workload.arrivals, ("poisson", "fixed"))
        return
    if scenario.topology.peers[workload.group].count < 2:
        yield "group", f"{workload.group} has one peer, and a forward needs two; raise its count"
    if sum(isinstance(each, wl.Growth) for each in scenario.workloads) > 1:
        yield "run", "at most one growth in a scenario"


def _flood(workload: wl.GossipStorm | wl.OnionFlood, scenario: Scenario) -> FieldErrors:
    yield from _group(workload.group, scenario, light=True)
    if isinstance(workload, wl.OnionFlood):
        yield from _ways(workload.ways, wl.OnionFlood(group="").ways)
        return
    if scenario.topology.graph is None:
        yield "group", "a storm needs topology.graph: its updates are of that graph's channels"
    if workload.duplicate + workload.invalid > 1:
        yield "invalid", "duplicate and invalid together are at most 1"


def _disk_or_clock(workload: wl.HostFault, scenario: Scenario) -> FieldErrors:
    if not isinstance(workload, wl.DatabaseAway):
        yield from _world_only("run", str(workload.__struct_config__.tag), scenario)
    elif workload.freezes:
        yield from _world_only("freezes", "a database that freezes", scenario)
        if workload.leader_alone:
            yield "freezes", "a database freezes for every backend; leave out leader_alone"
    if isinstance(workload, wl.DiskFault):
        yield from _one_of("how", workload.how, DISK_FAULTS)
    if isinstance(workload, wl.ClockJump) and abs(workload.by_s) <= MAX_STEP_S:
        yield (
            "by_s",
            f"{workload.by_s:g} s is a correction, which the node follows; use more than {MAX_STEP_S:g} either way",
        )


def _host_fault(workload: wl.BitcoindFault | wl.DataLoss | wl.HostFault, scenario: Scenario) -> FieldErrors:
    if isinstance(workload, wl.HostFault):
        yield from _disk_or_clock(workload, scenario)
        return
    yield from _world_only("run", str(workload.__struct_config__.tag), scenario)
    if isinstance(workload, wl.WalletFault):
        yield from _one_of("how", workload.how, WALLET_FAULTS)
        if scenario.topology.cluster.wallet_kind == "builtin":
            yield (
                "run",
                "the built-in wallet cannot be locked or unloaded; set topology.cluster.wallet_kind: bitcoind",
            )
    if isinstance(workload, wl.DataLoss):
        yield from _one_of("restore", workload.restore, RESTORES)
        if workload.restore != "static_backup" and workload.age_s > workload.start_s:
            yield (
                "age_s",
                f"{workload.age_s:g} s would be before the start; at most start_s, {workload.start_s:g}",
            )
        if scenario.topology.cluster.standby:
            yield "run", "data_loss is for a node on SQLite; leave topology.cluster.standby out"
        if sum(isinstance(each, wl.DataLoss) for each in scenario.workloads) > 1:
            yield "run", "at most one data_loss in a scenario"


def _of_peers(workload: wl.InvalidHtlcs | wl.PeerOffline | wl.Withdraw, scenario: Scenario) -> FieldErrors:
    yield from _group(workload.group, scenario, light=False)
    yield from _simulated("group", (workload.group,), scenario)
    if isinstance(workload, wl.InvalidHtlcs):
        yield from _ways(workload.ways, wl.InvalidHtlcs(group="").ways)
    if isinstance(workload, wl.Withdraw) and workload.rbf_less_fee and workload.rbf_feerate_per_kw is None:
        yield "rbf_less_fee", "there is no replacement; set rbf_feerate_per_kw"
    if isinstance(workload, wl.Withdraw) and workload.amount_sat and not workload.subtract_fee:
        yield "subtract_fee", "the fee always comes on top of amount_sat; leave one of the two out"


def _on_chain(
    workload: wl.FeeMarket | wl.Deposit | wl.Open | wl.MigrateWallet | wl.Splice | wl.DualOpen,
    scenario: Scenario,
) -> FieldErrors:
    if isinstance(workload, wl.FeeMarket):
        yield from _fee_market(workload, scenario)
        return
    if isinstance(workload, wl.Splice | wl.DualOpen):
        yield from _negotiated(workload, scenario)
        return
    yield from _world_only("run", str(workload.__struct_config__.tag), scenario)
    if not isinstance(workload, wl.MigrateWallet):
        yield from _group(workload.group, scenario, light=False)
        yield from _simulated("group", (workload.group,), scenario)
    elif wallet_kind(scenario) != "bitcoind":
        yield "run", "the hub has the built-in wallet already; set topology.cluster.wallet_kind: bitcoind"
    if isinstance(workload, wl.Open):
        yield from _one_of("funds", workload.funds, FUNDS)
        if workload.funds == "psbt" and workload.capacity_sat is None:
            yield "capacity_sat", "an external wallet has to be told an amount; name one"


def _negotiated(workload: wl.Splice | wl.DualOpen, scenario: Scenario) -> FieldErrors:
    is_splice = isinstance(workload, wl.Splice)
    yield from _group(workload.group, scenario, light=False)
    yield from _simulated("group", (workload.group,), scenario)
    yield from _one_of("by", workload.by, (*CLOSERS, "both") if is_splice else CLOSERS)
    yield from _one_of("bump_by", workload.bump_by, ("initiator", "other", "any"))
    yield from _one_of("confirms", workload.confirms, ("latest", "replaced", "commitment"))
    yield from _one_of("close_when", workload.close_when, ("pending", "confirmed", "locked"))
    if workload.close is not None:
        yield from _one_of(
            "close", workload.close, (wl.HUB, "peer", "breach") if is_splice else (wl.HUB, "peer")
        )
    elif workload.close_when != "locked":
        yield "close_when", "nobody closes; set close, or leave close_when out"
    if workload.confirms == "replaced" and not workload.bumps:
        yield "confirms", "nothing is replaced; set bumps to 1 or more"
    if workload.confirms == "commitment":
        yield from _world_only("confirms", "commitment", scenario)
        if not is_splice or workload.close not in (wl.HUB, "peer") or workload.close_when != "pending":
            yield "confirms", "commitment needs a splice with close: hub or peer, and close_when: pending"
    for how in workload.interruptions:
        yield from _one_of("interruptions", how, wl.INTERRUPTIONS)
    for message in workload.after:
        yield from _one_of("after", message, wl.SPLICE_MESSAGES if is_splice else wl.OPEN_MESSAGES)
    if "peer" in workload.interruptions:
        yield from _world_only("interruptions", "peer", scenario)
    if not workload.interruptions and (workload.after or workload.after_each_message):
        yield "interruptions", f"name what happens after the message: {', '.join(wl.INTERRUPTIONS)}"
    if workload.after and workload.after_each_message:
        yield "after", "after_each_message takes every message; leave one of the two out"
    if isinstance(workload, wl.Splice):
        yield from _one_of("direction", workload.direction, ("in", "out", "any"))
        if workload.amount_sat[0] > workload.amount_sat[1]:
            yield "amount_sat", "the smaller amount first"


def _fee_market(workload: wl.FeeMarket, scenario: Scenario) -> FieldErrors:
    blocks = [block for block, _ in workload.trace]
    if blocks[:1] != [0] or blocks[-1] > MAX_BLOCKS or any(a >= b for a, b in pairwise(blocks)):
        yield "trace", f"has the blocks {blocks}; begin with 0, and let them rise to at most {MAX_BLOCKS:,}"
    if needs(scenario, wl.FeeSpike):
        yield "run", "fee_market and fee_spike both set the fees; put the spike into the trace"


def _provoking(workload: wl.PeerHabit | wl.EdgeCases, scenario: Scenario) -> FieldErrors:
    yield from _world_only("run", str(workload.__struct_config__.tag), scenario)
    yield from _group(workload.group, scenario, light=False)
    yield from _simulated("group", (workload.group,), scenario)
    if isinstance(workload, wl.EdgeCases):
        yield from _edge_cases(workload, scenario)
    else:
        yield from _one_of("habit", workload.habit, wl.HABITS)
        yield from _one_of("message", workload.message, wl.STALLS)


def _edge_cases(workload: wl.EdgeCases, scenario: Scenario) -> FieldErrors:
    topology = scenario.topology
    group = topology.peers[workload.group]
    if group.count < 2 or not (group.channels and group.channels.each == 1 and group.channels.announce):
        yield "group", f'"{workload.group}" needs two peers or more, each with one announced channel'
    if not workload.areas or not set(workload.areas) <= {*wl.AREAS, *wl.CALM_AREAS}:
        yield "areas", f"a list of {', '.join((*wl.AREAS, *wl.CALM_AREAS))}"
    yield from _calm_areas(workload, scenario)
    others = (each for each in scenario.workloads if each is not workload)
    if topology.chain.block_interval_s or not all(isinstance(each, BESIDE_EDGE_CASES) for each in others):
        tags = ", ".join(str(each.__struct_config__.tag) for each in BESIDE_EDGE_CASES)
        yield (
            "run",
            f"edge_cases counts blocks and sats; leave out block_interval_s, and all workloads but {tags}",
        )
    if {"lsp", "lsp_expiry"} & set(workload.areas):
        clients, lsp = topology.peers.get(workload.clients), topology.cluster.backend.get("lsp", {})
        if clients is None or clients.count < wl.LSP_CLIENTS or not clients.channels or clients.channels.each:
            yield "clients", f"a group of {wl.LSP_CLIENTS} peers with `channels: {{each: 0}}`"
        yield from _simulated("clients", (workload.clients,), scenario)
        if not (lsp.get("lsps1") and lsp.get("lsps2")):
            yield "areas", "the hub has to sell channels; set lsps1 and lsps2 in topology.cluster.backend.lsp"


def _calm_areas(workload: wl.EdgeCases, scenario: Scenario) -> FieldErrors:
    topology, calm = scenario.topology, [area for area in workload.areas if area in wl.CALM_AREAS]
    if calm and (len(scenario.workloads) > 1 or set(workload.areas) & set(wl.AREAS)):
        yield (
            "areas",
            f"{calm[0]} brings its own faults; leave out other workloads, and all areas but {', '.join(wl.CALM_AREAS)}",
        )
    if "tower_server" in calm and not topology.cluster.tower:
        yield "areas", "tower_server needs a tower; set topology.cluster.tower: true"
    if "sweeps" in calm:
        if topology.cluster.backend.get("fees", {}).get("cltv_delta") != MIN_DELTA_BLOCKS:
            yield "areas", f"sweeps needs a topology.cluster.backend.fees.cltv_delta of {MIN_DELTA_BLOCKS}"
        if topology.peers[workload.group].count < wl.SWEEP_PEERS:
            yield "group", f"sweeps needs {wl.SWEEP_PEERS} peers or more"
        if topology.cluster.channels.get("to_self_delay", wl.SWEEP_DELAY_BLOCKS) < wl.SWEEP_DELAY_BLOCKS:
            yield (
                "areas",
                f"sweeps needs a topology.cluster.channels.to_self_delay of {wl.SWEEP_DELAY_BLOCKS} or more",
            )


def _wallets(workload: wl.Wallets, scenario: Scenario) -> FieldErrors:
    yield from _group(workload.group, scenario, light=False)
    yield from _simulated("group", (workload.group,), scenario)
    yield from _payers("payers", workload.payers, scenario)
    channels = getattr(scenario.topology.peers.get(workload.group), "channels", None)
    lsp = scenario.topology.cluster.backend.get("lsp")
    if channels is not None and channels.each == 0 and not (isinstance(lsp, dict) and lsp.get("lsps2")):
        yield "group", "wallets without a channel buy one; set topology.cluster.backend.lsp.lsps2: true"
    if workload.group in workload.payers:
        yield "payers", f"groups other than {workload.group}, whose wallets go offline"
    if workload.amount_msat[0] > workload.amount_msat[1]:
        yield "amount_msat", "the smaller amount first"


def _world_only(field: str, what: str, scenario: Scenario) -> FieldErrors:
    if scenario.modes != ("world",):
        yield field, f"{what} exists in world mode only; write `modes: [world]`"


def _one_of(field: str, value: str, known: tuple[str, ...]) -> FieldErrors:
    if value not in known:
        yield field, f'"{value}" is not one of {", ".join(known)}'


def _exposed(workload: wl.Kill | wl.Restart | wl.Pause, scenario: Scenario) -> tuple[str, ...]:
    """The processes that this fault can target."""
    topology = scenario.topology
    backends = (wl.BACKEND, wl.STANDBY) if topology.cluster.standby else (wl.BACKEND,)
    peers = killable_peers(topology, scenario.modes if isinstance(workload, wl.Kill) else ())
    return (wl.ANY_FRONTEND, *backends, *frontends(scenario), *other_processes(topology), *peers)


def _simulated(field: str, groups: tuple[str, ...], scenario: Scenario) -> FieldErrors:
    """Require simulated peers, for workloads that need code inside the peer's process and not only its API."""
    yield from _ours(field, groups, scenario)
    for name in groups:
        if name in clustered(scenario.topology):
            yield (
                field,
                f"groups without `frontends`; {name} are clusters, which do only what their API offers",
            )


def _stages(workload: wl.Payments, scenario: Scenario) -> FieldErrors:
    if workload.users is not None:
        yield "users", "stages set a rate; leave users out"
    if workload.duration_s is not None or workload.ramp_s:
        yield "stages", "stages set the duration and the ramp; leave duration_s and ramp_s out"
    if (until_s := end_s(workload, scenario)) > scenario.duration_s:
        yield "stages", f"they end at {until_s:g} s, and the scenario at {scenario.duration_s:g} s"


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


def _ours(
    field: str, groups: Iterable[str], scenario: Scenario, able: AbstractSet[str] = frozenset({OURS})
) -> FieldErrors:
    """Require groups whose implementation is in `able`; by default only ours."""
    for name in groups:
        spec = scenario.topology.peers.get(name)
        if spec is not None and spec.implementation not in able:
            yield (
                field,
                f"nodes of ours; {name} runs {spec.implementation}, which does not support this workload",
            )


def _by_force(workload: wl.ByForce, scenario: Scenario) -> FieldErrors:
    yield from _group(workload.group, scenario, light=False)
    if not isinstance(workload, wl.ForceClose):
        yield from _simulated("group", (workload.group,), scenario)
    if any(workload.group in between.of for between in scenario.topology.channels):
        yield "group", "a group that has channels with the hub alone: topology.channels gives it others"
    if isinstance(workload, wl.BreachWhileDown):
        if not scenario.topology.cluster.tower:
            yield "run", "nobody would punish the breach; set topology.cluster.tower: true"
        if workload.every_s is not None:
            yield "every_s", "breach_while_down happens once; leave it out"
    if isinstance(workload, wl.ForceClose) and workload.by not in CLOSERS:
        yield "by", f"one of {', '.join(CLOSERS)}"
    if isinstance(workload, wl.StuckHtlcs):
        yield from _one_of("direction", workload.direction, DIRECTIONS)
        yield from _one_of("by", workload.by, STUCK_CLOSERS)
        if workload.by == "race":
            yield from _world_only("by", "race", scenario)
        if workload.amount_msat[0] > workload.amount_msat[1]:
            yield "amount_msat", "the smaller amount first"
    if isinstance(workload, wl.Contest):
        yield from _ways(workload.ways, wl.Contest(payers=(), group="").ways)
        if (
            set(workload.ways) & wl.PINS
            and (scenario.topology.chain.min_feerate_per_kw or 0) < MIN_FULL_PER_KW
        ):
            yield (
                "ways",
                f"the next block would confirm the pin; set topology.chain.min_feerate_per_kw: {MIN_FULL_PER_KW}",
            )
    if isinstance(workload, wl.Withhold | wl.Contest):
        yield from _ends(
            wl.Hodl(payers=workload.payers, payees=(workload.group,), amount_msat=workload.amount_msat),
            scenario,
        )


def _ways(ways: tuple[str, ...], known: tuple[str, ...]) -> FieldErrors:
    if not ways or not set(ways) <= set(known):
        yield "ways", f"a list of {', '.join(known)}"


def _payments(workload: wl.Payments, scenario: Scenario) -> FieldErrors:
    yield from _ends(workload, scenario)
    if workload.stages:
        yield from _stages(workload, scenario)
    elif (workload.rate_per_s is None) == (workload.users is None):
        yield "rate_per_s", "either rate_per_s or users"
    yield from _one_of("arrivals", workload.arrivals, ARRIVALS)
    if workload.users is not None and workload.arrivals != "poisson":
        yield (
            "arrivals",
            "users pay as soon as their last payment ends; use rate_per_s, or leave arrivals out",
        )
    if workload.amounts not in AMOUNTS:
        yield "amounts", f"one of {', '.join(AMOUNTS)}"
    yield from _distributions(workload)
    if workload.keysend + workload.multipart > 1:
        yield "multipart", "keysend and multipart together are at most 1: MPP payments need invoices"
    if workload.offers:
        yield from _offers(workload, scenario)
    if workload.prepared and (workload.multipart or wl.HUB in (*workload.payers, *workload.payees)):
        yield "prepared", f"for payments between peers in one part: without {wl.HUB} and multipart"
    if workload.prepared:
        yield from _simulated("prepared", (*workload.payers, *workload.payees), scenario)
    for name in workload.payers if workload.multipart else ():
        spec = scenario.topology.peers.get(name)
        if spec is not None and spec.channels is not None and spec.channels.each < 2:
            yield "multipart", f"payers with two channels or more; topology.peers.{name}.channels.each is 1"


def _distributions(workload: wl.Payments) -> FieldErrors:
    yield from _one_of("pairs", workload.pairs, PAIRS)
    if workload.arrivals == "interval" and (workload.stages or workload.ramp_s):
        yield "arrivals", "interval is for one constant rate; use fixed with stages or ramp_s"
    for field in ("jitter", "wait_first"):
        if getattr(workload, field) and workload.arrivals != "interval":
            yield field, "needs arrivals: interval"
    if workload.amounts == "lognormal" and workload.pairs != "capacity":
        yield "amounts", "lognormal takes its spread from the nodes' capacities; add pairs: capacity"
    if workload.amounts == "lognormal" and len(set(workload.amount_msat)) > 1:
        yield "amount_msat", "lognormal takes one amount, its mean, such as 3800 sat"


def _offers(workload: wl.Payments, scenario: Scenario) -> FieldErrors:
    if round(total := workload.keysend + workload.multipart + workload.offers, 9) > 1:
        yield "offers", f"keysend, multipart and offers are {total:g} together, and at most 1; set keysend: 0"
    if workload.prepared:
        yield "offers", "prepared payments fetch no invoices; leave one of the two out"
    yield from _ours("offers", (*workload.payers, *workload.payees), scenario)


def _possible_payments(workload: wl.PossiblePayments, scenario: Scenario) -> FieldErrors:
    yield from _ends(workload, scenario)
    yield from _ours(
        "run", tuple(name for name, spec in scenario.topology.peers.items() if spec.channels), scenario
    )
    if len(scenario.workloads) > 1:
        yield "run", "possible_payments needs a quiet network; leave out the other workloads"


def _ends(workload: wl.Payments | wl.Hodl | wl.PossiblePayments, scenario: Scenario) -> FieldErrors:
    """Who pays whom: two different nodes must be among them."""
    yield from _payers("payers", workload.payers, scenario)
    yield from _payers("payees", workload.payees, scenario)
    if not isinstance(workload, wl.PossiblePayments) and workload.amount_msat[0] > workload.amount_msat[1]:
        yield "amount_msat", "the smaller amount first"
    known = {*workload.payers, *workload.payees} & {wl.HUB, *scenario.topology.peers}
    if sum(1 if name == wl.HUB else scenario.topology.peers[name].count for name in known) < 2:
        yield "payees", "somebody other than the payer"


def _payers(field: str, names: tuple[str, ...], scenario: Scenario) -> FieldErrors:
    """Require the hub or groups with channels, which can pay and be paid."""
    if not names:
        yield field, f"a list of groups with channels, or {wl.HUB}"
    for name in names:
        if name != wl.HUB:
            yield from ((field, error_text) for _, error_text in _group(name, scenario, light=False))


def _group(name: str, scenario: Scenario, *, light: bool | None) -> FieldErrors:
    peers: dict[str, PeersSpec] = scenario.topology.peers
    fitting = [each for each, spec in peers.items() if light is None or (spec.channels is None) == light]
    if name not in fitting:
        kind = {True: "without channels", False: "with channels", None: "of peers"}[light]
        there = f"are {', '.join(fitting)}" if fitting else "is none"
        yield "group", f'"{name}" is not a group {kind}; there {there}'


def _process(what: str, known: Iterable[str]) -> FieldErrors:
    if what not in known:
        yield "what", f'"{what}" is not a process of this scenario; use one of {", ".join(known)}'


def frontends(scenario: Scenario) -> tuple[str, ...]:
    """Names of the frontends: f1, f2 ..."""
    return tuple(f"f{number + 1}" for number in range(scenario.topology.cluster.frontends))


def needs(scenario: Scenario, kind: type[Any]) -> bool:
    """Whether a workload of this kind is in it."""
    return any(isinstance(workload, kind) for workload in scenario.workloads)
