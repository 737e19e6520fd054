"""Replaces a dual-funded channel's unconfirmed funding transaction: tx_init_rbf and tx_ack_rbf, from either side."""

from msgspec.structs import replace

from node.channel import events
from node.channel.dual import attempts
from node.channel.dual.model import DualFunding, FundingAttempt
from node.channel.effects import Effects, SendMessage
from node.channel.interactive.fees import check_rbf_feerate, min_rbf_feerate_per_kw
from node.channel.interactive.model import Contribution, NegotiationFailed
from node.channel.model import Channel, ChannelLifecycle, PeerConnectivity
from node.channel.parameters import MIN_FEERATE_PER_KW, ChannelAcceptanceLimits
from node.crypto.derivation import ChannelKeys
from node.errors import Refused
from node.wire import bolt2

MAX_SIGNED = 10  # funding transactions of one channel: each is stored and watched
MIN_CHANGE_SAT = 1_000
MAX_ATTEMPTS = 30  # that a peer may begin, signed or not


def rejection_reason(ch: Channel) -> str:
    """Why the funding cannot be replaced now; empty if it can."""
    if ch.dual is None or ch.ready.sent or ch.ready.received or ch.depth:  # bolt2.tx_init_rbf.ready
        return "the funding has confirmed, or is not dual-funded"
    if not ch.minimum_depth:
        return "the funding of a zero-conf channel must not be replaced"
    if ch.phase is not ChannelLifecycle.FUNDING_CONFIRMED or ch.spent is not None:
        return f"the channel is {ch.phase.value}"
    if ch.dual.awaited is not None:
        return "the last attempt is not signed by both sides yet"
    if ch.restart.is_old_copy:
        return "the database is an older copy"
    return f"{MAX_SIGNED} funding transactions are the limit" if len(ch.dual.signed) >= MAX_SIGNED else ""


def least_feerate_per_kw(dual: DualFunding) -> int:
    """For our replacement: BOLT 2's step, or the one that mempools ask for."""
    previous = dual.signed[-1].tx.parameters.feerate_per_kw
    return max(min_rbf_feerate_per_kw(previous), previous + MIN_FEERATE_PER_KW)


def start(ch: Channel, command: events.BumpFunding) -> tuple[Channel, Effects]:
    """Ask the wallet for our part of a replacement. Raises Refused."""
    if why := rejection_reason(ch):
        raise Refused(f"channel_id: {why}")
    dual = ch.dual
    assert dual is not None, "else there is a reason to reject it"
    if ch.link is not PeerConnectivity.ONLINE or not ch.features.dual_fund:
        raise Refused("channel_id: the peer is not connected with option_dual_fund; use `bump-tx` for CPFP")
    if dual.attempt is not None or dual.is_aborting:
        raise Refused("channel_id: another replacement is being negotiated; try again")
    if command.feerate_per_kw < (least := least_feerate_per_kw(dual)):
        raise Refused(
            f"feerate_per_kw: {command.feerate_per_kw} does not replace the funding; use at least {least}"
        )
    attempt = FundingAttempt(
        number=dual.attempts + 1,
        is_initiator=True,
        feerate_per_kw=command.feerate_per_kw,
        locktime=ch.height,
        max_fee_sat=command.max_fee_sat,
    )
    ch = replace(
        ch, dual=replace(dual, attempt=attempt, attempts=attempt.number, command_id=command.command_id)
    )
    return ch, (attempts.ask_wallet(ch),)


