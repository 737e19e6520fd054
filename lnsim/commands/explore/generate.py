"""Generates a random scenario from a seed: its topology, traffic and faults."""

import random
from collections.abc import Callable, Iterator, Sequence

import msgspec

from lnsim.commands.explore import edge_cases, fundings, markets, quiet_networks, towers
from lnsim.commands.explore.emergencies import (
    BURST_S,
    FAULTS_END_S,
    MANY_UTXOS,
    ONE_UTXO,
    bounded_faults,
    emergency,
    is_emergency,
    rpc_errors,
)
from lnsim.commands.explore.habits import habits
from lnsim.commands.explore.host_faults import host_faults
from lnsim.commands.explore.pairs import with_independent_faults
from lnsim.commands.explore.parallel_channels import NEAR, parallel_channels
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import MIN_FULL_PER_KW, frontends, needs
from lnsim.scenario.clusters import other_processes
from lnsim.scenario.model import (
    BetweenSpec,
    ChainSpec,
    ChannelsSpec,
    ClusterSpec,
    GraphSpec,
    PeersSpec,
    Scenario,
    Topology,
)
from lnsim.scenario.network import ZERO_FEE, at_hub_alone, killable_peers, wallet_kind
from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.config.model import BackendConfig

MAX_FAULTS = 6  # more would only hide one another
FIRST_FAULT_S = 1.0
ALONE_SHARE = 0.35  # of seeds with one kind of fault
SLOW_SHARE = 0.4  # of seeds whose disk is slow throughout
CALM_S = 2.0  # without a new fault at the end
DURATION_S = 12.0
# of seeds with mixed faults: these have force closes, whose blocks double the run time
BY_FORCE_SHARE = 0.4
MAX_BURST = 6  # blocks at once: what an HTLC has left for its claim is more
MAX_BY_FORCE = 2  # or nobody would be left to pay
CLAIM_REORGS = (0, 1, 3)  # of seeds with force closes: most claims confirm after the last fault
HODL_SHARE = 0.4  # of networks with held payments
CHURN_SHARE = 0.3  # of networks whose channels come and go
GRAPH_SHARE = 0.2  # of networks with others around them
GRAPH_CHANNELS = (20, 300)
IDLE, IDLE_PING_S = "idle", 2.0  # idle peers must not notice the faults that a node can hide
BEHIND_SHARE = 0.3  # of seeds that disturb the backend alone: no idle peer may notice
AWAY_SHARE = 0.2  # of seeds whose database is away for a while
STRANGERS_SHARE = 0.25  # of seeds in which peers without channels make work, politely or not
GOSSIP_SHARE = 0.6  # of seeds with others around
DEATHS = (0, 1, 2, 2, 3)  # the same target is killed this often, each time between other messages
CUT_SHARE = 0.4  # of these: connections, else a process
OWN = (*(wl.BACKEND,) * 4, wl.ANY_FRONTEND)  # the backend has the most to lose
PLANNED_SHARE = 0.5  # of these that are of our own: stopped in order, with payments under way
MAX_MORTALS = 2  # peers that may be killed, besides our own processes
FEES_SHARE = 0.4  # of seeds with fees that move all the time
STANDBY_SHARE = 0.25  # of networks whose node has a second backend
LEASE_S = (0.5, 4.0)  # shorter than frontends wait for a silent backend, so that two of them meet
CLUSTERS_SHARE = 0.2  # of networks with another cluster, and somebody who is reached through it
PPMS = (200, 777)  # of the node: a round one hides how fees are rounded
PATIENCE_S = (1.0, 20.0)  # payment timeouts: the shorter ends while parts are in flight
EXPIRY_SHARE = 0.08  # of seeds in which nothing breaks, and blocks race past the expiry of held payments
RACE_BLOCKS, RACE_EVERY_S = 5, 0.25  # in ten seconds more than an HTLC has, in a round trip next to none
EMERGENCY_SHARE = 0.4  # of seeds that are drawn by `lnsim.commands.explore.emergencies`
# By a seed's last digit, so that any ten in a row have edge cases, alone and under faults, a fee market,
# splices under faults, and closes amid splices.
CALM_DIGIT, FAULTY_DIGIT, MARKET_DIGIT = 0, 7, 8
FUNDING_DIGITS = {2: fundings.resizing, 5: fundings.closing}
ZERO_FEE_EVERY, ZERO_FEE_TEN = 5, 2  # one such ten in five has zero-fee channels: 20 to 29, 70 to 79, ...
MARKET_SHARE = 0.14  # of the other seeds: they are drawn by `lnsim.commands.explore.markets` too
ADOPTION_SHARE = 0.11  # of the same: an everyday network whose sessions are held and adopted again and again
DEPOSIT_SHARE = 0.5  # of seeds that restore an older database
MARKET_ALONE_SHARE = 0.5  # of these: no process fails, so that each command comes about
INVALID_SHARE = 0.35  # of everyday networks whose peers also offer invalid HTLCs
BITCOIND_WALLET_SHARE = 0.3  # of seeds; those with a wallet fault have bitcoind's wallet too
BITCOIND_SHARE = 0.3  # of seeds with mixed faults, in which the hub's bitcoind or wallet fails too
FALLBACK_SHARE = 0.3  # of seeds in which the hub has a second bitcoind, and loses the one in use
WITHDRAW_SHARE = 0.25  # of seeds without force closes
OFFERS_SHARE = 0.4  # of everyday networks in which some payments go to offers, over blinded paths
FLOOD_SHARE = 0.2  # of seeds that disturb more than the backend: idle peers send onion messages
WALLETS_SHARE = 0.2  # of everyday networks with wallets that come and go
LSPS2_SHARE = 0.4  # of these: they have no channel until their first payment buys one
WALLETS = "wallets"
QUIET = ("possible_payments", "interrupted_payments")  # these need a network without other faults
OTHER, BEYOND = "other", "beyond"

