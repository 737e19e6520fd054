"""A real Bitcoin Core whose RPC work queue overflows."""

import asyncio

import pytest
from bitcoin import PASSWORD, USER, Bitcoin
from programs import find

from lnsim.process.api_client import ChainRpcClient

pytestmark = [
    pytest.mark.neighbours,
    pytest.mark.skipif(not find("bitcoind"), reason="bitcoind is not in PATH"),
]


async def test_each_call_is_carried_out_once_although_the_queue_is_full():
    async with Bitcoin("-rpcworkqueue=1", "-rpcthreads=1") as chain:
        rpc, before = ChainRpcClient(chain.url, USER, PASSWORD, "miner"), await chain.height()
        address = await rpc.call("getnewaddress")
        await asyncio.gather(
            rpc.call("waitfornewblock", 500), *(rpc.call("generatetoaddress", 1, address) for _ in range(20))
        )
        assert await chain.height() == before + 20
        assert "work queue depth exceeded" in (chain.child.directory / "regtest" / "debug.log").read_text()
