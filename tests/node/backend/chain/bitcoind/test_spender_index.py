"""Bitcoin Core 31 with txospenderindex: `gettxspendingprevout` then reads more than the mempool."""

import json

import pytest

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc

OUTPOINT = (bytes(32), 0)


class Server:
    """`plain` answers a call without options, and `mempool_only` one with that option."""

    def __init__(self, plain, mempool_only):
        self._replies = {(): plain, (True,): mempool_only}

    async def post(self, path, body, headers, timeout_s):
        _, *options = json.loads(body)["params"]
        reply = self._replies[tuple(option["mempool_only"] for option in options)]
        return 200, json.dumps({"id": 0} | reply).encode()


async def spenders(plain, mempool_only=None):
    client = BitcoindClient(BitcoindRpc(Server(plain, mempool_only), lambda: ("", "")))
    return await client.mempool_spenders([OUTPOINT])


def error(message):
    return {"error": {"code": -1, "message": message}}


async def test_the_mempool_is_read_while_the_index_is_built():
    assert await spenders(error("txospenderindex is unavailable"), {"result": [{}]}) == [None]


async def test_a_spend_in_a_block_is_not_one_in_the_mempool():
    assert await spenders({"result": [{"spendingtxid": "11" * 32, "blockhash": "22" * 32}]}) == [None]
    assert await spenders({"result": [{"spendingtxid": "11" * 32}]}) == [b"\x11" * 32]


async def test_an_earlier_release_reports_its_own_error():
    with pytest.raises(BitcoindRpcError, match="mempool is disabled"):
        await spenders(error("mempool is disabled"), error("usage: gettxspendingprevout"))
