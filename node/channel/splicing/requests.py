"""Decides whether a splice or an RBF may begin, and what it may do to each side's balance."""

from msgspec.structs import replace

from node.bitcoin.fees import script_dust_sat
from node.bitcoin.scripts import is_p2wsh, is_standard_output
from node.channel import fundings, views
from node.channel.events import StartSplice
from node.channel.feerates import is_fee_excessive
from node.channel.interactive.construction import MAX_INPUTS, MAX_OUTPUTS
from node.channel.interactive.fees import (
    WALLET_INPUT_WEIGHT,
    check_rbf_feerate,
    contribution_fee_sat,
    min_rbf_feerate_per_kw,
)
from node.channel.interactive.model import Contribution, NegotiationFailed, SharedTransaction
from node.channel.model import (
    SAT,
    UPDATING,
    Channel,
    Funding,
    FundingTxInfo,
    PeerConnectivity,
    SpliceAttempt,
)
from node.channel.open_checks import LARGE_FUNDING_SAT
from node.channel.parameters import MIN_FEERATE_PER_KW, ChannelAcceptanceLimits
from node.errors import Refused

MAX_SIGNATURE_BATCH = 20  # BOLT 2, start_batch
MAX_CANDIDATES = MAX_SIGNATURE_BATCH - 1
MAX_PEER_CANDIDATES = 15  # so that the peer cannot use up our replacements
MAX_SLOW_CANDIDATES = 10  # BOLT 2, tx_init_rbf: further ones must pay enough to confirm soon
MAX_UNCONFIRMED_FUNDINGS = 5  # in a row, on a zero-conf channel: a force close must get all of them mined
MAX_ABORTED = 64  # splices given up after commitment_signed, between two updates of the channel
MAX_LOCKTIME_BLOCKS = 144  # above our height, which may lag
RESERVE_SHARE = 100  # of the capacity


def check_start(ch: Channel, event: StartSplice, policy: ChannelAcceptanceLimits) -> None:
    """Raise Refused if this splice cannot begin now."""
    check_state(ch, is_rbf=event.is_rbf)
    if reason := own_rejection_reason(ch, attempt_of(event), policy):
        raise Refused(reason)


def check_state(ch: Channel, *, is_rbf: bool) -> None:
    """Raise Refused if no splice can begin now, whatever its amount."""
    if ch.link is not PeerConnectivity.ONLINE:
        raise Refused(f"the channel is {ch.link.value}; try again once the peer is connected")
    if not (ch.features.splice and ch.features.quiesce):
        raise Refused("splicing is not negotiated with this peer")  # bolt2.stfu.our_feature
    if ch.quiescence is not None or ch.splicing.attempt is not None:  # bolt2.splice_init.our_turn
        raise Refused("another splice of this channel is being negotiated; try again in a minute")
    if reason := _state_rejection_reason(ch, is_rbf=is_rbf):
        raise Refused(reason)


def may_begin(ch: Channel, attempt: SpliceAttempt, policy: ChannelAcceptanceLimits) -> bool:
    try:
        check_state(ch, is_rbf=attempt.is_rbf)
    except Refused:
        return False
    return not own_rejection_reason(ch, attempt, policy)


def attempt_of(event: StartSplice) -> SpliceAttempt:
    return SpliceAttempt(
        is_initiator=True,
        is_rbf=event.is_rbf,
        feerate_per_kw=event.feerate_per_kw,
        amount_sat=event.amount_sat,
        contribution=event.contribution,
        label=event.label,
    )


def own_rejection_reason(ch: Channel, attempt: SpliceAttempt, policy: ChannelAcceptanceLimits) -> str:
    """Why we may not propose this; empty if we may. The answer can change while the channel becomes quiescent."""
    if reason := _state_rejection_reason(ch, is_rbf=attempt.is_rbf) or _contribution_rejection_reason(
        ch, attempt
    ):
        return reason
    least_per_kw = MIN_FEERATE_PER_KW
    if attempt.is_rbf:
        least_per_kw = min_rbf_feerate_per_kw(replaced(ch)[-1].parameters.feerate_per_kw)
        if len(ch.splicing.candidates) > MAX_SLOW_CANDIDATES:  # bolt2.splice_rbf.our_count
            least_per_kw = max(least_per_kw, policy.close_feerate_per_kw)
    if attempt.feerate_per_kw < least_per_kw:
        return f"the feerate is {attempt.feerate_per_kw} sat/kw, and must be at least {least_per_kw}"
    return amount_rejection_reason(ch, attempt.amount_sat, 0, policy)


