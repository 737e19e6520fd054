"""A world whose nodes have their channels, and no scenario yet: for looks inside."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.run.builder import NetworkBuilder
from lnsim.scenario.model import ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.stages.world.stage import WorldStage

ONE_PEER = Topology(peers={"payers": PeersSpec(count=1, channels=ChannelsSpec())})


@asynccontextmanager
async def built(topology: Topology = ONE_PEER) -> AsyncIterator[WorldStage]:
    scenario = Scenario(duration_s=1, topology=topology)
    stage = WorldStage(scenario, 3, MetricsRecorder(lambda: 0.0), lambda *_: None)
    await stage.start()
    await NetworkBuilder(stage, lambda *_: None).build()
    yield stage
    await stage.stop()
