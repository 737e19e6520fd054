"""The peer's commitments. Each is a prefix of both sides' updates, from which all else is computed."""

from msgspec import Struct

from lnsim.conformance.violation import PEER, US, require
from node.bitcoin.commitment import (
    CommitmentParams,
    CommitmentTransaction,
    build_commitment,
    commitment_points,
)
from node.bitcoin.fees import HtlcOutput, opener_cost_sat, trim_threshold_sat, untrimmed_count
from node.bitcoin.formats import CommitmentFormat
from node.crypto.derivation import (
    ChannelKeys,
    derive_public_key,
    derive_secret,
    per_commitment_point,
    per_commitment_secret,
)
from node.crypto.keys import public_key, sign, sign_all, verify
from node.wire import bolt2
from node.wire.ids import ChannelId

NODE = US
SIDES = (NODE, PEER)

Party = bolt2.OpenChannel | bolt2.AcceptChannel
Removal = bolt2.UpdateFulfillHtlc | bolt2.UpdateFailHtlc | bolt2.UpdateFailMalformedHtlc
Update = bolt2.UpdateAddHtlc | bolt2.UpdateFee | Removal
Pair = tuple[int, int]  # the node's value and the peer's


class SpecFunding(Struct, frozen=True, kw_only=True):
    txid: bytes
    index: int
    secret: bytes  # of the peer's funding key
    node_key: bytes
    balances_msat: Pair  # without any update; after a splice-out one may be negative
    reserves_sat: Pair  # that each side must keep

    @property
    def sat(self) -> int:
        return sum(self.balances_msat) // 1_000

    @property
    def keys(self) -> tuple[bytes, bytes]:
        return self.node_key, public_key(self.secret)


class SpecCommitment(Struct, frozen=True):
    number: int
    counts: Pair  # of each side's updates


class View(Struct, frozen=True):
    """What some updates add up to."""

    htlcs: dict[tuple[int, int], bolt2.UpdateAddHtlc]  # by offerer and id
    changes_msat: Pair
    feerate_per_kw: int

    def balance_msat(self, side: int, funding: SpecFunding) -> int:
        return funding.balances_msat[side] + self.changes_msat[side]

    def outputs(self, holder: int) -> list[HtlcOutput]:
        return [
            HtlcOutput(side == holder, htlc.amount_msat, htlc.payment_hash, htlc.cltv_expiry)
            for (side, _), htlc in self.htlcs.items()
        ]


