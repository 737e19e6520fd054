"""The hub's watchtower in a simulation: a supervised process of its own, with its own line to the chain."""

from lnsim.process.api_client import CallableNode, calls
from lnsim.run.host import PUBLIC_TOWER_STATES
from lnsim.stages.world.chain import MINER, ClusterChain
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.service import WorldProgram, WorldService
from lnsim.stages.world.world import World
from node.bitcoin.justice import hint_of
from node.config.tower import PublicTowerConfig, TowerBitcoindConfig, TowerConfig
from node.tower.store import TowerStore
from node.tower.tower import Tower

NAME = "tower"
POLL_INTERVAL_S = 0.2  # simulated blocks come every half second


class WorldTower:
    _store: TowerStore  # from `start` on

    def __init__(self, world: World, chain: ClusterChain) -> None:
        self._chain = chain
        bitcoind = TowerBitcoindConfig(poll_interval_s=POLL_INTERVAL_S)
        public = PublicTowerConfig(listen="127.0.0.1:9912", max_states=PUBLIC_TOWER_STATES)
        self._config = TowerConfig(
            tower_dir=str(world.directory / "the tower"), bitcoind=bitcoind, public=public
        )
        self.address = self.public_address = ""
        self.service = WorldService(world, NAME, self._make)

    async def start(self, hub: CallableNode) -> None:
        """Before the hub has channels, so that it gets every revoked state. Raises CallFailed."""
        await self.service.start()
        await calls(hub).addtower(tower=self.address)

    def has_state(self, txid: bytes) -> bool:
        """Whether the hub has stored a justice kit for this commitment."""
        return bool(self._store.states(hint_of(txid), 0, 1, is_public=False))

    def _make(self, runtime: WorldRuntime) -> WorldProgram:
        tower = Tower(runtime, self._config, self._chain.client(MINER, runtime)[0])
        self._store = tower.store
        runtime.process.detach.append(tower.store.close)
        self.address = f"{tower.key.hex()}@{self._config.listen}"
        self.public_address = f"{tower.public_key.hex()}@{self._config.public.listen}"
        return tower
