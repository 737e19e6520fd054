"""What stands between the programs of a story: a TCP proxy between the nodes, and fee estimates in front of bitcoind."""

import asyncio
from contextlib import suppress
from typing import Any

import aiohttp
import msgspec
from aiohttp import web

from lnsim.chain.model import COIN
from lnsim.process.ports import LOOPBACK
from lnsim.stories.model import Side, other

CHUNK_BYTES = 1 << 16
FIRST_FEERATE_PER_KW = 2_500
SLOW_FEERATE_PER_KW = 1_000  # a spike does not reach the estimates for a day
SLOW_TARGET_BLOCKS = 100


class PeerProxy:
    """Carries the nodes' connection. It can stall or cut it, and sees who hangs up, whatever their logs say."""

    def __init__(self, dialer: Side, listener_port: int) -> None:
        self.port = 0
        self.hangups: list[Side] = []
        self._dialer = dialer
        self._listener_port = listener_port
        self._flowing = asyncio.Event()
        self._flowing.set()
        self._connections: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._accept, LOOPBACK, 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        if self._server is not None:
            self._server.close()
        await self._drop()

    async def stall(self, for_s: float, *, then_cut: bool = False) -> None:
        self._flowing.clear()
        try:
            await asyncio.sleep(for_s)
            if then_cut:
                await self._drop()
        finally:
            self._flowing.set()

    async def _drop(self) -> None:
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(self._carry(reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _: writer.close())

    async def _carry(self, from_dialer: asyncio.StreamReader, to_dialer: asyncio.StreamWriter) -> None:
        try:
            from_listener, to_listener = await asyncio.open_connection(LOOPBACK, self._listener_port)
        except OSError:
            return  # it is restarting
        senders = {
            asyncio.create_task(self._copy(from_dialer, to_listener)): self._dialer,
            asyncio.create_task(self._copy(from_listener, to_dialer)): other(self._dialer),
        }
        try:
            ended, _ = await asyncio.wait(senders, return_when=asyncio.FIRST_COMPLETED)
            self.hangups += [senders[task] for task in ended]
        finally:
            for task in senders:
                task.cancel()
            to_listener.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Returns when the reader's side has hung up."""
        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                await self._flowing.wait()
                if not writer.is_closing():
                    writer.write(data)
                    with suppress(OSError):  # the other direction notices
                        await writer.drain()


class FeeEstimateProxy:
    """Passes JSON-RPC on to bitcoind, but answers `estimatesmartfee` itself: regtest has no estimates, and takes none."""

    def __init__(self, bitcoind_url: str) -> None:
        self.port = 0
        self.feerate_per_kw = FIRST_FEERATE_PER_KW
        self._url = bitcoind_url
        self._http = aiohttp.ClientSession()
        self._runner = web.ServerRunner(web.Server(self._answer, access_log=None), shutdown_timeout=1.0)

    async def start(self) -> None:
        await self._runner.setup()
        await web.TCPSite(self._runner, LOOPBACK, 0).start()
        self.port = self._runner.addresses[0][1]

    async def stop(self) -> None:
        await self._runner.cleanup()
        await self._http.close()

    async def _answer(self, request: web.BaseRequest) -> web.Response:
        try:
            body = await request.read()
            if b'"estimatesmartfee"' in body and isinstance(call := msgspec.json.decode(body), dict):
                return web.Response(
                    body=msgspec.json.encode(self._estimate(call)), content_type="application/json"
                )
            headers = {"Authorization": request.headers.get("Authorization", "")}
            async with self._http.post(self._url + request.raw_path, data=body, headers=headers) as answer:
                return web.Response(
                    status=answer.status, body=await answer.read(), content_type="application/json"
                )
        except (aiohttp.ClientError, ConnectionError) as error:
            return web.Response(status=502, text=str(error))

    def _estimate(self, call: dict[str, Any]) -> dict[str, Any]:
        params = call["params"]
        target = int(params["conf_target"] if isinstance(params, dict) else params[0])
        per_kw = self.feerate_per_kw
        if target >= SLOW_TARGET_BLOCKS:
            per_kw = min(per_kw, SLOW_FEERATE_PER_KW)
        feerate = msgspec.Raw(f"{4 * per_kw / COIN:.8f}")  # Core Lightning needs all eight decimals
        return {"result": {"feerate": feerate, "blocks": target}, "error": None, "id": call.get("id")}
