"""What the edge cases of all areas have in common: two peers, payments and HTLCs that are booked, and blocks."""

import asyncio
import hashlib
import random
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, cast

import msgspec

from lnsim.chain.keys import address_of
from lnsim.chain.model import COIN
from lnsim.peers.worker.raw_htlc import RawHtlc, RawHtlcHop
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.waiting import wait_until
from lnsim.run.context import RunContext
from lnsim.run.host import host_of
from lnsim.run.workloads.wallet_users import signed_payment
from lnsim.scenario.stage import PeerNode, chain_of
from lnsim.scenario.workloads import BACKEND, CALM_AREAS, HUB, EdgeCases
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import parse
from node.runtime.runtime import Runtime
from node.schema.payments import PaymentOutcome

FINAL_BLOCKS = 80  # more than any invoice of a case asks for
CLOSE_BLOCKS = 7  # after which a cooperative close is final
PAY_TIMEOUT_S = 10.0
CALM_TIMEOUT_S = 5.0  # for the hub to act
FAULTY_TIMEOUT_S = 90.0  # the same while it may be down
POLL_S = 0.2
SKIP_S = 1.5  # for the timers that a skip of time makes due

View = dict[str, Any]
Outpoint = tuple[bytes, int]
Case = Callable[[], Awaitable[None]]


class EdgeCaseViolation(Exception):  # noqa: N818 - a finding, not an error of ours
    """The hub has broken the rule that a case is about."""


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise EdgeCaseViolation(otherwise)


async def refused(call: Awaitable[Any], what: str) -> None:
    try:
        await call
    except CallUnanswered:
        raise
    except CallFailed:
        return
    raise EdgeCaseViolation(f"accepted {what}")


def settled(result: View) -> View:
    """Of a payment that is valid. Raises CallFailed."""
    if result["status"] != "settled":
        raise CallFailed(f"a valid payment failed: {result['reason']}")
    return result


def hashed(preimage: str) -> str:
    return hashlib.sha256(bytes.fromhex(preimage)).hexdigest()


