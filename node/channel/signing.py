"""BOLT 2, commitment_signed and revoke_and_ack: making updates irrevocable, one commitment at a time each way."""

from collections.abc import Sequence

from msgspec.structs import replace

from node.bitcoin.commitment import CommitmentTransaction
from node.channel import commitments, fundings, views
from node.channel.effects import Effects, SendMessage, StoreChannel, StoreRevocationLog
from node.channel.model import Channel, LocalCommit, RemoteCommit, Revocations
from node.channel.normal import require_updating
from node.channel.onchain import revoked
from node.channel.updates import CommitmentStep, advance
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, per_commitment_point, per_commitment_secret
from node.crypto.shachain import FIRST_INDEX
from node.errors import FatalPeerFault, PeerFault
from node.wire import bolt2
from node.wire.codec import Message

COMMITMENT_SIGNED_TYPE = 132

# Updates continue while a commitment of the peer is only in the mempool, so its kind can change.
AFTER_REVOCATION = {"remote_next": "remote", "remote": "revoked"}


def sign(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send commitment_signed, if updates are pending and the peer owes us no revoke_and_ack."""
    if not ch.wants_to_sign:  # bolt2.commitment_signed.our_changes
        return ch, ()
    commit, message = _sign_next(ch, keys)
    after, effects = advance(ch, CommitmentStep.WE_SIGN)
    after = replace(after, remote_next=commit, revoked_last=False)
    if not ch.splicing.candidates:
        return after, (StoreChannel(), SendMessage(message), *effects)
    messages, candidates = [message], []
    for candidate in ch.splicing.candidates:
        on = fundings.on_funding(ch, candidate)
        commit, message = _sign_next(on, keys)
        messages.append(message)
        candidates.append(replace(candidate, remote_commits=(on.funded.remote_commit, commit)))
    after = replace(after, splicing=replace(after.splicing, candidates=tuple(candidates)))
    return after, (StoreChannel(), *map(SendMessage, batch_of(messages)), *effects)


def _sign_next(ch: Channel, keys: ChannelKeys) -> tuple[RemoteCommit, bolt2.CommitmentSigned]:
    number, point = ch.funded.remote_commit.number + 1, ch.revocations.next_point
    balances = commitments.next_balances(ch, local=False)
    commitment = commitments.build(ch, views.NEXT, number, point, balances, local=False, keys=keys)
    commit = RemoteCommit(
        number, commitment.txid, balances.feerate_per_kw, balances.local_msat, balances.remote_msat
    )
    return commit, signed(ch, keys, commitment, point)


def batch_of(messages: Sequence[bolt2.CommitmentSigned]) -> list[Message]:
    """The messages that sign one commitment number: that of the current funding first, then the candidates'."""
    if len(messages) == 1:
        return [*messages]
    # bolt2.start_batch.our_size, bolt2.commitment_signed.our_batch
    return [bolt2.StartBatch(messages[0].channel_id, len(messages), COMMITMENT_SIGNED_TYPE), *messages]


def signed(
    ch: Channel, keys: ChannelKeys, commitment: CommitmentTransaction, point: bytes
) -> bolt2.CommitmentSigned:
    """The commitment_signed for this commitment of the peer."""
    assert ch.funding is not None, "commitments spend the funding output"
    signature, htlc_signatures = commitments.sign(ch, keys, commitment, point)
    return bolt2.CommitmentSigned(
        ch.channel_id,
        signature,
        htlc_signatures,
        funding_txid=ch.funding.txid,  # bolt2.commitment_signed.our_funding_txid
    )


def receive_commitment_signed(
    ch: Channel,
    message: bolt2.CommitmentSigned,
    keys: ChannelKeys,
    for_candidates: Sequence[bolt2.CommitmentSigned] = (),
) -> tuple[Channel, Effects]:
    """Verify our next commitment on every funding, and revoke the previous ones in the same step."""
    _require_committing(ch)
    number = ch.funded.local_commit.number + 1
    commit = verified(ch, message, keys, number)
    after, effects = advance(ch, CommitmentStep.THEY_SIGN)
    after = replace(after, local_commit=commit, revoked_last=True)
    if ch.splicing.candidates:
        candidates = tuple(
            replace(candidate, local_commit=verified(fundings.on_funding(ch, candidate), each, keys, number))
            for candidate, each in zip(ch.splicing.candidates, for_candidates, strict=True)
        )
        after = replace(after, splicing=replace(after.splicing, candidates=candidates))
    # bolt2.commitment_signed.answer, bolt2.revoke_and_ack.our_count
    return after, (StoreChannel(), SendMessage(revocation(after, keys)), *effects)


def verified(ch: Channel, message: bolt2.CommitmentSigned, keys: ChannelKeys, number: int) -> LocalCommit:
    """Our commitment with all updates received so far. Raises PeerFault unless the message signs it."""
    point = per_commitment_point(keys.commitment_seed, number)
    balances = commitments.next_balances(ch, local=True)
    commitment = commitments.build(ch, views.NEXT, number, point, balances, local=True, keys=keys)
    commitments.check_signatures(ch, commitment, point, message.signature, message.htlc_signatures)
    return LocalCommit(
        number,
        commitment.txid,
        balances.feerate_per_kw,
        balances.local_msat,
        balances.remote_msat,
        message.signature,
        b"".join(message.htlc_signatures),
    )


def _require_committing(ch: Channel) -> None:
    if not ch.skips_fee_update:  # else the peer may finish the update after all, during the negotiation
        require_updating(ch)


def revocation(ch: Channel, keys: ChannelKeys) -> bolt2.RevokeAndAck:
    """The revoke_and_ack of the commitment before our present one."""
    number = ch.funded.local_commit.number
    return bolt2.RevokeAndAck(
        ch.channel_id,
        per_commitment_secret(keys.commitment_seed, number - 1),  # bolt2.revoke_and_ack.our_secret
        per_commitment_point(keys.commitment_seed, number + 1),  # bolt2.revoke_and_ack.our_point
    )


def receive_revoke_and_ack(ch: Channel, message: bolt2.RevokeAndAck) -> tuple[Channel, Effects]:
    """Store the peer's revocation secret and penalty data, and advance the updates."""
    _require_committing(ch)
    old = ch.funded.remote_commit
    if ch.remote_next is None or old is None:
        raise PeerFault("revoke_and_ack where none is owed")
    secret = message.per_commitment_secret
    # bolt2.revoke_and_ack.secret
    if not secp.is_valid_secret(secret) or secp.public_key(secret) != ch.revocations.point:
        raise FatalPeerFault("per_commitment_secret does not belong to the revoked commitment")
    if not secp.is_valid_point(message.next_per_commitment_point):
        raise PeerFault("next_per_commitment_point is no point")
    after, effects = advance(ch, CommitmentStep.THEY_REVOKE)
    checksum, since = ch.revocations.log_checksum, ch.revocations.checksum_since
    if gone := revoked.leaving(ch):
        row = min(each.first for each in gone), old.number, revoked.encode(gone)
        checksum, effects = revoked.checksum(checksum, *row), (StoreRevocationLog(*row), *effects)
    after = replace(
        after,
        remote_commit=ch.remote_next,
        remote_next=None,
        revocations=Revocations(
            point=ch.revocations.next_point,
            next_point=message.next_per_commitment_point,
            shachain=ch.revocations.shachain.insert(FIRST_INDEX - old.number, secret),
            log_checksum=checksum,
            checksum_since=old.number if since is None else since,
            has_log_gap=ch.revocations.has_log_gap,
        ),
        spent=ch.spent and replace(ch.spent, kind=AFTER_REVOCATION.get(ch.spent.kind, ch.spent.kind)),
    )
    return after, (StoreChannel(), *effects)
