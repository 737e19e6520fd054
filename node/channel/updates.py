"""The state transitions of HTLCs and fee updates at each commitment_signed and revoke_and_ack."""

from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from node.channel import views
from node.channel.effects import (
    Effect,
    Effects,
    HtlcDropped,
    HtlcFailed,
    HtlcLockedIn,
    HtlcMalformed,
    ReceivedHtlcRemoved,
)
from node.channel.model import (
    UPDATING,
    Channel,
    CommitmentTotals,
    FailResolution,
    FulfillResolution,
    Htlc,
    MalformedResolution,
    PeerConnectivity,
    UpdateState,
)

S = UpdateState
Moved = dict[UpdateState, list[Htlc]]  # keyed by new state, each list in id order


class StateTransitions(Struct, frozen=True):
    """State transitions for our updates (offered HTLCs, our update_fee) and for the peer's."""

    ours: dict[UpdateState, UpdateState]
    theirs: dict[UpdateState, UpdateState]


class CommitmentStep(Enum):
    """A step that advances updates. THEY_SIGN includes our revocation, which always follows at once."""

    WE_SIGN = StateTransitions(
        ours={S.ADD_SENT: S.ADD_SIGNED, S.REMOVE_REVOKED: S.REMOVE_ACK_SIGNED},
        theirs={S.ADD_REVOKED: S.ADD_ACK_SIGNED, S.REMOVE_SENT: S.REMOVE_SIGNED},
    )
    THEY_REVOKE = StateTransitions(
        ours={S.ADD_SIGNED: S.ADD_REVOKED, S.REMOVE_ACK_SIGNED: S.REMOVED},
        theirs={S.ADD_ACK_SIGNED: S.COMMITTED, S.REMOVE_SIGNED: S.REMOVE_REVOKED},
    )
    THEY_SIGN = StateTransitions(
        ours={S.ADD_REVOKED: S.COMMITTED, S.REMOVE_SENT: S.REMOVE_REVOKED},
        theirs={S.ADD_SENT: S.ADD_REVOKED, S.REMOVE_REVOKED: S.REMOVED},
    )


def advance(ch: Channel, turn: CommitmentStep) -> tuple[Channel, Effects]:
    """Advance the updates for this step, and return effects for those that became irrevocable."""
    moves: StateTransitions = turn.value
    number = ch.remote_next.number if ch.remote_next is not None else 0
    all_offered, offered = _advance_htlcs(ch.offered, moves.ours, number)
    all_received, received = _advance_htlcs(ch.received, moves.theirs, number)
    after = replace(
        ch,
        offered=all_offered,
        received=all_received,
        unsigned_changes=turn is not CommitmentStep.WE_SIGN and ch.unsigned_changes,
    )
    if turn is CommitmentStep.THEY_REVOKE:
        view = _moved_view(after, offered, received, local=True)
        totals = replace(after.totals, sent_msat=ch.totals.sent_msat + _paid_msat(offered))
        after = replace(after, local_view=view, totals=totals)
    elif turn is CommitmentStep.THEY_SIGN:
        view = _moved_view(after, offered, received, local=False)
        totals = replace(after.totals, received_msat=ch.totals.received_msat + _paid_msat(received))
        after = replace(after, remote_view=view, totals=totals)
    if len(ch.feerates) > 1:
        after = _moved_feerates(after, moves)
    if turn is CommitmentStep.THEY_SIGN and not after.unsigned_changes:
        after = replace(after, unsigned_changes=needs_signature(after))
    return after, _effects_of(offered, received)


def needs_signature(ch: Channel) -> bool:
    """Whether any update waits for our commitment_signed; `unsigned_changes` remembers this."""
    return _waits_for(ch, CommitmentStep.WE_SIGN)


def _waits_for(ch: Channel, turn: CommitmentStep) -> bool:
    """Whether this step would advance any update."""
    ours, theirs = turn.value.ours, turn.value.theirs
    feerate_moves = ours if ch.is_opener else theirs
    return (
        any(h.state in ours for h in ch.offered.values())
        or any(h.state in theirs for h in ch.received.values())
        or any(state in feerate_moves for state in ch.feerates)
    )


class AwaitedResponse(Struct, frozen=True):
    """A message that the peer owes us, and the number of the commitment that it concerns."""

    message: str
    commitment_number: int


def awaited_responses(ch: Channel) -> tuple[AwaitedResponse, ...]:
    """The messages that the peer must send before pending updates can be committed."""
    if ch.link is not PeerConnectivity.ONLINE or ch.phase not in UPDATING or ch.local_commit is None:
        return ()
    owed = []
    if ch.remote_next is not None:
        owed.append(AwaitedResponse("revoke_and_ack", ch.remote_next.number))
    if _waits_for(ch, CommitmentStep.THEY_SIGN):
        owed.append(AwaitedResponse("commitment_signed", ch.local_commit.number + 1))
    return tuple(owed)


def with_feerate(ch: Channel, feerates: dict[UpdateState, int]) -> Channel:
    """The channel with these pending feerates, and its totals recomputed where they changed."""
    after = replace(ch, feerates=feerates)
    local, remote = (views.next_feerate_per_kw(after, local=side) for side in (True, False))
    if local != views.next_feerate_per_kw(ch, local=True):
        after = replace(after, local_view=views.recounted(after, local, local=True))
    if remote != views.next_feerate_per_kw(ch, local=False):
        after = replace(after, remote_view=views.recounted(after, remote, local=False))
    return after


