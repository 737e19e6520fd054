"""The peer's updates: HTLCs and feerates on the edges of what BOLT 2 allows, and its answers to the node's HTLCs."""

from bisect import bisect_left

from msgspec.structs import replace

from lnsim.conformance.commitment import HTLC_WEIGHT
from lnsim.conformance.violation import PEER
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.commitments import NODE, Commitments, Removal, Update
from lnsim.spec_peer.link import PeerLink
from lnsim.spec_peer.wallet import PeerWallet
from node.crypto import sphinx
from node.crypto.failures import build_failure
from node.crypto.hashes import sha256
from node.wire import bolt2, bolt4
from node.wire.codec import encode_tlvs

EXPIRY_BLOCKS = 500  # more than a run mines
EXTREME_EXPIRIES = (0, 499_999_999)
MAX_BURST = 3
FULFILLED_SHARE = 0.7
ONION_SIZE = 1_366
FAILURE_SIZES = (0, 1, 292, 32_768, 65_000)
TEMPORARY_NODE_FAILURE = (bolt4.NODE | 2).to_bytes(2, "big")
INVALID_ONION_HMAC = bolt4.BADONION | bolt4.PERM | 5
# What is unreasonable is the receiver's to judge (bolt2.update_fee.rate). The run's estimates are within this range.
FEERATES_PER_KW = range(253, 10_001)


