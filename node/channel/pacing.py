"""Delays a busy channel's commitment_signed so that it covers more updates (docs/decisions/0034).

A commitment costs both sides its keys, a transaction in the database, and a signature for every HTLC in it, new or not.
"""

from node.channel.model import SAT, Channel, ChannelLifecycle, FulfillResolution, Htlc, UpdateState

MAX_SIGNING_DELAY_S = 0.05  # LND's default batching interval
DELAY_PER_KEPT_HTLC_S = 0.001  # for each HTLC that would be signed again: some ten times what that costs
KEPT_SHARE = 3  # no delay once there are this many updates per HTLC signed again
# HTLCs that we have fulfilled stay in our commitment while we wait. Beyond this many, verifying their
# signatures costs more than one more commitment.
MAX_LINGERING = 4
LINGERING_SHARE = 100  # at most 1/N of the capacity waits to reach its new owner


def signing_delay_s(ch: Channel) -> float:
    """For how long the updates that we could sign now may wait."""
    if ch.phase is not ChannelLifecycle.NORMAL or len(ch.feerates) > 1:
        return 0.0
    added = len(_at(ch.offered, UpdateState.ADD_SENT)) + len(_at(ch.received, UpdateState.ADD_REVOKED))
    ours, theirs = _at(ch.received, UpdateState.REMOVE_SENT), _at(ch.offered, UpdateState.REMOVE_REVOKED)
    removed = ours + theirs
    if not _has_room(ch, removed):
        return 0.0
    # a preimage can be relayed before it is signed, but a failure cannot
    if (
        not added
        and len(ours) <= MAX_LINGERING
        and all(isinstance(h.resolution, FulfillResolution) for h in removed)
    ):
        return MAX_SIGNING_DELAY_S
    kept = ch.remote_view.untrimmed_count - added
    if added + len(ours) >= kept * KEPT_SHARE:
        return 0.0
    return min(kept * DELAY_PER_KEPT_HTLC_S, MAX_SIGNING_DELAY_S)


def _at(htlcs: dict[int, Htlc], state: UpdateState) -> list[Htlc]:
    return [htlc for htlc in htlcs.values() if htlc.state is state]


def _has_room(ch: Channel, removed: list[Htlc]) -> bool:
    """Whether the channel can afford a delay, which keeps HTLC slots and balance from other payments."""
    return (
        sum(htlc.amount_msat for htlc in removed) * LINGERING_SHARE <= ch.funding_sat * SAT
        and 2 * len(ch.received) <= ch.local.max_accepted_htlcs
        and 2 * len(ch.offered) <= ch.remote.max_accepted_htlcs
    )
