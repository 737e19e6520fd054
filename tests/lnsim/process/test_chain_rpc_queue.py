"""Calls to a bitcoind whose RPC work queue is full."""

import asyncio

from aiohttp import web
from aiohttp.test_utils import TestServer

from lnsim.chain.chain_control import MAX_RPC_CALLS, rpc_calls


async def test_calls_are_few_at_once_and_those_that_were_not_taken_are_repeated():
    done, refused, busy, most = [], set(), set(), 0

    async def answer(request):
        nonlocal most
        (number,) = (await request.json())["params"]
        if number % 5 == 0 and number not in refused:
            refused.add(number)
            return web.Response(status=503, text="Work queue depth exceeded")
        busy.add(number)
        most = max(most, len(busy))
        for _ in range(20):
            await asyncio.sleep(0)
        busy.remove(number)
        done.append(number)
        return web.json_response({"result": number, "error": None})

    app = web.Application()
    app.router.add_post("/", answer)
    async with TestServer(app) as server:
        call = rpc_calls(str(server.make_url("/")), "me", "sesame")
        assert await asyncio.gather(*(call(None, "echo", n) for n in range(40))) == list(range(40))
    assert (sorted(done), len(refused)) == (list(range(40)), 8)
    assert most <= MAX_RPC_CALLS
