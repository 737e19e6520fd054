"""Generates the short run that a seed has besides its network: the edge cases of a few areas, or a fault of the cluster."""

import random
from collections.abc import Iterable

from lnsim.commands.explore.emergencies import GROUP
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology, WalletSpec
from lnsim.scenario.network import ZERO_FEE
from node.channel.deadlines import MIN_DELTA_BLOCKS

EVERY = 10
ANCHORS, OTHER_TYPES = ("anchors",), ("static_remotekey", ZERO_FEE)
# By a seed's last digit, so that any ten in a row have all: the areas, the number of peers, and the channel types in turn.
BY_DIGIT = (
    (("relay", "payments", "splices"), 2, ("anchors", ZERO_FEE)),
    (("tower_client", "tower_server"), 3, (*ANCHORS, *OTHER_TYPES)),
    (("gossip",), 2, ANCHORS),
    (("sweeps",), wl.SWEEP_PEERS, ANCHORS),
    (("wallet",), 2, ANCHORS),
    (("sweeps",), wl.SWEEP_PEERS, OTHER_TYPES),
)
LONG_S = 70.0  # so that payments have to resume meanwhile
LONG_FAULTS = (
    wl.HostLoss(for_s=LONG_S),
    wl.Partition(between=(wl.BACKEND, wl.ALL_FRONTENDS), for_s=LONG_S),
    wl.Partition(between=(wl.BACKEND, wl.BITCOIND), for_s=LONG_S),
    wl.DiskHang(for_s=LONG_S),
    wl.Partition(between=(wl.ALL_FRONTENDS, wl.BACKEND), one_way=True, for_s=LONG_S),
    wl.Partition(between=(wl.BACKEND, wl.DATABASE), for_s=LONG_S),
    wl.Partition(between=(wl.BACKEND, wl.ALL_FRONTENDS), one_way=True, for_s=LONG_S),
)


def among(seeds: Iterable[int]) -> list[int]:
    """In the order of their last digits."""
    return sorted(seeds, key=lambda seed: seed % EVERY)


def short_run(seed: int) -> Scenario:
    if seed % EVERY >= len(BY_DIGIT):
        return _of_the_cluster(seed)
    draw, (areas, count, types) = random.Random(f"short run {seed}"), BY_DIGIT[seed % EVERY]
    own_dust_sat, peer_dust_sat = draw.sample((354, 546, 1_000), 2)
    settings = {"max_accepted_htlcs": draw.randint(6, 8), "minimum_depth": 1, "dust_limit_sat": own_dust_sat}
    settings["to_self_delay"] = wl.SWEEP_DELAY_BLOCKS + draw.randint(0, 3)
    kind = types[seed // EVERY % len(types)]
    peer_settings = {"to_self_delay": draw.randint(10, 14), "dust_limit_sat": peer_dust_sat}
    if "relay" in areas:
        settings["max_dust_exposure_msat"], peer_settings["max_dust_exposure_msat"] = 600_000, 50_000_000
    cluster = ClusterSpec(
        frontends=draw.randint(1, 2),
        tower="tower_server" in areas,
        channels=settings,
        backend={
            "fees": {
                "base_msat": draw.randint(1, 2_000),
                "ppm": draw.randint(100, 3_000),
                "cltv_delta": MIN_DELTA_BLOCKS,
            }
        },
        wallet=WalletSpec(utxos=8, utxo_sat=2_000_000),
    )
    channels = ChannelsSpec(capacity_sat=5_000_000, balance=round(draw.uniform(0.3, 0.4), 3), type=kind)
    peers = {GROUP: PeersSpec(count=count, channels=channels, channel_config=peer_settings)}
    return Scenario(
        name="explore",
        claim="Every edge case has its documented outcome.",
        modes=("world",),
        seed=seed,
        duration_s=1.0,  # the cases go on beyond it
        topology=Topology(cluster=cluster, peers=peers),
        workloads=(wl.EdgeCases(group=GROUP, areas=areas),),
    )


def _of_the_cluster(seed: int) -> Scenario:
    from lnsim.run.workloads.interrupted_payments import InterruptedPayments  # noqa: PLC0415 - a whole node

    draw, everybody = random.Random(f"short run {seed}"), (GROUP, wl.HUB)
    lease_s, duration_s = round(draw.uniform(1.0, 2.0), 2), 1.0
    paying = wl.Payments(payers=everybody, payees=everybody, rate_per_s=2.0, timeout_s=10.0)
    workloads: tuple[wl.Workload, ...]
    match kind := seed % EVERY - len(BY_DIGIT):
        case 0:
            workloads = (InterruptedPayments(group=GROUP),)
        case 1:  # the standby adopts, and acks lag behind the messages
            slow = wl.SlowDisk(delay_s=round(draw.uniform(0.01, 0.05), 3), for_s=60.0)
            workloads = (InterruptedPayments(group=GROUP, interruptions=("kill", "cut")), slow)
        case 2:  # a leader that lives on beyond its lease
            duration_s, for_s = 28.0, round(lease_s + draw.uniform(1.0, 2.0), 2)
            workloads = (
                paying,
                wl.Pause(what=wl.BACKEND, start_s=1.0, for_s=for_s),
                wl.Partition(between=(wl.BACKEND, wl.DATABASE), how="reject", start_s=9.0, for_s=for_s),
                wl.Partition(between=(wl.BACKEND, wl.DATABASE), start_s=17.0, for_s=for_s),
                wl.DatabaseFailover(start_s=25.0, for_s=for_s),
            )
        case _:
            workloads = (
                paying,
                wl.HostLoss(what="f1", start_s=0.5, for_s=LONG_S),
                LONG_FAULTS[seed // EVERY % len(LONG_FAULTS)],
            )
    cluster = ClusterSpec(frontends=2, standby=kind > 0, backend={"lease_s": lease_s})
    peers = {
        GROUP: PeersSpec(count=2, channels=ChannelsSpec(), channel_config={"dust_limit_sat": 1_000}),
        "idle": PeersSpec(count=2, ping_interval_s=2.0),
    }
    return Scenario(
        name="explore",
        claim="The cluster outlasts the loss of its leader and of its links.",
        modes=("world",),
        seed=seed,
        duration_s=duration_s,
        topology=Topology(cluster=cluster, peers=peers),
        workloads=workloads,
    )