class Updates:
    """Its methods may be called only while the peer may send updates."""

    def __init__(
        self, commitments: Commitments, link: PeerLink, wallet: PeerWallet, choices: Choices, node_id: bytes
    ) -> None:
        self.preimages: dict[bytes, bytes] = {}  # by payment hash, of the node's payments
        self.held: set[bytes] = set()  # payment hashes
        self._decided: set[bytes] = set()  # payment hashes of which it was drawn whether to hold them
        self._removals: dict[bytes, Removal] = {}  # by payment hash; a rolled-back one is sent again
        self._commitments, self._link, self._wallet, self._choices = commitments, link, wallet, choices
        self._node_id = node_id
        self._last_preimage = b""

    def _send(self, update: Update) -> None:
        self._commitments.updates[PEER].append(update)
        self._link.send(update)

    # its own HTLCs

    def add_some(self) -> None:
        choices, commitments = self._choices, self._commitments
        count = choices.random.randint(1, MAX_BURST)
        if choices.takes(Choice.FILL_SLOTS):
            count = commitments.parties[NODE].max_accepted_htlcs
        for _ in range(count):
            thresholds_msat = commitments.trim_thresholds_msat(PEER)
            amounts_msat = [
                max(1, commitments.parties[NODE].htlc_minimum_msat),
                choices.random.choice(thresholds_msat) - choices.random.randint(0, 1),
                choices.random.randint(0, self.largest_msat() // 2),
            ]
            self.add(choices.random.choice(amounts_msat))
        if choices.takes(Choice.KEEP_NO_BUFFER):
            self.add(self.largest_msat())

    def largest_msat(self) -> int:
        """The largest HTLC that the peer may offer; 0 if there is none."""
        commitments = self._commitments
        view, spare_msat = commitments.latest, commitments.spare_msat(PEER)
        offered_msat = sum(htlc.amount_msat for (side, _), htlc in view.htlcs.items() if side == PEER)
        room_msat = commitments.parties[NODE].max_htlc_value_in_flight_msat - offered_msat
        fee_msat = HTLC_WEIGHT * view.feerate_per_kw // 1_000 * 1_000
        edges_msat = {spare_msat, spare_msat - fee_msat, spare_msat - fee_msat - 1_000, room_msat}
        edges_msat.add(min(commitments.trim_thresholds_msat(PEER)) - 1)
        allowed = (msat for msat in edges_msat if commitments.allows(self._draft(msat)))
        return max(allowed, default=0)

    def _draft(self, amount_msat: int) -> bolt2.UpdateAddHtlc:
        commitments = self._commitments
        htlc_id = sum(isinstance(update, bolt2.UpdateAddHtlc) for update in commitments.updates[PEER])
        return bolt2.UpdateAddHtlc(commitments.channel_id, htlc_id, amount_msat, b"", 0, b"")

    def add(self, amount_msat: int) -> None:
        """Pay the node by keysend, if BOLT 2 allows this amount now."""
        choices, rng, htlc = self._choices, self._choices.random, self._draft(amount_msat)
        if not self._commitments.allows(htlc):
            return
        if not (self._last_preimage and choices.takes(Choice.REPEAT_HASH)):
            self._last_preimage = rng.randbytes(32)
        payment_hash, expiry = sha256(self._last_preimage), self._wallet.height + EXPIRY_BLOCKS
        if choices.takes(Choice.EXTREME_EXPIRY):
            expiry = rng.choice(EXTREME_EXPIRIES)
        payload = bolt4.HopPayload(
            amt_to_forward=amount_msat, outgoing_cltv_value=expiry, keysend_preimage=self._last_preimage
        )
        onion, _ = sphinx.build(rng.randbytes(32), [(self._node_id, encode_tlvs(payload))], payment_hash)
        if choices.takes(Choice.RELAY_BAD_ONION):
            onion = rng.choice((rng.randbytes(ONION_SIZE), onion[:-32] + bytes(32)))
        self._send(replace(htlc, payment_hash=payment_hash, cltv_expiry=expiry, onion_routing_packet=onion))

    # the feerate

    def update_fee(self) -> None:
        commitments, rng = self._commitments, self._choices.random
        if commitments.opener != PEER or commitments.form.is_zero_fee:
            return

        def is_unaffordable(feerate_per_kw: int) -> bool:
            return not commitments.allows(bolt2.UpdateFee(commitments.channel_id, feerate_per_kw))

        for _ in range(rng.randint(1, 2)):
            unchanged_per_kw = commitments.latest.feerate_per_kw
            feerate_per_kw = rng.choice((FEERATES_PER_KW[0], unchanged_per_kw, rng.choice(FEERATES_PER_KW)))
            if self._choices.takes(Choice.HIGHEST_FEERATE):
                affordable_count = bisect_left(FEERATES_PER_KW, True, key=is_unaffordable)
                feerate_per_kw = FEERATES_PER_KW[max(0, affordable_count - 1)]
            if not is_unaffordable(feerate_per_kw):
                self._send(bolt2.UpdateFee(commitments.channel_id, feerate_per_kw))

    # the node's HTLCs

    def remove_htlcs(self) -> None:
        for htlc in self._commitments.removable_htlcs():
            payment_hash = htlc.payment_hash
            if payment_hash not in self._decided and self._choices.takes(Choice.HOLD_HTLC):
                self.held.add(payment_hash)
            self._decided.add(payment_hash)
            if payment_hash not in self.held:
                if payment_hash not in self._removals:
                    self._removals[payment_hash] = self._draw_removal(htlc)
                self._send(self._removals[payment_hash])

    def has_fulfilled(self, payment_hash: bytes) -> bool:
        return isinstance(self._removals.get(payment_hash), bolt2.UpdateFulfillHtlc)

    def _draw_removal(self, htlc: bolt2.UpdateAddHtlc) -> Removal:
        choices, rng, onion = self._choices, self._choices.random, htlc.onion_routing_packet
        if choices.is_plain or rng.random() < FULFILLED_SHARE:
            return bolt2.UpdateFulfillHtlc(htlc.channel_id, htlc.id, self.preimages[htlc.payment_hash])
        if choices.takes(Choice.FAIL_MALFORMED):
            return bolt2.UpdateFailMalformedHtlc(htlc.channel_id, htlc.id, sha256(onion), INVALID_ONION_HMAC)
        if choices.takes(Choice.RELAY_ANY_FAILURE):
            return bolt2.UpdateFailHtlc(htlc.channel_id, htlc.id, rng.randbytes(rng.choice(FAILURE_SIZES)))
        shared_secret = sphinx.peel(self._link.secret, onion, htlc.payment_hash).shared_secret
        return bolt2.UpdateFailHtlc(
            htlc.channel_id, htlc.id, build_failure(shared_secret, TEMPORARY_NODE_FAILURE)
        )
