"""A running Core Lightning, over its gRPC plugin or its JSON-RPC socket."""

import asyncio
import json
import math
import re
import secrets
from hashlib import sha256
from typing import Any

from cryptography.hazmat.primitives.serialization import load_pem_private_key

from lnsim.peers.foreign.driver import SentPayment
from lnsim.peers.foreign.running.client import (
    MAX_ANSWER_BYTES,
    QUERY_S,
    FinalPaymentResult,
    RunningNodeClient,
    RunningNodeInfo,
    failure,
    read_credential,
)
from lnsim.peers.foreign.running.cln_messages import METHODS, from_response, message_types, to_request
from lnsim.peers.foreign.running.grpc_connection import UNIMPLEMENTED, GrpcConnection, read_certificate
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.scenario.model import NodeSpec
from node.errors import Refused

SERVER_NAME = "cln"  # in every certificate that its plugin makes
OPEN_STATES = ("CHANNELD_NORMAL", 2, "CHANNELD_AWAITING_SPLICE", 11)  # in JSON, and over gRPC
STATUSES = {"complete": "settled", 2: "settled", "failed": "failed", 1: "failed"}  # likewise
RPC_ERROR = re.compile(r'code: Some\((-?\d+)\), message: "((?:\\.|[^"\\])*)"')  # as the plugin words an error
NO_SUCH_METHOD = ("-32601", UNIMPLEMENTED)
NOT_FINAL = ("200", "-4", "-5")  # in progress, a plugin died, the daemon stops
# Its error messages differ for each payment, so failures are counted by their codes.
REASONS = {
    "203": "rejected by the destination",
    "205": "no route",
    "206": "route too expensive",
    "207": "invoice expired",
    "210": "stopped retrying",
    "215": "insufficient balance",
    "216": "destination unreachable",
}


class CoreLightningClient(RunningNodeClient):
    def __init__(self, spec: NodeSpec) -> None:
        self._socket = spec.address.removeprefix("unix:")
        self._connection = None if spec.address.startswith("unix:") else _connect(spec)
        self._missing: set[str] = set()  # methods that its release does not have

    async def _call(self, method: str, timeout_s: float | None = QUERY_S, **params: Any) -> dict[str, Any]:
        """A CallFailed has the JSON-RPC error's number as its `error_code`."""
        if self._connection is None:
            return await self._over_socket(method, timeout_s, params)
        path, request = f"/cln.Node/{METHODS[method][0]}", to_request(method, params)
        try:
            return from_response(
                method, await self._connection.call(path, request, message_types(method)[1], timeout_s)
            )
        except CallFailed as error:
            if found := RPC_ERROR.search(str(error)):
                raise CallFailed(found[2], error_code=found[1]) from error
            raise

    async def _over_socket(
        self, method: str, timeout_s: float | None, params: dict[str, Any]
    ) -> dict[str, Any]:
        request = {"jsonrpc": "2.0", "id": "lnsim", "method": method, "params": params}
        try:
            async with asyncio.timeout(timeout_s):
                reader, writer = await asyncio.open_unix_connection(self._socket, limit=MAX_ANSWER_BYTES)
                try:
                    writer.write(json.dumps(request).encode())
                    answer = json.loads(await reader.readuntil(b"\n\n"))
                finally:
                    writer.close()
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError) as error:
            raise CallUnanswered(str(error) or type(error).__name__) from error
        if "error" in answer:
            raise CallFailed(answer["error"]["message"], error_code=str(answer["error"]["code"]))
        result: dict[str, Any] = answer["result"]
        return result

    async def info(self) -> RunningNodeInfo:
        info = await self._call("getinfo")
        return RunningNodeInfo(
            info["id"],
            info.get("alias", ""),
            info["network"],
            f"Core Lightning {info['version'].lstrip('v')}",
        )

    async def channels(self) -> list[tuple[str, int]]:
        listed = (await self._call("listfunds"))["channels"]
        return [
            (each["peer_id"], each["amount_msat"] // 1_000) for each in listed if each["state"] in OPEN_STATES
        ]

    async def aliases(self) -> dict[str, str]:
        return {node["nodeid"]: node.get("alias", "") for node in (await self._call("listnodes"))["nodes"]}

    async def invoice(self, amount_msat: int, description: str) -> str:
        label = f"lnsim-{secrets.token_hex(12)}"
        return str(
            (await self._call("invoice", amount_msat=amount_msat, label=label, description=description))[
                "bolt11"
            ]
        )

    async def pay(self, bolt11: str, timeout_s: float) -> FinalPaymentResult:
        return await self._send({"xpay": {"invstring": bolt11}, "pay": {"bolt11": bolt11}}, timeout_s)

    async def keysend(self, node_id: str, amount_msat: int, timeout_s: float) -> FinalPaymentResult:
        params = {"destination": node_id, "amount_msat": amount_msat}
        return await self._send({"xkeysend": params, "keysend": params}, timeout_s)

    async def _send(self, methods: dict[str, dict[str, Any]], timeout_s: float) -> FinalPaymentResult:
        """Pay with the first of these methods that the node has: new releases have dropped the old ones."""
        for method, params in methods.items():
            if method in self._missing:
                continue
            try:
                paid = await self._call(method, None, retry_for=math.ceil(timeout_s), **params)
            except CallFailed as error:
                if error.error_code in NO_SUCH_METHOD:
                    self._missing.add(method)
                    continue
                if error.error_code in NOT_FINAL or not error.error_code.lstrip("-").isdigit():
                    raise
                return failure(REASONS.get(error.error_code, str(error)))
            payment_hash = sha256(bytes.fromhex(paid["payment_preimage"])).hexdigest()
            parts = paid.get("successful_parts") or paid.get("parts") or 1
            return FinalPaymentResult(payment_hash, paid["amount_sent_msat"] - paid["amount_msat"], parts)
        return failure(f"this Core Lightning has neither {' nor '.join(methods)}")

    async def sent(self) -> list[SentPayment]:
        return [
            SentPayment(
                listed["payment_hash"],
                listed.get("destination", ""),
                listed.get("amount_msat", 0),
                "settled" if listed.get("preimage") else STATUSES.get(listed["status"], "pending"),
                listed.get("amount_sent_msat", 0) - listed["amount_msat"] if listed.get("amount_msat") else 0,
            )
            for listed in (await self._call("listpays"))["pays"]
        ]

    async def close(self) -> None:
        if self._connection is not None:
            await self._connection.close()


def _connect(spec: NodeSpec) -> GrpcConnection:
    (authority, _), (certificate, _) = (read_certificate(spec, field) for field in ("ca_cert", "client_cert"))
    key = read_credential(spec, "client_key")
    try:
        load_pem_private_key(key, None)
    except (ValueError, TypeError) as error:
        raise Refused("client_key: is not an unencrypted PEM key; name the node's client-key.pem") from error
    return GrpcConnection(spec.address, SERVER_NAME, authority, identity=(key, certificate))
