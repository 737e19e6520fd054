"""Generates scenarios in which only the hub's watchtower can punish a breach."""

import random

from lnsim.commands.explore.emergencies import BURST_S, CAPACITY_SAT, GROUP, SLOTS
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Topology

SHARE = 0.1  # of seeds
DELAY_BLOCKS = 12  # HTLCs have more left, so the outage itself loses none


def is_drawn(seed: int) -> bool:
    return random.Random(f"tower share {seed}").random() < SHARE


def breach_while_down(seed: int) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """It comes after the first of the bounded faults, so the tower's states have been through restarts."""
    draw, everybody = random.Random(f"tower {seed}"), (GROUP, wl.HUB)
    start_s = round(draw.uniform(BURST_S + 1.0, BURST_S + 5.0), 2)
    cluster = ClusterSpec(
        frontends=1,
        standby=draw.random() < 0.4,
        tower=True,
        channels={"max_accepted_htlcs": SLOTS, "to_self_delay": DELAY_BLOCKS},
    )
    channels = ChannelsSpec(capacity_sat=CAPACITY_SAT, type=draw.choice(("anchors", "static_remotekey")))
    peers = {GROUP: PeersSpec(count=2, channels=channels, channel_config={"to_self_delay": 20})}
    amount_msat = (1_000_000, 200_000_000)
    workloads: list[wl.Workload] = [
        wl.Payments(
            payers=everybody,
            payees=everybody,
            rate_per_s=6.0,
            amount_msat=amount_msat,
            duration_s=start_s + 1.0,
        ),
        wl.BreachWhileDown(
            group=GROUP,
            start_s=start_s,
            tower_down=draw.random() < 0.4,
            reorg_depth=draw.choice((0, 0, 1, 2)),
        ),
    ]
    if draw.random() < 0.6:  # so that the revoked commitment has HTLCs
        held = wl.Hodl(
            payers=everybody,
            payees=everybody,
            in_flight=4,
            hold_s=0.8,
            amount_msat=amount_msat,
            duration_s=start_s,
        )
        workloads.append(held)
    return Topology(cluster=cluster, peers=peers), tuple(workloads)
