"""A scripted bitcoind on a loopback port, for commands that make their own client."""

from contextlib import asynccontextmanager

from aiohttp import web
from ports import HOST, free_port

from node.backend.store.identity import CHAIN_HASHES
from node.config.model import BitcoindConfig


def pass_for(core, network):
    """Make a `CoreDouble` report this network's genesis block."""
    regtest, other = (CHAIN_HASHES[name][::-1].hex() for name in ("regtest", network))
    core.changes["getblockhash"] = lambda block_hash: other if block_hash == regtest else block_hash


@asynccontextmanager
async def served(core):
    """Yields the configuration that reaches it."""

    async def answer(request):
        status, body = await core.post(request.path, await request.read(), {}, 0.0)
        return web.Response(status=status, body=body)

    application = web.Application()
    application.router.add_post("/", answer)
    runner, port = web.AppRunner(application), free_port()
    await runner.setup()
    await web.TCPSite(runner, HOST, port).start()
    try:
        yield BitcoindConfig(url=f"http://{HOST}:{port}", user="u", password="p")
    finally:
        await runner.cleanup()
