"""A SOCKS 4 proxy on loopback, for a node that can't be told to hang up: its connections are cut here."""

import asyncio
import contextlib
import struct
from ipaddress import IPv4Address

from lnsim.process.ports import LOOPBACK

REQUEST = struct.Struct(">2sHI")  # version and command, port, address; a user's name follows
CONNECT = b"\x04\x01"
GRANTED = b"\x00\x5a" + bytes(6)
MAX_READ_BYTES = 1 << 16  # at once: the largest message of BOLT 8


class Proxy:
    """Mutable. It leads nowhere but to this machine, whatever addresses gossip names."""

    def __init__(self) -> None:
        self._server: asyncio.Server | None = None
        self._ports: dict[asyncio.StreamWriter, int] = {}  # where each client's connection leads

    async def start(self) -> int:
        """Its port."""
        self._server = await asyncio.start_server(self._serve, LOOPBACK, 0)
        return int(self._server.sockets[0].getsockname()[1])

    def cut(self, port: int) -> None:
        """All that leads there."""
        for client, leads_to in self._ports.items():
            if leads_to == port:
                client.close()

    def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for client in self._ports:
            client.close()

    async def _serve(self, asked: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client), contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            command, port, number = REQUEST.unpack(await asked.readexactly(REQUEST.size))
            await asked.readuntil(b"\0")
            if command != CONNECT or not IPv4Address(number).is_loopback:
                return
            answered, server = await asyncio.open_connection(str(IPv4Address(number)), port)
            client.write(GRANTED)
            self._ports[client] = port
            try:
                await asyncio.gather(_pass_on(asked, server), _pass_on(answered, client))
            finally:
                del self._ports[client]


async def _pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while (data := await reader.read(MAX_READ_BYTES)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()
