"""A running Eclair, over its HTTP API."""

import asyncio
import json
import math
import ssl
from base64 import b64encode
from http import HTTPStatus
from typing import Any

import aiohttp

from lnsim.peers.foreign.driver import SentPayment
from lnsim.peers.foreign.running.client import (
    IN_FLIGHT_S,
    QUERY_S,
    FinalPaymentResult,
    RunningNodeClient,
    RunningNodeInfo,
    failure,
    password_of,
    read_credential,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.scenario.model import NodeSpec
from node.errors import Refused
from node.inputs.addresses import check_url

REJECTED = "rejected"  # an error code: the request was not carried out
REJECTIONS = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.NOT_FOUND)
OPEN_STATES = ("NORMAL", "OFFLINE", "SYNCING")
# A keysend's outcome is polled, which adds at most this to its latency: 10 ms, or a twentieth.
MIN_POLL_S, POLL_SHARE = 0.01, 0.05


class EclairClient(RunningNodeClient):
    lists_pending = False

    def __init__(self, spec: NodeSpec) -> None:
        check_url(spec.address, "address", ("http", "https"), "use username and password")
        login = b64encode(f"{spec.username}:{password_of(spec)}".encode()).decode()
        try:
            authority = read_credential(spec, "ca_cert").decode() if spec.ca_cert else None
            tls = ssl.create_default_context(cadata=authority)
        except (ssl.SSLError, UnicodeDecodeError) as error:
            raise Refused("ca_cert: is not a PEM certificate; name the file of the API's CA") from error
        self._url = spec.address.rstrip("/")
        # Without a limit: a call that waited for a connection would distort the offered load.
        connector = aiohttp.TCPConnector(limit=0, ssl=tls)
        self._session = aiohttp.ClientSession(
            connector=connector, headers={"Authorization": f"Basic {login}"}
        )

    async def _call(self, method: str, timeout_s: float = QUERY_S, **fields: object) -> Any:
        form = {name: str(value) for name, value in fields.items()} | {
            "timeoutSeconds": str(math.ceil(timeout_s))
        }
        try:
            async with self._session.post(
                f"{self._url}/{method}",
                data=form,
                timeout=aiohttp.ClientTimeout(timeout_s),
                allow_redirects=False,
            ) as response:
                status, body = response.status, await response.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise CallUnanswered(str(error) or type(error).__name__) from error
        try:
            answer = json.loads(body)
        except ValueError:
            answer = None
        if status == HTTPStatus.OK and answer is not None:
            return answer
        words = answer.get("error") if isinstance(answer, dict) else None
        raise CallFailed(
            f"{method}: {words or f'HTTP {status}'}", error_code=REJECTED if status in REJECTIONS else ""
        )

    async def info(self) -> RunningNodeInfo:
        info = await self._call("getinfo")
        accepts_keysend = "keysend" in info["features"]["activated"]
        return RunningNodeInfo(
            info["nodeId"], info["alias"], info["network"], f"Eclair {info['version']}", accepts_keysend
        )

    async def channels(self) -> list[tuple[str, int]]:
        listed = (each for each in await self._call("channels") if each["state"] in OPEN_STATES)
        return [(each["nodeId"], _capacity_sat(each["data"]["commitments"]["active"][0])) for each in listed]

    async def aliases(self) -> dict[str, str]:
        return {node["nodeId"]: node["alias"] for node in await self._call("nodes")}

    async def invoice(self, amount_msat: int, description: str) -> str:
        return str(
            (await self._call("createinvoice", amountMsat=amount_msat, description=description))["serialized"]
        )

    async def pay(self, bolt11: str, timeout_s: float) -> FinalPaymentResult:
        try:
            ended = await self._call("payinvoice", timeout_s + IN_FLIGHT_S, invoice=bolt11, blocking="true")
        except CallFailed as error:
            return _rejected(error)
        if ended["type"] == "payment-failed":
            return failure(_reason(ended["failures"]), ended["paymentHash"])
        if ended["type"] != "payment-sent":
            raise CallFailed(f"Eclair answered {ended['type']!r:.40} before the payment had ended")
        return FinalPaymentResult(ended["paymentHash"], _fee_msat(ended), len(ended["parts"]))

    async def keysend(self, node_id: str, amount_msat: int, timeout_s: float) -> FinalPaymentResult:
        clock = asyncio.get_running_loop().time
        began_s = clock()
        try:
            payment_id = await self._call("sendtonode", nodeId=node_id, amountMsat=amount_msat)
        except CallFailed as error:
            return _rejected(error)
        while True:  # the caller has a deadline
            await asyncio.sleep(max(MIN_POLL_S, POLL_SHARE * (clock() - began_s)))
            for sent in await self._call("getsentinfo", id=payment_id):
                if sent["status"]["type"] == "sent":
                    return FinalPaymentResult(sent["paymentHash"], sent["status"]["feesPaid"])
                if sent["status"]["type"] == "failed":
                    return failure(_reason(sent["status"]["failures"]), sent["paymentHash"])

    async def sent(self) -> list[SentPayment]:
        return [
            SentPayment(
                paid["paymentHash"],
                paid["recipientNodeId"],
                paid["recipientAmount"],
                "settled",
                _fee_msat(paid),
            )
            for paid in (await self._call("audit"))["sent"]
        ]

    async def close(self) -> None:
        await self._session.close()


def _rejected(error: CallFailed) -> FinalPaymentResult:
    if error.error_code != REJECTED:
        raise error
    return failure(str(error))


def _fee_msat(paid: dict[str, Any]) -> int:
    return int(paid["fees"] if "fees" in paid else sum(part["feesPaid"] for part in paid["parts"]))


def _capacity_sat(commitment: dict[str, Any]) -> int:
    """Releases before 0.13 have the capacity inside `fundingTx`."""
    return int(commitment.get("fundingAmount") or commitment["fundingTx"]["amountSatoshis"])


def _reason(failures: list[dict[str, Any]]) -> str:
    """The failure message of the last attempt, from a summary, a local failure or a remote failure."""
    last = failures[-1] if failures else {}
    return str(last.get("failureMessage") or last.get("t") or last.get("e", {}).get("failureMessage") or "")
