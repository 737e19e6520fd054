"""Generates the short run that some seeds have besides their network: the edge cases of a few areas, on a small network without faults."""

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


def among(seeds: Iterable[int]) -> list[int]:
    """Those that have a short run, in the order of `BY_DIGIT`."""
    return sorted((seed for seed in seeds if seed % EVERY < len(BY_DIGIT)), key=lambda seed: seed % EVERY)


def short_run(seed: int) -> Scenario:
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
