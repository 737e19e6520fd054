"""LND, driven over its REST API."""

import base64
import json
import os
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp

from lnsim.peers.foreign.driver import (
    MAX_FEE_MSAT,
    PAYMENT_S,
    SAT,
    BitcoindAccess,
    GraphEdge,
    Json,
    NodeDriver,
    PaymentFailed,
    PeerChannel,
    Reserve,
    SentPayment,
    SettledPayment,
    any_port,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.ports import LOOPBACK
from lnsim.process.waiting import wait_until

KEYSEND_RECORD = 5_482_373_484
KINDS = {"anchors": "ANCHORS", "static_remotekey": "STATIC_REMOTE_KEY"}
OVERTAKEN = "insufficient fee"  # the peer, told of the close, had its own commitment in the mempool before
STATUS = {"SUCCEEDED": "settled", "FAILED": "failed"}
MAX_PENDING_CHANNELS = 20  # that one peer may open at once; by itself it takes one


class Lnd(NodeDriver):
    program = "lnd"
    within_msat = SAT
    chooses_channel = True
    access_flags: Sequence[str] = ("--no-rest-tls", "--no-macaroons")

    def __init__(
        self, path: str, name: str, directory: Path, bitcoind: BitcoindAccess, reserve: Reserve = any_port
    ) -> None:
        super().__init__(path, name, directory, bitcoind, reserve)
        self._grpc = reserve("rpc")
        self._rest = f"http://{LOOPBACK}:{self._commanded.number}"

    async def command(self) -> Sequence[str]:
        chain = self.bitcoin
        return [
            self.path,
            f"--lnddir={self.directory}",
            f"--alias={self.name}",
            f"--listen={LOOPBACK}:{self.port}",
            f"--rpclisten={LOOPBACK}:{self._grpc.number}",
            f"--restlisten={LOOPBACK}:{self._commanded.number}",
            *self.access_flags,
            "--noseedbackup",
            "--nobootstrap",
            "--trickledelay=200",
            "--accept-keysend",
            f"--maxpendingchannels={MAX_PENDING_CHANNELS}",
            "--routerrpc.apriori.penaltyhalflife=1s",  # else it avoids for an hour what failed during a fault
            "--bitcoin.regtest",
            "--bitcoin.node=bitcoind",
            f"--bitcoind.rpchost={chain.host}:{chain.port}",
            f"--bitcoind.rpcuser={chain.user}",
            f"--bitcoind.rpcpass={chain.password}",
            f"--bitcoind.zmqpubrawblock={chain.zmq_blocks}",
            f"--bitcoind.zmqpubrawtx={chain.zmq_transactions}",
            f"--debuglevel={'info' if self.is_verbose else 'warn'}",
            *(f"--{setting}" for setting in self.settings),
        ]

    async def _is_synced(self) -> bool:
        info = await self.get("/v1/getinfo")
        self.node_id = info["identity_pubkey"]
        return bool(info["synced_to_chain"])

    async def leave(self) -> None:
        self._grpc.close()
        await super().leave()

    async def get(self, path: str) -> Json:
        return (await self._call("GET", path))[-1]

    async def post(self, path: str, **body: object) -> Json:
        return (await self._call("POST", path, json=body))[-1]

    async def _call(self, method: str, path: str, **options: Any) -> list[Json]:
        """Every line of the answer: calls that stream have several."""
        try:
            async with self._session().request(method, self._rest + path, **options) as response:
                lines = [json.loads(line) for line in (await response.text()).splitlines() if line]
        except (aiohttp.ClientError, TimeoutError) as error:
            raise CallUnanswered(f"{self.name}: {str(error) or type(error).__name__}") from error
        if response.status != 200 or "error" in lines[-1]:
            raise CallFailed(f"{self.name}: {path}: {_words(lines[-1])}")
        return lines

    async def version(self) -> str:
        return f"LND {(await self.get('/v1/getinfo'))['version'].partition(' ')[0]}"

    async def height(self) -> int:
        info = await self.get("/v1/getinfo")
        return int(info["block_height"]) if info["synced_to_chain"] else 0

    async def new_address(self) -> str:
        return str((await self.get("/v1/newaddress"))["address"])

    async def wallet_sat(self) -> int:
        return int((await self.get("/v1/balance/blockchain"))["total_balance"])

    async def connect(self, node_id: str, host: str, port: int) -> None:
        await self.post("/v1/peers", addr={"pubkey": node_id, "host": f"{host}:{port}"}, timeout="20")

    async def disconnect(self, node_id: str) -> None:
        await self._call("DELETE", f"/v1/peers/{node_id}")

    async def connected(self, node_id: str) -> bool:
        return any(peer["pub_key"] == node_id for peer in (await self.get("/v1/peers")).get("peers", []))

    async def open_channel(
        self, node_id: str, sat: int, push_msat: int = 0, *, kind: str = "anchors", announce: bool = True
    ) -> str:
        opened = await self.post(
            "/v1/channels",
            node_pubkey_string=node_id,
            local_funding_amount=str(sat),
            push_sat=str(push_msat // SAT),
            private=not announce,
            commitment_type=KINDS[kind],
        )
        return f"{base64.b64decode(opened['funding_txid_bytes'])[::-1].hex()}:{opened.get('output_index', 0)}"

    async def channels(self) -> list[PeerChannel]:
        return [_channel(found) for found in (await self.get("/v1/channels")).get("channels", [])]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        """`channel_id` is the funding outpoint here; the call streams until the close is buried."""
        txid, _, index = channel_id.partition(":")
        path = f"/v1/channels/{txid}/{index}?{'force' if force else 'no_wait'}=true"
        async with self._session().delete(self._rest + path) as response:
            first = json.loads(await response.content.readline())
        if "error" in first and not (force and OVERTAKEN in first["error"]["message"]):
            raise CallFailed(f"{self.name}: close: {_words(first)}")

    async def invoice(self, amount_msat: int | None, description: str = "") -> str:
        made = await self.post("/v1/invoices", value_msat=str(amount_msat or 0), memo=description)
        return str(made["payment_request"])

    async def blinded_invoice(self, amount_msat: int, real_hops: int = 1) -> str:
        """An invoice with blinded paths (bLIP 39) that have `real_hops` nodes before this one."""
        paths = {"min_num_real_hops": real_hops, "num_hops": real_hops + 1}
        options = {"is_blinded": True, "blinded_path_config": paths}
        return str(
            (await self.post("/v1/invoices", value_msat=str(amount_msat), **options))["payment_request"]
        )

    async def pay(self, bolt11: str, max_parts: int = 16) -> SettledPayment:
        return await self._send(payment_request=bolt11, max_parts=max_parts)

    async def pay_over(self, channel: PeerChannel, bolt11: str) -> SettledPayment:
        first_hop = [str(channel.short_channel_id)]
        return await self._send(payment_request=bolt11, max_parts=1, outgoing_chan_ids=first_hop)

    async def hold_invoice(self, amount_msat: int, description: str, payment_hash: str) -> str:
        """Needs a build with the tag `invoicesrpc`, as its releases are."""
        made = await self.post(
            "/v2/invoices/hodl",
            hash=_text(bytes.fromhex(payment_hash)),
            value_msat=str(amount_msat),
            memo=description,
        )
        return str(made["payment_request"])

    async def settle(self, preimage: str) -> None:
        await self.post("/v2/invoices/settle", preimage=_text(bytes.fromhex(preimage)))

    async def cancel(self, payment_hash: str) -> None:
        await self.post("/v2/invoices/cancel", payment_hash=_text(bytes.fromhex(payment_hash)))

    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        preimage = os.urandom(32)
        return await self._send(
            dest=_text(bytes.fromhex(node_id)),
            amt_msat=str(amount_msat),
            payment_hash=_text(sha256(preimage).digest()),
            dest_custom_records={str(KEYSEND_RECORD): _text(preimage)},
        )

    async def _send(self, **order: object) -> SettledPayment:
        """Retry while no HTLC is sent: a channel counts as active before LND finds routes through it."""
        options = {
            "timeout_seconds": PAYMENT_S,
            "fee_limit_msat": str(MAX_FEE_MSAT),
            "no_inflight_updates": True,
        }
        end: Json = {}

        async def ended() -> bool:
            lines = await self._call("POST", "/v2/router/send", json={**order, **options})
            end.update(lines[-1]["result"])
            return end["status"] == "SUCCEEDED" or bool(end["htlcs"])

        try:
            await wait_until(ended, self.route_s, f"{self.name} finds a route")
        except CallFailed:
            if not end:
                raise
        if end["status"] != "SUCCEEDED":
            is_remote = any((htlc.get("failure") or {}).get("failure_source_index") for htlc in end["htlcs"])
            raise PaymentFailed(end["failure_reason"], end["htlcs"], is_remote=is_remote)
        parts = sum(htlc["status"] == "SUCCEEDED" for htlc in end["htlcs"])
        return SettledPayment(end["payment_hash"], end["payment_preimage"], int(end["fee_msat"]), parts)

    async def sent(self) -> list[SentPayment]:
        payments = (await self.get("/v1/payments?include_incomplete=true")).get("payments", [])
        return [_sent(found) for found in payments]

    async def set_fees(self, base_msat: int, ppm: int) -> None:
        options = {"base_fee_msat": str(base_msat), "fee_rate_ppm": ppm, "time_lock_delta": 80}
        answer = await self.post("/v1/chanpolicy", **{"global": True}, **options)
        if answer["failed_updates"]:
            raise CallFailed(f"{self.name}: fees: {answer['failed_updates']}")

    async def graph_ppms(self) -> set[int]:
        edges = (await self.get("/v1/graph")).get("edges", [])
        policies = (edge[end] for edge in edges for end in ("node1_policy", "node2_policy"))
        return {int(policy["fee_rate_milli_msat"]) for policy in policies if policy}

    async def announced_nodes(self) -> list[str]:
        """The ids of the nodes whose node_announcement it has."""
        return [node["pub_key"] for node in (await self.get("/v1/graph"))["nodes"] if node["last_update"]]

    async def edges(self) -> list[GraphEdge]:
        return [
            GraphEdge(
                (edge["node1_pub"], edge["node2_pub"]),
                (bool(edge["node1_policy"]), bool(edge["node2_policy"])),
            )
            for edge in (await self.get("/v1/graph")).get("edges", [])
        ]


def _sent(found: Json) -> SentPayment:
    hops = [htlc["route"]["hops"] for htlc in found["htlcs"] if htlc.get("route")]
    return SentPayment(
        payment_hash=found["payment_hash"],
        destination=hops[0][-1]["pub_key"] if hops else "",
        amount_msat=int(found["value_msat"]),
        status=STATUS.get(found["status"], "pending"),
        fee_msat=int(found["fee_msat"]),
    )


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _words(answer: Json) -> str:
    error = answer.get("error", answer)
    return str(error.get("message", error) if isinstance(error, dict) else answer.get("message", error))


def _channel(found: Json) -> PeerChannel:
    """LND reports whole satoshis, and leaves the commitment fee out of the opener's balance."""
    kinds = {word: kind for kind, word in KINDS.items()}
    capacity_sat, pending_sat = int(found["capacity"]), int(found["unsettled_balance"])
    local_sat, remote_sat = int(found["local_balance"]), int(found["remote_balance"])
    if found["initiator"]:
        local_sat = capacity_sat - pending_sat - remote_sat
    else:
        remote_sat = capacity_sat - pending_sat - local_sat
    incoming = [htlc["incoming"] for htlc in found["pending_htlcs"]]
    return PeerChannel(
        channel_id=found["channel_point"],
        node_id=found["remote_pubkey"],
        short_channel_id=int(found["chan_id"]) or None,
        capacity_sat=capacity_sat,
        local_msat=local_sat * SAT,
        remote_msat=remote_sat * SAT,
        usable=found["active"],
        state="active" if found["active"] else "inactive",
        channel_type=kinds.get(found["commitment_type"], str(found["commitment_type"])),
        announced=not found["private"],
        funding=found["channel_point"],
        offered=incoming.count(False),
        received=incoming.count(True),
        pending_msat=pending_sat * SAT,
        reserve_sat=int(found["local_constraints"]["chan_reserve_sat"]),
    )