def _advance_htlcs(
    htlcs: dict[int, Htlc], moves: dict[UpdateState, UpdateState], number: int
) -> tuple[dict[int, Htlc], Moved]:
    """Return the remaining and the advanced HTLCs. `number` is the peer's new current commitment."""
    if not htlcs:  # most channels carry HTLCs in one direction at a time
        return htlcs, {}
    by_state: Moved = {before: [] for before in moves}
    for htlc in htlcs.values():
        if htlc.state in moves:
            by_state[htlc.state].append(htlc)
    if not any(by_state.values()):
        return htlcs, {}
    left, moved = dict(htlcs), {}
    for before, some in by_state.items():
        state = moves[before]
        if before is S.ADD_SIGNED:  # ours, and acknowledged: the onion need not be resent
            moved[state] = [replace(htlc, state=state, onion=b"", since_commitment=number) for htlc in some]
        elif before is S.ADD_ACK_SIGNED:
            moved[state] = [replace(htlc, state=state, since_commitment=number) for htlc in some]
        else:
            moved[state] = [replace(htlc, state=state) for htlc in some]
        for htlc in moved[state]:
            left[htlc.id] = htlc
    for htlc in moved.get(S.REMOVED, ()):
        del left[htlc.id]
    return left, moved


def _paid_msat(moved: Moved) -> int:
    return sum(
        [h.amount_msat for h in moved.get(S.REMOVED, ()) if isinstance(h.resolution, FulfillResolution)]
    )


def _moved_view(ch: Channel, offered: Moved, received: Moved, *, local: bool) -> CommitmentTotals:
    """Apply acknowledged updates to their sender's totals: ours when the peer revokes, else theirs."""
    view = ch.local_view if local else ch.remote_view
    dust = views.dust(ch, local=local)
    for moved, is_offered in ((offered, True), (received, False)):
        for htlc in moved.get(S.ADD_REVOKED, ()):
            view = views.with_htlc(view, htlc, dust, offered=is_offered)
        for htlc in moved.get(S.REMOVE_REVOKED, ()):
            view = views.without_htlc(view, htlc, dust, offered=is_offered)
    return view


def _moved_feerates(ch: Channel, moves: StateTransitions) -> Channel:
    table = moves.ours if ch.is_opener else moves.theirs
    feerates = {}
    # the oldest first, so that a newer one takes the place of an older one in the same state
    for state, feerate_per_kw in sorted(ch.feerates.items(), reverse=True):
        feerates[table.get(state, state)] = feerate_per_kw
    return with_feerate(ch, feerates)


def _effects_of(offered: Moved, received: Moved) -> Effects:
    effects: list[Effect] = []
    for htlc in offered.get(S.REMOVED, ()):
        match htlc.resolution:
            case FulfillResolution():
                pass  # reported when the preimage came
            case FailResolution(reason):  # bolt2.forwarding.removed
                effects.append(HtlcFailed(htlc.id, reason, htlc.attribution))
            case MalformedResolution(sha256_of_onion, failure_code):
                effects.append(HtlcMalformed(htlc.id, sha256_of_onion, failure_code))
    effects += map(HtlcLockedIn, received.get(S.COMMITTED, ()))  # bolt2.forwarding.committed
    effects += [
        ReceivedHtlcRemoved(h.id, isinstance(h.resolution, FulfillResolution))
        for h in received.get(S.REMOVED, ())
    ]
    return tuple(effects)


def forget_uncommitted(ch: Channel) -> tuple[Channel, Effects]:
    """Roll back the updates that no commitment_signed covers (BOLT 2, message retransmission)."""
    ch = _return_removals(ch)
    local_view, remote_view = ch.local_view, ch.remote_view
    dropped = [h for h in ch.offered.values() if h.state is UpdateState.ADD_SENT]
    ignored = [
        h for h in ch.received.values() if h.state is UpdateState.ADD_SENT
    ]  # bolt2.channel_reestablish.undo
    for htlc in dropped:
        remote_view = views.without_htlc(remote_view, htlc, views.dust(ch, local=False), offered=True)
    for htlc in ignored:
        local_view = views.without_htlc(local_view, htlc, views.dust(ch, local=True), offered=False)
    ch = replace(
        ch,
        offered={h.id: h for h in ch.offered.values() if h.state is not UpdateState.ADD_SENT},
        received={h.id: h for h in ch.received.values() if h.state is not UpdateState.ADD_SENT},
        next_offered_id=ch.next_offered_id - len(dropped),
        next_received_id=ch.next_received_id - len(ignored),  # bolt2.update_add_htlc.again
        local_view=local_view,
        remote_view=remote_view,
    )
    ch = with_feerate(
        ch,
        {
            state: feerate_per_kw
            for state, feerate_per_kw in ch.feerates.items()
            if state is not UpdateState.ADD_SENT
        },
    )
    ch = replace(ch, unsigned_changes=needs_signature(ch))
    return ch, tuple(HtlcDropped(htlc.id) for htlc in dropped)


def _return_removals(ch: Channel) -> Channel:
    """Undo removals that are not signed. A learned preimage and our own decisions stay."""
    offered, received = dict(ch.offered), dict(ch.received)
    local_view, remote_view = ch.local_view, ch.remote_view
    for htlc in ch.offered.values():
        if htlc.state is UpdateState.REMOVE_SENT:
            local_view = views.undo_removal(local_view, htlc, views.dust(ch, local=True), offered=True)
            learned = htlc.resolution if isinstance(htlc.resolution, FulfillResolution) else None
            offered[htlc.id] = replace(
                htlc, state=UpdateState.COMMITTED, resolution=learned, attribution=None
            )
    for htlc in ch.received.values():
        if htlc.state is UpdateState.REMOVE_SENT:
            remote_view = views.undo_removal(remote_view, htlc, views.dust(ch, local=False), offered=False)
            received[htlc.id] = replace(htlc, state=UpdateState.COMMITTED)
    return replace(ch, offered=offered, received=received, local_view=local_view, remote_view=remote_view)
