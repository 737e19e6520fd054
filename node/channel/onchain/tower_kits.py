"""Signs a watchtower's justice kit for a commitment that the peer has just revoked.

A kit spends only the peer's balance. Ours is safe where it is, and a node that recovers from a backup sweeps it
at once, which would invalidate a justice transaction that spends both. That script is the same in every
commitment format, so one kind of session serves all channels.
"""

from msgspec import Struct

from node.bitcoin import justice, scripts
from node.bitcoin.justice import BlobType, JusticeInput, JusticeKit
from node.bitcoin.transaction import read_transaction
from node.channel import commitments, fundings, views
from node.channel.model import Channel, RemoteCommit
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
    commitment = commitments.rebuilt(ch, views.UNREVOKED, commit, ch.revocations.point, keys)
    assert commitment.txid == commit.txid, "it is the commitment that we signed"
    if not commitment.holder_sat:
        return None
    points, delay = commitment.points, ch.local.to_self_delay
    script = scripts.to_local(points.revocation, delay, points.holder_delayed)
    paid = [each.script for each in read_transaction(commitment.tx, 0)[0].outputs]
    spent = JusticeInput(paid.index(scripts.p2wsh(script)), commitment.holder_sat, script)
    if (output := justice.swept((spent,), sweep_script, BLOB_TYPE, feerate_per_kw)) is None:
        return None
    signature = secp.sign(revocation_secret, justice.sighash(commit.txid, (spent,), spent, output))
    return JusticeKit(sweep_script, points.revocation, points.holder_delayed, delay, signature)
