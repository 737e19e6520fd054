"""Eclair's driver, heard by a server that wants its password as Eclair does."""

from base64 import b64encode

from aiohttp import web

from lnsim.peers.foreign.driver import BitcoindAccess
from lnsim.peers.foreign.eclair import PASSWORD, EclairDriver

NOWHERE = BitcoindAccess(port=1, user="", password="", zmq_blocks="", zmq_transactions="", cli="")


async def test_each_call_brings_the_password(tmp_path):
    heard = []

    async def getinfo(request: web.Request) -> web.Response:
        heard.append(request.headers["Authorization"])
        return web.json_response({"nodeId": "02" * 33})

    driver = EclairDriver("eclair-node.sh", "eclair", tmp_path, NOWHERE)
    api = web.Application()
    api.router.add_post("/getinfo", getinfo)
    runner = web.AppRunner(api)
    await runner.setup()
    await web.TCPSite(runner, driver.host, driver._commanded.number, reuse_port=True).start()
    try:
        assert await driver.is_ready()
    finally:
        await driver.leave()
        await runner.cleanup()
    assert heard == ["Basic " + b64encode(b":" + PASSWORD.encode()).decode()]
