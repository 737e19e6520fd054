"""An independent checker of a channel's fundings in BOLT 2: quiescence, dual-funded opens, splices and their RBF.

Messages cross, and the checker does not know what has arrived. So a rule relies only on what its sender has
sent itself, and on the fact that nobody has received a message that the checker has not seen.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from lnsim.conformance.commitment import StaticChannelParams, funding_script
from lnsim.conformance.interactive import InteractiveTx
from lnsim.conformance.violation import PEER, US, BoltViolation, require
from node.crypto.hashes import sha256
from node.crypto.keys import verify
from node.wire import bolt2

RESEND_COMMITMENT = 1  # in the retransmit_flags of next_funding
RESERVE_DIVISOR = 100

FundingMessage = (
    bolt2.Stfu
    | bolt2.SpliceInit
    | bolt2.SpliceAck
    | bolt2.TxInitRbf
    | bolt2.TxAckRbf
    | bolt2.TxConstruction
    | bolt2.TxSignatures
    | bolt2.TxAbort
    | bolt2.SpliceLocked
)


class ObservedFunding(Struct, frozen=True):
    """A funding output. `added_sat`: what each side has put in by all interactive transactions up to it."""

    params: StaticChannelParams
    added_sat: tuple[int, int] = (0, 0)

    @property
    def txid(self) -> bytes:
        return self.params.funding_txid


class Proposal(Struct, frozen=True):
    """The initiator's first message: open_channel2, splice_init or tx_init_rbf."""

    contribution_sat: int
    feerate_per_kw: int
    locktime: int
    funding_key: bytes = b""  # an RBF attempt keeps both keys
    replaces: tuple["Attempt", ...] = ()
    is_withdrawn: bool = False


class Attempt(Struct, eq=False):
    """One interactive transaction, from the answer to its proposal on. The sets hold sides."""

    tx: InteractiveTx
    contributions_sat: tuple[int, int]
    keys: tuple[bytes, bytes]
    replaces: tuple["Attempt", ...]
    is_splice: bool
    parent: ObservedFunding  # what it spends; for an open, a funding of nothing
    funding: ObservedFunding | None = None  # from the first commitment_signed on
    is_connected: bool = True  # the connection on which it began still lasts
    is_overtaken: bool = False  # a transaction that it replaces has confirmed
    may_commit: set[int] = set()
    committed: set[int] = set()
    signed: set[int] = set()
    aborted: set[int] = set()

    @property
    def is_signed(self) -> bool:
        return len(self.signed) == 2

    @property
    def is_unfinished_splice(self) -> bool:
        return self.is_splice and not self.is_signed and not self.aborted