class EdgeCaseSuite(ABC):
    """A case raises EdgeCaseViolation, or CallFailed where a valid step fails. Mutable."""

    def __init__(self, context: RunContext, spec: EdgeCases, draw: random.Random) -> None:
        self._context = context
        self._spec = spec
        self._draw = draw
        self._stage = context.stage
        self._ledger = context.ledger
        self._chain = chain_of(context.stage)
        self._host = host_of(context.stage)
        self._hub = context.node(HUB)
        peers = context.whole(spec.group)
        # these areas share their payer, whose fees earn it a reputation, and may close a third channel
        self._payer, self._payee = peers[:2] if set(spec.areas) & set(CALM_AREAS) else draw.sample(peers, 2)
        self._timeout_s = CALM_TIMEOUT_S if is_calm(context) else FAULTY_TIMEOUT_S

    @abstractmethod
    def cases(self) -> Sequence[Case]:
        """They may run in any order."""

    async def finish(self) -> None:  # noqa: B027 - most leave nothing
        """Undo what cases that broke off have left. Raises CallFailed."""

    # the chain and the network

    async def _mine(self, blocks: int) -> int:
        await self._chain.mine(blocks)
        return await self._height()

    async def _height(self) -> int:
        """Once every node has seen it."""
        height = await self._chain.height()

        async def is_seen() -> bool:
            infos = [await node.call("getinfo") for node in self._ledger.nodes.values()]
            return all(info["block_height"] == height for info in infos)

        await self._wait(is_seen, f"block {height} is seen")
        return height

    async def _wait(self, is_so: Callable[[], Awaitable[bool]], what: str) -> None:
        """Raises CallFailed."""

        async def answers_so() -> bool:
            with suppress(CallFailed):
                return await is_so()
            return False

        await wait_until(answers_so, self._timeout_s, what, POLL_S)

    async def _restart(self) -> None:
        await self._stage.restart(BACKEND)
        await at_rest(self._context)

    async def _kill(self) -> None:
        """Returns once the backend is back, with the peers that are online."""
        with self._host.backends_down():
            await asyncio.sleep(POLL_S)
        await self._height()
        await asyncio.sleep(SKIP_S)

    async def _skip(self, by_s: float) -> None:
        """Waiting costs CPU time even in a simulation, and moving the clocks does not."""
        self._host.skip(by_s)
        self._ledger.skipped_s += by_s
        await asyncio.sleep(SKIP_S)

    @cached_property
    def _runtime(self) -> Runtime:
        """For the connections of the cases themselves."""
        return self._host.runtime(type(self).__name__)

    async def _channel(self, peer: PeerNode) -> View:
        channel: View = (await self._hub.call("channels", node_id=peer.node_id))[0]
        return channel

    async def _reconnect(self, node: PeerNode) -> None:
        await node.call("speak_again")
        await self._connect(node)

    async def _connect(self, node: PeerNode) -> None:
        async def is_connected() -> bool:
            await node.call("connect", node_id=self._stage.hub_id, address=self._stage.hub_address)
            return True

        await self._wait(is_connected, f"{node.name} is connected")

    # transactions

    def _payment_to(self, script: bytes, sat: int) -> tuple[str, Outpoint]:
        """An unsent transaction from the payee's wallet to this witness script. Spend it to `_refund_script`."""
        txid, raw = signed_payment(self._host, self._payee.name, [], address_of(p2wsh(script)) or "", sat, 2)
        index = [each.script for each in parse(bytes.fromhex(raw)).outputs].index(p2wsh(script))
        return raw, (bytes.fromhex(txid)[::-1], index)

    def _refund_script(self) -> bytes:
        address = self._host.rpc(self._payee.name, "getnewaddress")
        return bytes.fromhex(self._host.rpc(self._payee.name, "getaddressinfo", address)["scriptPubKey"])

    def _spender(self, outpoint: Outpoint) -> str:
        """The txid in the mempool, or nothing."""
        asked = {"txid": outpoint[0][::-1].hex(), "vout": outpoint[1]}
        return str(self._host.rpc(None, "gettxspendingprevout", [asked])[0].get("spendingtxid", ""))

    def _fee_and_weight(self, txid: str) -> tuple[int, int]:
        entry = self._host.rpc(None, "getmempoolentry", txid)
        return round(entry["fees"]["base"] * COIN), entry["weight"]

    # payments

    async def _book(self, payer: str, payee: str, amount_msat: int, call: Awaitable[View]) -> View:
        try:
            result = await call
        except CallFailed:
            self._ledger.unknown(payer)
            raise
        self._ledger.book(payer, payee, amount_msat, cast(PaymentOutcome, result))
        return result

    async def _pay(self, payer: str, payee: str, amount_msat: int, invoice: str, **options: Any) -> View:
        call = self._context.node(payer).call("pay", bolt11=invoice, timeout_s=PAY_TIMEOUT_S, **options)
        return await self._book(payer, payee, amount_msat, call)

    async def _unpaid(self, payment: Awaitable[View], what: str) -> None:
        try:
            status = (await payment)["status"]
        except CallUnanswered:
            raise
        except CallFailed:
            return
        expect(status != "settled", f"{what} was paid")

    def _begin(self, work: Coroutine[Any, Any, View]) -> asyncio.Task[View]:
        """A payment beside the case. It is booked even if the case breaks off."""

        async def answered() -> View:
            try:
                return await work
            except CallFailed as failure:
                return {"status": "unknown", "reason": str(failure)}

        return self._context.background.begin(answered(), "edge case")

    async def _ended(self, payment: asyncio.Task[View], otherwise: str, after_s: float = 0.0) -> View:
        await asyncio.wait([payment], timeout=after_s + self._timeout_s)
        expect(payment.done(), otherwise)
        return payment.result()

    async def _policy(self) -> View:
        """The hub's, for forwards."""
        policy: View = (await self._hub.call("fees"))["default"]
        return policy

    async def _htlc(
        self,
        payee: str,
        payment_hash: str,
        amount_msat: int,
        expiry: int,
        scid: str = "",
        payer: PeerNode | None = None,
    ) -> RawHtlc:
        """From the payer, with exactly the fee and the CLTV delta that the hub asks for. `scid`: of a hint without fees."""
        (channel, *_) = await (payer or self._payer).call("channels", node_id=self._stage.hub_id)
        hops = [RawHtlcHop(self._stage.hub_id, channel["short_channel_id"], amount_msat, expiry)]
        if payee != HUB:
            policy, node_id = await self._policy(), self._ledger.node_ids[payee]
            fee_msat = 0 if scid else policy["base_msat"] + amount_msat * policy["ppm"] // 1_000_000
            if not scid:
                onward = (await self._hub.call("channels", node_id=node_id))[0]
                scid = onward["short_channel_id" if onward["announce"] else "alias"]
            first = msgspec.structs.replace(
                hops[0], amount_msat=amount_msat + fee_msat, cltv_expiry=expiry + policy["cltv_delta"]
            )
            hops = [first, RawHtlcHop(node_id, scid, amount_msat, expiry)]
        return RawHtlc(
            channel_id=channel["channel_id"],
            amount_msat=hops[0].amount_msat,
            cltv_expiry=hops[0].cltv_expiry,
            payment_hash=payment_hash,
            hops=tuple(hops),
            session_key=self._draw.randbytes(32).hex(),
        )

    async def _for_invoice(
        self,
        payee: str,
        bolt11: str,
        amount_msat: int,
        expiry: int,
        scid: str = "",
        payer: PeerNode | None = None,
    ) -> RawHtlc:
        invoice = await self._payer.call("decode", bolt11=bolt11)
        offer = await self._htlc(payee, invoice["payment_hash"], amount_msat, expiry, scid, payer)
        return msgspec.structs.replace(offer, payment_secret=invoice["payment_secret"])

    async def _send(self, payee: str, offer: RawHtlc, payer: PeerNode | None = None) -> View:
        payer = payer or self._payer
        result: View = await payer.call("offer", **msgspec.to_builtins(offer))
        self._ledger.book(payer.name, payee, offer.hops[-1].amount_msat, cast(PaymentOutcome, result))
        return result


def is_calm(context: RunContext) -> bool:
    """Whether nothing else happens in the scenario, so that every valid step has to succeed."""
    return len(context.stage.scenario.workloads) == 1


async def at_rest(context: RunContext) -> None:
    """Until the hub answers, and its open channels are usable and without HTLCs. Raises CallFailed."""

    async def is_at_rest() -> bool:
        with suppress(CallFailed):
            channels = [
                each for node in context.ledger.nodes.values() for each in await node.call("channels")
            ]
            in_use = (each for each in channels if each["phase"] == "normal")
            return all(each["usable"] and not each["offered"] + each["received"] for each in in_use)
        return False

    await wait_until(is_at_rest, FAULTY_TIMEOUT_S, "all channels at rest", POLL_S)
