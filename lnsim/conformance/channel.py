"""An independent BOLT 2 checker: follows one channel's messages in the order in which one side sees them.

Only a channel's first violation is reported, since later messages on it cannot be judged.
"""

from collections.abc import Iterator, Sequence
from typing import assert_never

from msgspec import Struct

from lnsim.conformance.commitment import (
    MAX_ZERO_FEE_HTLCS,
    SUCCESS_WEIGHT,
    CommitmentSpec,
    CommittedHtlc,
    SideParams,
    StaticChannelParams,
    signature_error,
)
from lnsim.conformance.fundings import FundingChecker, FundingMessage, ObservedFunding
from lnsim.conformance.violation import PEER, US, require
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.wire import bolt2

# One side's updates and commitments.

KEPT = 4  # commitments whose covered updates are kept: the newest, the previous, and what may be undone


class TrackedHtlc(Struct, eq=False):
    """`added` and `removed` are positions in either side's sequence of updates."""

    by: int  # which side offered it
    id: int
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int
    added: int
    removed: int | None = None
    is_paid: bool = False
    may_be_forgotten: bool = False  # its fulfill reached a backend that died before acknowledging it
    is_undone: bool = False  # no signature covered it when the connection was lost
    is_blinded: bool = False  # it came with a path_key: its receiver is inside a blinded path


class SignedUpdateCounts(Struct, frozen=True):
    """How many updates a signature covers: of the signer, and of the other side."""

    own: int = 0
    others: int = 0


class SideState:
    """One side's updates and commitments. Commitment 0 is the initial one."""

    def __init__(self, party: SideParams, first_point: bytes) -> None:
        self.party = party
        self.said = 0  # updates sent, without those that were undone
        self.signed = 0  # the newest commitment of the other side that it signed
        self.revoked = 0  # its own commitments that it has revoked
        self.covered = {0: SignedUpdateCounts()}  # by commitments of the other side
        self.points = {0: first_point}  # of its own commitments
        self.secrets: dict[int, bytes] = {}  # its last revealed secrets, by the number of revocations
        self.next_id = 0
        self.is_leaving = False  # it sent shutdown
        self.ids_before_shutdown = 0  # these HTLCs may still be retransmitted

    def sign(self, covered: SignedUpdateCounts) -> None:
        self.signed += 1
        self.covered[self.signed] = covered
        self.covered.pop(self.signed - KEPT, None)

    def revoke(self, secret: bytes, next_point: bytes) -> None:
        self.revoked += 1
        self.secrets[self.revoked] = secret
        self.secrets.pop(self.revoked - KEPT, None)
        self.points[self.revoked + 1] = next_point
        self.points.pop(self.revoked - KEPT, None)


MAX_BATCH = 20
MAX_EXPIRY = 500_000_000
INVALID_ONION_BLINDING = 0xC000 | 24

Update = (
    bolt2.UpdateAddHtlc
    | bolt2.UpdateFulfillHtlc
    | bolt2.UpdateFailHtlc
    | bolt2.UpdateFailMalformedHtlc
    | bolt2.UpdateFee
)
Turn = (
    bolt2.CommitmentSigned
    | bolt2.RevokeAndAck
    | bolt2.ChannelReady
    | bolt2.ChannelReestablish
    | bolt2.Shutdown
    | bolt2.StartBatch
)


