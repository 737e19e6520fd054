"""Converts force-closing channels into the fee planner's requests for wallet funds."""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.fees import commitment_weight
from node.bitcoin.transaction import TRUC_VERSION, weight
from node.channel.commitments import published
from node.channel.fundings import close_fee_sat
from node.channel.model import SAT, Channel, ChannelLifecycle, Htlc, UpdateState
from node.channel.onchain.claims import (
    ClaimableOutput,
    anchor,
    claims,
    deadline_of,
    htlcs_at_stake,
    spendable_balance,
)
from node.crypto.derivation import ChannelKeys
from node.feebump.claim_fees import fee_sat, input_weight
from node.feebump.fee_inputs import CandidateUtxo
from node.feebump.planner.model import (
    CHILD_WEIGHT,
    HTLC_TX_WEIGHT,
    ChannelExposure,
    CommitmentFeeRequest,
    HtlcAtStake,
    HtlcFeeRequest,
)

HTLC_OUTPUT_WEIGHT = 4 * 43

IsForward = Callable[[int], bool]  # of an offered HTLC, by its id


class KeyedChannel(Protocol):
    """A channel's current state, and its keys."""

    @property
    def channel(self) -> Channel: ...
    @property
    def keys(self) -> ChannelKeys: ...


class UnconfirmedCommitment(Struct, frozen=True):
    """A commitment that was broadcast and has not confirmed."""

    record: KeyedChannel
    tx: bytes  # the one that was seen, or else ours
    anchor: ClaimableOutput | None  # ours, or the shared one
    stakes: tuple[HtlcAtStake, ...]
    balance: ClaimableOutput | None = None  # our output, where the child may spend it
    is_ours: bool = True
    is_replacement: bool = False  # ours, for which the mempool has another

    @property
    def is_truc(self) -> bool:
        return self.record.channel.form.is_zero_fee

    @property
    def sat(self) -> int:
        return sum(each.sat for each in self.stakes)

    @property
    def deadline_height(self) -> int | None:
        return min((each.deadline_height for each in self.stakes), default=None)

    @property
    def fee_sat(self) -> int:
        return close_fee_sat(self.record.channel, self.tx)


def has_unconfirmed_commitment(channel: Channel) -> bool:
    """Whether either side has force closed, and the commitment is unconfirmed."""
    if channel.spent is None:
        return channel.phase is ChannelLifecycle.FORCE_CLOSED and not channel.is_broadcast_unsafe
    if channel.is_stale and channel.spent.kind in {"local", "own_old"}:  # it may be revoked
        return False
    return channel.spent.kind != "mutual" and not channel.spent.height


def unconfirmed_commitment(
    record: KeyedChannel, is_forward: IsForward = lambda _: False
) -> UnconfirmedCommitment:
    """The channel's unconfirmed commitment. For an open channel, as if we force closed it now."""
    return _unconfirmed_commitment(record, record.channel, is_forward)


def may_replace_close(channel: Channel) -> bool:
    """Whether the mempool has another's close, and we may broadcast our own commitment in its place."""
    if (
        channel.spent is None
        or channel.spent.kind == "local"
        or channel.phase is not ChannelLifecycle.FORCE_CLOSED
    ):
        return False
    is_unrevoked = not channel.is_broadcast_unsafe and not channel.is_stale
    return is_unrevoked and channel.local_commit is not None and bool(channel.local_commit.txid)


def replacement_commitment(record: KeyedChannel, is_forward: IsForward) -> UnconfirmedCommitment | None:
    """Our commitment, to replace the peer's by package RBF. That may have no anchor of ours, or be pinned.

    Replacing a revoked one gives up the penalty, which only an HTLC's deadline justifies.
    """
    if not record.channel.form.needs_fee_input or not may_replace_close(record.channel):
        return None
    ours = _unconfirmed_commitment(record, replace(record.channel, spent=None), is_forward)
    return None if _is_breached(record.channel) and not ours.stakes else replace(ours, is_replacement=True)


def _unconfirmed_commitment(
    record: KeyedChannel, channel: Channel, is_forward: IsForward
) -> UnconfirmedCommitment:
    tx = published(channel, record.keys) if channel.spent is None else channel.spent.tx
    stakes = [HtlcAtStake(*each) for each in htlcs_at_stake(channel, is_forward)]
    if _is_ours(record.channel):
        stakes += undecided_stakes(channel, channel.received.values())
    least_sat = _dust_limit_sat(channel)
    return UnconfirmedCommitment(
        record,
        tx,
        anchor(channel, tx),
        tuple(each for each in stakes if each.sat >= least_sat),
        spendable_balance(channel),
        _is_ours(channel),
    )


