"""Sends load-test payments cheaply, with cached routes and prebuilt onions, and without retries.

It is for load, and not for checking payment behaviour: single payments are not stored, only the day's totals.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Collection
from typing import Any, Protocol

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lnsim.peers.worker.raw_htlc import RawHtlc
from node.backend.api import arguments
from node.backend.backend import Backend
from node.backend.channels.channels import ChannelRecord
from node.backend.relay.channel_htlcs import INTERNAL
from node.channel import effects as fx
from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.failures import unwrap_failure
from node.crypto.hashes import sha256
from node.errors import Refused
from node.payment import failure_analysis, relay
from node.payment.blinded import path_payloads
from node.payment.builders import BLOCK_MARGIN
from node.payment.htlc import HtlcKey, SettleHtlc
from node.payment.route import FinalPayload, PathHop, PaymentOnion, Route, build_onion, fee_msat
from node.payment.send import FindRoutes
from node.wire.bolt4 import HopPayload
from node.wire.ids import ChannelId

MARK = b"lnsim"  # as payment metadata: the payee takes it without an invoice
MAX_PREPARED = 100_000  # 150 MB of onions
PREPARED_A_TURN = 20  # some 5 ms
REFUSED_PAUSE_S = 0.05  # a payer whose channel is full would do nothing but ask

Result = dict[str, Any]


class PreparedPayment(Struct, frozen=True):
    """A payment whose route and onion are ready."""

    route: Route
    height: int
    payment_hash: bytes
    onion: PaymentOnion


class HtlcOutcome(Struct, frozen=True):
    """An HTLC's failure reason and packet. Both are empty if it was fulfilled."""

    reason: str = ""  # empty where it was fulfilled
    packet: bytes = b""  # of update_fail_htlc


class CachedRoute:
    """A route to one payee. It also carries smaller amounts, at the same fee."""

    __slots__ = ("channel_id", "letters", "route")

    def __init__(self, route: Route, channel_id: ChannelId) -> None:
        self.route = route
        self.channel_id = channel_id
        self.letters: deque[PreparedPayment] = deque()

    def carrying(self, amount_msat: int) -> Route:
        less_msat = self.route[-1].amount_msat - amount_msat
        return tuple(replace(hop, amount_msat=hop.amount_msat - less_msat) for hop in self.route)