def check_proposal(ch: Channel, attempt: SpliceAttempt, policy: ChannelAcceptanceLimits) -> None:
    """Raise NegotiationFailed if we reject the peer's splice_init or tx_init_rbf, whatever its amount."""
    if not (ch.features.splice and policy.accepts_splices):
        raise NegotiationFailed("this node does not accept splices")
    if reason := _state_rejection_reason(ch, is_rbf=attempt.is_rbf):
        raise NegotiationFailed(reason)
    least_per_kw, count = policy.min_feerate_per_kw, len(ch.splicing.candidates)
    if attempt.is_rbf:
        check_rbf_feerate(replaced(ch)[-1].parameters.feerate_per_kw, attempt.feerate_per_kw)
    if count >= MAX_PEER_CANDIDATES:
        raise NegotiationFailed(f"the splice has {count} candidates; wait until one confirms")
    if count > MAX_SLOW_CANDIDATES:  # bolt2.splice_rbf.count
        least_per_kw = max(least_per_kw, policy.close_feerate_per_kw)
    if attempt.feerate_per_kw < least_per_kw:  # bolt2.splice_init.feerate
        raise NegotiationFailed(f"feerate {attempt.feerate_per_kw} is below {least_per_kw}")
    # A later one would hold up the channel's next splice and its close, or make the splice look like a commitment.
    if (attempt.locktime or 0) > ch.height + MAX_LOCKTIME_BLOCKS:
        raise NegotiationFailed(f"locktime {attempt.locktime} is far above the height {ch.height}")


def check_transaction(ch: Channel, tx: SharedTransaction) -> None:
    """Raise NegotiationFailed if the peer could count a part of this transaction twice, hold it back, or spend ours on fees."""
    txid, local_sat = tx.txid, tx.parameters.local_sat
    if any(each.info.txid == txid for each in fundings.fundings(ch)):
        raise NegotiationFailed("the replacement is the same transaction")
    # With our splice-out presented as its own, the peer would still hold a valid commitment that charges it to us.
    if any(each.txid == txid and each.local_sat != local_sat for each in ch.splicing.aborted):
        raise NegotiationFailed("this transaction was negotiated before, with other contributions")
    # It may be the funding of another channel of ours, whose equal splice-out the peer merges with this one.
    if tx.local_outputs and any(is_p2wsh(each.spent.script) for each in tx.remote_inputs):
        raise NegotiationFailed("a splice with outputs of ours cannot have P2WSH inputs of the peer")
    # It could keep the splice out of the mempool, and publish it once an LSP has refunded its order or filled it again.
    is_first = not any(
        funding.splice and funding.splice.shared.local_inputs and not funding.is_abandoned
        for funding in ch.splicing.candidates
    )
    if tx.local_inputs and is_first and (tx.remote_inputs or tx.remote_outputs):
        raise NegotiationFailed("our splice-in can have no inputs or outputs of the peer; add them by RBF")
    if not tx.parameters.is_initiator and tx.local_fee_sat > (agreed_sat := _agreed_fee_sat(ch, tx)):
        raise NegotiationFailed(f"our fee would be {tx.local_fee_sat} sat, and we agreed to pay {agreed_sat}")


def _agreed_fee_sat(ch: Channel, tx: SharedTransaction) -> int:
    """Our fee in the newest candidate with the same inputs and outputs of ours; 0 if there is none."""

    def our_part(shared: SharedTransaction) -> tuple[object, ...]:
        outputs = sorted((output.sat, output.script) for output in shared.local_outputs)
        return {added.outpoint for added in shared.local_inputs}, outputs

    signed = (funding.splice.shared for funding in reversed(ch.splicing.candidates) if funding.splice)
    return next((shared.local_fee_sat for shared in signed if our_part(shared) == our_part(tx)), 0)


def _state_rejection_reason(ch: Channel, *, is_rbf: bool) -> str:
    splicing = ch.splicing
    if ch.phase not in UPDATING or not (ch.ready.sent and ch.ready.received):
        return f"the channel is {ch.phase.value}"
    if not ch.has_live_funding:
        return "the channel's funding output is spent, or not deep enough"
    if len(splicing.aborted) >= MAX_ABORTED:
        return f"{MAX_ABORTED} splices were aborted since the channel's last update; make a payment first"
    if is_rbf:
        return _rbf_rejection_reason(ch)
    if ch.closing is not None:  # bolt2.splice_init.shutdown
        return "the channel is shutting down"
    if not all(funding.is_abandoned for funding in splicing.candidates):  # bolt2.splice_init.unlocked
        return "the previous splice is not locked yet; wait for it, or bump its fee"
    if len(splicing.candidates) >= MAX_CANDIDATES:
        return f"{MAX_CANDIDATES} splices were given up after they were signed; close the channel"
    chain = [each for each in fundings.fundings(ch) if not each.info.height and each.index <= splicing.index]
    if not ch.depth and len(chain) >= MAX_UNCONFIRMED_FUNDINGS:
        return f"{len(chain)} of the channel's funding transactions are unconfirmed; wait for a block"
    return ""


