"""option_simple_close (BOLT 2): each side pays for its own closing transaction, and may RBF it."""

from msgspec.structs import replace

from node.bitcoin.closing import (
    ClosingTransaction,
    ClosingVariant,
    accepted_variant,
    offered_variants,
    signed_closing,
    simple_closing_transaction,
)
from node.bitcoin.fees import script_dust_sat
from node.bitcoin.scripts import is_standard_shutdown_script
from node.channel import commitments
from node.channel.closing.legacy import agreed, capped_sat, paid_weight, payouts
from node.channel.effects import Effects, PublishTx, SendMessage, StoreChannel
from node.channel.failing import ignore, warn
from node.channel.model import Channel
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault
from node.wire.bolt2 import ClosingComplete, ClosingSig

MAX_LOCKTIME_AHEAD = 6  # blocks that the peer may be ahead of us; a later locktime is refused
MAX_CLOSES = 64  # versions of the close that a peer can have signed; each is stored and watched


def begin_simple(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send closing_complete, if our balance can pay the fee."""
    assert ch.closing is not None, "there is a close to offer"
    closer, closee = payouts(ch)
    weight = paid_weight(ch, script_dust_sat(closee.script))
    # the greater side's output can't be left out, and would not be relayed as dust
    # bolt2.closing_complete.our_relay
    kept_sat = 0 if closer.balance_msat < closee.balance_msat else script_dust_sat(closer.script)
    # bolt2.closing_complete.our_fee
    fee_sat = min(ch.closing.feerates.preferred_per_kw * weight // 1000, closer.balance_sat - kept_sat)
    if fee_sat < ch.closing.feerates.min_per_kw * weight // 1000:
        return ch, (StoreChannel(),)  # it would not be relayed; the peer's close pays for both
    fee_sat = capped_sat(ch, fee_sat, script_dust_sat(closee.script))
    signatures = {
        variant.value: secp.sign(  # bolt2.closing_complete.our_signatures
            keys.funding_secret, _close(ch, variant, fee_sat, ch.height, ours=True).sighash
        )
        for variant in offered_variants(closer, closee, fee_sat)
    }
    # bolt2.closing_complete.our_scripts, bolt2.closing_complete.our_locktime
    offer = ClosingComplete(ch.channel_id, closer.script, closee.script, fee_sat, ch.height, **signatures)
    return replace(ch, closing=replace(ch.closing, offer=offer)), (StoreChannel(), SendMessage(offer))


def _close(
    ch: Channel, variant: ClosingVariant, fee_sat: int, locktime: int, *, ours: bool
) -> ClosingTransaction:
    """A close that we or the peer pay for."""
    local, remote = payouts(ch)
    closer, closee = (local, remote) if ours else (remote, local)
    side = commitments.side(ch, local=True)
    return simple_closing_transaction(side, variant, closer, closee, fee_sat=fee_sat, locktime=locktime)


def _signatures(message: ClosingComplete | ClosingSig) -> dict[ClosingVariant, bytes]:
    found = {
        ClosingVariant.CLOSER_OUTPUT_ONLY: message.closer_output_only,
        ClosingVariant.CLOSEE_OUTPUT_ONLY: message.closee_output_only,
        ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS: message.closer_and_closee_outputs,
    }
    return {variant: signature for variant, signature in found.items() if signature is not None}


def receive_closing_complete(
    ch: Channel, message: ClosingComplete, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Sign and broadcast the closing transaction that the peer pays for."""
    closing, features = ch.closing, ch.features
    assert closing is not None, "the negotiation has begun"
    if message.closee_scriptpubkey != closing.local_script:  # bolt2.closing_complete.our_old_script
        return warn(ch, "closing_complete pays to a script of ours that is out of date")
    if len(closing.txs) >= MAX_CLOSES:
        return ignore(ch, f"{MAX_CLOSES} closing transactions are signed, which is the limit; use CPFP")
    if message.locktime > ch.height + MAX_LOCKTIME_AHEAD:
        return warn(ch, f"closing_complete can't be mined before {message.locktime}")
    script = message.closer_scriptpubkey
    # bolt2.closing_complete.script
    if not is_standard_shutdown_script(script, features.shutdown_anysegwit, features.simple_close):
        return warn(ch, "closer_scriptpubkey has no standard form")
    if ch.remote.upfront_shutdown_script not in (b"", script):
        return warn(ch, "closer_scriptpubkey is not the one promised")
    ch = replace(ch, closing=replace(closing, remote_script=script))  # bolt2.closing_complete.new_script
    signatures = _signatures(message)
    variant = accepted_variant(payouts(ch)[0], signatures)
    close = _close(ch, variant, message.fee_satoshis, message.locktime, ours=False)
    # bolt2.closing_complete.signature
    if not secp.verify(ch.remote.funding_pubkey, close.sighash, signatures[variant]):
        raise PeerFault("invalid signature in closing_complete")
    signature = secp.sign(keys.funding_secret, close.sighash)
    answer = ClosingSig(
        ch.channel_id,
        message.closer_scriptpubkey,
        message.closee_scriptpubkey,
        message.fee_satoshis,
        message.locktime,
        **{variant.value: signature},
    )
    tx = signed_closing(close, commitments.side(ch, local=True), signature, signatures[variant])
    # bolt2.closing_complete.answer
    return agreed(ch, tx), (
        StoreChannel(),
        SendMessage(answer),
        PublishTx(tx, "mutual close"),
    )


def receive_closing_sig(ch: Channel, message: ClosingSig, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """The peer signed the close that we pay for."""
    if ch.closing is None:
        raise PeerFault("unexpected closing_sig")
    if ch.closing.offer is None:
        return ignore(ch, "closing_sig without a closing_complete on this connection")
    offer = ch.closing.offer
    named = (message.closer_scriptpubkey, message.closee_scriptpubkey, message.fee_satoshis, message.locktime)
    # bolt2.closing_sig.other
    if named != (offer.closer_scriptpubkey, offer.closee_scriptpubkey, offer.fee_satoshis, offer.locktime):
        return warn(ch, "closing_sig is not for our closing_complete")
    signatures = _signatures(message)
    # bolt2.closing_sig.variant
    if len(signatures) != 1 or not signatures.keys() <= _signatures(offer).keys():
        raise PeerFault("closing_sig must carry one of the signatures that closing_complete did")
    ((variant, signature),) = signatures.items()
    # the peer may have changed its script since, in its own closing_complete
    offered = replace(ch, closing=replace(ch.closing, remote_script=offer.closee_scriptpubkey))
    close = _close(offered, variant, offer.fee_satoshis, offer.locktime, ours=True)
    if not secp.verify(ch.remote.funding_pubkey, close.sighash, signature):  # bolt2.closing_sig.signature
        raise PeerFault("invalid signature in closing_sig")
    own = secp.sign(keys.funding_secret, close.sighash)
    tx = signed_closing(close, commitments.side(ch, local=True), own, signature)
    after = agreed(replace(ch, closing=replace(ch.closing, offer=None)), tx)
    return after, (
        StoreChannel(),
        PublishTx(tx, "mutual close"),
    )  # bolt2.closing_sig.publish
