"""LDK in Node.js, driven by the JSON lines of ldk_node/peer.mjs. Its funds are in a wallet of bitcoind."""

import asyncio
import json
import os
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from lnsim.peers.foreign.driver import (
    PAYMENT_S,
    BitcoindAccess,
    BitcoindWalletDriver,
    GraphEdge,
    Json,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.process import ChildProcess
from lnsim.process.waiting import wait_until
from node.crypto.hashes import sha256

HERE = Path(__file__).parent / "ldk_node"
SCRIPT = HERE / "peer.mjs"
PACKAGE = HERE / "node_modules/lightningdevkit/package.json"
COMMAND_S = 30.0
EVENT_S = 30.0
CHANNEL_S = 30.0
NO_ROUTE = "pay: 1"  # RetryableSendFailure::RouteNotFound: nothing was sent, and no payment is kept
MAX_EVENTS = 100_000  # that nobody has waited for


class LdkFailed(CallFailed):
    """It answered a command with an error."""


class LdkDriver(BitcoindWalletDriver):
    """Options (fees, anchors, announced, port, ...) are those of peer.mjs, by their names there."""

    program = "node"
    say: Callable[[bytes], None]  # a line to its stdin

    def __init__(
        self, path: str, name: str, directory: Path, bitcoind: BitcoindAccess, **options: object
    ) -> None:
        super().__init__(path, name, directory, bitcoind)
        self.options: Json = {"alias": name, "seed": os.urandom(32).hex(), "port": super().port, **options}
        self.events: list[Json] = []  # every event so far that nobody waited for
        self._changed = asyncio.Event()
        self._answers: dict[int, asyncio.Future[Json]] = {}
        self._numbers = count(1)
        self._is_over = False

    @property
    def port(self) -> int:
        return int(self.options["port"])

    @classmethod
    def lacks(cls) -> str:
        return (
            "" if PACKAGE.exists() else f"LDK is not installed; `npm ci --ignore-scripts` in {HERE} does it"
        )

    async def command(self) -> Sequence[str]:
        await self.open_wallet()
        rpc = {"url": self.wallet_url, "user": self.bitcoin.user, "password": self.bitcoin.password}
        return [self.path, str(SCRIPT), json.dumps({**self.options, "rpc": rpc})]

    async def _is_synced(self) -> bool:
        return bool(self.node_id)

    # what goes over its stdin and stdout

    def adapt(self, child: ChildProcess) -> None:
        child.speaks, child.on_line, self.say = True, self.heard, child.write
        child.on_exit.append(lambda *_: self.ended())

    def heard(self, line: bytes) -> None:
        message = json.loads(line)
        if "event" not in message:
            self._settle(self._answers.pop(message["id"]), message)
            return
        if message["event"] == "started":
            self.node_id = message["node_id"]
        self.events.append(message)
        del self.events[:-MAX_EVENTS]
        self._wake()

    def ended(self) -> None:
        self._is_over = True
        for answer in self._answers.values():
            self._settle(answer, {"error": "ended"})
        self._wake()

    async def do(self, command: str, timeout_s: float = COMMAND_S, **arguments: object) -> Json:
        """Any command of peer.mjs, by its name there. Raises LdkFailed."""
        if self._is_over:
            raise CallUnanswered(f"{self.name} has ended")
        number = next(self._numbers)
        answer = self._answers[number] = asyncio.get_running_loop().create_future()
        self.say(json.dumps({"id": number, "do": command, **arguments}).encode())
        try:
            return await asyncio.wait_for(answer, timeout_s)
        except TimeoutError as error:
            raise CallUnanswered(f"{self.name}: {command}: no answer within {timeout_s:g} s") from error

    async def event(self, name: str, timeout_s: float = EVENT_S, **fields: object) -> Json:
        """The oldest event of that name with those fields that nobody has taken yet; waits for it."""
        try:
            async with asyncio.timeout(timeout_s):
                while not (found := [e for e in self.events if _matches(e, name, fields)]):
                    await self._news()
        except TimeoutError:
            seen = [e for e in self.events if e["event"] != "block"]
            raise TimeoutError(
                f"{self.name}: no {name} {fields} within {timeout_s:g} s, only {seen}"
            ) from None
        self.events.remove(found[0])
        return found[0]

    async def _news(self) -> None:
        """Wait for the next event. Raises CallUnanswered if the process has ended."""
        if self._is_over:
            raise CallUnanswered(f"{self.name} has ended")
        await self._changed.wait()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _settle(self, answer: asyncio.Future[Json], message: Json) -> None:
        if answer.done():
            return  # the caller has timed out
        if "error" in message:
            answer.set_exception(
                LdkFailed(f"{self.name}: {message['error']}", error_code=message.get("code", ""))
            )
        else:
            answer.set_result(message["result"])

    # NodeDriver

    async def version(self) -> str:
        return f"LDK {json.loads(PACKAGE.read_text())['version']} (npm)"

    async def height(self) -> int:
        return int((await self.do("sync"))["height"])

    async def connect(self, node_id: str, host: str, port: int) -> None:
        await self.do("connect", peer=node_id, host=host, port=port)

    async def disconnect(self, node_id: str) -> None:
        await self.do("disconnect", peer=node_id)

    async def connected(self, node_id: str) -> bool:
        return node_id in (await self.do("info"))["peers"]

    async def open_channel(
        self,
        node_id: str,
        sat: int,
        push_msat: int = 0,
        *,
        kind: str = "",
        announce: bool | None = None,
        **options: Any,
    ) -> str:
        """Options that are not given, such as `anchors` and `announced`, default to the node's startup options."""
        if kind:
            options["anchors"] = kind == "anchors"
        if announce is not None:
            options["announced"] = announce
        opened = await self.do("open", peer=node_id, sat=sat, push_msat=push_msat, **options)
        try:
            return await self._funded(opened)
        except TimeoutError as late:
            raise LdkFailed(f"open: {late}") from late

    async def _funded(self, opened: Json) -> str:
        pending = asyncio.create_task(self.event("channel_pending", CHANNEL_S, **opened))
        closed = asyncio.create_task(
            self.event("channel_closed", CHANNEL_S, channel_id=opened["temporary_channel_id"])
        )
        done, waiting = await asyncio.wait((pending, closed), return_when=asyncio.FIRST_COMPLETED)
        for task in waiting:
            task.cancel()
        first = done.pop().result()
        if first["event"] == "channel_closed":
            raise LdkFailed(f"open: {first['reason']} {first['detail']}")
        await self.event("broadcast", CHANNEL_S, txid=first["funding_txid"])
        return str(first["channel_id"])

    async def channels(self) -> list[PeerChannel]:
        return [_channel(fields) for fields in (await self.do("channels"))["channels"]]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        peer = next(c.node_id for c in await self.channels() if c.channel_id == channel_id)
        await self.do("force_close" if force else "close", channel_id=channel_id, peer=peer)

    async def invoice(self, amount_msat: int | None, description: str = "", **options: Any) -> str:
        options["amount_msat"] = amount_msat
        return str((await self.do("invoice", description=description, **options))["bolt11"])

    async def hold_invoice(self, amount_msat: int, description: str, payment_hash: str) -> str:
        return await self.invoice(amount_msat, description, payment_hash=payment_hash)

    async def settle(self, preimage: str) -> None:
        payment_hash = sha256(bytes.fromhex(preimage)).hex()
        await self.do("claim", payment_hash=payment_hash, preimage=preimage)

    async def cancel(self, payment_hash: str) -> None:
        await self.do("fail", payment_hash=payment_hash)

    async def pay(self, bolt11: str, timeout_s: float = PAYMENT_S, **options: Any) -> SettledPayment:
        """Options: amount_msat (of an invoice without one), max_fee_msat, max_paths, retries."""
        return await self.outcome(await self._sent(bolt11=bolt11, **options), timeout_s)

    async def _sent(self, **options: Any) -> Json:
        """Retry while LDK finds no route: an HTLC may still be being removed, or a channel_update be unread."""
        sent: Json = {}

        async def begun() -> bool:
            try:
                sent.update(await self.do("pay", **options))
            except LdkFailed as error:
                if NO_ROUTE in str(error):
                    return False
                raise
            return True

        try:
            await wait_until(begun, self.route_s, f"{self.name}: a route")
        except LdkFailed:
            raise
        except CallFailed as late:
            raise PaymentFailed("RouteNotFound", []) from late
        return sent

    async def keysend(self, node_id: str, amount_msat: int, timeout_s: float = PAYMENT_S) -> SettledPayment:
        return await self.outcome(await self.do("keysend", peer=node_id, amount_msat=amount_msat), timeout_s)

    async def outcome(self, sent: Mapping[str, Any], timeout_s: float = PAYMENT_S) -> SettledPayment:
        """Wait for the result of a payment that `do("pay", ...)` or a similar command started."""
        payment_id = sent["payment_id"]

        def over(event: Json) -> bool:
            return event["event"] in ("payment_sent", "payment_failed") and event["payment_id"] == payment_id

        try:
            async with asyncio.timeout(timeout_s):
                while not (ends := [e for e in self.events if over(e)]):
                    await self._news()
        except TimeoutError as error:
            raise CallUnanswered(f"{self.name}: a payment has no end after {timeout_s:g} s") from error
        end, ours = ends[0], [e for e in self.events if e.get("payment_id") == payment_id]
        self.events = [e for e in self.events if e not in ours]
        if end["event"] == "payment_failed":
            raise PaymentFailed(end["reason"], [e for e in ours if e["event"] == "payment_path_failed"])
        parts = sum(e["event"] == "payment_path_successful" for e in ours)
        return SettledPayment(end["payment_hash"], end["preimage"], end["fee_msat"], max(1, parts))

    async def sent(self) -> list[SentPayment]:
        """Always empty: a caller loses a result only when the process ends, and then it cannot be queried."""
        return []

    async def edges(self) -> list[GraphEdge]:
        return [
            GraphEdge(tuple(edge["nodes"]), (bool(edge["one_to_two"]), bool(edge["two_to_one"])))
            for edge in (await self.do("graph"))["channels"]
        ]


def _matches(event: Json, name: str, fields: Mapping[str, object]) -> bool:
    return event["event"] == name and all(event.get(key) == value for key, value in fields.items())


def _channel(fields: Json) -> PeerChannel:
    """LDK's capacities exclude the reserve. A balance below the reserve is derived from the other side's."""
    capacity_msat = fields["capacity_sat"] * 1_000
    scid, pending_msat = fields["short_channel_id"], fields["pending_msat"]
    if fields["outbound_msat"]:
        local_msat = fields["outbound_msat"] + 1_000 * (fields["reserve_sat"] or 0)
    else:
        local_msat = (
            capacity_msat - pending_msat - fields["inbound_msat"] - 1_000 * fields["their_reserve_sat"]
        )
    return PeerChannel(
        channel_id=fields["channel_id"],
        node_id=fields["peer"],
        short_channel_id=int(scid) if scid else None,
        capacity_sat=fields["capacity_sat"],
        local_msat=local_msat,
        remote_msat=capacity_msat - pending_msat - local_msat,
        usable=fields["usable"],
        is_open=fields["ready"],
        state="usable" if fields["usable"] else "ready" if fields["ready"] else "pending",
        channel_type=fields["channel_type"] or "",
        announced=fields["announced"],
        funding=f"{fields['funding_txid']}:{fields['funding_output_index']}",
        offered=fields["pending_outbound"],
        received=fields["pending_inbound"],
        pending_msat=pending_msat,
    )
