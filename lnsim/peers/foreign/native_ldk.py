"""The crate ldk-node in a program that speaks JSON lines on a Unix socket: see docs/develop/interop.md."""

import asyncio
import json
from collections.abc import Sequence
from typing import Any

from lnsim.peers.foreign.driver import (
    ANCHORS_SAT,
    CALL_S,
    MAX_FEE_MSAT,
    MAX_POLL_S,
    PAYMENT_S,
    SAT,
    GraphEdge,
    Json,
    NodeDriver,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.waiting import wait_until

MAX_ANSWER_BYTES = 1 << 24


class LdkNodeDriver(NodeDriver):
    """Its `settings` are options of the program, each with a JSON value."""

    program = "ldk-node-peer"
    kinds = ("anchors",)
    within_msat = SAT
    counts_unlocked_splice = True

    async def command(self) -> Sequence[str]:
        chain = self.bitcoin
        options = {
            "directory": str(self.directory),
            "socket": self._socket,
            "listen": f"{self.host}:{self.port}",
            "alias": self.name,
            "rpc": {"host": chain.host, "port": chain.port, "user": chain.user, "password": chain.password},
            "log": "debug" if self.is_verbose else "warn",
        }
        for setting in self.settings:
            name, _, value = setting.partition("=")
            options[name] = json.loads(value)
        return [self.path, json.dumps(options)]

    @property
    def _socket(self) -> str:
        return str(self.directory / "rpc.sock")

    async def _is_synced(self) -> bool:
        self.node_id = (await self.call("info"))["node_id"]
        return True

    async def call(self, command: str, **arguments: object) -> Any:
        try:
            reader, writer = await asyncio.open_unix_connection(self._socket, limit=MAX_ANSWER_BYTES)
            try:
                writer.write(json.dumps({"do": command, **arguments}).encode() + b"\n")
                answer = json.loads(await asyncio.wait_for(reader.readuntil(b"\n"), CALL_S))
            finally:
                writer.close()
        except (OSError, EOFError, TimeoutError) as error:
            raise CallUnanswered(f"{self.name}: {command}: {str(error) or type(error).__name__}") from error
        if "error" in answer:
            raise CallFailed(f"{self.name}: {command}: {answer['error']}")
        return answer["result"]

    async def version(self) -> str:
        return f"ldk-node {(await self.call('info'))['version']}"

    async def height(self) -> int:
        return int((await self.call("info"))["height"])

    async def new_address(self) -> str:
        return str(await self.call("address"))

    async def wallet_sat(self) -> int:
        return int((await self.call("info"))["wallet_sat"])

    async def connect(self, node_id: str, host: str, port: int) -> None:
        await self.call("connect", node_id=node_id, address=f"{host}:{port}")

    async def disconnect(self, node_id: str) -> None:
        await self.call("disconnect", node_id=node_id)

    async def connected(self, node_id: str) -> bool:
        return node_id in await self.call("peers")

    async def open_channel(
        self, node_id: str, sat: int, push_msat: int = 0, *, kind: str = "anchors", announce: bool = True
    ) -> str:
        assert kind in self.kinds
        return str(await self.call("open", node_id=node_id, sat=sat, push_msat=push_msat, announce=announce))

    async def channels(self) -> list[PeerChannel]:
        return [_channel(found) for found in await self.call("channels")]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        await self.call("close", channel_id=channel_id, force=force)

    async def splice(self, channel_id: str, amount_sat: int) -> None:
        await self.call("splice", channel_id=channel_id, amount_sat=amount_sat)

    async def invoice(self, amount_msat: int | None, description: str = "") -> str:
        return str(await self.call("invoice", amount_msat=amount_msat, description=description))

    async def offer(self, amount_msat: int, description: str) -> str:
        return str(await self.call("offer", amount_msat=amount_msat, description=description))

    async def pay(self, bolt11: str) -> SettledPayment:
        return await self._paid("pay", bolt11=bolt11)

    async def pay_offer(self, offer: str, amount_msat: int) -> SettledPayment:
        return await self._paid("pay_offer", offer=offer, amount_msat=amount_msat)

    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        return await self._paid("keysend", node_id=node_id, amount_msat=amount_msat)

    async def _paid(self, command: str, **order: object) -> SettledPayment:
        try:
            number = await self.call(command, max_fee_msat=MAX_FEE_MSAT, **order)
        except CallUnanswered:
            raise
        except CallFailed as failed:
            raise PaymentFailed(str(failed), []) from failed
        end: Json = {}

        async def ended() -> bool:
            end.update(next(each for each in await self.call("payments") if each["id"] == number))
            return bool(end["status"] != "pending")

        await wait_until(ended, PAYMENT_S, f"{self.name}: {command}", max_pause_s=MAX_POLL_S)
        if end["status"] != "settled":
            raise PaymentFailed(end["reason"] or "failed", [])
        return SettledPayment(end["payment_hash"], end["preimage"], end["fee_msat"])

    async def sent(self) -> list[SentPayment]:
        return [
            SentPayment(
                each["payment_hash"] or "", "", each["amount_msat"], each["status"], each["fee_msat"] or 0
            )
            for each in await self.call("payments")
            if each["outbound"]
        ]

    async def announced_nodes(self) -> list[str]:
        """The ids of the nodes whose node_announcement it has."""
        return list((await self.call("graph"))["nodes"])

    async def edges(self) -> list[GraphEdge]:
        edges = (await self.call("graph"))["edges"]
        return [GraphEdge(tuple(edge["node_ids"]), tuple(edge["updates"])) for edge in edges]


def _channel(found: Json) -> PeerChannel:
    """ldk-node does not report HTLCs, so balances are right only while none is in flight."""
    local_sat = found["local_sat"] + ANCHORS_SAT * found["opener"]  # LDK leaves them out of its balance
    return PeerChannel(
        channel_id=found["channel_id"],
        node_id=found["node_id"],
        short_channel_id=found["short_channel_id"],
        capacity_sat=found["capacity_sat"],
        local_msat=local_sat * SAT,
        remote_msat=(found["capacity_sat"] - local_sat) * SAT,
        usable=found["usable"],
        is_open=found["ready"],
        state="ready" if found["ready"] else "pending",
        channel_type="anchors",
        announced=found["announced"],
        funding=str(found["funding"]),
        reserve_sat=found.get("reserve_sat"),
        spendable_msat=found.get("spendable_msat"),
    )