class FundingChecker:
    """Follows which fundings a channel has. Every method that checks raises BoltViolation."""

    def __init__(self, params: StaticChannelParams, opener: int, lower_node_id: int) -> None:
        """The `params` of a dual-funded channel have no funding yet."""
        self.current = ObservedFunding(params)
        self._opener = opener
        self._lower_node_id = lower_node_id
        self._proposals: dict[int, Proposal] = {}
        self._latest: Attempt | None = None
        self._attempts: list[Attempt] = []  # that may replace the current funding
        self._stfu: dict[int, bool] = {}  # its `initiator`, by the sides that may send no update
        self._ready: set[int] = set()
        self._locked: dict[int, bytes] = {}  # the last splice_locked of each side
        # what a side may go on signing for until it has heard of a lock
        self._superseded: dict[int, list[ObservedFunding]] = {}
        self._owing_signatures: set[int] = set()  # or a tx_abort

    def live(self, by: int) -> list[ObservedFunding]:
        """The fundings for which this side's updates must be valid: the other can publish what it has signed."""
        if self._is_opening:  # the candidate that has confirmed is not known
            return []
        pending = (each.funding for each in self._attempts if by in each.signed and not each.aborted)
        return [self.current, *filter(None, pending)]

    @property
    def _is_opening(self) -> bool:
        return not self.current.txid

    def hear(self, by: int, message: FundingMessage) -> None:
        match message:
            case bolt2.Stfu():
                self._quiesce(by, bool(message.initiator))
            case bolt2.SpliceInit():
                self._propose_splice(by, message)
            case bolt2.TxInitRbf():
                self._propose_rbf(by, message)
            case bolt2.SpliceAck():
                self.accept(by, message.funding_contribution_satoshis, message.funding_pubkey)
            case bolt2.TxAckRbf():
                self.accept(by, message.funding_output_contribution or 0)
            case bolt2.TxSignatures():
                self._sign(by, message)
            case bolt2.TxAbort():
                self._abort(by)
            case bolt2.SpliceLocked():
                self._lock(by, message.splice_txid)
            case (
                bolt2.TxAddInput()
                | bolt2.TxAddOutput()
                | bolt2.TxRemoveInput()
                | bolt2.TxRemoveOutput()
                | bolt2.TxComplete()
            ):
                self._construct(by, message)
            case _:
                assert_never(message)

    def ready(self, by: int) -> None:
        self._ready.add(by)
        if self._is_opening and len(self._ready) == 2 and len(self._attempts) == 1:
            self._identify(self._attempts[0].tx.txid)

    def _identify(self, txid: bytes) -> None:
        """channel_ready does not say which attempt of an open has confirmed. The first use of the channel does."""
        found = self._attempt(txid)
        if found is None or found.funding is None:
            raise BoltViolation("a message for a funding that was never signed")
        self.current, self._attempts = found.funding, []

    def _attempt(self, txid: bytes) -> Attempt | None:
        known = (*self._attempts, *([self._latest] if self._latest else ()))
        return next((each for each in reversed(known) if each.tx.txid == txid), None)

    # quiescence

    def _quiesce(self, by: int, is_initiator: bool) -> None:
        require(by not in self._stfu, "stfu twice")
        require(is_initiator or 1 - by in self._stfu, "stfu as a reply to none")
        self.check_may_update(by, "stfu")
        self._stfu[by] = is_initiator

    def check_may_update(self, by: int, name: str) -> None:
        require(by not in self._stfu, f"{name} after stfu")
        self._check_retransmitted(by, name)

    def _check_retransmitted(self, by: int, name: str) -> None:
        require(by not in self._owing_signatures, f"{name}, and next_funding is not answered")
        if (
            (attempt := self._latest) is not None
            and attempt in self._attempts
            and attempt.is_unfinished_splice
        ):
            require(by not in attempt.committed - attempt.signed, f"{name} before its tx_signatures")

    def _check_initiator(self, by: int, name: str) -> None:
        require(len(self._stfu) == 2, f"{name}, and the channel is not quiescent")
        is_initiator = self._stfu[by] and (not self._stfu[1 - by] or by == self._opener)
        require(is_initiator, f"{name}, and it is not the quiescence initiator")
        is_busy = self._latest is not None and self._latest.is_connected and self._latest.is_unfinished_splice
        require(by not in self._proposals and not is_busy, f"{name} while another splice is negotiated")

    # proposals

    def propose(self, by: int, proposal: Proposal) -> None:
        self._proposals[by] = proposal

    def _propose_splice(self, by: int, message: bolt2.SpliceInit) -> None:
        self._check_initiator(by, "splice_init")
        require(len(self._ready) == 2, "splice_init before both channel_ready")
        require(len(self.live(by)) <= 1, "splice_init, and the last splice is not locked")
        self._superseded.pop(by, None)
        amount_sat, feerate = message.funding_contribution_satoshis, message.funding_feerate_perkw
        self.propose(by, Proposal(amount_sat, feerate, message.locktime, message.funding_pubkey))

    def _propose_rbf(self, by: int, message: bolt2.TxInitRbf) -> None:
        earlier = tuple(each for each in self._attempts if each.is_signed)
        if (
            not earlier and not self._is_opening
        ):  # the peer may have kept a splice that only the sender has signed
            earlier = tuple(each for each in self._attempts if by in each.signed)
        require(bool(earlier), "tx_init_rbf, and there is nothing to replace")
        if self._is_opening:
            require(by not in self._ready, "tx_init_rbf after channel_ready")
        else:
            self._check_initiator(by, "tx_init_rbf")
            has_locked = any(each.tx.txid == self._locked.get(by) for each in earlier)
            require(not has_locked, "tx_init_rbf after splice_locked")
        least = earlier[-1].tx.feerate_per_kw * 25 // 24
        require(message.feerate >= least, f"tx_init_rbf at {message.feerate} sat/kw, below {least}")
        amount_sat = message.funding_output_contribution or 0
        self.propose(by, Proposal(amount_sat, message.feerate, message.locktime, replaces=earlier))

    def accept(self, by: int, contribution_sat: int, funding_key: bytes = b"") -> None:
        """The answer to the other side's proposal. Without a key, it is that to an RBF attempt."""
        proposal = self._proposals.pop(1 - by, None)
        if proposal is None or bool(funding_key) != bool(proposal.funding_key):
            raise BoltViolation("an answer to a splice or an RBF attempt that nobody has proposed")
        self._proposals.clear()
        params, last = self.current.params, proposal.replaces[-1] if proposal.replaces else None
        dust_limit_sat = min(params.opener.dust_limit_sat, params.accepter.dust_limit_sat)
        self._latest = Attempt(
            tx=InteractiveTx(1 - by, proposal.feerate_per_kw, proposal.locktime, dust_limit_sat),
            contributions_sat=(
                (contribution_sat, proposal.contribution_sat)
                if by == US
                else (proposal.contribution_sat, contribution_sat)
            ),
            keys=last.keys
            if last
            else ((funding_key, proposal.funding_key) if by == US else (proposal.funding_key, funding_key)),
            replaces=proposal.replaces,
            is_splice=last.is_splice if last else len(self._ready) == 2,
            parent=last.parent if last else self.current,
            may_commit={US, PEER},
            aborted={1 - by} if proposal.is_withdrawn else set(),
        )
        if self._latest.parent is self.current:  # or an earlier attempt has locked meanwhile
            self._attempts = [*(each for each in self._attempts if each.signed), self._latest]

    # the transaction

    def _construct(self, by: int, message: bolt2.TxConstruction) -> None:
        attempt = self._latest
        if attempt is None or not attempt.is_connected or by in attempt.aborted:
            raise BoltViolation(f"{type(message).__name__} outside of a negotiation")
        if isinstance(message, bolt2.TxAddInput) and message.shared_input_txid is not None:
            require(attempt.is_splice and by == attempt.tx.initiator, "a shared input that is not its to add")
            if self._is_opening:
                self._identify(message.shared_input_txid)
                attempt.parent, self._attempts = self.current, [attempt]
            outpoint = attempt.parent.txid, attempt.parent.params.funding_index
            require((message.shared_input_txid, message.prevtx_vout) == outpoint, "another shared input")
        attempt.tx.hear(by, message, attempt.parent.params.funding_sat)

    def commits_to(self, by: int, txid: bytes | None) -> Attempt | None:
        """The attempt that a commitment_signed outside of a batch is the first one for, if any."""
        attempt = self._latest
        if attempt is None or (not attempt.is_splice and len(self._ready) == 2):
            return None
        if attempt.is_splice and (txid != attempt.tx.txid or txid == self.current.txid):
            return None
        require(attempt.tx.is_complete, "commitment_signed before both tx_complete")
        require(txid == attempt.tx.txid, "commitment_signed for another transaction than was negotiated")
        require(by not in attempt.aborted, "commitment_signed after tx_abort")
        require(by in attempt.may_commit, "a commitment_signed for a new funding that nobody waits for")
        attempt.may_commit.remove(by)
        attempt.committed.add(by)
        attempt.funding = attempt.funding or self._completed(attempt)
        return attempt

    def _completed(self, attempt: Attempt) -> ObservedFunding:
        """A side that signs must not have had a reason to fail the negotiation."""
        tx, parent, (ours_sat, theirs_sat) = attempt.tx, attempt.parent, attempt.contributions_sat
        shared = sum(each.is_shared for each in tx.inputs)
        require(shared == attempt.is_splice, f"a signature for a transaction with {shared} shared inputs")
        funding_sat = parent.params.funding_sat + ours_sat + theirs_sat
        index = tx.funding_index(b"\0\x20" + sha256(funding_script(*attempt.keys)), funding_sat)
        tx.check_fees(attempt.contributions_sat, index)
        tx.check_replaces([each.tx for each in attempt.replaces])
        opener, accepter = (
            replace(party, funding=attempt.keys[side], reserve_sat=funding_sat // RESERVE_DIVISOR)
            for party, side in (
                (parent.params.opener, self._opener),
                (parent.params.accepter, 1 - self._opener),
            )
        )
        params = replace(
            parent.params,
            funding_txid=tx.txid,
            funding_index=index,
            funding_sat=funding_sat,
            opener=opener,
            accepter=accepter,
        )
        return ObservedFunding(params, (parent.added_sat[US] + ours_sat, parent.added_sat[PEER] + theirs_sat))

    def _sign(self, by: int, message: bolt2.TxSignatures) -> None:
        attempt = self._attempt(message.txid)
        if attempt is None:
            raise BoltViolation("tx_signatures for a transaction that was not negotiated")
        require(by not in attempt.aborted, "tx_signatures after tx_abort")
        require(len(attempt.committed) == 2, "tx_signatures before both commitment_signed")
        is_first = attempt.tx.first_signer(self._lower_node_id) == by
        require(is_first or 1 - by in attempt.signed, "tx_signatures first, and its inputs are worth more")
        attempt.tx.check_witnesses(by, message.witnesses)
        if attempt.is_splice:
            params, signature = attempt.parent.params, message.shared_input_signature
            digest = attempt.tx.shared_digest(funding_script(params.opener.funding, params.accepter.funding))
            key = (params.opener if by == self._opener else params.accepter).funding
            require(
                signature is not None and verify(key, digest, signature), "a wrong shared_input_signature"
            )
        was_signed = attempt.is_signed
        attempt.signed.add(by)
        self._owing_signatures.discard(by)
        if attempt.is_signed and not was_signed and attempt.is_connected:
            self._stfu.clear()

    def _abort(self, by: int) -> None:
        self._stfu.pop(by, None)
        self._owing_signatures.discard(by)
        is_refusal = self._proposals.pop(1 - by, None) is not None
        if by in self._proposals:  # the answer may be on its way
            self._proposals[by] = replace(self._proposals[by], is_withdrawn=True)
        elif not is_refusal and (attempt := self._latest) and not attempt.is_signed:
            require(by not in attempt.signed or 1 - by in attempt.aborted, "tx_abort after its tx_signatures")
            attempt.aborted.add(by)

    # pending splices

    def check_signs_for(
        self, by: int, txids: Sequence[bytes | None], *, knows_lock: bool
    ) -> list[ObservedFunding]:
        """The fundings of a commitment_signed or a batch, in its order. They must be all that the signer has."""
        self._check_retransmitted(by, "commitment_signed")
        if self._is_opening:
            self._identify(txids[0] or b"")
        if list(txids) == [None]:
            txids = [self.current.txid]
        due = {each.txid: each for each in self.live(by)}
        if knows_lock or len(txids) == len(due):
            self._superseded.pop(by, None)
        due |= {each.txid: each for each in self._superseded.get(by, ())}
        found = [due[txid] for txid in txids if txid in due]
        require(
            len(txids) == len({each.txid for each in found}) == len(due),
            f"{len(txids)} commitment_signed, and not one for each of {len(due)} fundings",
        )
        return found

    def check_may_shut_down(self, by: int) -> None:
        require(len(self.live(by)) <= 1, "shutdown, and a splice is not locked")

    def _lock(self, by: int, txid: bytes) -> None:
        if txid == self.current.txid:
            return
        attempt = next((each for each in self._attempts if each.signed and each.tx.txid == txid), None)
        if attempt is None or attempt.funding is None or not attempt.is_splice:
            raise BoltViolation("a lock of a transaction that is not a pending splice")
        self._locked[by] = txid
        if self._locked.get(1 - by) == txid:
            self._superseded = {
                side: [each for each in self.live(side) if each.txid != txid] for side in (US, PEER)
            }
            self.current, self._attempts = attempt.funding, []

    # a new connection

    def reconnect(self) -> None:
        self._stfu.clear()
        self._proposals.clear()
        self._owing_signatures.clear()
        if self._latest is not None:
            self._latest.is_connected = False
            self._latest.may_commit.clear()

    def note_confirmations(self, is_confirmed: Callable[[bytes], bool]) -> None:
        """BOLT 2: an RBF attempt of an open is abandoned once a transaction that it replaces has confirmed."""
        if (attempt := self._latest) is not None and not attempt.is_splice:
            attempt.is_overtaken |= any(is_confirmed(each.tx.txid) for each in attempt.replaces)

    def check_reestablish(self, by: int, message: bolt2.ChannelReestablish) -> None:
        """BOLT 2, message retransmission: next_funding and my_current_funding_locked."""
        wanted, locked = message.next_funding, message.my_current_funding_locked
        if by in self._locked:
            is_known = locked is not None and (
                locked.funding_txid == self._locked[by] or locked.funding_txid != self.current.txid
            )
            require(is_known, "a my_current_funding_locked that lacks its last splice_locked")
        if locked is not None and not self._is_opening:
            self._lock(by, locked.funding_txid)
        if wanted is None:
            # who has signed first may have found the other's signatures on the chain
            has_signed = self._latest is not None and by in self._latest.signed
            require(
                has_signed or not self._lacks_signatures(by), "no next_funding, and it lacks tx_signatures"
            )
            return
        attempt = self._attempt(wanted.funding_txid)
        if attempt is None:
            raise BoltViolation("a next_funding that was not negotiated")
        require(by not in attempt.aborted, "a next_funding that it has aborted")
        is_second = attempt.tx.first_signer(self._lower_node_id) != by
        require(not (is_second and by in attempt.signed), "a next_funding whose tx_signatures it has")
        asks = bool(wanted.retransmit_flags & RESEND_COMMITMENT)
        require(asks or 1 - by in attempt.committed, "a next_funding that does not ask for commitment_signed")
        require(not asks or by not in attempt.signed, "a next_funding that asks for what it has answered")

    def _lacks_signatures(self, by: int) -> bool:
        """After channel_ready, an open needs no more of them."""
        attempt = self._latest
        if attempt is None or attempt not in self._attempts or (not attempt.is_splice and self._ready):
            return False
        return (
            by in attempt.committed
            and 1 - by not in attempt.signed
            and not (attempt.aborted or attempt.is_overtaken)
        )

    def resume(self, said: Mapping[int, bolt2.ChannelReestablish]) -> bool:
        """Note what each side must retransmit. Returns whether either channel_reestablish names a splice."""
        names_splice = False
        for side, message in said.items():
            if message.next_funding is None and self._lacks_signatures(side) and self._latest is not None:
                require(
                    said[1 - side].next_funding is None,
                    "no next_funding, and neither side has both tx_signatures",
                )
                self._latest.signed.add(1 - side)
        for side, message in said.items():
            wanted, theirs = message.next_funding, said[1 - side].next_funding
            if wanted is None or (attempt := self._attempt(wanted.funding_txid)) is None:
                continue
            names_splice |= attempt.is_splice
            if wanted.retransmit_flags & RESEND_COMMITMENT:
                attempt.may_commit.add(1 - side)
            is_needless = attempt not in self._attempts or (not attempt.is_splice and bool(self._ready))
            if not is_needless and (theirs is None or 1 - side in attempt.signed):
                self._owing_signatures.add(1 - side)
        return names_splice or bool(self._locked)