class HtlcSender(Protocol):
    """Adds outgoing HTLCs to a channel."""

    def offer(self, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        """Add an HTLC. Returns its key, or why the channel rejects it."""
        ...


class PreparedPayer:
    """An `OutgoingPaymentHandler` and `IncomingPaymentHandler`. It passes other HTLCs to the node's own."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._htlcs = backend.htlcs
        self._totals = backend.books.totals
        self._payer, self._payee = self._htlcs.payer, self._htlcs.payee
        self._htlcs.payer = self._htlcs.payee = self
        self._road: HtlcSender = self._htlcs
        self._apart: Counter[str] = Counter()  # for the totals: payments that bypassed the node's relay
        self._ways: dict[str, CachedRoute] = {}
        self._sent: dict[HtlcKey, tuple[str, PreparedPayment, asyncio.Future[HtlcOutcome]]] = {}

    @property
    def in_flight(self) -> Collection[HtlcKey]:
        return self._sent.keys()

    def set_sender(self, road: HtlcSender | None) -> None:
        """Send HTLCs through this sender from now on; with None, through the node's own."""
        self._road = road or self._htlcs
        if road is None and self._apart:
            self._totals.add(**self._apart)
            self._apart.clear()

    async def prepare(self, *, bolt11: str, amount_msat: int, count: int) -> None:
        """Prepare this many payments of this amount, which are sent first. Raises Refused."""
        if not 0 < count <= MAX_PREPARED:
            raise Refused(f"count: 1 to {MAX_PREPARED}")
        way = self._way(bolt11, amount_msat)
        for number in range(count):
            way.letters.append(self._letter(way, amount_msat))
            if number % PREPARED_A_TURN == 0:
                await asyncio.sleep(0)

    async def send(self, *, bolt11: str, amount_msat: int) -> Result:
        """Pay the issuer of this invoice, which stays unpaid, and wait for the result. Raises Refused."""
        way = self._way(bolt11, amount_msat)
        letter = self._take(way, amount_msat)
        first = letter.route[0]
        expiry = letter.height + first.expiry_delta
        add = ev.Add(INTERNAL, first.amount_msat, letter.payment_hash, expiry, letter.onion.packet)
        key = self._road.offer(way.channel_id, add)
        if isinstance(key, str):
            self._doubt(bolt11)
            await asyncio.sleep(REFUSED_PAUSE_S)
            return _result(letter, key)
        ended = asyncio.get_running_loop().create_future()
        self._sent[key] = bolt11, letter, ended
        return _result(letter, (await ended).reason)

    async def offer(self, **fields: Any) -> Result:
        """Send a `RawHtlc`. The result also has `failed_at`, the failing hop's index, `failure_code` and `failure_data`."""
        offer = msgspec.convert(fields, RawHtlc)
        letter = _as_offered(offer)
        add = ev.Add(INTERNAL, offer.amount_msat, letter.payment_hash, offer.cltv_expiry, letter.onion.packet)
        key = self._road.offer(ChannelId(bytes.fromhex(offer.channel_id)), add)
        if isinstance(key, str):
            ending = HtlcOutcome(key)
        else:
            ended: asyncio.Future[HtlcOutcome] = asyncio.get_running_loop().create_future()
            self._sent[key] = "", letter, ended
            ending = await ended
        found = unwrap_failure(letter.onion.shared_secrets, ending.packet) if ending.packet else None
        hop, code = (None, None) if found is None else (found[0], int.from_bytes(found[1][:2], "big"))
        data = "" if found is None else found[1][2:].hex()
        return {
            **_result(letter, ending.reason),
            "failed_at": hop,
            "failure_code": code,
            "failure_data": data,
        }

    def _take(self, way: CachedRoute, amount_msat: int) -> PreparedPayment:
        """The next prepared payment for this amount and the current height, or else a new one."""
        while way.letters:
            letter = way.letters.popleft()
            if letter.height == self._htlcs.height and letter.route[-1].amount_msat == amount_msat:
                return letter
        return self._letter(way, amount_msat)

    def _letter(self, way: CachedRoute, amount_msat: int) -> PreparedPayment:
        entropy, height = self._backend.runtime.entropy, self._htlcs.height
        route, preimage = way.carrying(amount_msat), entropy(32)
        payment_hash = sha256(preimage)
        final = FinalPayload(
            total_msat=amount_msat, payment_secret=None, payment_metadata=MARK, keysend_preimage=preimage
        )
        onion = build_onion(route, height, payment_hash, final, entropy(32))
        return PreparedPayment(route, height, payment_hash, onion)

    def _way(self, bolt11: str, amount_msat: int) -> CachedRoute:
        known = self._ways.get(bolt11)
        if known is not None and known.route[-1].amount_msat >= amount_msat:
            return known
        backend, invoice = self._backend, arguments.invoice(bolt11)
        found = backend.pathfinding.find(
            FindRoutes(
                destination=invoice.node_id,
                amount_msat=amount_msat,
                max_fee_msat=arguments.fee_limit(amount_msat),
                max_parts=1,
                final_expiry_delta=invoice.min_final_cltv_expiry_delta + BLOCK_MARGIN,
                route_hints=invoice.route_hints,
                excluded_channels=(),
                excluded_nodes=(),
            )
        )
        if isinstance(found, str):
            raise Refused(found)
        channel_id = backend.announcer.channel_of(found[0][0].short_channel_id)
        assert channel_id is not None, "a route begins with a channel of ours"
        way = self._ways[bolt11] = CachedRoute(found[0], channel_id)
        return way

    def _doubt(self, bolt11: str) -> None:
        """Drop the cached route, unless the fast path is in use, which has only one channel."""
        if self._road is self._htlcs:
            self._ways.pop(bolt11, None)

    def _count(self, **amounts: int) -> None:
        if self._road is self._htlcs:
            self._totals.add(**amounts)
        else:
            self._apart.update(amounts)

    # of HTLCs that we offered

    def part_fulfilled(
        self, key: HtlcKey, preimage: bytes, attribution: bytes | None = None, payload: bytes | None = None
    ) -> bool:
        found = self._sent.pop(key, None)
        if found is None:
            return self._payer.part_fulfilled(key, preimage, attribution, payload)
        _, letter, ended = found
        amount_msat = letter.route[-1].amount_msat
        self._count(sent=1, sent_msat=amount_msat, sent_fees_msat=fee_msat(letter.route))
        _end(ended, HtlcOutcome())
        return True

    def part_failed(self, key: HtlcKey, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped) -> bool:
        found = self._sent.pop(key, None)
        if found is None:
            return self._payer.part_failed(key, effect)
        bolt11, letter, ended = found
        self._count(not_sent=1)
        self._doubt(bolt11)
        reason = type(effect).__name__
        if isinstance(effect, fx.HtlcFailed) and effect.reason:
            source, secrets = self._backend.node_id, letter.onion.shared_secrets
            reason = failure_analysis.analyze_return_packet(
                letter.route, source, secrets, effect.reason
            ).reason
        _end(ended, HtlcOutcome(reason, effect.reason if isinstance(effect, fx.HtlcFailed) else b""))
        return True

    def closed_part_fulfilled(self, key: HtlcKey, preimage: bytes, lost: Callable[[], None]) -> None:
        self._payer.closed_part_fulfilled(key, preimage, lost)

    def is_wrong_return_channel(self, payment_hash: bytes, channel_id: ChannelId) -> bool:
        return self._payer.is_wrong_return_channel(payment_hash, channel_id)

    def is_circular(self, payment_hash: bytes) -> bool:
        return self._payer.is_circular(payment_hash)

    # of HTLCs that we received

    def part_arrived(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> None:
        if preimage := self._sold(htlc, final.payload):
            self._htlcs.settle(SettleHtlc(htlc.key, preimage))
        else:
            self._payee.part_arrived(htlc, final)

    def holds(self, htlc: relay.IncomingHtlc) -> bool:
        return self._payee.holds(htlc)

    def part_removed(self, record: ChannelRecord, key: HtlcKey) -> None:
        self._payee.part_removed(record, key)

    def follow_claims(self, record: ChannelRecord) -> None:
        self._payee.follow_claims(record)

    def preimage(self, htlc: relay.IncomingHtlc, node_secret: bytes) -> bytes | None:
        """The preimage of an HTLC that bypassed the node's own relay, if a `PreparedPayer` sent it."""
        opened = relay.peel(htlc, node_secret)
        return self._sold(htlc, opened.payload) if isinstance(opened, relay.DecodedOnion) else None

    def _sold(self, htlc: relay.IncomingHtlc, payload: HopPayload) -> bytes | None:
        preimage = payload.keysend_preimage
        if payload.payment_metadata != MARK or preimage is None or sha256(preimage) != htlc.payment_hash:
            return None
        self._count(received=1, received_msat=htlc.amount_msat)
        return preimage


def _as_offered(offer: RawHtlc) -> PreparedPayment:
    """Build the onion of a `RawHtlc`. The height is 0, so that the expiry deltas are absolute expiries."""
    route = tuple(
        PathHop(
            bytes.fromhex(hop.node_id),
            arguments.short_channel_id(hop.short_channel_id, "hops"),
            hop.amount_msat,
            hop.cltv_expiry,
        )
        for hop in offer.hops
    )
    secret, preimage = (
        bytes.fromhex(each) if each else None for each in (offer.payment_secret, offer.keysend_preimage)
    )
    last, total_msat = route[-1], offer.total_msat or route[-1].amount_msat
    payment_hash, session_key = bytes.fromhex(offer.payment_hash), bytes.fromhex(offer.session_key)
    if (path := offer.blinded_path) is None:
        final = FinalPayload(
            total_msat=total_msat, payment_secret=secret, payment_metadata=None, keysend_preimage=preimage
        )
        return PreparedPayment(
            route, 0, payment_hash, build_onion(route, 0, payment_hash, final, session_key)
        )
    node_ids = [path.first_node_id, *(hop.blinded_node_id for hop in path.hops[1:])]
    payloads = path_payloads(path, last.amount_msat, last.expiry_delta, total_msat)
    onion = PaymentOnion(*sphinx.build(session_key, list(zip(node_ids, payloads, strict=True)), payment_hash))
    return PreparedPayment(route, 0, payment_hash, onion)


def _end(ended: asyncio.Future[HtlcOutcome], ending: HtlcOutcome) -> None:
    if not ended.done():  # the caller has timed out
        ended.set_result(ending)


def _result(letter: PreparedPayment, reason: str) -> Result:
    """The result in the format of the node's own payments."""
    return {
        "status": "failed" if reason else "settled",
        "payment_hash": letter.payment_hash.hex(),
        "fee_msat": 0 if reason else fee_msat(letter.route),
        "reason": reason,
        "path": [hop.node_id.hex() for hop in letter.route],
    }
