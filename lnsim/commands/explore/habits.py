"""Adds to a random scenario peers that imitate other implementations, from a separate random stream."""

import random
from collections.abc import Iterator, Sequence

from lnsim.scenario import workloads as wl
from lnsim.scenario.model import OURS, Scenario

HABIT_SHARE = 0.7  # of the seeds that can have one
# of stalls that no reconnection ends, and peers that vanish: their alarms take up to half an hour of virtual time
LASTING_SHARE = 0.12
MANY_CONNECTIONS = 1_000
SIGNING_S = (90.0, 150.0, 580.0)
LAST_S = (0.1, 3.0)  # before the scenario's end: a habit that began earlier would hide the other faults
# Beside these, a habit's minutes of waiting change nothing that another invariant relies on.
COMPATIBLE = (
    wl.Payments,
    wl.Hodl,
    wl.ChannelChurn,
    wl.InvalidHtlcs,
    wl.Kill,
    wl.Restart,
    wl.Pause,
    wl.RollingRestart,
    wl.LinkFault,
    wl.SlowDisk,
    wl.DatabaseAway,
    wl.ReconnectStorm,
    wl.ConnectionChurn,
    wl.SyncStorm,
    wl.GossipStorm,
    wl.OnionFlood,
    wl.Rude,
    wl.RpcErrors,
    wl.BitcoindRestart,
    wl.WalletFault,
    wl.Withdraw,
    wl.FeeSpike,
    wl.BlockStall,
    wl.Reorg,
    wl.Mine,
)


def habits(scenario: Scenario, faults: Sequence[wl.Workload], seed: int) -> Iterator[wl.PeerHabit]:
    draw, others = random.Random(f"peer habits {seed}"), (*scenario.workloads, *faults)
    groups = [
        name
        for name, spec in scenario.topology.peers.items()
        if spec.channels and spec.channels.each and spec.implementation == OURS and not spec.frontends
    ]
    if draw.random() >= HABIT_SHARE or not groups or not all(isinstance(each, COMPATIBLE) for each in others):
        return
    group, start_s = groups[0], round(max(0.0, scenario.duration_s - draw.uniform(*LAST_S)), 2)
    habit = draw.choice(
        ("silent_while_unconfirmed", "slow_signer", "stall", "stall", "stall", "leaves", "leaves")
    )
    has_churn = any(isinstance(each, wl.ChannelChurn) for each in others)
    is_lasting = draw.random() < LASTING_SHARE
    if habit == "stall":
        # new channels need blocks, and HTLCs that are held up meanwhile would close channels, rightly so
        (message,) = draw.choices(
            wl.STALLS, [2 * (not has_churn) if name in wl.IN_USE else 1 for name in wl.STALLS]
        )
        connections = MANY_CONNECTIONS if is_lasting else draw.randint(1, 2)
        yield wl.PeerHabit(
            group=group, habit=habit, message=message, connections=connections, start_s=start_s
        )
    elif habit == "leaves":
        if has_churn:  # it would open channels anew
            return
        if draw.random() < 0.5:
            yield wl.PeerHabit(group=group, habit="first_path", start_s=start_s)
        habit = "vanishes" if is_lasting else habit
        yield wl.PeerHabit(group=group, habit=habit, paths=draw.randint(1, 3), start_s=start_s)
    else:
        yield wl.PeerHabit(group=group, habit=habit, for_s=draw.choice(SIGNING_S), start_s=start_s)
