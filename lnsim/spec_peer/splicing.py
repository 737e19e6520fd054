"""The peer's side of quiescence and splicing: proposals, RBF, the interactive transaction, signatures and locks."""

from msgspec import Struct

from lnsim.conformance.commitment import funding_script
from lnsim.conformance.interactive import MAX_SEQUENCE, InteractiveTx
from lnsim.conformance.violation import PEER, BoltViolation, require
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.commitments import NODE, SIDES, Commitments, SpecFunding
from lnsim.spec_peer.contribution import MIN_OUTPUT_SAT, Contributor, SpecContribution, reserve_sat
from lnsim.spec_peer.link import PeerLink
from lnsim.spec_peer.wallet import PeerWallet
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import Transaction, TxIn, TxOut, serialize_witness
from node.crypto.keys import public_key, sign
from node.wire import bolt2

FEERATES_PER_KW = (253, 1_000, 5_000)
RETRANSMIT_COMMITMENT = 1

Proposal = bolt2.SpliceInit | bolt2.TxInitRbf
Acceptance = bolt2.SpliceAck | bolt2.TxAckRbf


class SpecSpliceAttempt(Struct, eq=False, kw_only=True):
    """One splice transaction, from its proposal on."""

    tx: InteractiveTx
    locktime: int
    contribution: SpecContribution
    secret: bytes
    node_key: bytes  # empty until splice_ack
    node_sat: int = 0
    unsent: list[bolt2.TxConstruction] = []
    funding: SpecFunding | None = None  # from the peer's commitment_signed on
    has_commitment: bool = False  # the node's
    signatures: bolt2.TxSignatures | None = None  # the peer's, once sent


