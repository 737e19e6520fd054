"""The protocol by which a standby forwards an API call to the leader: frames over mutual TLS.

A frame is a u32 length, one byte of kind, and a body. The leader sends READY, the standby CALL, and the leader HEAD, any
number of BODY, and END, with a BEAT now and then. A failure before READY is known to have done nothing.
"""

import asyncio
import ssl
import struct
from enum import IntEnum
from pathlib import Path

from msgspec import Struct

from node.config.addresses import split_address
from node.config.cluster import AUTHORITY_FILE, MEMBER_FILE
from node.runtime.private_files import stamps
from node.runtime.tls.mutual import FORWARDING

MAX_FRAME_BYTES = 2 << 20  # a request's body, or a line of a stream, has at most half of it
CONNECT_TIMEOUT_S = 3.0
BEAT_S = 2.0
SILENCE_S = 30.0  # as long as a leader's loop may stall before it loses the lease
FAILURES = (OSError, EOFError, ValueError)

_HEAD = struct.Struct(">IB")


class ForwardingFrameKind(IntEnum):
    READY = 0
    CALL = 1
    HEAD = 2
    BODY = 3
    END = 4
    BEAT = 5


class ForwardedRequest(Struct, frozen=True):
    rights: str
    name: str
    body: bytes
    origin: str = ""  # from 0.5.0 on


class ResponseHead(Struct, frozen=True):
    status: int
    content_type: str


class ForwardingUnsupported(ConnectionError):  # noqa: N818 - a fact about the leader
    """The leader's release takes no forwarded calls."""


class ForwardingStream:
    """Sends and receives frames. Every method raises one of FAILURES."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    def of(cls, transport: asyncio.Transport) -> "ForwardingStream":
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        return cls(reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop()))

    async def send(self, kind: ForwardingFrameKind, body: bytes = b"") -> None:
        if self._writer.is_closing():
            raise ConnectionResetError("the connection has ended")
        self._writer.write(_HEAD.pack(len(body), kind) + body)
        await self._writer.drain()

    async def receive(
        self, *kinds: ForwardingFrameKind, silence_s: float | None = SILENCE_S
    ) -> tuple[ForwardingFrameKind, bytes]:
        """The next frame other than a BEAT, which must be of one of these kinds."""
        while True:
            async with asyncio.timeout(silence_s):
                size, kind = _HEAD.unpack(await self._reader.readexactly(_HEAD.size))
                if size > MAX_FRAME_BYTES or kind not in (*kinds, ForwardingFrameKind.BEAT):
                    raise ValueError(f"an unexpected frame of kind {kind} and {size} bytes")
                body = await self._reader.readexactly(size)
            if kind != ForwardingFrameKind.BEAT:
                return ForwardingFrameKind(kind), body

    def close(self) -> None:
        """Close after the buffered frames are sent."""
        self._writer.close()

    def abort(self) -> None:
        self._writer.transport.abort()


class LeaderConnector:
    """Connects a standby to the leader, with the certificate that is now in its files."""

    def __init__(self, directory: Path) -> None:
        self._files = (str(directory / AUTHORITY_FILE), str(directory / MEMBER_FILE))
        self._loaded: tuple[object, ssl.SSLContext] | None = None

    async def connect(self, address: str) -> ForwardingStream:
        """Connect to the leader and wait for READY. Raises one of FAILURES."""
        _, host, port = split_address(address)
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=self._context())
        frames = ForwardingStream(reader, writer)
        try:
            if writer.get_extra_info("ssl_object").selected_alpn_protocol() != FORWARDING:
                raise ForwardingUnsupported  # noqa: TRY301 - closed like every failure
            await frames.receive(ForwardingFrameKind.READY, silence_s=CONNECT_TIMEOUT_S)
        except BaseException:
            frames.abort()
            raise
        return frames

    def _context(self) -> ssl.SSLContext:
        if self._loaded is None or self._loaded[0] != stamps(*self._files):
            stamp, context = stamps(*self._files), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.check_hostname = False  # only a backend's certificate is valid for a server
            context.load_verify_locations(self._files[0])
            context.load_cert_chain(self._files[1])
            context.set_alpn_protocols([FORWARDING])
            self._loaded = stamp, context
        return self._loaded[1]
