"""Builds, signs and verifies both sides' commitment transactions from a channel's state."""

from functools import lru_cache

from msgspec import Struct

from node.bitcoin.commitment import (
    MAX_KNOWN_POINTS,
    CommitmentKeys,
    CommitmentParams,
    CommitmentTransaction,
    HtlcOutput,
    build_commitment,
    commitment_points,
    is_trimmed,
    signed_commitment,
)
from node.channel import views
from node.channel.model import Channel, LocalCommit, RemoteCommit
from node.crypto import keys as secp
from node.crypto.derivation import (
    ChannelKeys,
    derive_public_key,
    derive_secret,
    per_commitment_point,
    per_commitment_secret,
)
from node.errors import PeerFault

# A cache of their own, so that they do not evict the peer's: a justice kit needs those again at the revocation.
_local_points = lru_cache(maxsize=MAX_KNOWN_POINTS)(commitment_points.__wrapped__)


class CommitmentBalances(Struct, frozen=True):
    """The feerate and the two balances of one commitment."""

    feerate_per_kw: int
    local_msat: int
    remote_msat: int


def side(ch: Channel, *, local: bool) -> CommitmentParams:
    """The fixed parameters of one side's commitments."""
    assert ch.funding is not None, "commitments spend the funding output"
    holder, other = (ch.local, ch.remote) if local else (ch.remote, ch.local)
    opener, accepter = (ch.local, ch.remote) if ch.is_opener else (ch.remote, ch.local)
    return CommitmentParams(
        form=ch.form,
        funding_txid=ch.funding.txid,
        funding_output_index=ch.funding.output_index,
        funding_sat=ch.funding_sat,
        holder_funding_point=holder.funding_pubkey,
        other_funding_point=other.funding_pubkey,
        holder_is_opener=ch.is_opener is local,
        opener_payment_basepoint=opener.payment_basepoint,
        accepter_payment_basepoint=accepter.payment_basepoint,
        other_payment_basepoint=other.payment_basepoint,
        to_self_delay=other.to_self_delay,
        dust_limit_sat=holder.dust_limit_sat,
    )


def next_balances(ch: Channel, *, local: bool) -> CommitmentBalances:
    view = ch.local_view if local else ch.remote_view
    return CommitmentBalances(views.next_feerate_per_kw(ch, local=local), view.local_msat, view.remote_msat)


def points(
    ch: Channel, point: bytes, *, local: bool, has_htlcs: bool = True, secret: bytes = b""
) -> CommitmentKeys:
    """The keys of one side's commitment with this per-commitment point. `secret` is `_revocation_share`."""
    holder, other = (ch.local, ch.remote) if local else (ch.remote, ch.local)
    return (_local_points if local else commitment_points)(
        point,
        holder.htlc_basepoint,
        other.htlc_basepoint,
        holder.delayed_payment_basepoint,
        other.revocation_basepoint,
        has_htlcs=has_htlcs,
        revocation_base_secret=b"" if local else secret,
        per_commitment_secret=secret if local else b"",
    )


def _revocation_share(keys: ChannelKeys, number: int, *, local: bool) -> bytes:
    """Of the two secrets behind a commitment's revocation key, the one that is ours."""
    return per_commitment_secret(keys.commitment_seed, number) if local else keys.revocation_base_secret