Draw = random.Random


def scenario_of(seed: int) -> Scenario:
    """What is explored where no file is named: a small network of this seed, in everyday use, an emergency, a fee market, splices or edge cases."""
    draw, of_market = random.Random(f"emergency {seed}"), random.Random(f"{seed} fee markets")
    is_calm, duration_s = seed % 10 == CALM_DIGIT, DURATION_S
    if is_calm or seed % 10 == FAULTY_DIGIT:
        topology, workloads = edge_cases.edge_cases(random.Random(f"edge cases {seed}"), is_calm=is_calm)
        duration_s = edge_cases.CALM_DURATION_S if is_calm else edge_cases.FAULTY_DURATION_S
    elif (kind := FUNDING_DIGITS.get(seed % 10)) is not None:
        (topology, workloads), duration_s = kind(random.Random(f"fundings {seed}")), fundings.DURATION_S
    elif quiet_networks.is_drawn(seed):
        (topology, workloads), duration_s = quiet_networks.quiet_network(seed), quiet_networks.DURATION_S
    elif towers.is_drawn(seed) and seed % 10 != MARKET_DIGIT:
        topology, workloads = towers.breach_while_down(seed)
    elif of_market.random() < MARKET_SHARE or seed % 10 == MARKET_DIGIT:
        (topology, workloads), duration_s = markets.market(of_market), markets.DURATION_S
    elif has_adoptions(seed):
        topology, workloads = _everyday(seed)
    else:
        topology, workloads = emergency(draw) if draw.random() < EMERGENCY_SHARE else _everyday(seed)
    if not is_calm and random.Random(f"wallet kind {seed}").random() < BITCOIND_WALLET_SHARE:
        cluster = msgspec.structs.replace(topology.cluster, wallet_kind="bitcoind")
        topology = msgspec.structs.replace(topology, cluster=cluster)
    if random.Random(f"fallback {seed}").random() < FALLBACK_SHARE:
        topology = msgspec.structs.replace(
            topology, cluster=msgspec.structs.replace(topology.cluster, bitcoinds=2)
        )
    return Scenario(
        name="explore",
        claim="Whatever breaks, no msat is lost.",
        modes=("world",),
        duration_s=duration_s,
        topology=_asymmetric(seed, _with_zero_fee(topology) if is_zero_fee(seed) else topology),
        workloads=(*workloads, *_forgotten_deposit(seed, workloads)),
    )


def has_adoptions(seed: int) -> bool:
    """Whether an everyday network gets only faults that its peers' sessions can outlast."""
    return 0 <= random.Random(f"{seed} fee markets").random() - MARKET_SHARE < ADOPTION_SHARE


def has_calm_areas(scenario: Scenario) -> bool:
    return any(isinstance(w, wl.EdgeCases) and {*w.areas} & {*wl.CALM_AREAS} for w in scenario.workloads)


def is_zero_fee(seed: int) -> bool:
    return seed // 10 % ZERO_FEE_EVERY == ZERO_FEE_TEN


def _with_zero_fee(topology: Topology) -> Topology:
    """The channels of the payers have zero-fee commitments in place of anchors. Other groups share the wallet with them."""
    spec = topology.peers["payers"]
    if spec.channels is None or spec.channels.type != "anchors":
        return topology
    spec = msgspec.structs.replace(spec, channels=msgspec.structs.replace(spec.channels, type=ZERO_FEE))
    return msgspec.structs.replace(topology, peers=topology.peers | {"payers": spec})


def _forgotten_deposit(seed: int, workloads: Sequence[wl.Workload]) -> Iterator[wl.Workload]:
    """To an address that an older database has never handed out, and that is beyond the usual gap limit."""
    for loss in (each for each in workloads if isinstance(each, wl.DataLoss)):
        if loss.restore != "static_backup" and random.Random(f"deposit {seed}").random() < DEPOSIT_SHARE:
            start_s = round(loss.start_s - loss.age_s + 0.01, 2)
            yield wl.Deposit(group="payers", unused_addresses=25, start_s=start_s)