def _rbf_rejection_reason(ch: Channel) -> str:
    splicing = ch.splicing
    if ch.is_zero_conf:  # bolt2.splice_rbf.zero_conf
        return "a splice of a zero-conf channel cannot be replaced"
    if not replaced(ch):
        return "the channel has no pending splice to replace"
    # bolt2.splice_rbf.locked
    if splicing.lock_sent or splicing.lock_received or any(each.info.height for each in splicing.candidates):
        return "the splice has confirmed already"
    if len(splicing.candidates) >= MAX_CANDIDATES:
        return f"the splice has {MAX_CANDIDATES} candidates; wait until one confirms"
    return ""


def _contribution_rejection_reason(ch: Channel, attempt: SpliceAttempt) -> str:
    contribution = attempt.contribution
    if len(contribution.inputs) >= MAX_INPUTS or len(contribution.outputs) >= MAX_OUTPUTS:
        return f"a splice can have at most {MAX_INPUTS} inputs and {MAX_OUTPUTS} outputs"
    for output in contribution.outputs:
        if not is_standard_output(output.script):
            return f"the output script {output.script.hex()} is not standard"
        if output.sat < (least_sat := max(dust_limit_sat(ch), script_dust_sat(output.script))):
            return f"an output of {output.sat:,} sat is dust; the least is {least_sat:,} sat"
    paid_sat = _fee_sat(contribution, attempt.amount_sat)
    # without the wallet's inputs, whose weight is for the wallet to know
    due_sat = contribution_fee_sat(
        attempt.feerate_per_kw, is_initiator=True, has_shared_input=True, outputs=contribution.outputs
    )
    return f"the splice pays a fee of {paid_sat:,} sat, and needs {due_sat:,}" if paid_sat < due_sat else ""


def _fee_sat(contribution: Contribution, amount_sat: int) -> int:
    spent_sat = sum(each.output.sat for each in contribution.inputs)
    return spent_sat - sum(each.sat for each in contribution.outputs) - amount_sat


def repeated_contribution(ch: Channel, feerate_per_kw: int) -> tuple[int, Contribution]:
    """Our amount and contribution for the peer's RBF: those of the splice that it replaces, at no further cost.

    Leaving them out would cancel our splice without a word. Raises NegotiationFailed if our fee does not cover them.
    """
    contribution = ch.splicing.contribution
    if not contribution.inputs and not contribution.outputs:
        return 0, contribution
    if shared_candidates(ch)[-1:] != list(
        ch.splicing.candidates[-1:]
    ):  # the contribution is the newest one's
        raise NegotiationFailed("our inputs and outputs belong to a splice that you aborted")
    amount_sat = replaced(ch)[-1].parameters.local_sat
    due_sat = contribution_fee_sat(
        feerate_per_kw,
        is_initiator=False,
        has_shared_input=True,
        outputs=contribution.outputs,
        inputs_weight=WALLET_INPUT_WEIGHT * len(contribution.inputs),
    )
    if _fee_sat(contribution, amount_sat) < due_sat:
        raise NegotiationFailed(f"the fee for our part of the splice does not cover feerate {feerate_per_kw}")
    return amount_sat, contribution


def replaced(ch: Channel) -> tuple[SharedTransaction, ...]:
    """The transactions that an RBF replaces, oldest first."""
    return tuple(each.splice.shared for each in shared_candidates(ch) if each.splice is not None)


def shared_candidates(ch: Channel) -> list[Funding]:
    """The candidates that the peer has too."""
    return [each for each in ch.splicing.candidates if each.splice and not each.splice.is_disowned]


def pending_label(ch: Channel) -> int:
    """The label that a fee bump of the pending splice inherits."""
    splices = [each.splice for each in ch.splicing.candidates if each.splice and not each.is_abandoned]
    return splices[-1].label if splices else 0


def dust_limit_sat(ch: Channel) -> int:
    """For the outputs of our contribution."""
    return max(ch.local.dust_limit_sat, ch.remote.dust_limit_sat)


