"""The HTLC interceptor: holds forwards until an API client resumes, fails or settles them.

A held forward is an unanswered received HTLC, which its channel has stored already. The client may have paid for
it, so its key is stored too: a start holds it again without the checks for new HTLCs, even if its channel has closed.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from node.backend.channels.channels import ChannelRecord
from node.backend.payments.receiving import PaymentReceiver
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.channel import effects as fx
from node.channel.deadlines import LAST_CLAIM_BLOCKS, MAX_EXPIRY_BLOCKS
from node.channel.model import ENDED
from node.crypto.hashes import sha256
from node.errors import AlreadyDone, DoesNotExist, ErrorCode, Invalid, Refused
from node.payment import relay
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc, fail_htlc
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.waits.wait_table import WaitKind
from node.wire.bolt4 import TemporaryChannelFailure

KEY = "interceptor"  # stored while an interceptor is in use
HELD_PREFIX = "intercepted:"  # of keys in the table `meta`; each value is an HtlcKey
# How long held forwards wait for the interceptor to reconnect. When we restart, its stream ends a moment
# before we do, and its last answer may be lost.
RETURN_S = WaitKind.INTERCEPTOR_RETURN.deadline.s
MAX_HELD = 2_000  # forwards, of some 3 KB each; an interceptor answers in seconds, not hours
KEEPALIVE_S = 15.0  # of silence, after which the listener gets a keepalive

log = logs.get("intercept")


class HeldForward(NamedTuple):
    """A forward that waits for an answer."""

    record: ChannelRecord  # of the incoming channel
    effect: fx.HtlcLockedIn
    htlc: relay.IncomingHtlc
    opened: relay.DecodedOnion

    @property
    def release_height(self) -> int:
        """The height at which it is failed back, to avoid a force close."""
        return self.htlc.cltv_expiry - LAST_CLAIM_BLOCKS

    @property
    def is_on_chain(self) -> bool:
        return self.record.channel.phase in ENDED

    @property
    def last_height(self) -> int:
        """When we stop holding it. After a force close, failing it back saves nothing."""
        return self.htlc.cltv_expiry if self.is_on_chain else self.release_height

    @property
    def is_open(self) -> bool:
        """Whether the HTLC is still unresolved."""
        pending = self.record.channel.received.get(self.htlc.key.htlc_id)
        return pending is not None and pending.resolution is None


class HtlcInterceptor:
    """Allows one listener at a time. Without one, forwards do not pass through it."""

    def __init__(
        self, runtime: Runtime, journal: Journal, htlcs: HtlcSwitch, receiving: PaymentReceiver
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._htlcs = htlcs
        self._receiving = receiving
        self._held: dict[HtlcKey, HeldForward] = {}
        htlcs.intercepted = self._held.keys()
        self._stored: list[HtlcKey] = []  # from `load` until `hold_again`
        self._unsent: dict[HtlcKey, None] = {}
        self._wake = asyncio.Event()
        self._settling = asyncio.Lock()
        self._left_s: float | None = None  # when the last listener left; None until the first tick
        self.has_listener = False

    def load(self, store: Store) -> None:
        if store.meta(KEY) is not None:
            self._htlcs.intercept = self._take
        self._stored = [msgspec.msgpack.decode(each, type=HtlcKey) for each in store.meta_values(HELD_PREFIX)]

    def hold_again(self) -> None:
        """At a start, before the undecided HTLCs are processed."""
        stored, self._stored = self._stored, []
        for key in stored:
            if (found := self._htlcs.reopen(key)) is None:
                self._release(key)
            else:
                self._held[key] = HeldForward(*found)

    @property
    def held(self) -> list[HeldForward]:
        return list(self._held.values())

    # intercepting

    def _take(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        opened: relay.DecodedOnion,
    ) -> bool:
        """Hold the forward, or fail it if too many are held. Returns False if it is not intercepted."""
        held, payload = HeldForward(record, effect, htlc, opened), opened.payload
        if (
            opened.next_onion is None
            or None in (payload.short_channel_id, payload.amt_to_forward, payload.outgoing_cltv_value)
            or self._htlcs.late_height >= held.release_height
            or htlc.cltv_expiry > self._htlcs.late_height + MAX_EXPIRY_BLOCKS
        ):
            return False
        # now, and not only when it is resumed or settled: the client may pay for what it is told
        is_full = htlc.key not in self._held and len(self._held) >= MAX_HELD
        if is_full or not self._htlcs.limit.admits(htlc.key):
            self._htlcs.fail(FailHtlc(htlc.key, relay.refuse(opened).reason))
            return True
        self._held[htlc.key] = held
        self._journal.write(META.put, _row_key(htlc.key), msgspec.msgpack.encode(htlc.key))
        self._unsent[htlc.key] = None
        self._wake.set()
        return True

    async def listen(self) -> AsyncIterator[HeldForward | None]:
        """Yield held forwards, and None at the start and as a keepalive. A second listener gets nothing."""
        if self.has_listener:
            return
        self.has_listener = True
        self._htlcs.intercept = self._take
        self._unsent = dict.fromkeys(self._held)
        self._journal.write(META.put, KEY, b"")
        log.info("somebody_decides_about_forwards", held=len(self._held))
        try:
            yield None
            while True:
                while self._unsent:
                    key = next(iter(self._unsent))
                    del self._unsent[key]
                    held = self._held.get(key)
                    # the client may pay for what it is told, so there must be time to claim it
                    if held is not None and self._htlcs.late_height < held.release_height:
                        yield held
                self._wake.clear()
                try:
                    await asyncio.wait_for(self._wake.wait(), KEEPALIVE_S)
                except TimeoutError:
                    yield None
        finally:
            self.has_listener = False
            self._left_s = self._runtime.monotonic()

    def on_tick(self) -> None:
        """Fail back forwards near their expiry, and stop intercepting if the listener has not returned."""
        for key, held in list(self._held.items()):
            if not held.is_open:
                self._release(key)
            elif self._htlcs.late_height >= held.last_height:
                log.warning("never_decided", payment_hash=held.htlc.payment_hash.hex())
                self.fail(key)
        if self._htlcs.intercept is None:
            return
        now_s = self._runtime.monotonic()
        if self._left_s is None:
            self._left_s = now_s
        if not self.has_listener and now_s - self._left_s >= RETURN_S:
            self._end()

    def _end(self) -> None:
        """Stop intercepting, and forward the held HTLCs as usual. Those of closed channels can still be settled."""
        log.info("nobody_decides_about_forwards", held=len(self._held))
        self._htlcs.intercept = None
        self._journal.write(META.delete, KEY)
        for held in [each for each in self._held.values() if not each.is_on_chain]:
            self._release(held.htlc.key)
            if held.is_open:
                self._htlcs.htlc_ready(held.record, held.effect, held.opened)

    # answers

    def resume(
        self, key: HtlcKey, amount_msat: int | None = None, short_channel_id: int | None = None
    ) -> None:
        """Resume the forward, optionally with another amount or outgoing channel. Raises Refused."""
        if (amount_msat or 0) > (most_msat := self._get(key).htlc.amount_msat):
            raise Invalid(f"amount_msat: {amount_msat} exceeds the incoming HTLC; use at most {most_msat}")
        held = self._pop(key)
        payload = held.opened.payload
        changed = replace(
            payload,
            amt_to_forward=amount_msat or payload.amt_to_forward,
            short_channel_id=short_channel_id or payload.short_channel_id,
        )
        self._htlcs.htlc_ready(held.record, held.effect, replace(held.opened, payload=changed))

    def fail(self, key: HtlcKey) -> None:
        """Fail the forward with temporary_channel_failure. Raises DoesNotExist."""
        secret = self._pop(key).opened.shared_secret
        self._htlcs.fail(fail_htlc(key, secret, TemporaryChannelFailure(b"")))

    async def settle(self, key: HtlcKey, preimage: bytes, *, is_owed: bool = False) -> None:
        """Settle it with this preimage instead of forwarding it. Durable on return. Raises Refused."""
        async with self._settling:  # parts of one payment add up
            payment_hash = self._get(key).htlc.payment_hash
            if sha256(preimage) != payment_hash:
                raise Invalid(f"preimage: does not match the HTLC's payment hash {payment_hash.hex()}")
            await self._journal.stored()
            known = await self._receiving.find(payment_hash)
            # the preimage is released once, for all parts
            parts = [
                each
                for each, held in self._held.items()
                if held.is_open and held.htlc.payment_hash == payment_hash
            ]
            is_released = is_owed or (known is not None and known.received_s > 0)
            if not is_released and (reason := self._htlcs.limit.preimage_refusal(parts)):
                raise Refused(
                    f"the forward stays held, because {reason}", error_code=ErrorCode.NOT_ENFORCEABLE
                )
            held = self._pop(key)
            if self._htlcs.is_claimable(key):  # otherwise it is resolved on chain
                self._receiving.keep_forward(known, held.htlc, preimage)
            self._htlcs.settle(SettleHtlc(key, preimage))
        await self._journal.stored()

    def _get(self, key: HtlcKey) -> HeldForward:
        held = self._held.get(key)
        if held is None or not held.is_open:
            raise DoesNotExist(
                f"htlc_id: no such forward is intercepted: HTLC {key.htlc_id} may have been failed back"
            )
        return held

    def _pop(self, key: HtlcKey) -> HeldForward:
        held = self._get(key)
        self._release(key)
        return held

    def _release(self, key: HtlcKey) -> None:
        self._held.pop(key, None)
        self._unsent.pop(key, None)
        self._journal.write(META.delete, _row_key(key))

    def check_listener(self) -> None:
        """Raises AlreadyDone if an interceptor is connected already."""
        if self.has_listener:
            raise AlreadyDone(
                "an HTLC interceptor is connected already; the limit is one, so close that stream first"
            )


def _row_key(key: HtlcKey) -> str:
    return f"{HELD_PREFIX}{key.channel_id.hex()}:{key.htlc_id}"
