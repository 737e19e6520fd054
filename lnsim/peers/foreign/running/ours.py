"""A running node of ours, over its HTTP API."""

from collections.abc import Awaitable

from lnsim.peers.foreign.driver import SentPayment
from lnsim.peers.foreign.running.client import (
    FinalPaymentResult,
    RunningNodeClient,
    RunningNodeInfo,
    failure,
    password_of,
)
from lnsim.process.api_client import CallFailed, CallUnanswered, NodeApiClient, calls
from lnsim.scenario.model import NodeSpec
from node.errors import Refused
from node.rpc.errors import InvalidArgument
from node.schema.payments import PaymentOutcome

PAGE = 10_000  # the most that the API returns at once


class LnnodeClient(RunningNodeClient):
    def __init__(self, spec: NodeSpec) -> None:
        try:
            self._api = NodeApiClient(spec.address, password_of(spec), spec.ca_cert)
        except InvalidArgument as error:
            raise Refused(
                f"ca_cert: {error}" if isinstance(error.__cause__, OSError) else str(error)
            ) from error
        self._is_kept_alive = False

    async def info(self) -> RunningNodeInfo:
        if not self._is_kept_alive:
            self._is_kept_alive = True
            await self._api.keep_alive()
        info = await calls(self._api).getinfo()
        return RunningNodeInfo(info["node_id"], info["alias"], info["network"], f"lnnode {info['version']}")

    async def channels(self) -> list[tuple[str, int]]:
        listed = await calls(self._api).channels()
        return [(each["node_id"], each["capacity_sat"]) for each in listed if each["phase"] == "normal"]

    async def aliases(self) -> dict[str, str]:
        return {node["node_id"]: node["alias"] for node in (await calls(self._api).graphdetails())["nodes"]}

    async def invoice(self, amount_msat: int, description: str) -> str:
        return str(
            (await calls(self._api).invoice(amount_msat=amount_msat, description=description))["bolt11"]
        )

    async def pay(self, bolt11: str, timeout_s: float) -> FinalPaymentResult:
        return await self._send(calls(self._api).pay(bolt11=bolt11, timeout_s=timeout_s))

    async def keysend(self, node_id: str, amount_msat: int, timeout_s: float) -> FinalPaymentResult:
        return await self._send(
            calls(self._api).keysend(node_id=node_id, amount_msat=amount_msat, timeout_s=timeout_s)
        )

    async def _send(self, call: Awaitable[PaymentOutcome]) -> FinalPaymentResult:
        try:
            answer = await call
        except CallFailed as error:
            if isinstance(error, CallUnanswered) or not error.error_code:
                raise
            return failure(str(error))
        if answer["status"] == "settled":
            return FinalPaymentResult(answer["payment_hash"], answer["fee_msat"] or 0, answer["parts"] or 1)
        if answer["status"] == "failed":
            return failure(answer["reason"] or "", answer["payment_hash"])
        raise CallFailed("still pending at its timeout")

    async def sent(self) -> list[SentPayment]:
        by_hash, after = dict[str, SentPayment](), 0  # one that ends meanwhile is listed again
        while page := await calls(self._api).payments(after=after, count=PAGE):
            for info in page:
                by_hash[info["payment_hash"]] = SentPayment(
                    info["payment_hash"],
                    info["destination"],
                    info["amount_msat"],
                    "pending" if info["status"] == "running" else info["status"],
                    info["fee_msat"] or 0,
                )
            after = page[-1]["number"]
        return list(by_hash.values())

    async def close(self) -> None:
        await self._api.close()
