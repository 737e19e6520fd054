"""Adapts a node of another implementation to the calls of our API that workloads make of a peer."""

import asyncio
import re
from collections.abc import Awaitable, Sequence
from itertools import count
from typing import Any

from lnsim.peers.foreign.driver import (
    HoldInvoiceDriver,
    NodeDriver,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
    read_invoice,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.waiting import wait_until
from node.config.addresses import join_address, split_address
from node.errors import ErrorCode

View = dict[str, Any]

CALLS = frozenset(
    (
        *("connect", "disconnect", "open", "close", "forceclose", "channels", "invoice", "pay", "keysend"),
        *("payments", "settle", "cancel", "graph", "getinfo"),
    )
)
OPEN, OTHER = "normal", "opening or closing"
CHANNEL_ID = re.compile(r"[0-9a-f]{64}")
GONE_TIMEOUT_S = 10.0
KEPT_SHARE = 20  # this part of a capacity is more than reserve and commitment fees make unspendable
MAX_REASON = 100  # characters: some errors are very long
LOST = "lost"  # it was cut off: what became of it is not known here
MAX_PAYMENTS = 100_000  # remembered of a node: more than any makes in a run


class ExternalNodeAdapter:
    """Implements `lnsim.scenario.stage.PeerNode`. It records its payments, in case a reply is lost."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.node_id = ""
        self.address = ""  # where it listens
        self._begun: NodeDriver | None = None
        self._payments: dict[int, View] = {}
        self._numbers = count(1)

    def begin(self, driver: NodeDriver) -> None:
        """Attach the driver of a node that is ready."""
        self._begun = driver
        self.node_id = driver.node_id
        self.address = join_address(driver.host, driver.port)

    @property
    def _driver(self) -> NodeDriver:
        if self._begun is None:
            raise CallUnanswered(f"{self.name} is not up yet")
        return self._begun

    async def call(self, name: str, **arguments: Any) -> Any:
        """Raises CallFailed."""
        if name not in CALLS:
            raise CallFailed(f"{self.name}: {name}: this node is not ours, and can't be told that")
        try:
            return await getattr(self, name)(**arguments)
        except TypeError as error:
            raise CallFailed(f"{self.name}: {name}: {error}") from error

    async def connect(self, *, node_id: str, address: str) -> None:
        _, host, port = split_address(address)
        if not await self._driver.connected(node_id):
            await self._driver.connect(node_id, host, port)

    async def disconnect(self, *, node_id: str) -> None:
        """Disconnect, and wait until the peer is gone: LND lists it for a while longer."""
        await self._driver.disconnect(node_id)

        async def is_gone() -> bool:
            return not await self._driver.connected(node_id)

        await wait_until(is_gone, GONE_TIMEOUT_S, f"{self.name}: disconnected")

    async def open(
        self,
        *,
        node_id: str,
        funding_sat: int,
        push_msat: int = 0,
        announce: bool = True,
        channel_type: str = "",
    ) -> View:
        """Returns once the funding transaction is on its way."""
        opened = await self._driver.open_channel(
            node_id, funding_sat, push_msat, kind=channel_type or self._driver.kinds[0], announce=announce
        )
        return {"channel_id": _opened_id(opened)}

    async def close(self, *, channel_id: str) -> None:
        """Close cooperatively."""
        await self._driver.close(await self._own_id(channel_id))

    async def forceclose(self, *, channel_id: str, reason: str = "") -> None:
        """Force-close. The reason is not passed on."""
        await self._driver.close(await self._own_id(channel_id), force=True)

    async def _own_id(self, channel_id: str) -> str:
        """The driver's own id for this channel."""
        for channel in await self._driver.channels():
            if _channel_id(channel.funding) == channel_id:
                return channel.channel_id
        raise CallFailed(
            f"{self.name}: no such channel: {channel_id}", error_code=ErrorCode.CHANNEL_NOT_FOUND
        )

    async def channels(self) -> list[View]:
        return [_view(channel, self._driver.within_msat) for channel in await self._driver.channels()]

    async def invoice(
        self,
        *,
        amount_msat: int,
        description: str = "",
        expiry_s: int = 3_600,
        hold: bool = False,
        payment_hash: str = "",
    ) -> View:
        """`expiry_s` is ignored: each implementation uses its default, which is an hour or more."""
        if hold:
            bolt11 = await self._holding.hold_invoice(amount_msat, description, payment_hash)
        else:
            bolt11 = await self._driver.invoice(amount_msat, description)
        return {"bolt11": bolt11, "payment_hash": read_invoice(bolt11).payment_hash.hex()}

    @property
    def _holding(self) -> HoldInvoiceDriver:
        driver = self._driver
        assert isinstance(driver, HoldInvoiceDriver), "the file's check lets only such ones hold"
        return driver

    async def settle(self, *, preimage: str) -> None:
        await self._holding.settle(preimage)

    async def cancel(self, *, payment_hash: str) -> None:
        await self._holding.cancel(payment_hash)

    async def pay(self, *, bolt11: str, timeout_s: float = 60.0) -> View:
        invoice = read_invoice(bolt11)
        order = {
            "payment_hash": invoice.payment_hash.hex(),
            "destination": invoice.node_id.hex(),
            "amount_msat": invoice.amount_msat,
        }
        return await self._run(order, self._driver.pay(bolt11))

    async def keysend(self, *, node_id: str, amount_msat: int, timeout_s: float = 60.0) -> View:
        order = {"payment_hash": "", "destination": node_id, "amount_msat": amount_msat}
        return await self._run(order, self._driver.keysend(node_id, amount_msat))

    async def payments(self, *, count: int = MAX_PAYMENTS) -> list[View]:
        """The newest first. The outcomes of interrupted calls are looked up at the node, once it is back."""
        if any(view["status"] == LOST for view in self._payments.values()):
            told = await self._driver.sent()
            self._find(told, is_out=any(channel.offered for channel in await self._driver.channels()))
        newest = list(self._payments.values())[: -count - 1 : -1]
        return [{**view, "status": "pending"} if view["status"] == LOST else view for view in newest]

    def _find(self, told: Sequence[SentPayment], *, is_out: bool) -> None:
        """Resolve interrupted payments from the node's list. One that is not listed was never sent.

        Core Lightning may list a payment as pending after a crash. It has failed unless an HTLC `is_out`.
        """
        left = {each.payment_hash: each for each in told}
        for view in self._payments.values():
            if view["status"] != LOST:
                left.pop(view["payment_hash"], None)
        for view in self._payments.values():
            if view["status"] == LOST:
                found = left.pop(view["payment_hash"], None) or _alike(view, left)
                if found is None or (found.status == "pending" and not is_out):
                    view |= {"status": "failed", "reason": "it was cut off"}
                elif found.status != "pending":
                    known = {"payment_hash": found.payment_hash, "fee_msat": found.fee_msat}
                    view |= {**known, "status": found.status}

    async def graph(self) -> View:
        edges = await self._driver.edges()
        return {
            "channels": [
                {"node_1": edge.node_ids[0], "node_2": edge.node_ids[1], "updates": list(edge.updates)}
                for edge in edges
            ]
        }

    async def getinfo(self) -> View:
        edges, height = await self._driver.edges(), await self._driver.height()
        return {"alias": self.name, "block_height": height, "graph": {"channels": len(edges)}}

    async def _run(self, order: View, paying: Awaitable[SettledPayment]) -> View:
        """Run a payment to its end, even if the caller is cancelled."""
        return await asyncio.shield(asyncio.ensure_future(self._book(order, paying)))

    async def _book(self, order: View, paying: Awaitable[SettledPayment]) -> View:
        number = next(self._numbers)
        view = self._payments[number] = {**order, "status": "pending", "fee_msat": 0, "parts": 1}
        if len(self._payments) > MAX_PAYMENTS:
            self._payments.pop(next(iter(self._payments)))
        try:
            paid = await paying
        except CallUnanswered:
            view["status"] = LOST
            raise
        except PaymentFailed as failed:
            view |= {"status": "failed", "reason": failed.reason[:MAX_REASON]}
        except CallFailed as refused:  # nothing was sent
            view |= {"status": "failed", "reason": str(refused)[:MAX_REASON]}
        else:
            view |= {
                "status": "settled",
                "payment_hash": paid.payment_hash,
                "preimage": paid.preimage,
                "fee_msat": paid.fee_msat or 0,
                "parts": paid.parts,
            }
        return view


def _alike(view: View, left: dict[str, SentPayment]) -> SentPayment | None:
    """Match an interrupted keysend by destination and amount, since the node never reported its hash."""
    wanted = view["destination"], view["amount_msat"]
    found = [each for each in left.values() if (each.destination, each.amount_msat) == wanted]
    return left.pop(found[0].payment_hash) if found and not view["payment_hash"] else None


def _view(channel: PeerChannel, within_msat: int) -> View:
    """The channel in the format of our API."""
    kept_msat = channel.capacity_sat * 1_000 // KEPT_SHARE
    return {
        "channel_id": _channel_id(channel.funding),
        "node_id": channel.node_id,
        "phase": OPEN if channel.is_open else OTHER,
        "usable": channel.usable,
        "capacity_sat": channel.capacity_sat,
        "local_msat": channel.local_msat,
        "remote_msat": channel.remote_msat,
        "spendable_msat": max(0, channel.local_msat - kept_msat - channel.fees_kept_msat)
        if channel.usable
        else 0,
        "receivable_msat": max(0, channel.remote_msat - kept_msat) if channel.usable else 0,
        "offered": channel.offered,
        "received": channel.received,
        "offered_msat": channel.pending_msat,
        "received_msat": 0,
        "within_msat": within_msat,
    }


def _opened_id(said: str) -> str:
    """The channel id from a driver's result of an open: LND returns the funding outpoint, the others the id."""
    found = CHANNEL_ID.search(said)
    return _channel_id(said) if ":" in said or found is None else found[0]


def _channel_id(funding: str) -> str:
    """BOLT 2: the funding txid in internal byte order, XORed with the output index."""
    txid, _, index = funding.partition(":")
    as_hashed = int.from_bytes(bytes.fromhex(txid)[::-1])
    return f"{as_hashed ^ int(index):064x}"