def build(
    ch: Channel,
    states: tuple[range, range],
    number: int,
    point: bytes,
    balances: CommitmentBalances,
    *,
    local: bool,
    keys: ChannelKeys | None = None,
) -> CommitmentTransaction:
    """One side's commitment with the HTLCs in these states. It is the same without `keys`, but takes longer."""
    offered, received = views.select(ch, states, local=local)
    htlcs = [HtlcOutput(local, h.amount_msat, h.payment_hash, h.cltv_expiry) for h in offered]
    htlcs += [HtlcOutput(not local, h.amount_msat, h.payment_hash, h.cltv_expiry) for h in received]
    ours, theirs = balances.local_msat, balances.remote_msat
    params = side(ch, local=local)
    has_outputs = any(
        not is_trimmed(params.dust_limit_sat, params.form, balances.feerate_per_kw, h.offered, h.amount_msat)
        for h in htlcs
    )
    secret = _revocation_share(keys, number, local=local) if keys else b""
    return build_commitment(
        params,
        points(ch, point, local=local, has_htlcs=has_outputs, secret=secret),
        number,
        balances.feerate_per_kw,
        ours if local else theirs,
        theirs if local else ours,
        htlcs,
    )


def sign(
    ch: Channel, keys: ChannelKeys, commitment: CommitmentTransaction, point: bytes
) -> tuple[bytes, tuple[bytes, ...]]:
    """Our signatures for the peer's commitment and its HTLC transactions."""
    htlc_secret = derive_secret(keys.htlc_base_secret, point) if commitment.htlcs else b""
    return (
        secp.sign(keys.funding_secret, commitment.sighash),
        # bolt2.commitment_signed.our_htlcs
        secp.sign_all(htlc_secret, [htlc.sighash for htlc in commitment.htlcs]),
    )


def check_signatures(
    ch: Channel,
    commitment: CommitmentTransaction,
    point: bytes,
    signature: bytes,
    htlc_signatures: tuple[bytes, ...],
) -> None:
    """PeerFault unless the peer's signatures make our commitment and all its HTLC transactions valid."""
    if len(htlc_signatures) != len(commitment.htlcs):  # bolt2.commitment_signed.count
        raise PeerFault(f"{len(htlc_signatures)} htlc signatures for {len(commitment.htlcs)} HTLC outputs")
    # bolt2.commitment_signed.signature
    if not secp.verify(ch.remote.funding_pubkey, commitment.sighash, signature):
        raise PeerFault("invalid signature of our commitment")
    if not htlc_signatures:
        return
    htlc_point = derive_public_key(ch.remote.htlc_basepoint, point)
    digests = [htlc.sighash for htlc in commitment.htlcs]
    # bolt2.commitment_signed.htlc_signature
    if not secp.verify_all(htlc_point, zip(digests, htlc_signatures, strict=True)):
        raise PeerFault("invalid htlc signature")


def published(ch: Channel, keys: ChannelKeys) -> bytes:
    """Our own commitment transaction, signed by both."""
    commit = ch.local_commit  # bolt5.revoked.own, bolt2.revoke_and_ack.our_old
    assert commit is not None, "there is something to publish once funding is signed"
    commitment = local_commitment(ch, keys, commit)
    # bolt2.revoke_and_ack.our_late_signature
    holder_signature = secp.sign(keys.funding_secret, commitment.sighash)
    return signed_commitment(commitment, side(ch, local=True), holder_signature, commit.signature)


def local_commitment(ch: Channel, keys: ChannelKeys, commit: LocalCommit) -> CommitmentTransaction:
    point = per_commitment_point(keys.commitment_seed, commit.number)
    return build(ch, views.SIGNED, commit.number, point, _balances(commit), local=True, keys=keys)


def remote_next_commitment(ch: Channel, commit: RemoteCommit) -> CommitmentTransaction:
    """Rebuild the peer's commitment that we signed and it has not acknowledged."""
    return rebuilt(ch, views.SIGNED, commit, ch.revocations.next_point)


def rebuilt(
    ch: Channel, states: tuple[range, range], commit: RemoteCommit, point: bytes
) -> CommitmentTransaction:
    """Rebuild a commitment of the peer as we signed it."""
    return build(ch, states, commit.number, point, _balances(commit), local=False)


def _balances(commit: LocalCommit | RemoteCommit) -> CommitmentBalances:
    return CommitmentBalances(commit.feerate_per_kw, commit.local_msat, commit.remote_msat)
