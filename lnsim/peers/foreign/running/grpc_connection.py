"""A gRPC connection over TLS, which raises CallFailed and CallUnanswered like any other client."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import grpc
from cryptography import x509
from google.protobuf.message import Message

from lnsim.peers.foreign.running.client import MAX_ANSWER_BYTES, QUERY_S, read_credential
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.scenario.model import NodeSpec
from node.errors import Refused
from node.inputs.addresses import parse_address

UNIMPLEMENTED = "unimplemented"  # an error code
UNANSWERED = frozenset({"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "RESOURCE_EXHAUSTED"})
MAX_RECONNECT_MS = 2_000  # by default it waits up to two minutes for a node that restarts


class GrpcConnection:
    def __init__(
        self,
        address: str,
        server_name: str,
        authority: bytes,
        *,
        identity: tuple[bytes, bytes] | tuple[()] = (),
        metadata: tuple[tuple[str, str], ...] = (),
    ) -> None:
        """`identity`: the client's key and certificate. The server must have `server_name`, wherever it is reached."""
        kind, host, port = parse_address(re.sub("^https?://", "", address).rstrip("/"), "address")
        if kind != "tcp":
            raise Refused("address: write the node's gRPC address as HOST:PORT")
        options = (
            ("grpc.ssl_target_name_override", server_name),
            ("grpc.enable_http_proxy", 0),
            ("grpc.enable_retries", 0),  # a payment is never sent twice
            ("grpc.max_receive_message_length", MAX_ANSWER_BYTES),
            ("grpc.max_reconnect_backoff_ms", MAX_RECONNECT_MS),
        )
        target = f"dns:///{f'[{host}]' if ':' in host else host or '127.0.0.1'}:{port}"
        self._channel = grpc.aio.secure_channel(
            target, grpc.ssl_channel_credentials(authority, *identity), options
        )
        self._metadata = metadata

    async def call(
        self, method: str, request: Message, answer: type[Message], timeout_s: float | None = QUERY_S
    ) -> Any:
        """Raises CallFailed."""
        call = self._channel.unary_unary(method, _serialized, answer.FromString)
        with _failures():
            return await call(request, metadata=self._metadata, timeout=timeout_s)

    async def follow(
        self, method: str, request: Message, answer: type[Message], each: Callable[[Any], None]
    ) -> None:
        """Hand over every message of a stream. Raises CallFailed."""
        call = self._channel.unary_stream(method, _serialized, answer.FromString)
        with _failures():
            async for message in call(request, metadata=self._metadata):
                each(message)

    async def close(self) -> None:
        await self._channel.close()


def _serialized(request: Message) -> bytes:
    return request.SerializeToString()


@contextmanager
def _failures() -> Iterator[None]:
    try:
        yield
    except grpc.aio.AioRpcError as error:
        code, details = error.code().name, error.details() or ""
        if code in UNANSWERED:
            raise CallUnanswered(details or code.lower()) from error
        raise CallFailed(details or code.lower(), error_code=code.lower()) from error


def read_certificate(spec: NodeSpec, field: str) -> tuple[bytes, list[str]]:
    """The PEM file that this field names, and the DNS names in it. Raises Refused."""
    data = read_credential(spec, field)
    try:
        extensions = x509.load_pem_x509_certificate(data).extensions
    except ValueError as error:
        raise Refused(f"{field}: is not a PEM certificate; name the node's file") from error
    names = (each.value for each in extensions if isinstance(each.value, x509.SubjectAlternativeName))
    return data, [name for each in names for name in each.get_values_for_type(x509.DNSName)]
