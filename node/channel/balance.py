"""Our balance in a channel, while it is open and while a force close is being swept."""

from msgspec.structs import replace

from node.channel import views
from node.channel.commitments import local_commitment
from node.channel.model import ENDED, Channel, ChannelLifecycle, FulfillResolution, FundingSpend
from node.channel.onchain.claims import ClaimableOutput, claims, outputs
from node.crypto.derivation import ChannelKeys


def owned_msat(ch: Channel) -> int:
    """Our side before closing fees. An HTLC belongs to its sender until its preimage is known."""
    offered, received = views.select(ch, views.NEXT, local=True)
    unpaid = (htlc for htlc in offered if not isinstance(htlc.resolution, FulfillResolution))
    earned = (htlc for htlc in received if isinstance(htlc.resolution, FulfillResolution))
    return ch.local_msat + sum(htlc.amount_msat for htlc in (*unpaid, *earned))


def is_close_confirmed(ch: Channel) -> bool:
    return ch.spent is not None and ch.spent.height > 0


def is_ours(ch: Channel, claim: ClaimableOutput) -> bool:
    """Whether the output counts as ours. An offered HTLC whose preimage we know is paid, and the peer's."""
    return claim.htlc_id is None or not isinstance(ch.offered[claim.htlc_id].resolution, FulfillResolution)


def expected_claims(ch: Channel, keys: ChannelKeys) -> tuple[ClaimableOutput, ...]:
    """The outputs to sweep if the next block confirms a pending force close."""
    if is_close_confirmed(ch):
        return ()
    if ch.spent is not None:
        spent = replace(ch.spent, height=ch.height + 1)
    elif ch.phase is ChannelLifecycle.FORCE_CLOSED and ch.local_commit is not None and not ch.is_stale:
        spent = FundingSpend("local", local_commitment(ch, keys, ch.local_commit).tx, ch.height + 1)
    else:
        return ()
    return outputs(replace(ch, spent=spent), keys)


def limbo_sat(ch: Channel, keys: ChannelKeys) -> int:
    """Our outputs of a force close that no confirmed transaction has swept yet."""
    if ch.phase not in ENDED:  # the peer's commitment may leave the mempool again
        return 0
    return sum(each.sat for each in (*claims(ch, keys), *expected_claims(ch, keys)) if is_ours(ch, each))
