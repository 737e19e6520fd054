"""Generates networks in which nothing breaks, and a shop with private channels is paid all that can reach it."""

import random

from lnsim.commands.explore.emergencies import GROUP
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import BetweenSpec, ChannelsSpec, ClusterSpec, PeersSpec, Topology

EVERY, REMAINDER = 20, 16  # seeds 16, 36, 56, ...
DURATION_S = 1.0  # the payments go on beyond it
SHOP, DEAD_ENDS = "shop", "dead_ends"


def is_drawn(seed: int) -> bool:
    return seed % EVERY == REMAINDER


def quiet_network(seed: int) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """The hub pays through its peers. The dead ends have the shop's roomiest channels, and no other."""
    draw = random.Random(f"quiet network {seed}")
    relays, dead_ends = draw.choice(((1, 3), (1, 0), (2, 2), (3, 1), (4, 0), (5, 0)))
    slots = draw.choice((4, 6, 10))
    alone = ChannelsSpec(each=0)
    peers = {
        GROUP: PeersSpec(count=relays, channels=ChannelsSpec(capacity_sat=5_000_000, balance=0.8)),
        SHOP: PeersSpec(count=1, channels=alone),
    }
    capacity_sat, balance = draw.randrange(150_000, 400_000, 1_000), round(draw.uniform(0.0, 0.4), 2)
    channels = [BetweenSpec(of=(GROUP, SHOP), capacity_sat=capacity_sat, balance=balance, announce=False)]
    if dead_ends:
        peers[DEAD_ENDS] = PeersSpec(count=dead_ends, channels=alone)
        channels.append(
            BetweenSpec(of=(DEAD_ENDS, SHOP), capacity_sat=2_000_000, balance=0.1, announce=False)
        )
    cluster = ClusterSpec(frontends=1, channels={"max_accepted_htlcs": slots, "minimum_depth": 1})
    payments = wl.PossiblePayments(
        payers=(wl.HUB,), payees=(SHOP,), burst=relays * slots + draw.randint(0, 8)
    )
    return Topology(cluster=cluster, peers=peers, channels=tuple(channels)), (payments,)
