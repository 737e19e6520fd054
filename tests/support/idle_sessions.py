"""Idle peers on real frontends, and whether their sessions outlive a backend."""

import os
from collections import Counter
from contextlib import asynccontextmanager

from cluster_network import sessions

from lnsim.peers.swarm.swarm import LocalSwarm, SwarmConfig
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster
from node.runtime.runtime import SystemRuntime

IDLE = int(os.environ.get("LNSIM_IDLE_PEERS", "300"))
DIALS_PER_S = 100.0
REGTEST = "06226e46111a0b59caaf126043eb5bbf28c34f3a5e332a1fc7b2b73cf188910f"
BACK_S = 30.0


class Figures:
    """What the swarm counts; `swarm.lost` are the sessions that were closed under it."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def count(self, name: str, by: int = 1) -> None:
        self.counts[name] += by

    def observe(self, name: str, value: float) -> None: ...


@asynccontextmanager
async def idle_peers(cluster: ManualCluster):
    """Connected over both frontends, and pinged: a session that is dead unnoticed shows."""
    failures, figures = [], Figures()
    runtime = SystemRuntime(lambda name, error: failures.append((name, error)))
    config = SwarmConfig(
        hub_id=cluster.node_id,
        addresses=(cluster.address,),
        count=IDLE,
        chain_hash=REGTEST,
        ping_interval_s=2.0,
    )
    swarm = LocalSwarm(runtime, "idle", config, figures)
    await swarm.connect(DIALS_PER_S)
    assert (await swarm.stats())["ready"] == IDLE
    await still_pinged(swarm)  # meanwhile what is merely due is written
    figures.counts.clear()
    try:
        yield swarm, figures
    finally:
        await swarm.stop()
    assert failures == []


async def adopted(cluster: ManualCluster) -> int:
    return len(await sessions(cluster))


async def still_pinged(swarm: LocalSwarm) -> None:
    """Every peer gets an answer to a ping that was sent after now."""
    before = (await swarm.stats())["pongs"]

    async def answered() -> bool:
        return (await swarm.stats())["pongs"] >= before + IDLE

    await wait_until(answered, BACK_S, "every idle peer is answered")