def undecided_stakes(channel: Channel, received: Iterable[Htlc]) -> Iterator[HtlcAtStake]:
    """The received HTLCs whose preimage may come once the peer has pinned our commitment."""
    if channel.form.has_keyed_anchors:
        for htlc in received:
            if (
                htlc.resolution is None
                and htlc.state is UpdateState.COMMITTED
                and htlc.cltv_expiry > channel.height
            ):
                yield HtlcAtStake(htlc.amount_msat // SAT, deadline_of(htlc, is_offered=False))


def commitment_of(unconfirmed: UnconfirmedCommitment) -> CommitmentFeeRequest:
    """The CPFP request, without mempool state and earlier attempts."""
    channel = unconfirmed.record.channel
    assert unconfirmed.anchor is not None, "only an anchor lets the wallet pay"
    own = unconfirmed.balance
    known_sat = (channel.local_msat + sum(htlc.amount_msat for htlc in channel.offered.values())) // SAT
    return CommitmentFeeRequest(
        outpoint=unconfirmed.anchor.outpoint,
        weight=weight(unconfirmed.tx),
        fee_sat=unconfirmed.fee_sat,
        channel_id=channel.channel_id,
        is_ours=unconfirmed.is_ours,
        is_revoked=not unconfirmed.is_ours and _is_breached(channel),
        balance_sat=max(known_sat, own.sat if own else 0),  # after a data loss, only the output tells
        stakes=unconfirmed.stakes,
        is_truc=unconfirmed.is_truc,
        anchor_sat=unconfirmed.anchor.sat,
        own_output=None if own is None else CandidateUtxo(own.outpoint, own.sat, own.output_script),
    )


def htlc_of(claim: ClaimableOutput) -> HtlcFeeRequest:
    """The HTLC transaction's request, without mempool state and earlier attempts."""
    return HtlcFeeRequest(
        outpoint=claim.outpoint,
        sat=claim.sat,
        deadline_height=claim.deadline_height,
        weight=input_weight(claim) + HTLC_OUTPUT_WEIGHT,
        locktime=claim.locktime,
        is_truc=claim.version == TRUC_VERSION,
    )


def needs_wallet(record: KeyedChannel, claim: ClaimableOutput) -> bool:
    """Whether the claim is a zero-fee HTLC transaction, which needs a wallet input for its fee."""
    return claim.pays is not None and record.channel.form.needs_fee_input


def exposure_of(channel: Channel, height: int, is_forward: IsForward) -> ChannelExposure | None:
    """The channel's HTLCs that may need wallet funds later, and have no request yet."""
    if not channel.form.needs_fee_input or not (channel.offered or channel.received):
        return None
    least_sat = _dust_limit_sat(channel)
    amounts = [sat for sat in _exposed_sat(channel, height, is_forward) if sat >= least_sat]
    if not amounts or (channel.is_force_close_confirmed and not _is_ours(channel)):
        return None
    size = commitment_weight(channel.form, channel.local_view.untrimmed_count) + CHILD_WEIGHT
    return ChannelExposure(
        sum(amounts), len(amounts) * HTLC_TX_WEIGHT + (0 if channel.is_force_close_confirmed else size)
    )


def _exposed_sat(channel: Channel, height: int, is_forward: IsForward) -> Iterator[int]:
    is_open = not channel.is_force_close_confirmed and not has_unconfirmed_commitment(channel)
    if is_open:
        yield from (sat for sat, _, _ in htlcs_at_stake(channel, is_forward))
    for htlc in channel.received.values():
        if htlc.resolution is None and htlc.cltv_expiry > height:
            yield htlc.amount_msat // SAT


def bump_cost_sat(record: KeyedChannel, feerate_per_kw: int) -> int:
    """About what the wallet pays for a force close at this feerate: CPFP, and the fee inputs of HTLC transactions."""
    channel = record.channel
    if not channel.form.needs_fee_input:
        return 0
    cost_sat = 0
    if has_unconfirmed_commitment(channel):
        unconfirmed = unconfirmed_commitment(record)
        cost_sat = max(
            0, fee_sat(feerate_per_kw, weight(unconfirmed.tx) + CHILD_WEIGHT) - unconfirmed.fee_sat
        )
        if unconfirmed.balance is not None and unconfirmed.balance.sat > cost_sat:
            return 0
        htlcs = channel.local_view.untrimmed_count if _is_ours(channel) else 0
    else:
        htlcs = sum(claim.pays is not None for claim in claims(channel, record.keys))
    return cost_sat + htlcs * fee_sat(feerate_per_kw, HTLC_TX_WEIGHT)


def _is_ours(channel: Channel) -> bool:
    return channel.spent is None or channel.spent.kind == "local"


def _is_breached(channel: Channel) -> bool:
    return channel.spent is not None and channel.spent.kind == "revoked"


def _dust_limit_sat(channel: Channel) -> int:
    return (channel.local if _is_ours(channel) else channel.remote).dust_limit_sat
