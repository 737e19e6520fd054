"""The inputs and outputs of the fee planner, which funds CPFP children and HTLC transactions."""

from collections.abc import Mapping, Sequence
from enum import Enum

from msgspec import Struct

from node.feebump.claim_fees import BARE_WEIGHT, BUDGET_PERCENT, fee_sat
from node.feebump.fee_inputs import (
    CHANGE_WEIGHT,
    P2WPKH_INPUT_WEIGHT,
    CandidateUtxo,
    FeeInputSelection,
)

Outpoint = tuple[bytes, int]

ANCHOR_SAT, ANCHOR_INPUT_WEIGHT = 330, 279
WALLET_WEIGHT = P2WPKH_INPUT_WEIGHT + CHANGE_WEIGHT  # one fee input, and change
CHILD_WEIGHT = BARE_WEIGHT + ANCHOR_INPUT_WEIGHT + WALLET_WEIGHT
SHARED_ANCHOR_INPUT_WEIGHT = 165  # with an empty witness
TRUC_CHILD_WEIGHT = BARE_WEIGHT + SHARED_ANCHOR_INPUT_WEIGHT + WALLET_WEIGHT
HTLC_WEIGHT = 664  # that an HTLC-success adds to a transaction; an HTLC-timeout adds less
HTLC_TX_WEIGHT = BARE_WEIGHT + HTLC_WEIGHT + WALLET_WEIGHT
TIMEOUT_SAVES_WEIGHT = 40
DIRECT_SUCCESS_WEIGHT, DIRECT_TIMEOUT_WEIGHT = 581, 555  # a whole claim from the peer's commitment


class PlannerUtxo(Struct, frozen=True, gc=False):
    """A UTXO of either wallet."""

    utxo: CandidateUtxo
    ancestors: int = 0  # in the mempool, with its own transaction
    ancestor_txids: frozenset[bytes] = frozenset()  # of those: its own, and at least all fee bumps
    is_truc: bool = False  # change of an unconfirmed version 3 fee bump, which nothing may spend yet


class ReplaceableTx(Struct, frozen=True, kw_only=True):
    """An unconfirmed transaction that a fee bump may have to replace."""

    txid: bytes
    inputs: tuple[PlannerUtxo, ...] = ()  # the wallet's; of a splice, those that we may double-spend
    fee_sat: int = 0
    weight: int = 0  # 0: the mempool lacks it, or did not say
    descendant_fee_sat: int = 0  # with its own
    feerate_per_kw: int = 0  # of the package with its unconfirmed ancestors
    is_rival: bool = False  # the peer's; at a shared anchor, anyone's
    is_doubted: bool = False  # reported by a fallback bitcoind, which is not trusted
    is_obsolete: bool = False  # a CPFP child whose commitment has confirmed without it


class FeeRequest(Struct, frozen=True, kw_only=True):
    """Something that needs a fee from the wallet."""

    outpoint: Outpoint  # of our anchor, or of the HTLC
    pending: ReplaceableTx | None = None  # spends that in the mempool
    requested_per_kw: int = 0  # the operator's minimum feerate, from `bump`
    last_per_kw: int = 0  # the last feerate that we tried, accepted or not
    is_passed_over: bool = False  # a block has been mined without it
    avoided: frozenset[bytes] = frozenset()  # txids: the mempool rejected it with an output of these
    pinned: frozenset[bytes] = frozenset()  # of those: it rejected a payment to ourselves from them too
    irreplaceable: frozenset[bytes] = frozenset()  # txids: it rejected the replacement of these
    keeps_size: bool = False  # it rejected a larger replacement of our child, as in a full cluster
    is_blocked: bool = False  # nothing can be broadcast for it now, whatever the inputs
    is_truc: bool = (
        False  # of a zero-fee channel: version 3, so limited in size, and with confirmed UTXOs only
    )


class HtlcAtStake(Struct, frozen=True):
    """An HTLC with a deadline in an unconfirmed commitment. Never a dust HTLC, which has no output."""

    sat: int
    deadline_height: int
    is_offered: bool = False  # claimed by a timeout


