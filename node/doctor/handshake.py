"""A BOLT 8 handshake and an exchange of `init`, as a peer would make them, with a throwaway key."""

import asyncio
import secrets

from node.config.addresses import split_address
from node.errors import MalformedMessage, Refused
from node.peer.connection import NoiseConnection
from node.peer.handshake import HandshakeInitiator
from node.runtime import socks
from node.wire import bolt1
from node.wire.codec import decode, encode

TIMEOUT_S, TOR_TIMEOUT_S = 5.0, 60.0
KEY_SIZE = 32
READ_SIZE = 4_096


async def failure(address: str, node_id: bytes, proxy: str = "") -> str | None:
    """Why the node does not answer at this address; None if it does. `proxy`: a SOCKS5 proxy to dial through."""
    _, host, port = split_address(address)
    try:
        async with asyncio.timeout(TOR_TIMEOUT_S if proxy else TIMEOUT_S):
            if proxy:
                connected = await socks.connect(socks.SocksProxy(proxy), host, port)
                reader, writer = await asyncio.open_connection(sock=connected)
            else:
                reader, writer = await asyncio.open_connection(host, port)
            try:
                return await _exchange(reader, writer, node_id)
            finally:
                writer.close()
    except (OSError, ValueError, MalformedMessage, Refused) as error:
        return str(error) or "no answer in time"


async def _exchange(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, node_id: bytes) -> str | None:
    noise = NoiseConnection(
        HandshakeInitiator(secrets.token_bytes(KEY_SIZE), secrets.token_bytes(KEY_SIZE), node_id)
    )
    messages: list[bytes] = []
    while not messages:
        writer.write(noise.data_to_send())
        if not (data := await reader.read(READ_SIZE)):
            return f"the connection was closed {'before init' if noise.established else 'in the handshake'}"
        messages = noise.receive(data)
    theirs = decode(messages[0])
    if not isinstance(theirs, bolt1.Init):
        return "its first message is not init"
    noise.send([encode(bolt1.Init(b"", theirs.features, theirs.networks))])
    writer.write(noise.data_to_send())
    await writer.drain()
    return None
