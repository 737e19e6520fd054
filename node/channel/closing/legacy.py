"""Legacy closing fee negotiation with closing_signed (BOLT 2). The opener pays the fee."""

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin import transaction
from node.bitcoin.closing import (
    ClosingPayout,
    ClosingTransaction,
    closing_transaction,
    closing_weight,
    signed_closing,
)
from node.bitcoin.fees import script_dust_sat
from node.channel import commitments
from node.channel.closing.model import MutualCloseState
from node.channel.effects import Effects, PublishTx, SendMessage, StoreChannel
from node.channel.feerates import CLOSE_FEE_FACTOR
from node.channel.model import Channel, ChannelLifecycle
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys
from node.errors import FatalPeerFault, PeerFault
from node.wire import bolt1, bolt2

SIGNATURE_SLACK_WEIGHT = 6  # two signatures of 70 bytes, where `closing_weight` counts 73


class ClosingFeeRange(Struct, frozen=True):
    """The closing fees that one side accepts."""

    low_sat: int
    high_sat: int

    def __contains__(self, fee_sat: int) -> bool:
        return self.low_sat <= fee_sat <= self.high_sat

    def clamp(self, fee_sat: int) -> int:
        return min(max(fee_sat, self.low_sat), self.high_sat)

    def overlap(self, other: "ClosingFeeRange") -> "ClosingFeeRange | None":
        low_sat, high_sat = max(self.low_sat, other.low_sat), min(self.high_sat, other.high_sat)
        return ClosingFeeRange(low_sat, high_sat) if low_sat <= high_sat else None


