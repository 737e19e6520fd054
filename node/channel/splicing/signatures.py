"""Signs a negotiated splice: the wallet's inputs, then the first commitments on it, then tx_signatures.

The wallet signs before our commitment_signed goes out. A peer that signs first may send updates right after its
tx_signatures, and by then the splice must be a candidate.
"""

from msgspec.structs import replace

from node.bitcoin.scripts import funding_script
from node.bitcoin.transaction import multisig_witness
from node.channel import commitments, events, fundings, views
from node.channel.effects import (
    Effects,
    PublishTx,
    SendMessage,
    SignContribution,
    SpliceSigned,
    StoreChannel,
)
from node.channel.failing import warn
from node.channel.interactive import signatures as exchange
from node.channel.interactive.model import Contribution, NegotiationFailed, SharedTransaction
from node.channel.model import Channel, Funding, SpliceAttempt, SpliceTx
from node.channel.signing import signed, verified
from node.channel.splicing import quiescence, requests
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault
from node.wire import bolt2


def begin(
    ch: Channel, attempt: SpliceAttempt, tx: SharedTransaction, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    assert attempt.funding is not None, "the contributions are agreed"
    info = replace(attempt.funding.info, txid=tx.txid, output_index=tx.funding_index)
    signing = exchange.Signing(tx)
    ch = _with_funding(ch, attempt, replace(attempt.funding, info=info, splice=SpliceTx(signing)))
    return (ch, (SignContribution(tx),)) if signing.needs_wallet else _commit(ch, keys)


def _with_funding(ch: Channel, attempt: SpliceAttempt, funding: Funding) -> Channel:
    return replace(ch, splicing=replace(ch.splicing, attempt=replace(attempt, funding=funding)))


def _pending(ch: Channel) -> tuple[SpliceAttempt, Funding, exchange.Signing]:
    attempt = ch.splicing.attempt
    assert attempt is not None, "a splice is being signed"
    assert attempt.funding is not None, "its contributions are agreed"
    assert attempt.signing is not None, "its transaction is complete"
    return attempt, attempt.funding, attempt.signing


def wallet_answered(ch: Channel, event: events.WalletEvent, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Handle the answer to SignContribution. One that comes after an abort is ignored."""
    attempt = ch.splicing.attempt
    if attempt is None or attempt.signing is None or not attempt.signing.needs_wallet:
        return ch, ()
    attempt, funding, signing = _pending(ch)
    if isinstance(event, events.ContributionFailed):
        return quiescence.abort(ch, event.reason, told="our wallet could not sign")
    if not isinstance(event, events.ContributionSigned) or event.txid != funding.info.txid:
        return ch, ()
    splice = SpliceTx(exchange.with_witnesses(signing, event.witnesses))
    return _commit(_with_funding(ch, attempt, replace(funding, splice=splice)), keys)


def _commit(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Sign the peer's commitment on the new funding, with the number and the feerate of its present one."""
    attempt, funding, _ = _pending(ch)
    assert ch.quiescence is not None, "a disconnection drops an attempt that has not come further"
    on, point = fundings.on_funding(ch, funding), ch.revocations.point
    present, balances = ch.funded.remote_commit, commitments.next_balances(on, local=False)
    # bolt2.splice.our_commitment
    commitment = commitments.build(on, views.NEXT, present.number, point, balances, local=False, keys=keys)
    commit = replace(
        present, txid=commitment.txid, local_msat=balances.local_msat, remote_msat=balances.remote_msat
    )
    ch = replace(ch, quiescence=replace(ch.quiescence, splice_txid=funding.info.txid))
    after, effects = send_if_due(_with_funding(ch, attempt, replace(funding, remote_commits=(commit,))), keys)
    return after, (StoreChannel(), SendMessage(signed(on, keys, commitment, point)), *effects)


def commitment_again(ch: Channel, funding: Funding, keys: ChannelKeys) -> Effects:
    """Our first commitment_signed for this funding, unless the peer has revoked that commitment since."""
    on, point = fundings.on_funding(ch, funding), ch.revocations.point
    if not on.funded.remote_commit.txid:
        return ()
    commitment = commitments.rebuilt(on, views.UNREVOKED, on.funded.remote_commit, point)
    return (SendMessage(signed(on, keys, commitment, point)),)


def receive_commitment(
    ch: Channel, message: bolt2.CommitmentSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Verify our first commitment on the new funding. Nothing is revoked for it."""
    attempt = ch.splicing.attempt
    if attempt is None or attempt.signing is None:
        raise NegotiationFailed("commitment_signed came before the transaction was complete")
    attempt, funding, signing = _pending(ch)
    if message.funding_txid not in {None, funding.info.txid}:
        raise NegotiationFailed("commitment_signed is for another funding transaction")
    try:  # bolt2.splice.commitment
        commit = verified(fundings.on_funding(ch, funding), message, keys, ch.funded.local_commit.number)
    except PeerFault as fault:
        raise NegotiationFailed(str(fault)) from None
    funding = replace(funding, local_commit=commit, splice=SpliceTx(exchange.with_commitment(signing)))
    after, effects = send_if_due(_with_funding(ch, attempt, funding), keys)
    return after, (StoreChannel(), *effects)


def send_if_due(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send tx_signatures if it is our turn. From then on the splice is a candidate, whatever the peer does."""
    attempt, funding, signing = _pending(ch)
    if not (attempt.is_committed and signing.may_send):  # bolt2.splice.our_order
        return ch, ()
    if attempt.awaits_double_spend:  # an LSP has refunded its order, and the peer could publish it
        stalled = replace(attempt, stalled_height=attempt.stalled_height or ch.height)
        after, _ = quiescence.prolonged(_with_funding(ch, stalled, funding))
        return after, (StoreChannel(),)
    signing, message = exchange.send(signing, _shared_signature(ch, funding, keys))
    funding = replace(
        funding, splice=SpliceTx(signing, is_withdrawn=attempt.is_withdrawn, label=attempt.label)
    )
    ch = requests.with_opening_reserves(ch)
    candidates = (*ch.splicing.candidates, funding)
    contribution = Contribution() if attempt.is_withdrawn else attempt.contribution
    splicing = replace(ch.splicing, attempt=None, candidates=candidates, contribution=contribution)
    ch = replace(ch, splicing=splicing)
    effects: Effects = (StoreChannel(), SendMessage(message), SpliceSigned(funding))
    if signing.remote is None:
        return ch, effects
    after, more = _complete(ch, funding, signing, keys)
    return after, effects + more


def attempt_double_spent(ch: Channel, txid: bytes, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Our signature can do no harm now. A withdrawn splice gets it, so that both sides have the same fundings."""
    attempt = ch.splicing.attempt
    if attempt is None or attempt.funding is None or attempt.funding.info.txid != txid:
        return ch, ()
    if attempt.is_double_spent:
        return ch, ()
    ch = _with_funding(ch, replace(attempt, is_double_spent=True), attempt.funding)
    is_signing = ch.quiescence is not None and ch.quiescence.splice_txid == txid
    after, effects = send_if_due(ch, keys) if is_signing else (ch, ())
    return after, (StoreChannel(), *effects)


def signatures_again(ch: Channel, funding: Funding, keys: ChannelKeys) -> Effects:
    """Our tx_signatures for a splice for which we have sent them before."""
    assert funding.splice is not None, "only a splice has a shared input"
    if fundings.parent(ch, funding) is None:  # the splice is long confirmed
        return ()
    return (SendMessage(exchange.send(funding.splice.signing, _shared_signature(ch, funding, keys))[1]),)


def _shared_input(ch: Channel, funding: Funding) -> tuple[bytes, bytes, bytes]:
    """The peer's key in the funding that a splice spends, that funding's script, and the sighash."""
    parent = fundings.parent(ch, funding)
    assert parent is not None, "a funding is kept while a splice of it is unconfirmed"
    assert funding.splice is not None, "only a splice has a shared input"
    script = funding_script(ch.local.funding_pubkey, parent.remote_pubkey)
    return parent.remote_pubkey, script, exchange.shared_sighash(funding.splice.shared, script)


def _shared_signature(ch: Channel, funding: Funding, keys: ChannelKeys) -> bytes:
    return secp.sign(keys.funding_secret, _shared_input(ch, funding)[2])  # bolt2.splice.our_signature


def receive_signatures(
    ch: Channel, message: bolt2.TxSignatures, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    known = next((each for each in fundings.fundings(ch) if each.info.txid == message.txid), None)
    if known is not None:
        return _receive_second(ch, known, message, keys)
    attempt = ch.splicing.attempt
    if attempt is None or attempt.signing is None:
        return warn(ch, "tx_signatures for an unknown transaction")
    attempt, funding, signing = _pending(ch)
    splice = SpliceTx(_check_tx_signatures(ch, funding, signing, message))
    return send_if_due(_with_funding(ch, attempt, replace(funding, splice=splice)), keys)


def _receive_second(
    ch: Channel, funding: Funding, message: bolt2.TxSignatures, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Handle tx_signatures after ours. It is too late for tx_abort."""
    splice = funding.splice
    if splice is None or splice.tx:  # repeated, or the chain was faster
        return _end_quiescence(ch, funding)
    try:
        signing = _check_tx_signatures(ch, funding, splice.signing, message)
    except NegotiationFailed as failure:
        return warn(ch, str(failure))
    after, effects = _complete(ch, funding, signing, keys)
    return after, (StoreChannel(), *effects)


def _check_tx_signatures(
    ch: Channel, funding: Funding, signing: exchange.Signing, message: bolt2.TxSignatures
) -> exchange.Signing:
    signing = exchange.receive(signing, message)
    remote_pubkey, _, digest = _shared_input(ch, funding)
    # bolt2.splice.signature
    if not secp.verify(remote_pubkey, digest, message.shared_input_signature or bytes(64)):
        raise NegotiationFailed("shared_input_signature is missing or invalid")
    return signing


def _complete(
    ch: Channel, funding: Funding, signing: exchange.Signing, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    assert signing.remote is not None, "both sides have signed"
    remote_pubkey, script, _ = _shared_input(ch, funding)
    both = {
        ch.local.funding_pubkey: _shared_signature(ch, funding, keys),
        remote_pubkey: signing.remote.shared_input_signature or b"",
    }
    tx = exchange.signed_tx(signing, multisig_witness(script, both))
    after, effects = _end_quiescence(with_signed_tx(ch, funding, tx), funding)
    return after, (PublishTx(tx, "splice"), *effects)


def with_signed_tx(ch: Channel, funding: Funding, tx: bytes) -> Channel:
    assert funding.splice is not None, "it is a splice"
    # the peer's witnesses are in `tx`, and need not be stored twice
    signing = funding.splice.signing
    remote = signing.remote and replace(signing.remote, witnesses=())
    splice = replace(funding.splice, tx=tx, signing=replace(signing, remote=remote), stalled_height=0)
    return fundings.with_splice(ch, funding, splice)


def _end_quiescence(ch: Channel, funding: Funding) -> tuple[Channel, Effects]:
    is_over = ch.quiescence is not None and ch.quiescence.splice_txid == funding.info.txid
    return quiescence.end(ch) if is_over else (ch, ())  # bolt2.splice.resume