class SpliceNegotiator:
    """Every method that takes a message of the node raises BoltViolation."""

    def __init__(
        self, commitments: Commitments, link: PeerLink, wallet: PeerWallet, choices: Choices, node_id: bytes
    ) -> None:
        self.is_wanted = False  # a splice, or an RBF of the pending one
        self.attempt: SpecSpliceAttempt | None = None
        self.aborted: SpecSpliceAttempt | None = None  # forgotten, although the node may have signed it
        self.stfus: dict[int, bool] = {}  # `initiator`, by sender
        self.locks: dict[int, bytes] = {}  # the txid of the last splice_locked, by sender
        self.locked_count = 0
        self._commitments, self._link, self._wallet, self._choices = commitments, link, wallet, choices
        self._channel_id = commitments.channel_id
        self._contributor = Contributor(commitments, wallet, choices, commitments.fundings[0].sat)
        self._lower_node_id = NODE if node_id < link.node_id else PEER
        self._signed: dict[bytes, SpecSpliceAttempt] = {}  # by txid
        self._awaits_echo = False

    @property
    def is_paused(self) -> bool:
        return bool(self.stfus) or self.attempt is not None or self._awaits_echo

    @property
    def candidates(self) -> list[SpecFunding]:
        return self._commitments.fundings[1:]

    # quiescence

    def proceed(self, lock_depth: int, *, may_begin: bool) -> None:
        if PEER not in self.stfus and self.attempt is None and self.note_lock(lock_depth):
            self._link.send(bolt2.SpliceLocked(self._channel_id, self.locks[PEER]))
        if PEER in self.locks:  # bolt2.splice_rbf.locked, bolt2.splice_init.unlocked
            self.is_wanted = False
        begins = self.is_wanted and may_begin and not self.is_paused
        replies = NODE in self.stfus and PEER not in self.stfus
        if (begins or replies) and self._commitments.is_committed(PEER):  # bolt2.stfu.our_updates
            self.stfus[PEER], self.is_wanted = begins, False
            self._link.send(bolt2.Stfu(self._channel_id, int(begins)))

    def receive_stfu(self, message: bolt2.Stfu, *, is_closing: bool) -> None:
        self.stfus[NODE] = bool(message.initiator)
        has_lost_tie = message.initiator and self._commitments.opener == NODE  # bolt2.stfu.tie
        if not self.stfus.get(PEER) or has_lost_tie:
            return
        if is_closing or self._choices.takes(Choice.QUIESCE_FOR_NOTHING):
            self._link.disconnect()
        else:
            self._propose()

    # proposals

    def _propose(self) -> None:
        choices, channel_id, replaced = self._choices, self._channel_id, self._replaced
        locktime = choices.random.choice((0, self._wallet.height))
        feerate_per_kw = choices.random.choice(FEERATES_PER_KW)
        if replaced is not None:
            last_per_kw = replaced.tx.feerate_per_kw
            is_smallest = choices.takes(Choice.SMALLEST_RBF_STEP)
            feerate_per_kw = last_per_kw * 25 // 24 if is_smallest else last_per_kw + 1_000
        contribution = self._contributor.draw(feerate_per_kw, None, replaced.tx.fee_sat if replaced else 0)
        attempt = self._begin(PEER, feerate_per_kw, locktime, contribution)
        sat, key, confirmed = contribution.sat, public_key(attempt.secret), self._requires_confirmed()
        self._link.send(
            bolt2.TxInitRbf(channel_id, locktime, feerate_per_kw, sat, confirmed)
            if replaced
            else bolt2.SpliceInit(channel_id, sat, feerate_per_kw, locktime, key, confirmed)
        )

    @property
    def _replaced(self) -> SpecSpliceAttempt | None:
        return self._signed[self.candidates[-1].txid] if self.candidates else None

    def _requires_confirmed(self) -> bool | None:
        return self._choices.takes(Choice.REQUIRE_CONFIRMED_INPUTS) or None

    def _begin(
        self, initiator: int, feerate_per_kw: int, locktime: int, contribution: SpecContribution
    ) -> SpecSpliceAttempt:
        commitments, replaced = self._commitments, self._replaced
        secret = replaced.secret if replaced else commitments.fundings[0].secret
        if replaced is None and self._choices.takes(Choice.NEW_FUNDING_KEY):
            secret = self._choices.random.randbytes(32)
        dust_limit_sat = min(party.dust_limit_satoshis for party in commitments.parties)
        self.attempt = SpecSpliceAttempt(
            tx=InteractiveTx(initiator, feerate_per_kw, locktime, dust_limit_sat),
            locktime=locktime,
            contribution=contribution,
            secret=secret,
            node_key=replaced.node_key if replaced else b"",
        )
        return self.attempt

    def _receive_proposal(self, message: Proposal) -> None:
        is_rbf, choices = isinstance(message, bolt2.TxInitRbf), self._choices
        require(len(self.stfus) == 2 and self.attempt is None, "a splice on a channel that is not quiescent")
        if is_rbf != bool(self.candidates) or self.locks or choices.takes(Choice.REJECT_SPLICE):
            self._abort()
            return
        rate = message.feerate if isinstance(message, bolt2.TxInitRbf) else message.funding_feerate_perkw
        contribution = SpecContribution()
        if choices.takes(Choice.CONTRIBUTE):
            contribution = self._contributor.draw(rate, _contribution_sat(message), 0)
        attempt = self._begin(NODE, rate, message.locktime, contribution)
        self._agree(attempt, message)
        sat, key, confirmed = contribution.sat, public_key(attempt.secret), self._requires_confirmed()
        self._link.send(
            bolt2.TxAckRbf(self._channel_id, sat or None, confirmed)
            if is_rbf
            else bolt2.SpliceAck(self._channel_id, sat, key, confirmed)
        )

    def _agree(self, attempt: SpecSpliceAttempt, message: Proposal | Acceptance) -> None:
        """Both contributions are known. Draw the peer's messages, in any order."""
        attempt.node_sat = _contribution_sat(message)
        if isinstance(message, bolt2.SpliceInit | bolt2.SpliceAck):
            attempt.node_key = message.funding_pubkey
        rng, channel_id, current = self._choices.random, self._channel_id, self._commitments.fundings[0]
        contribution, is_initiator = attempt.contribution, attempt.tx.initiator == PEER

        def serial_id() -> int:
            return rng.getrandbits(63) << 1 | (not is_initiator)

        def add_input(prevtx: bytes, vout: int, shared_txid: bytes | None = None) -> bolt2.TxAddInput:
            sequence = rng.choice((0, MAX_SEQUENCE))
            return bolt2.TxAddInput(channel_id, serial_id(), prevtx, vout, sequence, shared_txid)

        outputs, unsent = list(contribution.outputs), attempt.unsent
        unsent += [add_input(utxo.prevtx, utxo.vout) for utxo in contribution.utxos]
        if is_initiator:  # bolt2.splice.our_shared_input
            unsent.append(add_input(b"", current.index, current.txid))
            outputs.append(self._funding_output(attempt))
        unsent += [
            bolt2.TxAddOutput(channel_id, serial_id(), output.sat, output.script) for output in outputs
        ]
        removals: list[bolt2.TxConstruction] = []
        if self._choices.takes(Choice.REMOVE_FROM_TRANSACTION):
            utxo = self._wallet.take()
            txin = add_input(utxo.prevtx, utxo.vout)
            txout = bolt2.TxAddOutput(channel_id, serial_id(), MIN_OUTPUT_SAT, self._wallet.script)
            unsent += [txin, txout]
            removals += [bolt2.TxRemoveInput(channel_id, txin.serial_id)]
            removals += [bolt2.TxRemoveOutput(channel_id, txout.serial_id)]
        rng.shuffle(unsent)
        unsent += removals

    def _funding_output(self, attempt: SpecSpliceAttempt) -> TxOut:
        sat = self._commitments.fundings[0].sat + attempt.node_sat + attempt.contribution.sat
        return TxOut(sat, p2wsh(funding_script(attempt.node_key, public_key(attempt.secret))))

    # the negotiation

    def is_negotiation(self, message: bolt2.ChannelMessage) -> bool:
        """Whether a message is for `receive`."""
        if isinstance(message, bolt2.CommitmentSigned):
            is_pending = self._awaits_echo or (self.attempt is not None and not self.attempt.has_commitment)
            return is_pending and all(
                message.funding_txid != funding.txid for funding in self._commitments.fundings
            )
        return isinstance(
            message, Proposal | Acceptance | bolt2.TxConstruction | bolt2.TxSignatures | bolt2.TxAbort
        )

    def receive(self, message: bolt2.ChannelMessage) -> None:
        attempt = self.attempt
        choice = Choice.ABORT_AFTER_SIGNATURES if isinstance(message, bolt2.TxSignatures) else Choice.ABORT
        match message:
            case bolt2.TxAbort():
                self._receive_abort()
            case _ if self._awaits_echo:
                pass  # it crossed the peer's tx_abort
            case bolt2.SpliceInit() | bolt2.TxInitRbf():
                self._receive_proposal(message)
            case bolt2.TxSignatures() if attempt is None and message.txid in self._signed:
                pass  # retransmitted
            case _ if attempt is None:
                raise BoltViolation(f"{type(message).__name__} outside of a negotiation")
            case _ if attempt.signatures is None and self._choices.takes(choice):
                self._abort()
            case bolt2.SpliceAck() | bolt2.TxAckRbf():
                self._agree(attempt, message)
                self._construct(attempt, None)
            case bolt2.CommitmentSigned():
                self._receive_commitment(attempt, message)
            case bolt2.TxSignatures():
                require(
                    attempt.has_commitment and message.txid == attempt.tx.txid, "tx_signatures out of turn"
                )
                if attempt.signatures is None:
                    self._sign(attempt)
                self._end()  # the peer leaves the broadcast to the node
            case _:
                assert isinstance(message, bolt2.TxConstruction), "see is_negotiation"
                self._construct(attempt, message)

    def _construct(self, attempt: SpecSpliceAttempt, received: bolt2.TxConstruction | None) -> None:
        tx, shared_sat = attempt.tx, self._commitments.fundings[0].sat
        if received is not None:
            tx.hear(NODE, received, shared_sat)
        if not tx.is_complete:
            reply = attempt.unsent.pop(0) if attempt.unsent else bolt2.TxComplete(self._channel_id)
            tx.hear(PEER, reply, shared_sat)
            self._link.send(reply)
        if tx.is_complete:
            self._commit(attempt)

    def _commit(self, attempt: SpecSpliceAttempt) -> None:
        commitments, tx, output = self._commitments, attempt.tx, self._funding_output(attempt)
        node_msat, peer_msat = commitments.fundings[0].balances_msat
        least_sat, index = reserve_sat(commitments, output.sat), tx.funding_index(output.script, output.sat)
        funding = SpecFunding(
            txid=tx.txid,
            index=index,
            secret=attempt.secret,
            node_key=attempt.node_key,
            balances_msat=(
                node_msat + 1_000 * attempt.node_sat,
                peer_msat + 1_000 * attempt.contribution.sat,
            ),
            reserves_sat=(least_sat, least_sat),
        )
        view, replaced = commitments.latest, self._replaced
        paid_sides = {added.by for position, added in enumerate(tx.outputs) if position != index}
        if (
            # bolt2.splice.reserve
            any(view.balance_msat(side, funding) < 1_000 * least_sat for side in paid_sides)
            or (replaced is not None and tx.fee_sat < replaced.tx.fee_sat)  # bolt2.tx_complete.rbf
            or view.balance_msat(commitments.opener, funding) < 2_000 * commitments.form.anchor_sat
        ):
            self._abort()
            return
        attempt.funding = funding
        self._link.send(commitments.signature(funding, commitments.unrevoked[NODE]))

    def _receive_commitment(self, attempt: SpecSpliceAttempt, message: bolt2.CommitmentSigned) -> None:
        require(attempt.funding is not None, "commitment_signed before both tx_complete")
        assert attempt.funding is not None
        self._commitments.verify(attempt.funding, self._commitments.unrevoked[PEER], message)
        attempt.has_commitment = True
        if attempt.tx.first_signer(self._lower_node_id) == PEER:
            self._sign(attempt)

    def _sign(self, attempt: SpecSpliceAttempt) -> None:
        assert attempt.funding is not None, "the commitments are signed"
        tx, current = attempt.tx, self._commitments.fundings[0]
        inputs = tuple(
            TxIn(added.outpoint[:32], int.from_bytes(added.outpoint[32:], "little"), added.sequence)
            for added in tx.inputs
        )
        outputs = tuple(TxOut(added.sat, added.script) for added in tx.outputs)
        raw = Transaction(2, inputs, outputs, attempt.locktime).serialize()
        witnesses = tuple(
            serialize_witness(self._wallet.witness(raw, index, added.sat))
            for index, added in enumerate(tx.inputs)
            if added.by == PEER and not added.is_shared
        )
        shared_signature = sign(current.secret, tx.shared_digest(funding_script(*current.keys)))
        attempt.signatures = bolt2.TxSignatures(self._channel_id, tx.txid, witnesses, shared_signature)
        self._signed[tx.txid] = attempt
        self._commitments.fundings.append(attempt.funding)
        self._link.send(attempt.signatures)

    def _abort(self) -> None:
        """BOLT 2 allows it until the sender's own tx_signatures, and has the sender forget the negotiation."""
        attempt = self.attempt
        if attempt and attempt.funding and attempt.tx.first_signer(self._lower_node_id) == NODE:
            self.aborted, self.is_wanted = attempt, False
        self.attempt, self._awaits_echo = None, True
        self._link.send(bolt2.TxAbort(self._channel_id, self._choices.random.choice((b"", b"no\0\xff"))))

    def _receive_abort(self) -> None:
        require(
            self.attempt is None or self.attempt.signatures is None, "tx_abort of a splice that it must sign"
        )
        if not self._awaits_echo:  # bolt2.tx_abort.echo
            self._link.send(bolt2.TxAbort(self._channel_id, b""))
        self._end()

    def _end(self) -> None:
        self.attempt, self._awaits_echo = None, False
        self.stfus.clear()

    # locks

    def note_lock(self, lock_depth: int) -> bool:
        """Returns whether a candidate has newly reached the depth, which the caller tells the node."""
        deep = [funding for funding in self.candidates if self._wallet.depth(funding.txid) >= lock_depth]
        if not deep or PEER in self.locks:
            return False
        self.locks[PEER] = deep[0].txid
        return True

    def receive_lock(self, txid: bytes) -> None:
        if any(funding.txid == txid for funding in self.candidates):
            self.locks[NODE] = txid

    def promote(self) -> None:
        """bolt2.splice_locked.both"""
        for funding in self.candidates:
            if all(self.locks.get(side) == funding.txid for side in SIDES):
                self._commitments.fundings, self.aborted = [funding], None
                self.locks.clear()
                self.locked_count += 1

    # a new connection

    def roll_back(self) -> None:
        attempt = self.attempt
        self._end()
        if attempt is not None and attempt.funding is not None:
            self.attempt = attempt

    def next_funding(self) -> bolt2.NextFunding | None:
        """bolt2.channel_reestablish.our_next_funding"""
        attempt = self.attempt
        if attempt is None:
            return None
        return bolt2.NextFunding(attempt.tx.txid, RETRANSMIT_COMMITMENT * (not attempt.has_commitment))

    def resume(self, message: bolt2.ChannelReestablish) -> None:
        asked, attempt, commitments = message.next_funding, self.attempt, self._commitments
        if message.my_current_funding_locked is not None:  # bolt2.channel_reestablish.funding_locked
            self.receive_lock(message.my_current_funding_locked.funding_txid)
        if asked is None:
            return
        if attempt is None or attempt.tx.txid != asked.funding_txid:
            require(attempt is None, "another next_funding than the peer's")
            attempt = self._signed.get(asked.funding_txid)
        if attempt is None or attempt.funding is None:  # bolt2.channel_reestablish.unknown_funding
            self._abort()
            return
        if asked.retransmit_flags & RETRANSMIT_COMMITMENT:  # bolt2.channel_reestablish.next_funding
            self._link.send(commitments.signature(attempt.funding, commitments.unrevoked[NODE]))
        if attempt.signatures is not None:
            self._link.send(attempt.signatures)


def _contribution_sat(message: Proposal | Acceptance) -> int:
    if isinstance(message, bolt2.SpliceInit | bolt2.SpliceAck):
        return message.funding_contribution_satoshis
    return message.funding_output_contribution or 0
