"""The workload in which peers offer the hub invalid HTLCs, and check its failure codes against BOLT 4."""

import hashlib
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from lnsim.peers.worker.raw_htlc import RawHtlc, RawHtlcHop
from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import RunContext, WorkloadRunner
from lnsim.run.timing import ticks
from lnsim.scenario import registry, rules
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import HUB, InvalidHtlcs
from node.config.model import FeeConfig
from node.schema.channels import ChannelInfo

ENFORCED = "the hub fails invalid HTLCs with the right code"
AMOUNT_MSAT = 2_345_678  # no round number, so that a fee's rounding shows
SPARE_FEE_MSAT = 1_000  # each restart in a world raises the hub's base fee by 1 msat
FINAL_BLOCKS = 80  # more than any invoice of a run asks for
REORG_BLOCKS = 5  # by which the hub's height may be lower than when it was asked

# Failure codes, from the text of BOLT 4.
UNKNOWN_DETAILS = 0x400F
FORWARD_CODES = {
    "low_fee": 0x100C,
    "low_cltv_delta": 0x100D,
    "expiry_too_soon": 0x100E,
}
FINAL_CODES = {"final_cltv": 18, "final_amount": 19}
# temporary_node_failure; and of a forward: temporary_channel_failure, channel_disabled, unknown_next_peer
BUSY, UNAVAILABLE = 0x2002, (0x1007, 0x1014, 0x400A)


