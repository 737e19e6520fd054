"""The evidence without which no channel is forgotten or closed for good, whichever step asks for that."""

from node.channel import events
from node.channel.chain import is_signed_by_us
from node.channel.fundings import fundings
from node.channel.model import OPENING, Channel, ChannelLifecycle
from node.channel.onchain.claims import outputs
from node.channel.onchain.spends import is_resolved
from node.channel.opening import output_script
from node.crypto.derivation import ChannelKeys

RETIRED = frozenset({ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN})


def may_retire(
    before: Channel, event: events.ChannelInput, after: Channel, keys: ChannelKeys, close_depth: int
) -> bool:
    """Whether every output is resolved and deeply confirmed, or the funding can hold nothing of ours."""
    if before.phase in OPENING:  # we have not released a signature for the funding transaction
        return True
    if after.phase is ChannelLifecycle.CLOSED and (spent := after.spent) is not None and spent.height:
        if spent.kind == "mutual":
            return after.height - spent.height + 1 >= close_depth
        return is_resolved(after, spent, outputs(after, keys))
    if any(funding.info.height for funding in fundings(before)):
        return False
    return _has_nothing_of_ours(before) or _voids_funding(before, event)


def _has_nothing_of_ours(ch: Channel) -> bool:
    """A push does not count until the channel is ready."""
    if ch.is_opener or ch.contributed_sat or ch.is_recovered:
        return False
    return not (ch.ready.sent and ch.ready.received and (ch.local_msat or ch.offered or ch.received))


def _voids_funding(ch: Channel, event: events.ChannelInput) -> bool:
    match event:
        case events.FundingConfirmed():
            return (event.script, event.amount_sat) != (output_script(ch), ch.funding_sat)
        case events.FundingSpent():
            return event.height > 0 and not is_signed_by_us(ch, event.tx)
        case events.FundingConflictConfirmed() | events.SharedTxDoubleSpent():
            return True
        case _:
            return isinstance(event, events.AbandonFunding)  # the operator's command