def begin_legacy(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """The opener makes the first offer."""
    if not ch.is_opener:
        return ch, (StoreChannel(),)
    limits = _own_range(ch)
    return _offer(ch, keys, limits.clamp(_preferred_sat(ch)), limits)


def receive_closing_signed(
    ch: Channel, message: bolt2.ClosingSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    closing = ch.closing
    assert closing is not None, "the negotiation has begun"
    close = _their_close(ch, message)
    fee_sat = message.fee_satoshis
    if fee_sat == closing.sent_fee_sat:  # bolt2.closing_signed.agreed
        return _finish(ch, keys, close, message.signature)
    wanted = _answer_sat(ch, closing, message)
    if wanted is None:
        # bolt2.closing_signed.no_overlap
        return ch, (SendMessage(bolt1.Warning(ch.channel_id, b"our ranges of closing fees do not overlap")),)
    ch = replace(ch, closing=replace(closing, received_fee_sat=fee_sat))
    after, effects = _offer(ch, keys, wanted, _answer_range(ch, message))
    if wanted != fee_sat:
        return after, effects
    done, more = _finish(after, keys, close, message.signature)
    return done, (*effects, *more[1:])  # stored once


def _answer_sat(ch: Channel, closing: MutualCloseState, message: bolt2.ClosingSigned) -> int | None:
    """Our answering fee; None if the ranges do not overlap. Raises PeerFault for an invalid fee."""
    fee_sat, ours = message.fee_satoshis, _answer_range(ch, message)
    # bolt2.closing_signed.in_range
    if closing.sent_range_sat is not None and fee_sat in ClosingFeeRange(*closing.sent_range_sat):
        return fee_sat
    if message.fee_range is not None:
        theirs = ClosingFeeRange(message.fee_range.min_fee_satoshis, message.fee_range.max_fee_satoshis)
        overlap = ours.overlap(theirs)
        if overlap is None:
            return None
        if ch.is_opener and fee_sat not in overlap:  # bolt2.closing_signed.out_of_overlap
            raise FatalPeerFault("the closing fee is outside of both ranges")
        if ch.is_opener:
            return fee_sat
        if closing.sent_fee_sat is not None:  # bolt2.closing_signed.other_fee
            raise FatalPeerFault("the opener has to take our closing fee within its range")
        return overlap.clamp(_preferred_sat(ch))  # bolt2.closing_signed.our_choice
    return _counteroffer_sat(closing, fee_sat, ours)


def _counteroffer_sat(closing: MutualCloseState, fee_sat: int, ours: ClosingFeeRange) -> int | None:
    """Without fee_range: move halfway towards the peer's offer, within our own range."""
    sent_sat, received_sat = closing.sent_fee_sat, closing.received_fee_sat
    if fee_sat in ours:
        return fee_sat
    if sent_sat is None:
        return ours.clamp(fee_sat)
    if fee_sat == received_sat:
        return None  # neither side moves any more
    # bolt2.closing_signed.between
    if received_sat is not None and not min(sent_sat, received_sat) < fee_sat < max(sent_sat, received_sat):
        raise PeerFault("the closing fee is not between the last two")
    # at the end of our range we repeat our offer: peers converge on it in their own steps
    return ours.clamp((fee_sat + sent_sat) // 2)  # bolt2.closing_signed.our_step


def _answer_range(ch: Channel, message: bolt2.ClosingSigned) -> ClosingFeeRange:
    ours = _own_range(ch)
    if ch.is_opener:
        return ours
    # BOLT 2: the side that does not pay sets no maximum
    theirs_sat = message.fee_satoshis if message.fee_range is None else message.fee_range.max_fee_satoshis
    return replace(ours, high_sat=max(ours.high_sat, theirs_sat))  # bolt2.closing_signed.our_free_range


def _own_range(ch: Channel) -> ClosingFeeRange:
    assert ch.closing is not None, "there is a close to negotiate"
    weight, feerates = _weight(ch), ch.closing.feerates
    # closes that release 0.1.0 began may go up to 100,000 sat/kw
    high_per_kw = min(feerates.max_per_kw, CLOSE_FEE_FACTOR * feerates.preferred_per_kw)
    high_sat = min(high_per_kw * weight // 1000, _payable_sat(ch))
    if ch.is_opener:
        high_sat = capped_sat(ch, high_sat, ch.local.dust_limit_sat)
    return ClosingFeeRange(min(feerates.min_per_kw * weight // 1000, high_sat), high_sat)


def capped_sat(ch: Channel, fee_sat: int, dust_sat: int) -> int:
    """Limit a fee that we pay to the operator's feerate cap."""
    assert ch.closing is not None, "there is a close to negotiate"
    if (limit_per_kw := ch.closing.feerates.limit_per_kw) is None:
        return fee_sat
    weight = paid_weight(ch, dust_sat)
    relay_sat = MIN_FEERATE_PER_KW * weight // 1000  # 1 sat/vB, as peers compute it
    return min(fee_sat, max(relay_sat, limit_per_kw * (weight - SIGNATURE_SLACK_WEIGHT) // 1000))


def paid_weight(ch: Channel, dust_sat: int) -> int:
    """The weight of a close that we pay for. The peer's output is left out if it is below `dust_sat`."""
    ours, theirs = payouts(ch)
    return closing_weight((ours.script, theirs.script) if theirs.balance_sat >= dust_sat else (ours.script,))


def _payable_sat(ch: Channel) -> int:
    """The most that the opener can pay: its whole balance, unless that would leave no output."""
    dust_sat = max(ch.local.dust_limit_sat, ch.remote.dust_limit_sat)
    ours_sat, theirs_sat = (payout.balance_sat for payout in payouts(ch))
    opener_sat, accepter_sat = (ours_sat, theirs_sat) if ch.is_opener else (theirs_sat, ours_sat)
    return opener_sat if accepter_sat >= dust_sat else max(0, opener_sat - dust_sat)


def _preferred_sat(ch: Channel) -> int:
    assert ch.closing is not None, "there is a close to negotiate"
    weight = paid_weight(ch, ch.local.dust_limit_sat)
    return ch.closing.feerates.preferred_per_kw * weight // 1000  # bolt2.closing_signed.our_fee


def _weight(ch: Channel) -> int:
    """With both outputs, as peers may count it for their range of fees."""
    assert ch.closing is not None, "there is a close to negotiate"
    return closing_weight((ch.closing.local_script, ch.closing.remote_script))


def payouts(ch: Channel) -> tuple[ClosingPayout, ClosingPayout]:
    """Our payout and the peer's."""
    assert ch.closing is not None, "there is a close to negotiate"
    view = ch.local_view
    return (
        ClosingPayout(ch.closing.local_script, view.local_msat),
        ClosingPayout(ch.closing.remote_script, view.remote_msat),
    )


def _offer(ch: Channel, keys: ChannelKeys, fee_sat: int, limits: ClosingFeeRange) -> tuple[Channel, Effects]:
    assert ch.closing is not None, "there is a close to negotiate"
    close = closing_transaction(commitments.side(ch, local=True), *payouts(ch), fee_sat)
    message = bolt2.ClosingSigned(
        ch.channel_id,
        fee_sat,
        secp.sign(keys.funding_secret, close.sighash),  # bolt2.closing_signed.our_signature
        fee_range=bolt2.FeeRange(limits.low_sat, limits.high_sat),  # bolt2.closing_signed.our_range
    )
    closing = replace(ch.closing, sent_fee_sat=fee_sat, sent_range_sat=(limits.low_sat, limits.high_sat))
    return replace(ch, closing=closing), (StoreChannel(), SendMessage(message))


def _their_close(ch: Channel, message: bolt2.ClosingSigned) -> ClosingTransaction:
    """The closing transaction that the peer signed. Raises PeerFault if its signature fits none."""
    ours, theirs = payouts(ch)
    side = commitments.side(ch, local=False)
    for holder_output in (True, False):
        # BOLT 3: a side may leave out its own output
        close = closing_transaction(side, theirs, ours, message.fee_satoshis, holder_output=holder_output)
        if secp.verify(ch.remote.funding_pubkey, close.sighash, message.signature):
            outputs = transaction.parse(close.tx).outputs
            # bolt2.closing_signed.dust
            if any(output.sat < script_dust_sat(output.script) for output in outputs):
                raise FatalPeerFault("an output of the closing transaction is dust")
            return close
    raise PeerFault("invalid signature of the closing transaction")  # bolt2.closing_signed.signature


def _finish(
    ch: Channel, keys: ChannelKeys, close: ClosingTransaction, signature: bytes
) -> tuple[Channel, Effects]:
    side = commitments.side(ch, local=True)
    tx = signed_closing(close, side, secp.sign(keys.funding_secret, close.sighash), signature)
    return agreed(ch, tx), (StoreChannel(), PublishTx(tx, "mutual close"))


def agreed(ch: Channel, tx: bytes) -> Channel:
    """The channel once both have signed a close."""
    assert ch.closing is not None, "there is a close to agree on"
    others = tuple(other for other in ch.closing.txs if other != tx)
    closing = replace(ch.closing, txs=(*others, tx), agreed_height=ch.closing.agreed_height or ch.height)
    return replace(ch, phase=ChannelLifecycle.CLOSING, closing=closing)
