"""Chain events for a channel with several fundings, and the search for a splice that a data loss made us forget."""

from msgspec.structs import replace

from node.bitcoin import transaction
from node.bitcoin.scripts import funding_script, is_p2wsh
from node.channel import chain, events, fundings
from node.channel.effects import Effects, PublishTx, StoreChannel
from node.channel.failing import force_close
from node.channel.model import ENDED, OPENING, UPDATING, Channel, ChannelLifecycle, Funding, FundingTxInfo
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.reestablish import outdated
from node.channel.splicing import negotiation, outcomes, signatures
from node.crypto.derivation import ChannelKeys

_OVER = OPENING | {ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN}
_CLOSE_SIGNED = frozenset({ChannelLifecycle.NEGOTIATING, ChannelLifecycle.CLOSING})


def _about(ch: Channel, event: events.FundingEvent) -> Funding | None:
    """The funding that an event is about; None if the channel has none, or has forgotten it."""
    if ch.funding is None:
        return None
    return fundings.current(ch) if event.outpoint is None else fundings.at(ch, event.outpoint)


def funding_event(
    ch: Channel, event: events.FundingEvent, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    funding = _about(ch, event)
    if funding is None:
        return ch, ()
    is_current = ch.funding is not None and funding.outpoint == ch.funding.outpoint
    match event:
        case events.FundingSpent():
            return _on_funding_spent(ch, funding, event, keys)
        case events.FundingUnspent():
            return chain.funding_unspent(ch, keys) if fundings.spend_of(ch, funding) else (ch, ())
        case events.FundingConflictConfirmed():
            is_splice = funding.index and event.outpoint is not None
            return _double_spent(ch, funding, keys) if is_splice else chain.funding_double_spent(ch)
        case events.SpliceConflicted():
            return _on_splice_conflict(ch, funding, event.height, keys, policy)
        case events.FundingConfirmed():
            return (
                chain.funding_confirmed(ch, event)
                if is_current
                else _on_funding_confirmed(ch, funding, event, keys)
            )
        case events.FundingUnconfirmed() if is_current:
            return chain.funding_unconfirmed(ch)
        case events.FundingUnconfirmed():
            first_height = funding.info.earliest_height
            info = replace(funding.info, height=0, tx_index=0, first_height=first_height)
            return fundings.updated(ch, replace(funding, info=info)), (StoreChannel(),)


def _on_funding_confirmed(
    ch: Channel, funding: Funding, event: events.FundingConfirmed, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    if ch.phase in _OVER:
        return ch, ()
    info = replace(funding.info, height=event.height, tx_index=event.tx_index, tx=b"")
    is_candidate = funding in ch.splicing.candidates
    splice = funding.splice and replace(funding.splice, is_double_spent=False, conflict_height=0)
    ch = replace(ch, height=max(ch.height, event.height))
    ch = fundings.updated(ch, replace(funding, info=info, splice=splice))
    if is_candidate and ch.phase in _CLOSE_SIGNED:
        return _close_for(
            ch, keys, "a splice that was given up has confirmed in place of the cooperative close"
        )
    if is_candidate or splice is None or funding.outpoint in fundings.lineage(ch):
        return ch, (StoreChannel(),)
    # one more update would revoke our last commitment on it
    return _close_for(ch, keys, "a reorg replaced the locked splice by another of its candidates")


def _on_splice_conflict(
    ch: Channel, funding: Funding, height: int, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """A block has spent another input of a splice, or a reorg has undone that."""
    if ch.phase in _OVER or funding.splice is None or funding.splice.is_double_spent or funding.info.height:
        return ch, ()
    ch = fundings.with_splice(ch, funding, replace(funding.splice, conflict_height=height))
    if height and funding.outpoint in fundings.lineage(ch):
        return _close_for(ch, keys, "the locked splice was double-spent")
    return outcomes.at_height(ch, policy), (StoreChannel(),)


def _double_spent(ch: Channel, funding: Funding, keys: ChannelKeys) -> tuple[Channel, Effects]:
    if ch.phase in _OVER or funding.splice is None or funding.info.height:
        return ch, ()
    ch = outcomes.double_spent(ch, funding)
    if funding.outpoint in fundings.lineage(ch):
        return _close_for(ch, keys, "the locked splice was double-spent")
    return ch, (StoreChannel(),)


def _close_for(ch: Channel, keys: ChannelKeys, reason: str) -> tuple[Channel, Effects]:
    after, effects = (ch, ()) if ch.phase in ENDED else force_close(ch, keys, reason)
    return after, (StoreChannel(), *effects)


def _on_funding_spent(
    ch: Channel, funding: Funding, event: events.FundingSpent, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    if ch.phase in _OVER:
        return ch, ()
    txid = transaction.txid_of(event.tx)
    if children := [each for each in fundings.fundings(ch) if each.info.txid == txid]:
        if children[0].splice is not None and not children[0].splice.tx:
            ch = signatures.with_signed_tx(ch, children[0], event.tx)
        # it may have replaced a close of this funding
        return chain.funding_unspent(ch, keys) if fundings.spend_of(ch, funding) else (ch, (StoreChannel(),))
    is_closed = ch.spent is not None and ch.spent.height > 0
    if is_closed and not event.height and fundings.spend_of(ch, funding) is None:
        return ch, ()  # the two exclude each other, and this one is in no block
    if not funding.remote_pubkey:
        if not chain.is_signed_by_us(ch, event.tx, funding.outpoint):
            return _not_ours(ch, funding, keys) if event.height else (ch, ())
        funding = replace(funding, remote_pubkey=_remote_pubkey(ch, funding, event.tx))
        ch = fundings.updated(ch, funding)
    kind, number = chain.classify(fundings.on_funding(ch, funding), event.tx, keys)
    if event.height and kind in {"local", *chain.LOSSES} and chain.is_foreign_output(ch, event.tx):
        return chain.wrong_funding(ch)
    is_forgotten = kind == "unknown" and (ch.local_commit is None or chain.proves_data_loss(ch, kind, number))
    if is_forgotten and (found := _possible_fundings(ch, funding, event)):
        spent = None if fundings.spend_of(ch, funding) else ch.spent
        ch = replace(ch, spent=spent, splicing=replace(ch.splicing, inactive=ch.splicing.inactive + found))
        is_known = ch.phase is ChannelLifecycle.DATA_LOSS
        return (ch, (StoreChannel(),)) if is_known else outdated(ch)
    return chain.funding_spent(ch, event, kind, number)


def _possible_fundings(ch: Channel, spent: Funding, event: events.FundingSpent) -> tuple[Funding, ...]:
    """The outputs of an unknown spend that may be the channel's next funding.

    The peer may have changed its key, so only a later spend shows which of them it is.
    """
    tx = transaction.parse(event.tx)
    if any(each.sequence > transaction.REPLACEABLE_SEQUENCE for each in tx.inputs):
        return ()  # no interactive transaction has such an input
    txid = transaction.txid_of(event.tx)
    return tuple(
        replace(
            spent,
            info=FundingTxInfo(txid, index, first_height=event.height or ch.height, height=event.height),
            sat=output.sat,
            index=spent.index + 1,
            remote_pubkey=b"",
            local_commit=None,
            remote_commits=(),
            splice=None,
            unknown_tx=event.tx,
        )
        for index, output in enumerate(tx.outputs)
        if is_p2wsh(output.script)
    )


def recovered(ch: Channel, event: events.FundingRecovered) -> tuple[Channel, Effects]:
    """Watch another attempt of a dual-funded open. Unlike a splice, it cannot be found from the funding that we know."""
    info = FundingTxInfo(*event.outpoint, first_height=event.since_height)
    found = Funding(info=info, sat=event.amount_sat, remote_pubkey=event.remote_pubkey)
    ch = replace(ch, splicing=replace(ch.splicing, inactive=(*ch.splicing.inactive, found)))
    return (ch, (StoreChannel(),)) if ch.phase is ChannelLifecycle.DATA_LOSS else outdated(ch)


def _remote_pubkey(ch: Channel, funding: Funding, tx: bytes) -> bytes:
    """The peer's key in the two-of-two script that this spend reveals."""
    script = next(each for each in transaction.parse(tx).inputs if each.outpoint == funding.outpoint).witness[
        -1
    ]
    first, second = script[2:35], script[36:69]
    other = second if first == ch.local.funding_pubkey else first
    assert funding_script(first, second) == script, "our funding key signs for no other script"
    return other


def _not_ours(ch: Channel, funding: Funding, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Forget an output that was somebody else's. If it was the last, the unknown spend was a close."""
    inactive = tuple(each for each in ch.splicing.inactive if each.outpoint != funding.outpoint)
    ch = replace(ch, splicing=replace(ch.splicing, inactive=inactive))
    if any(each.info.txid == funding.info.txid for each in fundings.fundings(ch)):
        return ch, (StoreChannel(),)
    return chain.funding_spent(ch, events.FundingSpent(funding.unknown_tx, funding.info.height), "unknown", 0)


def block(ch: Channel, keys: ChannelKeys, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """At a new block: forget what no reorg can revive, act on deadlines, and broadcast the splices that are still wanted."""
    if ch.phase in _OVER:
        return ch, ()
    after = outcomes.at_height(_prune_fundings(ch), policy)
    stored = () if after is ch else (StoreChannel(),)
    after, effects = negotiation.expire(after)
    published = [PublishTx(tx, "splice") for tx in unconfirmed_txs(after)]
    if (
        after.phase in UPDATING
        and not after.is_broadcast_unsafe
        and (reason := outcomes.force_close_reason(after))
    ):
        after, more = force_close(after, keys, reason)
    else:
        after, more = negotiation.replace_disowned(after, policy)
    return after, (*stored, *effects, *published, *more)


def _prune_fundings(ch: Channel) -> Channel:
    splicing = ch.splicing
    if not splicing.inactive:
        return ch
    lineage = fundings.lineage(ch)
    buried = [each for each in lineage.values() if fundings.depth(ch, each) >= IRREVOCABLE_BLOCKS]
    if not buried or not buried[0].index:
        return ch
    newest = buried[0]
    inactive = tuple(
        each for each in splicing.inactive if each.index > newest.index or each.outpoint == newest.outpoint
    )
    if len(inactive) == len(splicing.inactive):
        return ch
    return fundings.updated(
        replace(ch, splicing=replace(splicing, inactive=inactive)), replace(newest, splice=None)
    )


def unconfirmed_txs(ch: Channel) -> list[bytes]:
    """The splices that should be in the mempool, each after its parent."""
    if ch.spent is not None and ch.spent.height:
        return []
    wanted = list(reversed(fundings.lineage(ch).values()))
    candidates = ch.splicing.candidates
    if not any(each.info.height for each in candidates):
        wanted += [each for each in candidates if each.splice and each.splice.can_be_published][-1:]
    return [
        each.splice.tx
        for each in wanted
        if each.splice and each.splice.can_be_published and not each.info.height
    ]