def contributed(ch: Channel, contribution: Contribution, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send tx_init_rbf, or answer the peer's."""
    dual, attempt = attempts.current(ch)
    ch = attempts.updated(ch, replace(attempt, contribution=contribution))
    # We leave out require_confirmed_inputs, and only check before we sign: Core Lightning takes its own input for
    # unconfirmed once the earlier attempt spends it in the mempool.
    amount_sat = dual.terms.amount_sat or None  # bolt2.tx_init_rbf.our_contribution
    if attempt.is_initiator:
        return ch, (
            SendMessage(bolt2.TxInitRbf(ch.channel_id, attempt.locktime, attempt.feerate_per_kw, amount_sat)),
        )
    ch, _ = attempts.construct(ch, keys)
    return ch, (SendMessage(bolt2.TxAckRbf(ch.channel_id, amount_sat)),)  # bolt2.tx_init_rbf.answer


def receive_init(
    ch: Channel, message: bolt2.TxInitRbf, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    if why := rejection_reason(ch):
        raise NegotiationFailed(why)
    dual = ch.dual
    assert dual is not None, "else there is a reason to reject it"
    if dual.attempt is not None or dual.attempts >= MAX_ATTEMPTS:
        raise NegotiationFailed("another attempt is under way, or there were too many")
    check_rbf_feerate(dual.signed[-1].tx.parameters.feerate_per_kw, message.feerate)
    if dual.terms.amount_sat and message.locktime > ch.height + 1:
        raise NegotiationFailed(f"locktime {message.locktime} is in the future")
    attempt = FundingAttempt(
        number=dual.attempts + 1,
        is_initiator=False,
        feerate_per_kw=message.feerate,
        locktime=message.locktime,
        # the peer does not decide what our own open costs us
        max_fee_sat=dual.signed[-1].tx.local_fee_sat if ch.is_opener else dual.terms.max_fee_sat,
    )
    ch = _with_answer(
        replace(ch, dual=replace(dual, attempt=attempt, attempts=attempt.number)), message, policy
    )
    return (
        (ch, (attempts.ask_wallet(ch),)) if dual.terms.amount_sat else contributed(ch, Contribution(), keys)
    )


def receive_ack(
    ch: Channel, message: bolt2.TxAckRbf, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    dual, attempt = attempts.current(ch)
    if not dual.signed or attempt.contribution is None or attempt.remote_sat is not None:
        raise NegotiationFailed("tx_ack_rbf is not awaited")
    if message.require_confirmed_inputs and not dual.peer_requires_confirmed:
        raise NegotiationFailed("require_confirmed_inputs is new, and our inputs are chosen already")
    if not message.funding_output_contribution:
        ch = attempts.updated(
            ch, replace(attempt, contribution=_paying_alone(dual, attempt, attempt.contribution))
        )
    return attempts.construct(_with_answer(ch, message, policy), keys)


def _paying_alone(dual: DualFunding, attempt: FundingAttempt, ours: Contribution) -> Contribution:
    """If the peer withdraws its inputs, our fee alone has to outbid the last attempt's. It comes from our change."""
    last = dual.signed[-1].tx
    fee_sat = (
        sum(e.output.sat for e in ours.inputs) - sum(e.sat for e in ours.outputs) - dual.terms.amount_sat
    )
    needed_sat = last.fee_sat + -(-fee_sat * MIN_FEERATE_PER_KW // attempt.feerate_per_kw)  # BIP 125, rule 4
    if not last.remote_inputs or needed_sat <= fee_sat:
        return ours
    if (
        needed_sat > attempt.max_fee_sat
        or not ours.outputs
        or ours.outputs[-1].sat + fee_sat - needed_sat < MIN_CHANGE_SAT
    ):
        raise NegotiationFailed(
            f"without the peer's inputs a replacement costs {needed_sat} sat, above our limit or change"
        )
    *others, change = ours.outputs
    return replace(ours, outputs=(*others, replace(change, sat=change.sat + fee_sat - needed_sat)))


def _with_answer(
    ch: Channel, message: bolt2.TxInitRbf | bolt2.TxAckRbf, policy: ChannelAcceptanceLimits
) -> Channel:
    """Take the peer's new contribution. Raises NegotiationFailed."""
    dual, attempt = attempts.current(ch)
    remote_sat, first_sat = message.funding_output_contribution or 0, dual.signed[0].tx.parameters.remote_sat
    # as accepter, our contribution and our limits depend on the opener's
    least_sat = 0 if ch.is_opener else first_sat if dual.terms.amount_sat else policy.min_funding_sat
    most_sat = attempts.max_capacity_sat(ch, policy) - dual.terms.amount_sat
    if not least_sat <= remote_sat <= most_sat:
        raise NegotiationFailed(f"funding_output_contribution must be within {least_sat} and {most_sat}")
    if not ch.is_opener:
        change_sat = remote_sat - first_sat
        # as in the open, our contribution counts towards the maximum only
        capacity_sat = remote_sat + (dual.terms.amount_sat if change_sat > 0 else 0)
        if reason := policy.admission.resize_refusal(ch.remote_node_id, change_sat, capacity_sat):
            raise NegotiationFailed(reason)
    requires_confirmed = dual.peer_requires_confirmed or bool(message.require_confirmed_inputs)
    attempt = replace(attempt, remote_sat=remote_sat)
    return replace(ch, dual=replace(dual, attempt=attempt, peer_requires_confirmed=requires_confirmed))