def opening_reserves_sat(ch: Channel) -> tuple[int, int]:
    return ch.splicing.opening_reserves_sat or (ch.local.channel_reserve_sat, ch.remote.channel_reserve_sat)


def proposed_funding(ch: Channel, local_sat: int, remote_sat: int, remote_pubkey: bytes = b"") -> Funding:
    """The funding after these contributions, without its transaction."""
    sat = ch.funding_sat + local_sat + remote_sat
    return Funding(
        info=FundingTxInfo(b"", 0, first_height=ch.height),
        sat=sat,
        index=ch.splicing.index + 1,
        local_spliced_sat=ch.splicing.local_spliced_sat + local_sat,
        remote_pubkey=remote_pubkey,
        local_reserve_sat=max(sat // RESERVE_SHARE, ch.local.dust_limit_sat),
        # Core Lightning goes on enforcing the reserve of the opening
        remote_reserve_sat=max(sat // RESERVE_SHARE, ch.remote.dust_limit_sat, opening_reserves_sat(ch)[1]),
    )


def amount_rejection_reason(
    ch: Channel, local_sat: int, remote_sat: int, policy: ChannelAcceptanceLimits
) -> str:
    """Why the channel cannot take these contributions; empty if it can. Only a side that withdraws needs its reserve."""
    after = fundings.on_funding(ch, proposed_funding(ch, local_sat, remote_sat))
    sat, feerate_per_kw = after.funding_sat, views.next_feerate_per_kw(ch, local=True)
    if sat > ch.funding_sat and sat >= LARGE_FUNDING_SAT and not ch.features.large_channel:
        return f"a capacity of {sat:,} sat needs option_support_large_channel on both sides"
    if sat > ch.funding_sat and sat > policy.max_funding_sat:
        return f"a capacity of {sat:,} sat is above the limit of {policy.max_funding_sat:,} sat"
    count = max(ch.local_view.untrimmed_count, ch.remote_view.untrimmed_count)
    if local_sat < 0:
        kept_msat = after.remote.channel_reserve_sat * SAT
        if ch.is_opener:  # with the buffer that an HTLC needs, or the peer could not pay us either
            kept_msat += views.cost_msat(ch, policy.fee_spike_factor * feerate_per_kw, count + 1)
        left_msat = min(after.local_view.local_msat, after.remote_view.local_msat)
        if left_msat < kept_msat:  # bolt2.splice.our_reserve
            return (
                f"taking {-local_sat:,} sat out leaves a balance of {left_msat // SAT:,} sat, "
                f"and reserve and fees need {-(-kept_msat // SAT):,}"
            )
    if remote_sat < 0:
        # with the fee of one more HTLC, or we could not pay it: see `limits.opener_reserve_msat`
        cost_msat = 0 if ch.is_opener else views.cost_msat(ch, feerate_per_kw, count + 1)
        kept_msat = max(after.local.channel_reserve_sat * SAT, cost_msat)
        if after.remote_msat < kept_msat:  # bolt2.splice.balance, bolt2.splice.reserve
            return f"the peer takes out {-remote_sat:,} sat, which is more than it has above its reserve"
        if not ch.is_opener and is_fee_excessive(
            feerate_per_kw, policy, sat, form=ch.form, untrimmed_count=count
        ):
            return f"the commitment's fee would be too much of a channel of {sat:,} sat"
        if _freezes_our_balance(after, policy):
            reserve_sat = after.remote.channel_reserve_sat
            return f"a channel of {sat:,} sat leaves no room above our reserve of {reserve_sat:,} sat"
    return ""


def _freezes_our_balance(after: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """Whether we have more than the new capacity's reserve, but could never exceed that of the opening, which we keep."""
    reserve_sat = after.remote.channel_reserve_sat
    new_reserve_sat = max(after.funding_sat // RESERVE_SHARE, after.remote.dust_limit_sat)
    if min(reserve_sat, after.local_msat // SAT) <= new_reserve_sat:
        return False
    feerate_per_kw = policy.fee_spike_factor * views.next_feerate_per_kw(after, local=True)
    free_sat = after.funding_sat - reserve_sat - after.local.channel_reserve_sat
    return free_sat * SAT <= views.cost_msat(after, feerate_per_kw, 2)


def with_opening_reserves(ch: Channel) -> Channel:
    """Remember them before the first splice changes them."""
    return replace(ch, splicing=replace(ch.splicing, opening_reserves_sat=opening_reserves_sat(ch)))
