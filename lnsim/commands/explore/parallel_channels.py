"""Draws two more nodes with parallel channels: in both directions, public and private, with the hub and each other."""

import random

from lnsim.scenario.model import BetweenSpec, ChannelsSpec, PeersSpec
from lnsim.scenario.workloads import HUB

SHARE = 0.2  # of everyday networks
NEAR, FAR = "near", "far"


def parallel_channels(
    seed: int, channels: ChannelsSpec
) -> tuple[dict[str, PeersSpec], tuple[BetweenSpec, ...]]:
    """Peers and channels to add to a network whose other channels are as `channels` says."""
    if random.Random(f"parallel {seed}").random() >= SHARE:
        return {}, ()
    draw = random.Random(f"parallel directions {seed}")
    between = []
    for pair in ((NEAR, HUB), (NEAR, FAR)):
        # The hub opens at most one, since its wallet may have a single UTXO.
        directions = [pair, pair[::-1], pair][: draw.randint(2, 3)]
        between += [
            BetweenSpec(
                of=direction,
                capacity_sat=channels.capacity_sat,
                type=channels.type,
                announce=number == 0 or draw.random() < 0.5,
            )
            for number, direction in enumerate(directions)
        ]
    return dict.fromkeys((NEAR, FAR), PeersSpec(count=1, channels=ChannelsSpec(each=0))), tuple(between)
