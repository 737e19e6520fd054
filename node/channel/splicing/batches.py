"""Collects the commitment_signed messages that follow start_batch, one for each funding (BOLT 2)."""

from collections.abc import Sequence

from msgspec.structs import replace

from node.channel import fundings
from node.channel.effects import Effects
from node.channel.failing import ignore, warn
from node.channel.model import Channel, SignatureBatch
from node.channel.signing import COMMITMENT_SIGNED_TYPE, receive_commitment_signed
from node.channel.splicing import locking, outcomes
from node.channel.splicing.requests import MAX_SIGNATURE_BATCH
from node.crypto.derivation import ChannelKeys
from node.errors import FatalPeerFault
from node.wire import bolt2


def receive_start(ch: Channel, message: bolt2.StartBatch) -> tuple[Channel, Effects]:
    if message.batch_size > MAX_SIGNATURE_BATCH:  # bolt2.start_batch.large
        return warn(ch, f"batch_size is {message.batch_size}, above {MAX_SIGNATURE_BATCH}")
    if message.batch_size <= 1:  # bolt2.start_batch.small
        return ignore(ch, f"start_batch with a batch_size of {message.batch_size}")
    if message.message_type != COMMITMENT_SIGNED_TYPE:  # bolt2.start_batch.type
        return ch, ()
    return replace(ch, splicing=replace(ch.splicing, batch=SignatureBatch(message.batch_size))), ()


def receive_commitment(
    ch: Channel, message: bolt2.CommitmentSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    batch = ch.splicing.batch
    if batch is None:
        return _receive_single(ch, message, keys)
    messages = (*batch.messages, message)  # bolt2.start_batch.group
    rest = replace(batch, messages=messages) if len(messages) < batch.size else None
    ch = replace(ch, splicing=replace(ch.splicing, batch=rest))
    return (ch, ()) if rest else _receive_all(ch, messages, keys)


def _receive_single(
    ch: Channel, message: bolt2.CommitmentSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    if message.funding_txid == ch.splicing.lock_sent:
        # it locked between the two channel_reestablish messages, and left out its splice_locked
        ch, _ = locking.receive_locked(ch, ch.splicing.lock_sent)
    if not ch.splicing.candidates:
        return receive_commitment_signed(ch, message, keys)
    return _receive_all(
        ch, [replace(message, funding_txid=message.funding_txid or ch.funded.funding.txid)], keys
    )


def _receive_all(
    ch: Channel, messages: Sequence[bolt2.CommitmentSigned], keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Revoke once, and only with a signature for every funding. Those for a former one are ignored."""
    by_txid = {message.funding_txid: message for message in messages}
    if None in by_txid:  # bolt2.commitment_signed.batch_txid
        raise FatalPeerFault("a commitment_signed of a batch has no funding_txid")
    unsigned = [each for each in ch.splicing.candidates if each.info.txid not in by_txid]
    ch = outcomes.dropped(ch, [each for each in unsigned if each.splice and each.splice.is_double_spent])
    active = (fundings.current(ch), *ch.splicing.candidates)
    missing = [each for each in active if each.info.txid not in by_txid]
    if forgotten := [each for each in missing if each in unsigned and each.splice and not each.splice.tx]:
        return outcomes.left_out(ch, forgotten, keys)
    if missing:  # bolt2.commitment_signed.batch_missing
        raise FatalPeerFault(f"commitment_signed is missing for funding {missing[0].info.txid[::-1].hex()}")
    first, *others = (by_txid[each.info.txid] for each in active)  # bolt2.commitment_signed.batch_obsolete
    return receive_commitment_signed(outcomes.acknowledged(ch), first, keys, others)
