"""Onion replay protection (BOLT 4): the onions that we have peeled, in memory and in the journal.

An onion is known by its HMAC, which also covers its `outgoing_cltv_value`. Past that height no copy is accepted anyway, so
the entry goes. An entry names the HTLC that first carried the onion: deciding that HTLC again after a restart is no replay.
"""

from collections.abc import Iterable
from heapq import merge
from itertools import islice, takewhile

from node.backend.channels.channels import ChannelRecord
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import (
    DELETE_EXPIRED_ONIONS,
    DELETE_OLDEST_ONIONS,
    SEEN_ONIONS,
    SEEN_ONIONS_IN_ORDER,
)
from node.channel.deadlines import MAX_EXPIRY_BLOCKS, REORGANISATION_BLOCKS
from node.channel.model import UpdateState
from node.crypto.hashes import sha256
from node.payment.htlc import HtlcKey
from node.payment.relay import DecodedOnion, FailDecision, IncomingHtlc, refuse, refuse_payment
from node.runtime import logs

# About 60 MB. Beyond it the oldest are forgotten early: refusing new onions instead would let a flood stop all payments.
MAX_ONIONS = 500_000
EVICTED_SHARE = 100  # a full log evicts 1/N of its entries at once
MAX_AHEAD_BLOCKS = 2 * MAX_EXPIRY_BLOCKS  # twice what payers allow a whole route
# Bytes of the HMAC that are kept. A full log mistakes a new onion for a known one less than once in 10**13.
TAG_SIZE = 8
# bytes of a hash of the HTLC's key and the onion's secret, so a peer cannot search for a collision
CARRIER_SIZE = 4
CARRIER_BITS = 8 * CARRIER_SIZE
CARRIER_MASK = (1 << CARRIER_BITS) - 1

log = logs.get("htlc")


class ReplayLog:
    """Mutable; owned by `HtlcSwitch`."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        # By expiry, then by tag, oldest first. Number and carrier share one int, which halves the memory.
        self._entries: dict[int, dict[int, int]] = {}
        self._count = 0
        self._next_number = 0
        self._resumed: set[HtlcKey] = (
            set()
        )  # unprocessed at the restart: their onions may have expired while we held them

    def load(self, store: Store, records: Iterable[ChannelRecord]) -> None:
        for expiry_height, number, tag, carrier in SEEN_ONIONS_IN_ORDER.read(store):
            self._entries.setdefault(expiry_height, {})[tag] = number << CARRIER_BITS | carrier
            self._next_number = max(self._next_number, number + 1)
        self._count = sum(map(len, self._entries.values()))
        self._resumed = {
            HtlcKey(record.channel.channel_id, False, htlc.id)
            for record in records
            for htlc in record.channel.received.values()
            if htlc.onion and htlc.state is UpdateState.COMMITTED
        }

    def screen(self, htlc: IncomingHtlc, opened: DecodedOnion, height: int) -> DecodedOnion | FailDecision:
        """Record the onion in the current transaction and return it, or fail a possible replay."""
        expiry_height = opened.payload.outgoing_cltv_value
        if opened.blinded is not None:
            expiry_height = self._blinded_expiry(htlc, height)
        if expiry_height is not None and height <= expiry_height <= height + MAX_AHEAD_BLOCKS:
            if self._admit(htlc, opened, expiry_height):
                return opened
            log.debug("onion_replayed", channel=htlc.key.channel_id, payment_hash=htlc.payment_hash)
            return refuse(opened)  # bolt4.onion.replay
        if expiry_height is None or opened.next_onion is not None or htlc.key in self._resumed:
            return opened  # the relay refuses the first two, with the failure that says why
        # a payee goes by the HTLC's expiry, which the replayer of an old onion can choose freely
        return refuse_payment(htlc, opened, height)

    def _blinded_expiry(self, htlc: IncomingHtlc, height: int) -> int:
        """The expiry height of a blinded onion's entry, since the onion has none of its own.

        It is the end of the period after the one in which the onion first arrived.
        """
        period_end = (height // MAX_EXPIRY_BLOCKS + 1) * MAX_EXPIRY_BLOCKS
        is_known = int.from_bytes(htlc.onion[-TAG_SIZE:], signed=True) in self._entries.get(period_end, ())
        return period_end if is_known else period_end + MAX_EXPIRY_BLOCKS

    def _admit(self, htlc: IncomingHtlc, opened: DecodedOnion, expiry_height: int) -> bool:
        """Record the onion. Returns False if another HTLC carried it before."""
        tag = int.from_bytes(htlc.onion[-TAG_SIZE:], signed=True)
        name = opened.shared_secret + htlc.key.channel_id + htlc.key.htlc_id.to_bytes(8)
        carrier = int.from_bytes(sha256(name)[:CARRIER_SIZE])
        entries = self._entries.setdefault(expiry_height, {})
        if (known := entries.get(tag)) is not None:
            return known & CARRIER_MASK == carrier
        entries[tag] = self._next_number << CARRIER_BITS | carrier
        self._journal.write(SEEN_ONIONS.add, expiry_height, self._next_number, tag, carrier)
        self._next_number += 1
        self._count += 1
        if self._count > MAX_ONIONS:
            self._evict()
        return True

    def expire(self, height: int) -> None:
        """Forget the entries that have expired deeply enough to survive a reorg."""
        first_kept = height - REORGANISATION_BLOCKS
        if expired := [expiry_height for expiry_height in self._entries if expiry_height < first_kept]:
            self._count -= sum(len(self._entries.pop(expiry_height)) for expiry_height in expired)
            self._journal.write(DELETE_EXPIRED_ONIONS, first_kept)

    def _evict(self) -> None:
        count = max(1, MAX_ONIONS // EVICTED_SHARE)
        *_, last = islice(merge(*(entries.values() for entries in self._entries.values())), count)
        for expiry_height, entries in self._entries.items():
            if oldest := list(takewhile(lambda entry: entry[1] <= last, entries.items())):
                for tag, _ in oldest:
                    del entries[tag]
                self._journal.write(DELETE_OLDEST_ONIONS, expiry_height, last >> CARRIER_BITS)
        self._count -= count
        log.warning("replay_log_full", limit=MAX_ONIONS, forgotten=count)
