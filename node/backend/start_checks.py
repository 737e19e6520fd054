"""The backend's startup checks of bitcoind and the database server, for callers that do not start one."""

import asyncio
from functools import partial

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_start import bitcoind_problems
from node.config.model import BackendConfig
from node.errors import Refused
from node.membership.host_checks import StartCheck
from node.membership.start_problem import StartProblem


def start_check(client: ChainClient) -> StartCheck:
    """The checks that depend on the node's settings. Those of the database server depend on none.

    As for a node without channels, since ours may all be closed by the next start.
    """
    return partial(bitcoind_problems, client, has_channels=False)


async def start_problems(
    config: BackendConfig, client: ChainClient, *, has_channels: bool
) -> list[StartProblem]:
    """What would keep a backend from starting with this configuration. It changes nothing, and never raises.

    A server that does not answer is a passing problem.
    """
    try:
        problems = await bitcoind_problems(client, config, has_channels=has_channels)
    except Refused as error:
        problems = [StartProblem(f"bitcoind: {error}", "", is_passing=True)]
    if config.database:
        from node.backend.store.postgres_session import database_problems  # noqa: PLC0415 - needs an extra

        problems += await asyncio.to_thread(database_problems, config.database)
    return problems
