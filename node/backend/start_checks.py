"""The backend's startup checks of bitcoind and the database server, for callers that do not start one."""

import asyncio
from functools import partial

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_start import bitcoind_obstacles
from node.errors import Refused
from node.runtime.config.model import BackendConfig
from node.runtime.config.on_host import StartCheck
from node.runtime.start_obstacle import StartObstacle


def start_check(client: ChainClient) -> StartCheck:
    """The checks that depend on the node's settings. Those of the database server depend on none.

    As for a node without channels, since ours may all be closed by the next start.
    """
    return partial(bitcoind_obstacles, client, has_channels=False)


async def start_obstacles(
    config: BackendConfig, client: ChainClient, *, has_channels: bool
) -> list[StartObstacle]:
    """What would keep a backend from starting with this configuration. It changes nothing, and never raises.

    A server that does not answer is a passing obstacle.
    """
    try:
        obstacles = await bitcoind_obstacles(client, config, has_channels=has_channels)
    except Refused as error:
        obstacles = [StartObstacle(f"bitcoind: {error}", "", is_passing=True)]
    if config.database:
        from node.backend.store.postgres_session import database_obstacles  # noqa: PLC0415 - needs an extra

        obstacles += await asyncio.to_thread(database_obstacles, config.database)
    return obstacles