def with_wallet(scenario: Scenario, kind: str) -> Scenario:
    """The hub has this kind of wallet. The built-in one cannot be locked, unloaded or migrated, so those workloads go."""
    cluster = msgspec.structs.replace(scenario.topology.cluster, wallet_kind=kind)
    kept = (
        w
        for w in scenario.workloads
        if not (kind == "builtin" and isinstance(w, wl.WalletFault | wl.MigrateWallet))
    )
    topology = msgspec.structs.replace(scenario.topology, cluster=cluster)
    return msgspec.structs.replace(scenario, topology=topology, workloads=tuple(kept))


def _asymmetric(seed: int, topology: Topology) -> Topology:
    """The hub and its peers differ in each channel parameter that the topology has not set for both."""
    draw = random.Random(f"parameters {seed}")
    cluster, spec = topology.cluster, topology.peers["payers"]
    assert spec.channels is not None
    capacity_msat = 1_000 * spec.channels.capacity_sat
    slots = cluster.channels["max_accepted_htlcs"]
    choices = {
        "to_self_delay": (60, 100, 144),
        "dust_limit_sat": (354, 546, 1_000),
        "reserve_ppm": (0, 10_000, 40_000),
        "htlc_minimum_msat": (1, 500, 1_000),
        "max_accepted_htlcs": (slots, slots + 2),
        "max_htlc_value_in_flight_msat": (capacity_msat * 45 // 100, capacity_msat),
    }
    pairs = {name: draw.sample(values, 2) for name, values in choices.items()}
    hub_delta, peer_delta = draw.sample((MIN_DELTA_BLOCKS, 80, 100), 2)
    own = {name: pair[0] for name, pair in pairs.items()}
    if "to_self_delay" in cluster.channels:
        del own["to_self_delay"]
    fees = cluster.backend.get("fees", {}) | {"cltv_delta": hub_delta}
    cluster = msgspec.structs.replace(
        cluster, channels=cluster.channels | own, backend=cluster.backend | {"fees": fees}
    )
    theirs = {name: pair[1] for name, pair in pairs.items()} | spec.channel_config
    spec = msgspec.structs.replace(spec, channel_config=theirs, fees={"cltv_delta": peer_delta})
    return msgspec.structs.replace(topology, cluster=cluster, peers=topology.peers | {"payers": spec})


def _everyday(seed: int) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """Everybody pays everybody."""
    draw = random.Random(f"network {seed}")
    channels = ChannelsSpec(
        each=draw.randint(1, 3),
        capacity_sat=draw.choice((100_000, 300_000, 2_000_000)),
        type=draw.choice(("anchors", "anchors", "static_remotekey")),
        announce=draw.random() < 0.8,
    )
    idle = PeersSpec(count=draw.randint(2, 6), ping_interval_s=IDLE_PING_S, listens=draw.random() < 0.5)
    peers = {"payers": PeersSpec(count=draw.randint(2, 4), channels=channels), IDLE: idle}
    slots = draw.choice((3, 10, 30))  # few run out
    others, between = _other_cluster(seed, channels)
    if not others:
        others, between = parallel_channels(seed, channels)
    workloads: list[wl.Workload] = [
        _with_offers(seed, _payments(draw, channels, ("payers", wl.HUB, *others)))
    ]
    if draw.random() < HODL_SHARE:
        in_flight = draw.randint(1, 2 * slots)
        hold_s = _seconds(draw, 0.1, 8.0)
        workloads.append(
            wl.Hodl(payers=("payers",), payees=("payers", wl.HUB), in_flight=in_flight, hold_s=hold_s)
        )
    if draw.random() < CHURN_SHARE:
        workloads.append(
            wl.ChannelChurn(
                group="payers", rate_per_s=0.3, open_for_s=_seconds(draw, 0.5, 6.0), interrupted=0.7
            )
        )
    if random.Random(f"invalid {seed}").random() < INVALID_SHARE:
        workloads.append(wl.InvalidHtlcs(group="payers", rate_per_s=2.0))
    # with one confirmation, channels come and go while the faults last
    settings = {"max_accepted_htlcs": slots, "minimum_depth": draw.choice((1, 1, 3))}
    cluster = ClusterSpec(
        frontends=draw.randint(1, 3),
        channels=settings,
        backend={"fees": {"ppm": random.Random(f"ppm {seed}").choice(PPMS)}},
        wallet=random.Random(f"wallet {seed}").choice((None, ONE_UTXO, MANY_UTXOS)),
    )
    topology = Topology(
        cluster=_standby(seed, cluster),
        peers=peers | others,
        channels=between,
        chain=ChainSpec(block_interval_s=3.0),
        graph=_graph(seed),
    )
    return _with_wallets(seed, topology, tuple(workloads))


def _with_offers(seed: int, payments: wl.Payments) -> wl.Payments:
    draw = random.Random(f"offers {seed}")
    if draw.random() >= OFFERS_SHARE:
        return payments
    keysend, offers = payments.keysend / 2, draw.choice((0.3, 0.6))
    return msgspec.structs.replace(payments, keysend=keysend, offers=offers, blinded=draw.choice((0.2, 0.8)))


def _with_wallets(
    seed: int, topology: Topology, workloads: tuple[wl.Workload, ...]
) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """The hub holds their payments for longer than they are away, for less, or not at all."""
    draw = random.Random(f"wallets {seed}")
    if draw.random() >= WALLETS_SHARE:
        return topology, workloads
    channels = ChannelsSpec(capacity_sat=300_000, balance=0.9, announce=False)
    count, lsp = draw.randint(1, 2), {"hold_s": draw.choice((0, 1, 10, 10))}
    amount_msat = (10_000, 5_000_000)
    if random.Random(f"lsps2 {seed}").random() < LSPS2_SHARE:
        channels, lsp, amount_msat = ChannelsSpec(each=0), lsp | {"lsps2": True}, (10_000_000, 20_000_000)
    peers = topology.peers | {WALLETS: PeersSpec(count=count, channels=channels)}
    backend = topology.cluster.backend | {"lsp": lsp}
    cluster = msgspec.structs.replace(topology.cluster, backend=backend)
    coming = wl.Wallets(
        group=WALLETS,
        payers=("payers", wl.HUB),
        online_s=_seconds(draw, 1.0, 6.0),
        offline_s=_seconds(draw, 0.2, 3.0),
        amount_msat=amount_msat,
        timeout_s=draw.choice(PATIENCE_S),
    )
    return msgspec.structs.replace(topology, peers=peers, cluster=cluster), (*workloads, coming)


def _graph(seed: int) -> GraphSpec | None:
    """Drawn apart, so that the networks of a seed stay what they were."""
    draw = random.Random(f"graph {seed}")
    return GraphSpec(channels=draw.randint(*GRAPH_CHANNELS)) if draw.random() < GRAPH_SHARE else None


def _standby(seed: int, cluster: ClusterSpec) -> ClusterSpec:
    draw = random.Random(f"standby {seed}")
    if draw.random() >= STANDBY_SHARE:
        return cluster
    return msgspec.structs.replace(
        cluster, standby=True, backend=cluster.backend | {"lease_s": _seconds(draw, *LEASE_S)}
    )


def _other_cluster(seed: int, channels: ChannelsSpec) -> tuple[dict[str, PeersSpec], tuple[BetweenSpec, ...]]:
    """Both ends of one channel then hold sessions and adopt them, and a payment is forwarded twice."""
    draw = random.Random(f"clusters {seed}")
    if draw.random() >= CLUSTERS_SHARE:
        return {}, ()
    one = PeersSpec(count=1, channels=ChannelsSpec(each=0))
    row = BetweenSpec(of=(wl.HUB, OTHER, BEYOND), capacity_sat=channels.capacity_sat, type=channels.type)
    return {OTHER: msgspec.structs.replace(one, frontends=draw.randint(1, 2)), BEYOND: one}, (row,)


def _payments(draw: Draw, channels: ChannelsSpec, groups: tuple[str, ...]) -> wl.Payments:
    """Unannounced channels are found through the hints of invoices alone."""
    return wl.Payments(
        payers=groups,
        payees=groups,
        rate_per_s=_seconds(draw, 2.0, 15.0),
        amount_msat=(1_000, channels.capacity_sat * 100),
        keysend=0.5 if channels.announce else 0.0,
        multipart=0.1 if channels.each > 1 and not {OTHER, NEAR} & {*groups} else 0.0,
        timeout_s=draw.choice(PATIENCE_S),
    )


def with_faults(scenario: Scenario, seed: int, wallet: str | None = None) -> Scenario:
    """The scenario with faults of this seed beside its own workloads; `wallet` replaces the kind that it names."""
    aimed = with_aimed_faults(scenario, seed, wallet)
    # A reconnection would repair a bad adoption, and while blocks race past expiries any outage rightly closes channels.
    if (has_adoptions(seed) and IDLE in scenario.topology.peers) or any(_expiries(scenario, seed)):
        return aimed
    return with_independent_faults(aimed, seed)


def with_aimed_faults(scenario: Scenario, seed: int, wallet: str | None = None) -> Scenario:
    """Only the faults that are chosen for its situation."""
    is_bounded, is_adopting = is_emergency(scenario.workloads), False
    if wallet is not None:
        scenario = with_wallet(scenario, wallet)
    if any(wl.tag_of(each) in QUIET for each in scenario.workloads) or has_calm_areas(scenario):
        return msgspec.structs.replace(scenario, seed=seed, modes=("world",))
    end_s = max(FIRST_FAULT_S, scenario.duration_s - CALM_S)
    if needs(scenario, wl.EdgeCases):
        drawn = edge_cases.process_faults(random.Random(f"process faults {seed}"), scenario.duration_s)
        faults = [each for each in drawn if seed % 10 != CALM_DIGIT and each.start_s < scenario.duration_s]
    elif needs(scenario, wl.Negotiated):  # they bring their own, which are aimed
        faults = list(_beside_fundings(seed, end_s))
    elif is_bounded:
        faults = [each for each in _bounded(scenario, seed, end_s) if each.start_s < scenario.duration_s]
    elif is_adopting := has_adoptions(seed) and scenario.topology.cluster.frontends > 0:
        faults = list(_adoptions(scenario, seed, end_s))
    else:
        faults = list(_expiries(scenario, seed)) or list(_faults(scenario, seed, end_s))
        faults += [] if any(_expiries(scenario, seed)) else list(habits(scenario, faults, seed))
    if not is_adopting and not any(_expiries(scenario, seed)):
        faults += fundings.beside(scenario, faults, _simulated_groups(scenario), seed)
    if not (is_bounded or needs(scenario, wl.Negotiated) or any(_expiries(scenario, seed))):
        faults += list(host_faults(scenario, faults, seed))
    chain = scenario.topology.chain
    if any(isinstance(fault, wl.Contest) for fault in faults):  # which may leave things for no block to take
        chain = msgspec.structs.replace(chain, min_feerate_per_kw=MIN_FULL_PER_KW)
    if any(isinstance(fault, wl.ByForce) for fault in faults):
        reorgs = random.Random(f"claim reorgs {seed}").choice(CLAIM_REORGS)
        chain = msgspec.structs.replace(chain, claim_reorgs=max(chain.claim_reorgs, reorgs))
    topology = msgspec.structs.replace(scenario.topology, chain=chain)
    faults.sort(key=lambda fault: fault.start_s)
    return msgspec.structs.replace(
        scenario, topology=topology, workloads=(*scenario.workloads, *faults), seed=seed, modes=("world",)
    )


def _beside_fundings(seed: int, end_s: float) -> Iterator[wl.Workload]:
    draw = random.Random(f"beside fundings {seed}")
    if draw.random() < SLOW_SHARE:
        yield wl.SlowDisk(delay_s=_seconds(draw, 0.003, 0.03), for_s=end_s)
    yield from _fee_changes(seed, end_s)


def _bounded(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    draw = random.Random(f"bounded {seed}")
    if not (needs(scenario, wl.FeeMarket) and draw.random() < MARKET_ALONE_SHARE):
        yield from bounded_faults(draw, scenario.workloads)
        yield from _failover(scenario, seed, end_s, is_bounded=True)


def _faults(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    is_alone = random.Random(f"alone {seed}").random() < ALONE_SHARE
    faults = list((_alone if is_alone else _mixed)(scenario, seed, end_s))
    yield from faults
    if not is_alone:
        yield from _failover(scenario, seed, end_s)
        is_builtin = scenario.topology.cluster.wallet_kind == "builtin"
        yield from (
            each for each in _bitcoind(seed, end_s) if not (is_builtin and isinstance(each, wl.WalletFault))
        )
    if not any(isinstance(each, wl.ByForce) for each in (*scenario.workloads, *faults)):
        yield from _withdrawals(scenario, seed, end_s)
    yield from _takeovers(scenario, seed, end_s)
    yield from _elsewhere(scenario, seed, end_s)


def _bitcoind(seed: int, end_s: float) -> Iterator[wl.Workload]:
    draw = random.Random(f"bitcoind {seed}")
    if draw.random() < BITCOIND_SHARE:
        start_s, for_s = round(draw.uniform(FIRST_FAULT_S, end_s), 2), _seconds(draw, 0.5, 8.0)
        ways: list[wl.Workload] = [
            rpc_errors(draw, start_s, for_s),
            wl.BitcoindRestart(start_s=start_s, for_s=for_s),
            wl.WalletFault(how=draw.choice(("locked", "unloaded")), start_s=start_s, for_s=2 * for_s),
        ]
        yield draw.choice(ways)


def _failover(
    scenario: Scenario, seed: int, end_s: float, *, is_bounded: bool = False
) -> Iterator[wl.Workload]:
    """With bitcoind's wallet it is brief in an emergency: the first bitcoind pays for the fee bumps.

    So it is in a fee market, where the fallback's mempool takes what no miner has.
    """
    if scenario.topology.cluster.bitcoinds == 1:
        return
    draw, start_s, for_s = random.Random(f"failover {seed}"), FIRST_FAULT_S, 10.0
    if not is_bounded:
        start_s, for_s = _seconds(draw, start_s, end_s), _seconds(draw, 1.0, for_s)
        yield wl.BitcoindRestart(start_s=start_s, for_s=for_s, freezes=draw.random() < 0.4)
    else:
        for_s = for_s if wallet_kind(scenario) == "builtin" and not needs(scenario, wl.FeeMarket) else 1.0
        yield wl.BitcoindRestart(start_s=_seconds(draw, BURST_S - 0.5, FAULTS_END_S), for_s=for_s)


def _withdrawals(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Down to the anchor reserve, which would not pay for every force close that is drawn."""
    draw, groups = random.Random(f"withdrawals {seed}"), _simulated_groups(scenario)
    if groups and draw.random() < WITHDRAW_SHARE:
        yield wl.Withdraw(
            group=draw.choice(groups),
            start_s=round(draw.uniform(FIRST_FAULT_S, end_s), 2),
            subtract_fee=draw.random() < 0.5,
            feerate_per_kw=draw.choice((None, 15_000)),
        )


def _simulated_groups(scenario: Scenario) -> list[str]:
    """Of peers that are always there to be commanded."""
    away = {each.group for each in scenario.workloads if isinstance(each, wl.Wallets)}
    peers = scenario.topology.peers
    return [name for name in at_hub_alone(scenario.topology) if not (peers[name].frontends or name in away)]


def _expiries(scenario: Scenario, seed: int) -> Iterator[wl.Workload]:
    """What is held goes back in time, and no channel is closed for it. Beside a fault one would be, and rightly."""
    groups = tuple(at_hub_alone(scenario.topology))
    is_calm = all(isinstance(each, wl.Payments | wl.Hodl | wl.InvalidHtlcs) for each in scenario.workloads)
    if groups and is_calm and random.Random(f"expiries {seed}").random() < EXPIRY_SHARE:
        start_s = max(0.0, scenario.duration_s - DURATION_S)
        large_msat = (5_000_000, 10_000_000)  # no node force-closes for a smaller HTLC
        for payees in (*groups, wl.HUB), (wl.HUB,):
            yield wl.Hodl(
                payers=groups,
                payees=payees,
                in_flight=1,
                hold_s=DURATION_S,
                amount_msat=large_msat,
                start_s=start_s,
            )
        yield wl.Mine(blocks=RACE_BLOCKS, every_s=RACE_EVERY_S, start_s=start_s)


def _alone(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """One thing again and again: whatever it leaves undone, no other fault puts right."""
    yield from _deaths(scenario, seed, end_s, _whose(scenario, is_behind=False), (1,))
    yield from _fee_changes(seed, end_s)
    yield from _gossip(scenario, seed)
    yield from _onion_flood(scenario, seed, end_s)


def _adoptions(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Frontends lose the backend briefly. No fault cuts a peer off, since reconnecting repairs a bad adoption."""
    draw = random.Random(f"adoptions {seed}")
    start_s, every_s = (
        round(draw.uniform(FIRST_FAULT_S, max(FIRST_FAULT_S, end_s / 4)), 2),
        _seconds(draw, 2.0, 5.0),
    )
    if kind := draw.choice((wl.Kill, wl.Restart, None)):
        yield kind(what=wl.BACKEND, start_s=start_s, every_s=every_s)
    else:
        for name in frontends(scenario):
            for_s = _seconds(draw, 0.05, 0.5)
            yield wl.LinkFault(what=name, how="cut", start_s=start_s, for_s=for_s, every_s=every_s / 2)
    if draw.random() < SLOW_SHARE:  # so that acks lag behind the messages
        yield wl.SlowDisk(delay_s=_seconds(draw, 0.003, 0.1), for_s=scenario.duration_s)
    yield from _fee_changes(seed, end_s)
    yield from _gossip(scenario, seed)


def _mixed(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    draw = random.Random(f"faults {seed}")
    faults: list[wl.Workload] = []
    is_behind = random.Random(f"behind {seed}").random() < BEHIND_SHARE
    kinds = BEHIND if is_behind else KINDS
    for _ in range(draw.randint(1, MAX_FAULTS)):
        made = draw.choice(kinds)(draw, scenario)
        faults.append(msgspec.structs.replace(made, start_s=round(draw.uniform(FIRST_FAULT_S, end_s), 2)))
    faults += _closes(scenario, seed, end_s)
    with_closes = msgspec.structs.replace(scenario, workloads=(*scenario.workloads, *faults))
    faults += _deaths(scenario, seed, end_s, _whose(with_closes, is_behind=is_behind), DEATHS)
    faults += _outages(seed, end_s)
    faults += _fee_changes(seed, end_s)
    if not is_behind:  # there each session counts
        faults += _strangers(scenario, seed, end_s)
        faults += _gossip(scenario, seed)
        faults += _onion_flood(scenario, seed, end_s)
    if draw.random() < SLOW_SHARE:  # so that a kill can fall between a decision and its commit
        delay_s = _seconds(draw, 0.003, 0.3)
        faults.append(wl.SlowDisk(delay_s=delay_s, for_s=scenario.duration_s))
    yield from faults


def _closes(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Of some seeds: channels that end by force. Drawn apart, so that the other faults of a seed stay what they were."""
    draw = random.Random(f"closes {seed}")
    groups = _simulated_groups(scenario)
    if not groups or draw.random() >= BY_FORCE_SHARE:
        return
    for _ in range(draw.randint(1, MAX_BY_FORCE)):
        made = draw.choice(BY_FORCE)(draw, draw.choice(groups))
        yield msgspec.structs.replace(made, start_s=round(draw.uniform(FIRST_FAULT_S, end_s), 2))


def _takeovers(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Of a leader that lives on: it stands still, or loses its database, for about as long as its lease lasts."""
    cluster = scenario.topology.cluster
    if not cluster.standby:
        return
    draw = random.Random(f"takeovers {seed}")
    for_s = round(msgspec.convert(cluster.backend, BackendConfig).lease_s * draw.uniform(0.6, 2.0), 2)
    start_s, every_s = (
        round(draw.uniform(FIRST_FAULT_S, end_s / 2), 2),
        round(for_s + draw.uniform(2.0, 6.0), 2),
    )
    if draw.random() < 1 / 2:
        yield wl.Pause(what=wl.BACKEND, start_s=start_s, for_s=for_s, every_s=every_s)
    else:
        yield wl.DatabaseAway(leader_alone=True, start_s=start_s, for_s=for_s, every_s=every_s)


def _elsewhere(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Other clusters lose their processes, too."""
    draw = random.Random(f"elsewhere {seed}")
    if processes := other_processes(scenario.topology):
        start_s, every_s = round(draw.uniform(FIRST_FAULT_S, end_s / 2), 2), _seconds(draw, 3.0, 8.0)
        yield draw.choice((wl.Kill, wl.Restart))(
            what=draw.choice(processes), start_s=start_s, every_s=every_s
        )


def _outages(seed: int, end_s: float) -> Iterator[wl.Workload]:
    draw = random.Random(f"outages {seed}")
    if draw.random() < AWAY_SHARE:
        start_s, every_s = round(draw.uniform(FIRST_FAULT_S, end_s), 2), draw.choice((None, 3.0))
        yield wl.DatabaseAway(start_s=start_s, for_s=_seconds(draw, 0.1, 6.0), every_s=every_s)


def _strangers(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Payments go on whatever they ask for."""
    draw = random.Random(f"strangers {seed}")
    groups = [name for name, spec in scenario.topology.peers.items() if spec.channels is None]
    if not groups or draw.random() >= STRANGERS_SHARE:
        return
    group, start_s = draw.choice(groups), round(draw.uniform(FIRST_FAULT_S, end_s), 2)
    ways: list[wl.Workload] = [
        wl.Rude(rate_per_s=_seconds(draw, 0.5, 5.0), start_s=start_s),
        wl.ConnectionChurn(group=group, rate_per_s=_seconds(draw, 0.5, 5.0), start_s=start_s),
        wl.SyncStorm(group=group, start_s=start_s, every_s=2.0),
    ]
    yield draw.choice(ways)


def _gossip(scenario: Scenario, seed: int) -> Iterator[wl.Workload]:
    """News of the network around, for copies of the graph to lose."""
    draw = random.Random(f"gossip {seed}")
    groups = [name for name, spec in scenario.topology.peers.items() if spec.channels is None]
    if groups and scenario.topology.graph is not None and draw.random() < GOSSIP_SHARE:
        yield wl.GossipStorm(group=draw.choice(groups), rate_per_s=_seconds(draw, 2.0, 50.0))


def _onion_flood(scenario: Scenario, seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Below the node's rate limits, or far above them."""
    draw = random.Random(f"onion flood {seed}")
    groups = [name for name, spec in scenario.topology.peers.items() if spec.channels is None]
    if groups and draw.random() < FLOOD_SHARE:
        yield wl.OnionFlood(
            group=draw.choice(groups),
            start_s=round(draw.uniform(FIRST_FAULT_S, end_s / 2), 2),
            duration_s=_seconds(draw, 1.0, 5.0),
            rate_per_s=_seconds(draw, 20.0, 500.0),
        )


def _deaths(
    scenario: Scenario, seed: int, end_s: float, whose: Sequence[str], counts: Sequence[int]
) -> Iterator[wl.Workload]:
    """A process at a moment that the world chooses: about to commit, just after it, amid what it says, having answered. Or
    connections, so that whatever was on its way has to be said again.
    """
    draw = random.Random(f"deaths {seed}")
    groups = [name for name, spec in scenario.topology.peers.items() if spec.channels is not None]
    for _ in range(draw.choice(counts)):
        start_s = round(draw.uniform(FIRST_FAULT_S, end_s / 2), 2)
        if groups and draw.random() < CUT_SHARE:
            group, every_s = draw.choice(groups), _seconds(draw, 0.4, 3.0)
            yield wl.ReconnectStorm(group=group, start_s=start_s, every_s=every_s)
        else:
            what, every_s = draw.choice(whose), _seconds(draw, 2.0, 5.0)
            is_planned = what in OWN and draw.random() < PLANNED_SHARE
            yield (wl.Restart if is_planned else wl.Kill)(what=what, start_s=start_s, every_s=every_s)


def _whose(scenario: Scenario, *, is_behind: bool) -> Sequence[str]:
    """Who may die again and again. The run commands peers that open, close and fight, and has to find them there."""
    own = OWN[:-1] if is_behind else OWN
    if any(
        isinstance(each, wl.ChannelChurn | wl.ByForce | wl.InvalidHtlcs | wl.PeerOffline | wl.Wallets)
        for each in scenario.workloads
    ):
        return own
    peers = killable_peers(scenario.topology, scenario.modes)
    return (*own, *peers[:MAX_MORTALS])


def _fee_changes(seed: int, end_s: float) -> Iterator[wl.Workload]:
    """Again and again, so that some are on their way when a connection is lost."""
    draw = random.Random(f"fees {seed}")
    if draw.random() < FEES_SHARE:
        feerate_per_kw, start_s = draw.choice((1_000, 5_000, 15_000)), round(draw.uniform(0.5, end_s / 2), 2)
        for_s, every_s = _seconds(draw, 0.2, 2.0), _seconds(draw, 1.0, 4.0)
        yield wl.FeeSpike(feerate_per_kw=feerate_per_kw, start_s=start_s, for_s=for_s, every_s=every_s)


def _kill(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.Kill(what=_process(draw, scenario))


def _restart(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.Restart(what=_process(draw, scenario))


def _kill_backend(draw: Draw, scenario: Scenario) -> wl.Workload:
    return draw.choice((wl.Kill, wl.Restart))(what=wl.BACKEND)


def _pause(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.Pause(what=_process(draw, scenario), for_s=_seconds(draw, 0.1, 15.0))


def _link(draw: Draw, scenario: Scenario) -> wl.Workload:
    what, how = draw.choice(frontends(scenario)), draw.choice(("cut", "clog", "delay"))
    return wl.LinkFault(
        what=what, how=how, for_s=_seconds(draw, 0.1, 15.0), delay_s=_seconds(draw, 0.001, 1.0)
    )


def _disk(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.SlowDisk(delay_s=_seconds(draw, 0.001, 1.0), for_s=_seconds(draw, 0.5, 5.0))


def _cut_off(draw: Draw, scenario: Scenario) -> wl.Workload:
    groups = list(scenario.topology.peers)
    return wl.ReconnectStorm(group=draw.choice(groups), share=round(draw.uniform(0.2, 1.0), 2))


def _reorg(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.Reorg(depth=draw.randint(1, 3))


def _fees(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.FeeSpike(feerate_per_kw=draw.choice((1_000, 5_000, 15_000)), for_s=_seconds(draw, 1.0, 10.0))


def _stall(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.BlockStall(for_s=_seconds(draw, 3.0, 15.0))


def _burst(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.Mine(blocks=draw.randint(2, MAX_BURST))


def _rolling(draw: Draw, scenario: Scenario) -> wl.Workload:
    return wl.RollingRestart(pause_s=_seconds(draw, 0.1, 2.0), backend=draw.random() < 0.5)


def _force_close(draw: Draw, group: str) -> wl.Workload:
    return wl.ForceClose(group=group, by=draw.choice(("hub", "peer")))


def _cheat(draw: Draw, group: str) -> wl.Workload:
    return wl.Cheat(group=group)


def _withhold(draw: Draw, group: str) -> wl.Workload:
    never, amount_msat = draw.choice((0.0, 1.0)), (100_000, 10_000_000)
    return wl.Withhold(payers=(wl.HUB, group), group=group, never=never, amount_msat=amount_msat)


def _contest(draw: Draw, group: str) -> wl.Workload:
    way = draw.choice(wl.Contest(payers=(), group="").ways)
    payments, amount_msat = draw.randint(1, 4), (100_000, 20_000_000)
    return wl.Contest(
        payers=(wl.HUB, group), group=group, ways=(way,), payments=payments, amount_msat=amount_msat
    )


BY_FORCE: tuple[Callable[[Draw, str], wl.Workload], ...] = (
    *(_force_close,) * 2,
    *(_cheat,) * 2,
    _withhold,
    *(_contest,) * 2,
)

KINDS: tuple[Callable[[Draw, Scenario], wl.Workload], ...] = (
    *(_kill,) * 3,  # the more dangerous ones more often
    *(_link,) * 3,
    *(_pause,) * 2,
    *(_cut_off,) * 2,
    _restart,
    _disk,
    _reorg,
    _fees,
    _stall,
    _burst,
    _rolling,
)


BEHIND: tuple[Callable[[Draw, Scenario], wl.Workload], ...] = (
    *(_kill_backend,) * 3,
    *(_disk, _reorg, _fees, _stall, _burst),
)


def _process(draw: Draw, scenario: Scenario) -> str:
    return draw.choice((wl.BACKEND, *frontends(scenario)))


def _seconds(draw: Draw, low: float, high: float) -> float:
    """Short ones as often as long ones."""
    return float(round(low * (high / low) ** draw.random(), 3))