class Commitments:
    """Every method that takes a message of the node raises BoltViolation."""

    def __init__(
        self, keys: ChannelKeys, parties: tuple[Party, Party], form: CommitmentFormat, funding: SpecFunding
    ) -> None:
        self.keys, self.parties, self.form = keys, parties, form
        self.opener = NODE if isinstance(parties[NODE], bolt2.OpenChannel) else PEER
        offer = parties[self.opener]
        assert isinstance(offer, bolt2.OpenChannel), "one side opens"
        self.channel_id = ChannelId((int.from_bytes(funding.txid, "big") ^ funding.index).to_bytes(32, "big"))
        self.fundings = [funding]  # the current one, and the splices that the peer has signed
        self.updates: tuple[list[Update], list[Update]] = ([], [])
        self.unrevoked = [SpecCommitment(0, (0, 0))] * 2  # by holder; of the node, the oldest
        self.unacknowledged: SpecCommitment | None = None  # of the node: its revoke_and_ack is awaited
        self.node_points = {0: parties[NODE].first_per_commitment_point}
        self.node_secret = bytes(32)
        self._first_feerate_per_kw = offer.feerate_per_kw
        self._has_revoked_last = False

    # views

    def view(self, counts: Pair) -> View:
        htlcs, changes_msat, feerate_per_kw = {}, [0, 0], self._first_feerate_per_kw
        updates = [(side, update) for side in SIDES for update in self.updates[side][: counts[side]]]
        for side, update in updates:
            if isinstance(update, bolt2.UpdateAddHtlc):
                htlcs[side, update.id] = update
                changes_msat[side] -= update.amount_msat
            elif isinstance(update, bolt2.UpdateFee):
                feerate_per_kw = update.feerate_per_kw
        for side, update in updates:
            if isinstance(update, Removal):
                require(
                    (1 - side, update.id) in htlcs, f"the removal of HTLC {update.id}, which is not there"
                )
                payee = side if isinstance(update, bolt2.UpdateFulfillHtlc) else 1 - side
                changes_msat[payee] += htlcs.pop((1 - side, update.id)).amount_msat
        return View(htlcs, (changes_msat[NODE], changes_msat[PEER]), feerate_per_kw)

    @property
    def all_counts(self) -> Pair:
        return len(self.updates[NODE]), len(self.updates[PEER])

    @property
    def latest(self) -> View:
        """With every update that was sent or received."""
        return self.view(self.all_counts)

    @property
    def _counts_to_sign(self) -> Pair:
        return self.unrevoked[PEER].counts[NODE], len(self.updates[PEER])

    @property
    def has_unsigned_updates(self) -> bool:
        return self._counts_to_sign != (self.unacknowledged or self.unrevoked[NODE]).counts

    def is_committed(self, side: int) -> bool:
        """Whether all updates of this side are irrevocably in both commitments."""
        return all(commitment.counts[side] == len(self.updates[side]) for commitment in self.unrevoked)

    @property
    def is_synced(self) -> bool:
        return self.is_committed(NODE) and self.is_committed(PEER)

    def removable_htlcs(self) -> list[bolt2.UpdateAddHtlc]:
        """The node's HTLCs that are irrevocably committed (bolt2.removal.our_time)."""
        count = min(commitment.counts[NODE] for commitment in self.unrevoked)
        removed_ids = {update.id for update in self.updates[PEER] if isinstance(update, Removal)}
        adds = (update for update in self.updates[NODE][:count] if isinstance(update, bolt2.UpdateAddHtlc))
        return [htlc for htlc in adds if htlc.id not in removed_ids]

    # the limits of BOLT 2, and no others

    def cost_msat(self, view: View, holder: int) -> int:
        """The fee and the anchors of this side's commitment."""
        dust_sat, feerate_per_kw = self.parties[holder].dust_limit_satoshis, view.feerate_per_kw
        count = untrimmed_count(dust_sat, self.form, feerate_per_kw, view.outputs(holder))
        return 1_000 * opener_cost_sat(self.form, feerate_per_kw, count)

    def spare_msat(self, side: int, *, keeps_reserve: bool = True) -> int:
        """A side's balance above its reserve and its fee, in the worst of the next commitments."""
        views = self.latest, self.view(self._counts_to_sign)
        costs_msat = [max(self.cost_msat(view, holder) for holder in SIDES) for view in views]
        return min(
            view.balance_msat(side, funding)
            - cost_msat * (side == self.opener)
            - 1_000 * funding.reserves_sat[side] * keeps_reserve
            for view, cost_msat in zip(views, costs_msat, strict=True)
            for funding in self.fundings
        )

    def allows(self, update: bolt2.UpdateAddHtlc | bolt2.UpdateFee) -> bool:
        """Whether the peer may send this."""
        feerate_per_kw = self.latest.feerate_per_kw
        self.updates[PEER].append(update)
        try:
            if isinstance(update, bolt2.UpdateFee):  # bolt2.update_fee.afford
                return self.spare_msat(PEER, keeps_reserve=update.feerate_per_kw > feerate_per_kw) >= 0
            node, view = self.parties[NODE], self.view(self._counts_to_sign)
            amounts_msat = [htlc.amount_msat for (side, _), htlc in view.htlcs.items() if side == PEER]
            return (
                update.amount_msat >= max(1, node.htlc_minimum_msat)  # bolt2.update_add_htlc.our_amount
                and len(amounts_msat) <= node.max_accepted_htlcs  # bolt2.update_add_htlc.our_count
                and sum(amounts_msat) <= node.max_htlc_value_in_flight_msat  # bolt2.update_add_htlc.our_value
                and self.spare_msat(PEER) >= 0  # bolt2.update_add_htlc.our_fee
                # bolt2.update_add_htlc.our_peers_fee is only a SHOULD, so the node's reserve may pay the fee
                and self.spare_msat(self.opener, keeps_reserve=False) >= 0
            )
        finally:
            self.updates[PEER].pop()

    def trim_thresholds_msat(self, offerer: int) -> list[int]:
        """The smallest HTLC that has an output, in each side's commitment."""
        feerate_per_kw = self.latest.feerate_per_kw
        return [
            1_000
            * trim_threshold_sat(party.dust_limit_satoshis, self.form, feerate_per_kw, holder == offerer)
            for holder, party in enumerate(self.parties)
        ]

    # signatures

    def params(self, funding: SpecFunding, holder: int) -> CommitmentParams:
        other = 1 - holder
        return CommitmentParams(
            form=self.form,
            funding_txid=funding.txid,
            funding_output_index=funding.index,
            funding_sat=funding.sat,
            holder_funding_point=funding.keys[holder],
            other_funding_point=funding.keys[other],
            holder_is_opener=holder == self.opener,
            opener_payment_basepoint=self.parties[self.opener].payment_basepoint,
            accepter_payment_basepoint=self.parties[1 - self.opener].payment_basepoint,
            other_payment_basepoint=self.parties[other].payment_basepoint,
            to_self_delay=self.parties[other].to_self_delay,
            dust_limit_sat=self.parties[holder].dust_limit_satoshis,
        )

    def point(self, holder: int, number: int) -> bytes:
        seed = self.keys.commitment_seed
        return self.node_points[number] if holder == NODE else per_commitment_point(seed, number)

    def build(self, funding: SpecFunding, holder: int, commitment: SpecCommitment) -> CommitmentTransaction:
        own, other, view = self.parties[holder], self.parties[1 - holder], self.view(commitment.counts)
        points = commitment_points(
            self.point(holder, commitment.number),
            own.htlc_basepoint,
            other.htlc_basepoint,
            own.delayed_payment_basepoint,
            other.revocation_basepoint,
        )
        return build_commitment(
            self.params(funding, holder),
            points,
            commitment.number,
            view.feerate_per_kw,
            view.balance_msat(holder, funding),
            view.balance_msat(1 - holder, funding),
            view.outputs(holder),
        )

    def signature(self, funding: SpecFunding, commitment: SpecCommitment) -> bolt2.CommitmentSigned:
        tx = self.build(funding, NODE, commitment)
        htlc_secret = derive_secret(self.keys.htlc_base_secret, self.node_points[commitment.number])
        htlc_signatures = sign_all(htlc_secret, (htlc.sighash for htlc in tx.htlcs))
        return bolt2.CommitmentSigned(
            self.channel_id, sign(funding.secret, tx.sighash), htlc_signatures, funding.txid
        )

    def verify(
        self, funding: SpecFunding, commitment: SpecCommitment, message: bolt2.CommitmentSigned
    ) -> None:
        """A valid signature shows that the node has the same balances, HTLCs and feerate."""
        tx = self.build(funding, PEER, commitment)
        htlc_key = derive_public_key(self.parties[NODE].htlc_basepoint, self.point(PEER, commitment.number))
        require(
            verify(funding.node_key, tx.sighash, message.signature)
            and len(tx.htlcs) == len(message.htlc_signatures)
            and all(
                verify(htlc_key, htlc.sighash, signature)
                for htlc, signature in zip(tx.htlcs, message.htlc_signatures, strict=True)
            ),
            f"a signature for another commitment {commitment.number} than the peer has",
        )

    def sign(self) -> list[bolt2.ChannelMessage]:
        self.unacknowledged = SpecCommitment(self.unrevoked[NODE].number + 1, self._counts_to_sign)
        self._has_revoked_last = False
        return self._batch(self.unacknowledged)

    def _batch(self, commitment: SpecCommitment) -> list[bolt2.ChannelMessage]:
        """bolt2.commitment_signed.our_batch sets no order, so the current funding comes last."""
        start = bolt2.StartBatch(self.channel_id, len(self.fundings), bolt2.CommitmentSigned.number)
        signatures = [self.signature(funding, commitment) for funding in reversed(self.fundings)]
        return [start, *signatures] if len(signatures) > 1 else [*signatures]

    def receive_signatures(self, messages: list[bolt2.CommitmentSigned]) -> bolt2.RevokeAndAck:
        by_txid = {message.funding_txid: message for message in messages}
        counts = len(self.updates[NODE]), self.unrevoked[NODE].counts[PEER]
        commitment = SpecCommitment(self.unrevoked[PEER].number + 1, counts)
        for funding in self.fundings:  # bolt2.commitment_signed.batch_missing
            require(funding.txid in by_txid, f"no commitment_signed for {funding.txid[::-1].hex()[:8]}")
            self.verify(funding, commitment, by_txid[funding.txid])
        self.unrevoked[PEER], self._has_revoked_last = commitment, True
        return self._revocation()

    def _revocation(self) -> bolt2.RevokeAndAck:
        number = self.unrevoked[PEER].number
        secret = per_commitment_secret(self.keys.commitment_seed, number - 1)
        return bolt2.RevokeAndAck(self.channel_id, secret, self.point(PEER, number + 1))

    def receive_revocation(self, message: bolt2.RevokeAndAck) -> None:
        number = self.unrevoked[NODE].number
        require(self.unacknowledged is not None, "a revoke_and_ack that nobody waits for")
        assert self.unacknowledged is not None
        require(public_key(message.per_commitment_secret) == self.node_points[number], "a wrong secret")
        self.node_secret = message.per_commitment_secret
        self.node_points[number + 2] = message.next_per_commitment_point
        self.unrevoked[NODE], self.unacknowledged = self.unacknowledged, None

    # a new connection

    def roll_back(self) -> None:
        """bolt2.channel_reestablish.undo"""
        del self.updates[NODE][self.unrevoked[PEER].counts[NODE] :]
        del self.updates[PEER][(self.unacknowledged or self.unrevoked[NODE]).counts[PEER] :]

    def retransmissions(self, message: bolt2.ChannelReestablish) -> list[bolt2.ChannelMessage]:
        """What the node has missed, in its first order (bolt2.channel_reestablish.order)."""
        revocations: list[bolt2.ChannelMessage] = []
        if message.next_revocation_number == self.unrevoked[PEER].number - 1:
            revocations.append(self._revocation())
        lost = self.unacknowledged
        if lost is None or message.next_commitment_number != lost.number:
            return revocations
        updates = self.updates[PEER][self.unrevoked[NODE].counts[PEER] : lost.counts[PEER]]
        signed = [*updates, *self._batch(lost)]
        return signed + revocations if self._has_revoked_last else revocations + signed
