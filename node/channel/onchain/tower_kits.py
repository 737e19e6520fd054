"""Signs a watchtower's justice kit for a commitment that the peer has just revoked.

A kit spends only the peer's balance. Ours is safe where it is, and a node that recovers from a backup sweeps it
at once, which would invalidate a justice transaction that spends both. That script is the same in every
commitment format, so one kind of session serves all channels.
"""

from msgspec import Struct

from node.bitcoin import justice, scripts
from node.bitcoin.commitment import holder_output, is_trimmed
from node.bitcoin.justice import BlobType, JusticeInput, JusticeKit
from node.bitcoin.transaction import parse
from node.channel import commitments, fundings, views
from node.channel.model import SAT, Channel, RemoteCommit
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, revocation_secret_of
from node.crypto.shachain import FIRST_INDEX

BLOB_TYPE = BlobType.ANCHOR


class RevokedState(Struct, frozen=True):
    txid: bytes
    kit: JusticeKit | None  # None: the peer's balance does not cover the fee


def revoked_states(
    before: Channel, after: Channel, keys: ChannelKeys, sweep_script: bytes, feerate_per_kw: int
) -> list[RevokedState]:
    """The commitments that the revoke_and_ack between these two values of a channel has revoked.

    There is one for each funding that has a commitment of this number. The funding before a locked splice counts
    too, since a reorg may revive it.
    """
    assert before.remote_commit is not None, "the peer has revoked it"
    secret = after.revocations.shachain.lookup(FIRST_INDEX - before.remote_commit.number)
    assert secret is not None, "the peer has revealed it"
    basepoint, point = before.local.revocation_basepoint, before.revocations.point
    key = revocation_secret_of(keys.revocation_base_secret, basepoint, secret, point)
    others = before.splicing.candidates + before.splicing.inactive
    return [
        RevokedState(commit.txid, _kit(ch, commit, keys, key, sweep_script, feerate_per_kw))
        for ch in (before, *[fundings.on_funding(before, each) for each in others])
        if (commit := ch.remote_commit) is not None and commit.txid
    ]


def _kit(
    ch: Channel,
    commit: RemoteCommit,
    keys: ChannelKeys,
    revocation_secret: bytes,
    sweep_script: bytes,
    feerate_per_kw: int,
) -> JusticeKit | None:
    """Rebuilding the commitment would take as long as the signature, so it is done only where amounts are equal."""
    side, rate_per_kw, point = commitments.side(ch, local=False), commit.feerate_per_kw, ch.revocations.point
    ours, theirs = views.select(ch, views.UNREVOKED, local=False)
    htlcs_sat = [
        htlc.amount_msat // SAT
        for htlcs, offered in ((ours, False), (theirs, True))
        for htlc in htlcs
        if not is_trimmed(side.dust_limit_sat, side.form, rate_per_kw, offered, htlc.amount_msat)
    ]
    index, sat = holder_output(side, rate_per_kw, commit.remote_msat, commit.local_msat, htlcs_sat)
    if not sat:
        return None
    # with the arguments of `commitments.build`, whose result is still cached
    points = commitments.points(
        ch, point, local=False, has_htlcs=bool(htlcs_sat), secret=keys.revocation_base_secret
    )
    script = scripts.to_local(points.revocation, side.to_self_delay, points.holder_delayed)
    if index is None:
        outputs = parse(commitments.rebuilt(ch, views.UNREVOKED, commit, point).tx).outputs
        index = [each.script for each in outputs].index(scripts.p2wsh(script))
    spent = JusticeInput(index, sat, script)
    if (output := justice.swept((spent,), sweep_script, BLOB_TYPE, feerate_per_kw)) is None:
        return None
    signature = secp.sign(revocation_secret, justice.sighash(commit.txid, (spent,), spent, output))
    return JusticeKit(sweep_script, points.revocation, points.holder_delayed, side.to_self_delay, signature)
