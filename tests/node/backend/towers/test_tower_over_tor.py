"""A tower at an onion address, behind a SOCKS proxy of the test's own."""

import pytest
from socks_server import SocksServer

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.process.loop import new_runtime
from node.backend.store.identity import CHAIN_HASHES
from node.backend.towers.dialler import TowerDialler
from node.backend.towers.records import TowerRecord
from node.config.model import BackendConfig
from node.config.tor import TorConfig
from node.config.tower import TowerConfig
from node.config.towers import TowersConfig
from node.errors import Refused
from node.tower.tower import Tower

ONION = f"{'a' * 56}.onion"


async def test_each_session_has_a_circuit_of_its_own_and_a_tor_only_node_dials_only_members_directly(
    tmp_path,
):
    runtime = new_runtime()
    chain = EmbeddedBitcoind(runtime.now, datadir=tmp_path, blocks=1)
    tower = Tower(
        runtime, TowerConfig(tower_dir=str(tmp_path / "tower"), listen="127.0.0.1:0"), chain.client()
    )
    await tower.start()
    (address,), record = tower.addresses, TowerRecord(key=tower.key, addresses=())
    try:
        async with SocksServer(target=address) as proxy:
            config = BackendConfig(tor=TorConfig(only=True), towers=TowersConfig(socks=proxy.address))
            dialler = TowerDialler(runtime, config, bytes(32), CHAIN_HASHES["regtest"])
            member = TowerRecord(key=tower.key, addresses=(), member="tower")
            for index, dialled in enumerate(
                ((record, f"{ONION}:9911"), (record, address), (member, address))
            ):
                (await dialler.open(*dialled, index)).close()
            assert [each.host for each in proxy.asked] == [ONION, "7f000001"]
            assert len({each.user for each in proxy.asked}) == 2
            dialler.config = BackendConfig()
            with pytest.raises(Refused, match="need a SOCKS proxy"):
                await dialler.open(record, f"{ONION}:9911", 0)
    finally:
        await tower.stop()
        chain.close()