class ChannelChecker:
    """Checks the messages of one channel, from its funding on."""

    def __init__(
        self,
        params: StaticChannelParams,
        halves: tuple[SideState, SideState],
        opener: int,
        feerate_per_kw: int,
        push_msat: int,
        *,
        channel_id: bytes = b"",
        lower_node_id: int = US,
    ) -> None:
        """A dual-funded channel has a `channel_id`, and `params` without a funding."""
        if params.is_zero_fee:
            most = max(params.opener.max_htlcs, params.accepter.max_htlcs)
            require(not feerate_per_kw, f"a zero-fee channel with a feerate of {feerate_per_kw}")
            require(most <= MAX_ZERO_FEE_HTLCS, f"a zero-fee channel for {most} HTLCs")
        txid, index = params.funding_txid, params.funding_index.to_bytes(2, "big")
        self.channel_id = channel_id or txid[:-2] + bytes(
            a ^ b for a, b in zip(txid[-2:], index, strict=True)
        )
        self.fundings = FundingChecker(params, opener, lower_node_id)
        # the batch that each side is sending: its size, and its messages so far
        self._batches: dict[int, tuple[int, list[bolt2.CommitmentSigned]]] = {}
        self._signed_at_lock = [0, 0]  # by each side, when the last splice locked
        self.params = params
        self.halves = halves
        self.is_open = True
        self.htlcs: list[TrackedHtlc] = []
        self._opener = opener
        # position in the opener's updates, and the feerate from there on
        self._feerates = [(-1, feerate_per_kw)]
        self._base_msat = [push_msat, push_msat]  # of either side, without HTLCs that are still to be counted
        self._base_msat[opener] = params.funding_sat * 1_000 - push_msat
        # the channel_reestablish of each side
        self._returning: dict[int, bolt2.ChannelReestablish] = {}
        self._owing_ready: set[int] = set()  # sides that must resend channel_ready
        self._ready_first: set[int] = set()  # sides that sent it before their channel_reestablish, as LND may

    def open(self, by: int, signature: bytes) -> None:
        """Check one side's signature for the other's first commitment. Raises BoltViolation."""
        self._check(by, self.fundings.current, SignedUpdateCounts(), 0, signature, ())

    def reconnect(self) -> None:
        """A new connection: each side must send channel_reestablish first."""
        self._returning.clear()
        self._ready_first.clear()
        self._batches.clear()
        self.fundings.reconnect()

    def hear(self, by: int, message: Update | Turn | FundingMessage) -> None:
        """Check one message of side `by`. Raises BoltViolation."""
        before = self.fundings.current
        if isinstance(message, Update):
            self.fundings.check_may_update(by, "an update")
        if isinstance(message, Update | Turn):
            self._hear(by, message)
        else:
            self._check_may_negotiate(by, message)
            self.fundings.hear(by, message)
        if self.fundings.current is not before:
            self._signed_at_lock = [half.signed for half in self.halves]

    def _check_may_negotiate(self, by: int, message: FundingMessage) -> None:
        own, other = self.halves[by], self.halves[1 - by]
        if isinstance(message, bolt2.Stfu):
            committed = min(own.covered[other.revoked].own, other.covered[own.revoked].others)
            require(committed == own.said, "stfu while an update of its own is pending")
        elif isinstance(message, bolt2.SpliceInit):
            require(not own.is_leaving, "splice_init after shutdown")

    def _hear(self, by: int, message: Update | Turn) -> None:
        match message:
            case bolt2.UpdateAddHtlc():
                self._add(by, message)
            case bolt2.UpdateFulfillHtlc():
                self._remove(by, message.id, message.payment_preimage)
            case bolt2.UpdateFailHtlc() | bolt2.UpdateFailMalformedHtlc():
                self._fail(by, message)
            case bolt2.UpdateFee():
                self._fee(by, message.feerate_per_kw)
            case bolt2.CommitmentSigned():
                self._collect(by, message)
            case bolt2.StartBatch():
                require(1 < message.batch_size <= MAX_BATCH, f"a batch of {message.batch_size}")
                require(message.message_type == bolt2.CommitmentSigned.number, "a batch of another type")
                self._batches[by] = message.batch_size, []
            case bolt2.RevokeAndAck():
                self._revoke(by, message)
            case bolt2.ChannelReady():
                self.halves[by].points[1] = message.second_per_commitment_point
                self._owing_ready.discard(by)
                self.fundings.ready(by)
                if self._returning and by not in self._returning:
                    self._ready_first.add(by)
            case bolt2.ChannelReestablish():
                self._return(by, message)
            case bolt2.Shutdown():
                self.fundings.check_may_shut_down(by)
                own = self.halves[by]
                own.is_leaving, own.ids_before_shutdown = True, own.next_id
            case _:
                assert_never(message)

    # updates

    def _add(self, by: int, message: bolt2.UpdateAddHtlc) -> None:
        own, other = self.halves[by], self.halves[1 - by]
        require(not own.is_leaving or message.id < own.ids_before_shutdown, "update_add_htlc after shutdown")
        require(message.id == own.next_id, f"HTLC {message.id}, and {own.next_id} is next")
        require(
            message.amount_msat >= max(1, other.party.htlc_minimum_msat), "an HTLC below htlc_minimum_msat"
        )
        require(message.cltv_expiry < MAX_EXPIRY, "a cltv_expiry that is a time")
        self.htlcs.append(
            TrackedHtlc(
                by, message.id, message.amount_msat, message.payment_hash, message.cltv_expiry, own.said
            )
        )
        self.htlcs[-1].is_blinded = message.path_key is not None
        own.next_id += 1
        own.said += 1
        offered = [h for h in self._within(self._next(by), by) if h.by == by]
        require(
            len(offered) <= other.party.max_htlcs, f"{len(offered)} HTLCs, {other.party.max_htlcs} may be"
        )
        in_flight_msat = sum(h.amount_msat for h in offered)
        require(in_flight_msat <= other.party.max_in_flight_msat, f"{in_flight_msat} msat in flight")
        for funding in self.fundings.live(by):
            self._check_reserve(by, funding, self._balances(self._next(by), by, funding)[by])

    def _check_reserve(self, side: int, funding: ObservedFunding, left_msat: int) -> None:
        other = funding.params.accepter if side == self._opener else funding.params.opener
        require(left_msat >= other.reserve_sat * 1_000, f"{left_msat} msat are left, less than its reserve")

    def _fail(self, by: int, message: bolt2.UpdateFailHtlc | bolt2.UpdateFailMalformedHtlc) -> None:
        """Inside a blinded path all failures look alike."""
        htlc = self.of(1 - by, message.id)
        self._remove(by, message.id, None)
        code = message.failure_code if isinstance(message, bolt2.UpdateFailMalformedHtlc) else None
        require(
            htlc is None or not htlc.is_blinded or code == INVALID_ONION_BLINDING,
            f"a failure of blinded HTLC {message.id} that is not invalid_onion_blinding",
        )

    def _remove(self, by: int, htlc_id: int, preimage: bytes | None) -> None:
        own = self.halves[by]
        htlc = self.of(1 - by, htlc_id)
        require(htlc is not None and htlc.removed is None, f"HTLC {htlc_id} is removed, and is not there")
        assert htlc is not None
        require(self.is_committed(htlc), f"HTLC {htlc_id} is removed before it is irrevocably committed")
        require(
            preimage is None or sha256(preimage) == htlc.payment_hash, f"a wrong preimage for HTLC {htlc_id}"
        )
        htlc.removed, htlc.is_paid = own.said, preimage is not None
        own.said += 1

    def _fee(self, by: int, feerate_per_kw: int) -> None:
        require(not self.params.is_zero_fee, "update_fee in a zero-fee channel")
        require(by == self._opener, "update_fee from the one who does not pay it")
        self._feerates.append((self.halves[by].said, feerate_per_kw))
        self.halves[by].said += 1

    def is_committed(self, htlc: TrackedHtlc) -> bool:
        """Whether the HTLC is irrevocably committed."""
        offerer, other = self.halves[htlc.by], self.halves[1 - htlc.by]
        with_other = offerer.covered[other.revoked].own if other.revoked in offerer.covered else 0
        with_offerer = other.covered[offerer.revoked].others if offerer.revoked in other.covered else 0
        return htlc.added < min(with_other, with_offerer)

    def holds(self, htlc: TrackedHtlc) -> bool:
        """Whether an unrevoked commitment has the HTLC."""
        if htlc not in self.htlcs or htlc.removed is None:
            return htlc in self.htlcs
        offerer, remover = self.halves[htlc.by], self.halves[1 - htlc.by]
        with_offerer, with_remover = remover.covered[offerer.revoked], offerer.covered[remover.revoked]
        return htlc.removed >= min(with_offerer.own, with_remover.others)

    def is_signed(self, htlc: TrackedHtlc) -> bool:
        """Whether a signature covers it. If not, it is silently dropped on disconnection."""
        offerer = self.halves[htlc.by]
        return htlc.added < offerer.covered[offerer.signed].own

    def may_be_dust(self, htlc: TrackedHtlc) -> bool:
        """Whether a commitment may have no output for it (BOLT 3, trimmed outputs)."""
        fee_sat = (
            0
            if self.params.has_anchors
            else SUCCESS_WEIGHT * max(rate for _, rate in self._feerates) // 1_000
        )
        return htlc.amount_msat // 1_000 < fee_sat + max(half.party.dust_limit_sat for half in self.halves)

    def of(self, by: int, htlc_id: int) -> TrackedHtlc | None:
        return next((each for each in self.htlcs if each.by == by and each.id == htlc_id), None)

    # commitments

    def _next(self, by: int) -> SignedUpdateCounts:
        """The updates that this side's next signature covers: all of its own, and those that it has acknowledged."""
        own, other = self.halves[by], self.halves[1 - by]
        return SignedUpdateCounts(own.said, other.covered[own.revoked].own)

    def is_amid_batch(self, by: int) -> bool:
        return by in self._batches

    def _collect(self, by: int, message: bolt2.CommitmentSigned) -> None:
        if by in self._batches:
            size, messages = self._batches[by]
            messages.append(message)
            if len(messages) == size:
                self._sign(by, self._batches.pop(by)[1])
        elif (attempt := self.fundings.commits_to(by, message.funding_txid)) is not None:
            assert attempt.funding is not None, "the transaction is complete"
            own = self.halves[by]
            covered, funding = own.covered[own.signed], attempt.funding
            balances_msat = self._balances(covered, by, funding)
            require(min(balances_msat) >= 0, "a signature for a splice that takes more than a balance")
            for index, output in enumerate(attempt.tx.outputs):
                if index != funding.params.funding_index and attempt.contributions_sat[output.by] < 0:
                    self._check_reserve(output.by, funding, balances_msat[output.by])
            self._check(by, funding, covered, own.signed, message.signature, message.htlc_signatures)
        else:
            self._sign(by, [message])

    def _sign(self, by: int, messages: Sequence[bolt2.CommitmentSigned]) -> None:
        """The next commitment, with a message for each funding."""
        own, other = self.halves[by], self.halves[1 - by]
        covered = self._next(by)
        require(
            by not in self._owing_ready, "a commitment_signed, and no channel_ready since the reconnection"
        )
        require(covered != own.covered[own.signed], "a commitment_signed without any update")
        require(
            other.revoked == own.signed, "a commitment_signed while a revoke_and_ack is owed for the last"
        )
        # it has revoked for a signature that came after the other's splice_locked
        knows_lock = own.revoked > self._signed_at_lock[1 - by]
        txids = [message.funding_txid for message in messages]
        fundings = self.fundings.check_signs_for(by, txids, knows_lock=knows_lock)
        for funding, message in zip(fundings, messages, strict=True):
            self._check(by, funding, covered, own.signed + 1, message.signature, message.htlc_signatures)
        own.sign(covered)

    def _check(
        self,
        by: int,
        funding: ObservedFunding,
        covered: SignedUpdateCounts,
        number: int,
        signature: bytes,
        htlc_signatures: tuple[bytes, ...],
    ) -> None:
        balances_msat, other = self._balances(covered, by, funding), 1 - by
        state = CommitmentSpec(
            number=number,
            point=self.halves[other].points[number],
            feerate_per_kw=self._feerate(covered, by),
            holder_msat=balances_msat[other],
            other_msat=balances_msat[by],
            htlcs=tuple(
                CommittedHtlc(h.by == other, h.amount_msat, h.payment_hash, h.cltv_expiry)
                for h in self._within(covered, by)
            ),
        )
        wrong = signature_error(
            funding.params, state, signature, htlc_signatures, of_opener=other == self._opener
        )
        require(not wrong, f"signatures: {wrong}")

    def _revoke(self, by: int, message: bolt2.RevokeAndAck) -> None:
        own, other = self.halves[by], self.halves[1 - by]
        require(other.signed == own.revoked + 1, "a revoke_and_ack that nobody waits for")
        given_up = public_key(message.per_commitment_secret)
        require(given_up == own.points[own.revoked], "a secret that is not that of the revoked commitment")
        own.revoke(message.per_commitment_secret, message.next_per_commitment_point)
        self._forget()

    def _within(self, covered: SignedUpdateCounts, by: int) -> Iterator[TrackedHtlc]:
        """HTLCs of a commitment that this side signs."""
        said = (covered.own, covered.others) if by == US else (covered.others, covered.own)
        for htlc in self.htlcs:
            is_gone = htlc.removed is not None and htlc.removed < said[1 - htlc.by]
            if htlc.added < said[htlc.by] and not is_gone:
                yield htlc

    def _balances(self, covered: SignedUpdateCounts, by: int, funding: ObservedFunding) -> list[int]:
        """Our balance and the peer's, in a commitment that this side signs."""
        said = (covered.own, covered.others) if by == US else (covered.others, covered.own)
        found = [msat + 1_000 * sat for msat, sat in zip(self._base_msat, funding.added_sat, strict=True)]
        for htlc in self.htlcs:
            if htlc.added < said[htlc.by]:
                found[htlc.by] -= htlc.amount_msat
                if htlc.removed is not None and htlc.removed < said[1 - htlc.by]:
                    found[1 - htlc.by if htlc.is_paid else htlc.by] += htlc.amount_msat
        return found

    def _feerate(self, covered: SignedUpdateCounts, by: int) -> int:
        said = covered.own if by == self._opener else covered.others
        return [rate for place, rate in self._feerates if place < said][-1]

    def _forget(self) -> None:
        """Fold irrevocably removed HTLCs into the balances, one commitment late, since a lost message may undo one."""
        settled = [self._settled(side) for side in (US, PEER)]
        left = []
        for htlc in self.htlcs:
            if htlc.removed is None or htlc.removed >= settled[1 - htlc.by]:
                left.append(htlc)
            elif htlc.is_paid:
                self._base_msat[htlc.by] -= htlc.amount_msat
                self._base_msat[1 - htlc.by] += htlc.amount_msat
        self.htlcs = left
        while len(self._feerates) > 1 and self._feerates[1][0] < settled[self._opener]:
            del self._feerates[0]

    def _settled(self, side: int) -> int:
        """The number of this side's updates that are in every commitment that may still be valid."""
        own, other = self.halves[side], self.halves[1 - side]
        with_other, with_own = own.covered.get(other.revoked - 1), other.covered.get(own.revoked - 1)
        return min(with_other.own, with_own.others) if with_other and with_own else 0

    # a new connection

    def _return(self, by: int, message: bolt2.ChannelReestablish) -> None:
        """BOLT 2, message retransmission."""
        own, other = self.halves[by], self.halves[1 - by]
        number, revocation = message.next_commitment_number, message.next_revocation_number
        require(
            own.revoked < number <= other.signed + 1,
            f"next_commitment_number {number}, and it has acknowledged {own.revoked} of {other.signed}",
        )
        require(
            own.signed - 1 <= revocation <= other.revoked,
            f"next_revocation_number {revocation}, and it has signed {own.signed} since {other.revoked}",
        )
        secret = other.secrets.get(revocation, bytes(32))
        require(
            message.your_last_per_commitment_secret == secret, "your_last_per_commitment_secret is another"
        )
        self.fundings.check_reestablish(by, message)
        self._returning[by] = message
        if len(self._returning) == 2:
            is_unused = all(each.next_commitment_number == 1 for each in self._returning.values())
            is_unused &= not self.fundings.resume(self._returning)
            self._owing_ready = {US, PEER} - self._ready_first if is_unused else set()
            self._ready_first.clear()
            for side in (US, PEER):
                self._undo(side, self._returning[1 - side])
            self._returning.clear()

    def _undo(self, side: int, told: bolt2.ChannelReestablish) -> None:
        """Roll back the updates that the other side has not received, or that no signature covers."""
        own = self.halves[side]
        own.signed = told.next_commitment_number - 1
        own.revoked = min(own.revoked, told.next_revocation_number)
        own.said = own.covered[own.signed].own
        for number in [each for each in own.covered if each > own.signed]:
            del own.covered[number]
        undone = [h for h in self.htlcs if h.by == side and h.added >= own.said]
        own.next_id -= len(undone)
        for htlc in undone:
            htlc.is_undone = True
        self.htlcs = [h for h in self.htlcs if h not in undone]
        for htlc in self.htlcs:
            if htlc.by != side and htlc.removed is not None and htlc.removed >= own.said:
                htlc.removed, htlc.is_paid = None, False
        if side == self._opener:
            self._feerates = [(place, rate) for place, rate in self._feerates if place < own.said]
