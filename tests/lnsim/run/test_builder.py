"""Building a scenario's channels at a node that was not started here, and has ways of its own."""

import asyncio
from types import SimpleNamespace

from lnsim.process.api_client import CallFailed
from lnsim.run.builder import NetworkBuilder
from lnsim.scenario.model import ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.stages.world.loop import run

elapse = asyncio.sleep  # virtual time: nobody waits
ANSWER_S = 2.0
PATIENCE_S = 30.0


class Stranger:
    """Answers one open at a time, as Eclair may, and takes a channel as open after so many blocks."""

    def __init__(self, blocks: int) -> None:
        self.blocks, self.height, self.busy = blocks, 0, False
        self.funded_at: dict[str, int] = {}

    async def open_from(self, name: str) -> None:
        if self.busy:
            await elapse(PATIENCE_S)
            raise CallFailed("the peer did not answer in time")
        self.busy = True
        await elapse(ANSWER_S)
        self.busy = False
        self.funded_at[name] = self.height

    async def mine(self, blocks: int) -> int:
        self.height += blocks
        return self.height


class Visitor:
    def __init__(self, name: str, stranger: Stranger) -> None:
        self.name = self.node_id = name
        self._stranger = stranger

    async def call(self, name: str, **_arguments: object):
        if name == "open":
            await self._stranger.open_from(self.name)
            return {"channel_id": self.name}
        if name == "channels":
            funded = self._stranger.funded_at.get(self.name)
            deep = funded is not None and self._stranger.height - funded >= self._stranger.blocks
            return [{"usable": deep}]
        return {}


def test_an_external_node_opens_one_channel_at_a_time_and_gets_its_confirmations():
    async def story() -> tuple[int, float]:
        stranger = Stranger(blocks=8)
        visitors = [Visitor(f"visitors{n}", stranger) for n in range(1, 11)]
        spec = PeersSpec(count=len(visitors), channels=ChannelsSpec(announce=False))
        group = SimpleNamespace(name="visitors", spec=spec, nodes=visitors, swarm=None)
        stage = SimpleNamespace(
            groups={"visitors": group},
            hub=None,
            hub_id="stranger",
            hub_address="there",
            frontend_addresses={},
            chain=stranger,
            scenario=Scenario(duration_s=1, topology=Topology(peers={"visitors": spec})),
        )
        await NetworkBuilder(stage, lambda _kind, _text: None).build()
        return len(stranger.funded_at), asyncio.get_running_loop().time()

    funded, took_s = run(story())
    assert funded == 10
    assert took_s < 10 * ANSWER_S + PATIENCE_S
