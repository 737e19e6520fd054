"""Fulfills and fails received HTLCs, adding attribution data and hiding failures on blinded paths."""

from collections.abc import Callable, Collection, Iterable
from typing import Protocol

from msgspec import Struct

from node.channel import events as ev
from node.channel.model import Channel, Htlc, UpdateState
from node.crypto.attribution import attribute
from node.crypto.failures import wrap_failure
from node.crypto.hashes import hmac_sha256, sha256
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc, fail_htlc
from node.payment.relay import INVALID_ONION_BLINDING
from node.wire.bolt4 import InvalidOnionBlinding

MAX_DELAY_TICKS = 3  # of half a second each: delays a failure at the introduction node


class ReceivedHtlcAccess(Protocol):
    def channel_of(self, key: HtlcKey) -> Channel | None: ...
    def answer(
        self, key: HtlcKey, event: ev.Fulfill | ev.Fail | ev.FailMalformed | ev.SendWithheldFailure
    ) -> None: ...


class HtlcArrival(Struct, frozen=True, gc=False):
    """The data needed to answer an HTLC whose onion has been peeled."""

    shared_secret: bytes
    since_s: float | None  # arrival time; None if it arrived before the restart
    blinded_onion_hash: bytes = b""  # set on a blinded path, where failures are invalid_onion_blinding


class HtlcResponder:
    """Sends fulfills and fails upstream.

    Mutable; owned by `HtlcSwitch`; bounded by the channels' HTLC limits.
    """

    def __init__(self, htlcs: ReceivedHtlcAccess, now: Callable[[], float], node_secret: bytes) -> None:
        self._htlcs = htlcs
        self._now = now
        self._node_secret = node_secret
        self._arrivals: dict[HtlcKey, HtlcArrival] = {}
        self._delayed: dict[HtlcKey, int] = {}  # ticks until the failure is sent

    @property
    def delayed(self) -> Collection[HtlcKey]:
        """HTLCs whose failure we delay as the introduction node of a blinded path."""
        return self._delayed.keys()

    def load(self, channels: Iterable[Channel]) -> None:
        for channel in channels:
            for htlc in channel.received.values():
                if htlc.onion and htlc.state is UpdateState.COMMITTED:
                    self._arrivals[HtlcKey(channel.channel_id, False, htlc.id)] = HtlcArrival(b"", None)

    def arrived(
        self, key: HtlcKey, shared_secret: bytes, blinded_onion_hash: bytes, since_s: float | None = None
    ) -> None:
        known = self._arrivals.get(key)
        since_s = since_s or (self._now() if known is None else known.since_s)
        self._arrivals[key] = HtlcArrival(shared_secret, since_s, blinded_onion_hash)

    def forget(self, key: HtlcKey) -> None:
        self._arrivals.pop(key, None)

    def settle(self, effect: SettleHtlc) -> None:
        """Claim a received HTLC, connected or not."""
        key, data, payload = effect.key, None, None
        channel, arrival = self._htlcs.channel_of(key), self._arrivals.get(key)
        if effect.fulfillment_payload and arrival is not None and arrival.shared_secret:
            # bolt4.success.payload: on a blinded path too
            payload = wrap_failure(arrival.shared_secret, effect.fulfillment_payload)
        # 20 HMACs add several percent to a forward, so they are omitted if neither neighbour uses attribution
        if channel is not None and (channel.features.attribution or effect.attribution is not None):
            htlc, covered = channel.received.get(key.htlc_id), effect.fulfillment_payload or b""
            if htlc is not None and htlc.path_key is None and arrival is not None and arrival.shared_secret:
                downstream = None if arrival.blinded_onion_hash else effect.attribution
                # bolt2.removal.our_attribution
                data = attribute(arrival.shared_secret, self._held_ms(arrival), downstream, covered)
        self._htlcs.answer(
            key, ev.Fulfill(key.htlc_id, effect.preimage, effect.is_short_keysend, data, payload)
        )

    def fail(self, effect: FailHtlc) -> None:
        key = effect.key
        channel, arrival = self._htlcs.channel_of(key), self._arrivals.get(key)
        htlc = None if channel is None else channel.received.get(key.htlc_id)
        event: ev.Fail | ev.FailMalformed
        if htlc is not None and htlc.path_key is not None:  # bolt2.removal.our_path_key
            event = ev.FailMalformed(key.htlc_id, _onion_hash(htlc, arrival), INVALID_ONION_BLINDING)
        elif arrival is None or not arrival.shared_secret:
            event = ev.Fail(key.htlc_id, effect.reason)
        elif arrival.blinded_onion_hash:
            event = self._fail_introduced(key, arrival)
        else:
            secret = arrival.shared_secret
            packet = wrap_failure(secret, effect.reason)  # wrapping again removes our layer
            data = attribute(
                secret, self._held_ms(arrival), effect.attribution, packet
            )  # bolt4.errors.attribution
            event = ev.Fail(key.htlc_id, effect.reason, data)
        self._htlcs.answer(key, event)

    def _fail_introduced(self, key: HtlcKey, arrival: HtlcArrival) -> ev.Fail:
        """Fail as the introduction node. Neither timing nor hold times may reveal how far the HTLC got."""
        secret = arrival.shared_secret
        # bolt2.removal.our_blinded_payload
        reason = fail_htlc(key, secret, InvalidOnionBlinding(arrival.blinded_onion_hash)).reason
        # bolt2.removal.our_blinded_delay
        self._delayed.setdefault(key, 1 + hmac_sha256(self._node_secret, secret)[0] % MAX_DELAY_TICKS)
        return ev.Fail(
            key.htlc_id, reason, attribute(secret, 0, None, wrap_failure(secret, reason)), is_withheld=True
        )

    def on_tick(self) -> None:
        """Send the failures whose delay is over. They are stored already: a reconnection or a restart sends them too."""
        delayed, self._delayed = self._delayed, {}
        for key, ticks in delayed.items():
            if ticks > 1:
                self._delayed[key] = ticks - 1
            else:
                self._htlcs.answer(key, ev.SendWithheldFailure(key.htlc_id))

    def _held_ms(self, arrival: HtlcArrival) -> int:
        """The hold time for attribution data; 0 if unknown (BOLT 4)."""
        return 0 if arrival.since_s is None else int(1_000 * (self._now() - arrival.since_s))


def _onion_hash(htlc: Htlc, arrival: HtlcArrival | None) -> bytes:
    return (arrival and arrival.blinded_onion_hash) or sha256(htlc.onion)
