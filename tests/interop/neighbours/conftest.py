"""A chain, one real neighbour, and nodes of ours on it."""

from contextlib import AsyncExitStack

import pytest_asyncio
from bitcoin import Bitcoin
from cluster_node import ClusterNode
from neighbour import NEIGHBOURS, Neighbour, installed
from programs import VARIABLES, bitcoind_version, find

FEES = {"base_msat": 1_000, "ppm": 100, "cltv_delta": 80}


def pytest_report_header() -> list[str]:
    """Which programs these stories run with."""
    return [f"{program}: {find(program) or 'missing'}" for program in VARIABLES]


@pytest_asyncio.fixture
async def chain(request):
    """A real bitcoind where there is one that is new enough for the neighbour, unless the story asks for the embedded one."""
    params = request.node.callspec.params if hasattr(request.node, "callspec") else {}
    needed = NEIGHBOURS[params["friend"]].bitcoind if "friend" in params else 0
    embedded = params.get("chain") == "embedded" or bitcoind_version() < needed
    async with Bitcoin(embedded=embedded) as chain:
        yield chain


@pytest_asyncio.fixture(params=[installed(name) for name in NEIGHBOURS])
async def friend(request, chain):
    """The real neighbour, with coins in its wallet."""
    async with Neighbour(NEIGHBOURS[request.param], chain, request.param) as neighbour:
        await neighbour.fund()
        print(f"{await neighbour.version()} on {chain.name}")
        yield neighbour


@pytest_asyncio.fixture
async def cluster(chain):
    """`await cluster("node", frontends=1)`: our node, started, with coins in its wallet."""
    async with AsyncExitStack() as nodes:

        async def start(name: str = "ours", frontends: int = 2, **settings) -> ClusterNode:
            bitcoind = await chain.wallet(name)
            node = ClusterNode(chain.rpc, name, frontends, **{"fees": FEES, **settings}, bitcoind=bitcoind)
            return await nodes.enter_async_context(node)

        yield start