class CommitmentFeeRequest(FeeRequest, frozen=True, kw_only=True):
    """An unconfirmed commitment with an anchor that we can spend.

    At a shared anchor, `pending` is the commitment's one child, or else what spends the funding in its place.
    At a keyed one, it is our child, or else what spends the funding in its place.
    """

    channel_id: bytes = b""  # of several requests of one channel, only one is served
    weight: int
    fee_sat: int
    is_ours: bool  # then each HTLC needs a fee from the wallet too
    is_revoked: bool = False  # the peer's: once it confirms, the penalty takes the whole channel
    balance_sat: int  # ours, with the HTLCs that we offered
    stakes: tuple[HtlcAtStake, ...] = ()
    funding: CandidateUtxo | None = None  # while the mempool has it: a miner has to take it too
    anchor_sat: int = ANCHOR_SAT
    is_in_mempool: bool = False  # only looked up for a shared anchor, or where there is a conflict
    is_withheld: bool = False  # no mempool has it, and it waits for a child with confirmed inputs
    own_output: CandidateUtxo | None = None  # our balance in it, where the child may spend that

    @property
    def child_weight(self) -> int:
        """With one fee input and change."""
        return TRUC_CHILD_WEIGHT if self.is_truc else CHILD_WEIGHT

    @property
    def claims_base_weight(self) -> int:
        """What the claims of its HTLCs weigh besides `claim_weight`: the rest of a batch of HTLC-successes."""
        has_batch = self.is_ours and not all(stake.is_offered for stake in self.stakes)
        return BARE_WEIGHT + WALLET_WEIGHT if has_batch else 0

    def needs_child(self, feerate_per_kw: int) -> bool:
        """Whether it is ours, can be pinned, and has HTLCs that are worth a child and their claims."""
        if not self.is_ours or self.is_truc:
            return False
        net_sat = (stake.sat - fee_sat(feerate_per_kw, self.claim_weight(stake)) for stake in self.stakes)
        budget_sat = sum(max(0, sat) for sat in net_sat) * BUDGET_PERCENT // 100
        return budget_sat > fee_sat(feerate_per_kw, self.child_weight + self.claims_base_weight)

    def claim_weight(self, stake: HtlcAtStake) -> int:
        """What this HTLC's claim adds. Timeouts share a transaction only if they have the same expiry."""
        if self.is_ours:
            return HTLC_TX_WEIGHT - TIMEOUT_SAVES_WEIGHT if stake.is_offered else HTLC_WEIGHT
        return DIRECT_TIMEOUT_WEIGHT if stake.is_offered else DIRECT_SUCCESS_WEIGHT

    @property
    def feerate_per_kw(self) -> int:
        """The commitment's feerate without a child."""
        alone = self.fee_sat * 1_000 // self.weight
        if self.funding is None:
            return alone
        fee_sat = self.fee_sat + self.funding.ancestor_fee_sat
        return min(alone, fee_sat * 1_000 // (self.weight + self.funding.ancestor_weight))


class HtlcFeeRequest(FeeRequest, frozen=True, kw_only=True):
    """An output of our confirmed commitment, for an HTLC-success or HTLC-timeout."""

    sat: int
    deadline_height: int | None  # None: the timeout of our own payment
    weight: int = HTLC_WEIGHT
    locktime: int = 0  # of a timeout, which the planner only saves for until then; 0: a success
    is_rejected: bool = False  # the mempool rejected its last transaction


class ChannelExposure(Struct, frozen=True):
    """A channel's HTLCs that may yet need a force close, or a claim once their preimage comes."""

    sat: int
    weight: int  # of all that the wallet would pay for


class FeeReservation(Struct, frozen=True):
    """Wallet funds on which we took on HTLCs: for a channel's CPFP, or for one claim. No other job gets them."""

    closes: tuple[bytes, ...]  # that may use it: channel ids, or the txids of confirmed commitments
    sat: int
    htlc_sat: int = 0  # of the claim; 0 for CPFP


class PlannerInput(Struct, frozen=True, kw_only=True):
    height: int
    estimates: Mapping[int, int]  # sat/kw for each of `claim_fees.TARGETS`
    coins: Sequence[PlannerUtxo]  # that nothing spends
    commitments: Sequence[CommitmentFeeRequest] = ()
    htlcs: Sequence[HtlcFeeRequest] = ()
    exposures: Sequence[ChannelExposure] = ()
    reservations: Sequence[FeeReservation] = ()
    reserve_sat: int = 0  # the anchor reserve of the channels that are still open
    withdrawals: Sequence[ReplaceableTx] = ()  # unconfirmed; replaced as a last resort
    has_seen_block: bool = True  # since the start; until then `is_passed_over` is a guess


class PlannedBump(Struct, frozen=True, kw_only=True, gc=False):
    """A transaction to broadcast: the CPFP child of `commitment`, or else one for all `htlcs`."""

    name: bytes  # stands for its txid where a later bump spends its change: (name, index in `change_sat`)
    commitment: CommitmentFeeRequest | None = None
    htlcs: tuple[HtlcFeeRequest, ...] = ()
    is_release: bool = False  # not that yet: a payment to ourselves that frees or confirms a UTXO for it
    selection: FeeInputSelection
    replaces: tuple[ReplaceableTx, ...] = ()

    @property
    def requests(self) -> tuple[FeeRequest, ...]:
        return self.htlcs if self.commitment is None else (self.commitment,)

    @property
    def is_truc(self) -> bool:
        return self.requests[0].is_truc and not self.is_release

    @property
    def is_self_funded(self) -> bool:
        """Whether our output of the commitment pays, and not the wallet."""
        return self.commitment is not None and self.selection.inputs == (self.commitment.own_output,)


class DelayReason(Enum):
    """Why a request gets less than the estimate, or nothing. The value is for people."""

    NO_FUNDS = "the wallet has no UTXO to pay its fee"
    TOO_EXPENSIVE = "not worth its fee now"
    OUTBID = "outbid by the peer"
    RESERVED = "the wallet's UTXOs are kept for HTLCs with a deadline; a deposit would pay for it"
    UNCONFIRMED = "waits for a wallet UTXO to confirm"
    FUNDING = "waits for the funding transaction to confirm"


class FeePlan(Struct, kw_only=True):
    bumps: list[PlannedBump] = []  # parents first
    delay_reasons: dict[Outpoint, DelayReason] = {}
    due: set[Outpoint] = set()  # the anchors of commitments whose target calls for a new bump
    needed_sat: int = 0  # for all that has a deadline, at the estimates, with one confirmed UTXO each
    lacking_sat: int = 0  # the fees of those that the wallet cannot pay in full
    idle_lacking_sat: int = 0  # of that, for commitments without a deadline
    is_partial: bool = False  # its replacements evict other bumps or free UTXOs: plan again afterwards
