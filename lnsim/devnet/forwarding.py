"""`--listen`: forwards chosen ports from addresses beyond loopback. The nodes themselves stay on loopback."""

import asyncio
import ipaddress
import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import psutil

from lnsim.process.ports import LOOPBACK
from node.errors import Invalid, Refused
from node.inputs.text import quoted

MAX_CONNECTIONS = 500
CHUNK_BYTES = 1 << 16


def listen_hosts(text: str) -> list[str]:
    """The addresses that --listen means. Raises Invalid."""
    entries = (entry for entries in psutil.net_if_addrs().values() for entry in entries)
    own = [entry.address for entry in entries if entry.family == socket.AF_INET]
    own = [address for address in dict.fromkeys(own) if not ipaddress.ip_address(address).is_loopback]
    if own and text == "0.0.0.0":  # noqa: S104 - the user's word for all of them
        return own
    if text not in own:
        choices = ", ".join([*own, "0.0.0.0 for all"]) if own else "this machine has none"
        raise Invalid(
            f"--listen {quoted(text)}: name an IPv4 address of this machine beyond loopback: {choices}"
        )
    return [text]


class PortForwarder:
    def __init__(self, hosts: Sequence[str]) -> None:
        self._hosts = hosts
        self._servers: dict[int, asyncio.Server] = {}
        self._clients: set[asyncio.StreamWriter] = set()

    async def forward(self, ports: Collection[int]) -> None:
        """From now on, these ports and no others. Raises Refused."""
        for port in self._servers.keys() - ports:
            self._servers.pop(port).close()
        for port in set(ports) - self._servers.keys() if self._hosts else ():
            try:
                self._servers[port] = await asyncio.start_server(
                    partial(self._serve, port), self._hosts, port
                )
            except OSError as error:
                raise Refused(
                    f"--listen: port {port}: {error.strerror}; stop the program that has it"
                ) from error

    async def close(self) -> None:
        await self.forward(())
        for client in self._clients:
            client.close()

    async def _serve(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._clients.add(writer)
        with suppress(OSError, asyncio.CancelledError):
            if len(self._clients) <= MAX_CONNECTIONS:
                answers, requests = await asyncio.open_connection(LOOPBACK, port)
                sending = asyncio.create_task(_copy(reader, requests))
                try:
                    await _copy(answers, writer)
                finally:
                    sending.cancel()
                    requests.close()
        self._clients.discard(writer)
        writer.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while chunk := await reader.read(CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()
        writer.write_eof()
    except OSError:
        writer.close()