@registry.workload
class InvalidHtlcsRunner(WorkloadRunner[InvalidHtlcs]):
    """Runs one `invalid_htlcs` entry."""

    chance = "which rule"
    counters = ("invalid_htlcs.rejected", "invalid_htlcs.inconclusive")

    @staticmethod
    def errors(workload: InvalidHtlcs, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        yield from rules.ways(workload.ways, InvalidHtlcs(group="").ways)

    @staticmethod
    def milder(workload: InvalidHtlcs) -> Iterator[InvalidHtlcs]:
        if half := len(workload.ways) // 2:
            yield replace(workload, ways=workload.ways[:half])
            yield replace(workload, ways=workload.ways[half:])

    def __init__(self, context: RunContext, spec: InvalidHtlcs, number: int) -> None:
        super().__init__(context, spec, number)
        self._hub = context.node(HUB)
        self._fees = msgspec.convert(
            context.stage.scenario.topology.cluster.backend.get("fees", {}), FeeConfig
        )
        self._violations = context.ledger.violations.setdefault(ENFORCED, [])

    async def run(self) -> None:
        context, spec = self._context, self._spec
        await context.clock.until(spec.start_s)
        ways = self._draw.sample(spec.ways, len(spec.ways))  # each in turn: a short run tries all
        async for _ in ticks(context.clock, spec.rate_per_s, 0.0, context.end_s(spec), self._draw):
            ways.append(ways.pop(0))
            context.background.begin(self._one(ways[-1]), "invalid HTLC")

    async def _one(self, way: str) -> None:
        peer = self._draw.choice(self._context.whole(self._spec.group))
        is_forward = way in FORWARD_CODES or way == "replay"
        try:
            offer = await (self._forward if is_forward else self._final)(peer, way)
            answer = await _offer(peer, offer)
        except CallFailed as error:
            self._inconclusive(way, str(error))
            return
        code, excuses = answer["failure_code"], (BUSY, *(UNAVAILABLE if is_forward else ()))
        wanted = code if way == "replay" else (FORWARD_CODES | FINAL_CODES).get(way, UNKNOWN_DETAILS)
        if answer["status"] == "settled" or answer["failed_at"]:
            self._violations.append(f"{HUB}: {way}: {'forwarded' if is_forward else 'settled'} the HTLC")
        elif code is None or (code in excuses and code != wanted):
            self._inconclusive(way, answer["reason"])
        elif code != wanted:
            self._violations.append(
                f"{HUB}: {way}: failed the HTLC with {code:#06x} instead of {wanted:#06x}"
            )
        else:
            self._recorder.count("invalid_htlcs.rejected")

    def _inconclusive(self, way: str, reason: str) -> None:
        """The HTLC never reached the rule that it breaks."""
        self._recorder.count("invalid_htlcs.inconclusive")
        self._recorder.fail(f"{way}: {reason}")

    async def _forward(self, peer: PeerNode, way: str) -> RawHtlc:
        """Build a keysend through the hub that breaks this rule. Raises CallFailed."""
        ledger, fees = self._ledger, self._fees
        onward = [
            c
            for c in await calls(self._hub).channels()
            if c["node_id"] in ledger.names.keys() - {peer.node_id}
        ]
        channel, height = self._usable(onward), await self._height()
        blocks = -REORG_BLOCKS if way == "expiry_too_soon" else FINAL_BLOCKS
        last = RawHtlcHop(channel["node_id"], channel["short_channel_id"] or "", AMOUNT_MSAT, height + blocks)
        fee_msat = fees.base_msat + AMOUNT_MSAT * fees.ppm // 1_000_000
        fee_msat += -1 if way == "low_fee" else SPARE_FEE_MSAT
        expiry = height + FINAL_BLOCKS + fees.cltv_delta - (way == "low_cltv_delta")
        preimage = self._draw.randbytes(32)
        offer = await self._to_hub(peer, hashlib.sha256(preimage).hexdigest(), AMOUNT_MSAT + fee_msat, expiry)
        offer = replace(offer, hops=(*offer.hops, last), keysend_preimage=preimage.hex())
        if way == "replay":
            await self._pay(peer, ledger.names[last.node_id], offer)
        return offer

    async def _final(self, peer: PeerNode, way: str) -> RawHtlc:
        """Build an HTLC for an invoice of the hub that breaks this rule. Raises CallFailed."""
        preimage = self._draw.randbytes(32).hex()
        made = await calls(self._hub).invoice(amount_msat=AMOUNT_MSAT, preimage=preimage)
        invoice = await calls(peer).decode(bolt11=made["bolt11"])
        too_soon = invoice["min_final_cltv_expiry_delta"] - REORG_BLOCKS
        expiry = await self._height() + (too_soon if way == "final_expiry_too_soon" else FINAL_BLOCKS)
        offer = await self._to_hub(peer, made["payment_hash"], AMOUNT_MSAT - (way == "underpay"), expiry)
        secret = self._draw.randbytes(32).hex() if way == "wrong_secret" else invoice["payment_secret"]
        offer = replace(offer, payment_secret=secret)
        if way in ("pay_twice", "known_preimage"):
            await self._pay(peer, HUB, offer)
            offer = replace(offer, session_key=self._draw.randbytes(32).hex())
        if way == "known_preimage":
            offer = replace(offer, payment_secret=None, keysend_preimage=preimage)
        if way == "cancelled_invoice":
            await calls(self._hub).cancel(payment_hash=made["payment_hash"])
        return replace(
            offer,
            amount_msat=offer.amount_msat - (way == "final_amount"),
            cltv_expiry=offer.cltv_expiry - (way == "final_cltv"),
        )

    async def _to_hub(self, peer: PeerNode, payment_hash: str, amount_msat: int, cltv_expiry: int) -> RawHtlc:
        """An HTLC whose onion ends at the hub. Raises CallFailed."""
        hub_id = self._stage.hub_id
        channel = self._usable(await calls(peer).channels(node_id=hub_id))
        return RawHtlc(
            channel_id=channel["channel_id"],
            amount_msat=amount_msat,
            cltv_expiry=cltv_expiry,
            payment_hash=payment_hash,
            hops=(RawHtlcHop(hub_id, channel["short_channel_id"] or "", amount_msat, cltv_expiry),),
            session_key=self._draw.randbytes(32).hex(),
        )

    async def _pay(self, peer: PeerNode, payee: str, offer: RawHtlc) -> None:
        """The valid payment that comes first. Raises CallFailed unless it settles."""
        answer, ledger = await _offer(peer, offer), self._ledger
        if answer["status"] != "settled":
            ledger.failed(peer.name, payee, offer.payment_hash)
            raise CallFailed(answer["reason"])
        ledger.settled(peer.name, payee, AMOUNT_MSAT, offer.amount_msat - AMOUNT_MSAT, offer.payment_hash)

    async def _height(self) -> int:
        return int((await calls(self._hub).getinfo())["block_height"])

    def _usable(self, channels: list[ChannelInfo]) -> ChannelInfo:
        usable = [channel for channel in channels if channel["usable"] and channel["short_channel_id"]]
        if not usable:
            raise CallFailed("no usable channel")
        return self._draw.choice(usable)


async def _offer(peer: PeerNode, offer: RawHtlc) -> dict[str, Any]:
    answer: dict[str, Any] = await peer.call("offer", **msgspec.to_builtins(offer))
    return answer
