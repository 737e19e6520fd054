"""Adds to a random scenario one fault of the hub's host that lasts long enough for its alarm to be judged."""

import random
from collections.abc import Iterator, Sequence

from lnsim.commands.explore.habits import COMPATIBLE
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import Scenario

LAST_S = (0.5, 3.0)  # before the scenario's end: a fault that began earlier would hide the others
LASTING_S = (10.0, 14.0)
JUMP_DAYS = (2, 31, 400)
# With these too, an outage of some blocks costs nothing that another invariant relies on.
BESIDE = (*COMPATIBLE, wl.Splice, wl.DualOpen, wl.Wallets)


def host_faults(scenario: Scenario, faults: Sequence[wl.Workload], seed: int) -> Iterator[wl.Workload]:
    draw, others = random.Random(f"host faults {seed}"), (*scenario.workloads, *faults)
    if not scenario.topology.cluster.frontends or not all(isinstance(other, BESIDE) for other in others):
        return
    start_s = round(max(0.0, scenario.duration_s - draw.uniform(*LAST_S)), 2)
    for_s, by_s = round(draw.uniform(*LASTING_S), 2), 86_400.0 * draw.choice(JUMP_DAYS)
    # the end of another outage would end this one
    has_outage = any(isinstance(other, wl.DatabaseAway) for other in others)
    kinds: list[wl.Workload] = [
        wl.DatabaseAway(start_s=start_s, for_s=for_s, freezes=has_outage),
        wl.DatabaseAway(start_s=start_s, for_s=for_s, freezes=True),
        wl.DiskFault(start_s=start_s, for_s=for_s, how="full"),
        wl.DiskFault(start_s=start_s, for_s=for_s, how="read_only"),
        *[wl.ClockJump(start_s=start_s, for_s=for_s, by_s=-by_s if seed % 2 else by_s)] * 2,
    ]
    if scenario.topology.cluster.standby:  # with a lease, an outage has the most consequences
        kinds += kinds[:2] * 2
    yield draw.choice(kinds)
