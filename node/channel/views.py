"""Running totals of each side's next commitment: balances, HTLCs in flight, fees and dust.

The totals are updated one HTLC at a time. Only a new feerate, which changes what is trimmed, recomputes them
from all HTLCs.
"""

from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.fees import dust_feerate_per_kw, opener_cost_sat, trim_threshold_sat
from node.bitcoin.formats import CommitmentFormat
from node.channel.model import SAT, Channel, CommitmentTotals, FulfillResolution, Htlc, UpdateState

# The HTLCs of one side's commitment, by state. Received by that side, then offered by it.
NEXT = (
    range(UpdateState.ADD_SENT, UpdateState.REMOVE_REVOKED),
    range(UpdateState.ADD_REVOKED, UpdateState.REMOVE_SENT),
)
SIGNED = (
    range(UpdateState.ADD_SIGNED, UpdateState.REMOVE_ACK_SIGNED),
    range(UpdateState.ADD_ACK_SIGNED, UpdateState.REMOVE_SIGNED),
)
# ... and of its older, unrevoked commitment while a newer one is signed
UNREVOKED = (
    range(UpdateState.ADD_REVOKED, UpdateState.REMOVED),
    range(UpdateState.COMMITTED, UpdateState.REMOVE_REVOKED),
)
# ... and of its next commitment, counting only the HTLCs that the holder has acknowledged
ACKNOWLEDGED = (range(UpdateState.ADD_REVOKED, UpdateState.REMOVE_REVOKED), NEXT[1])

MAX_CACHED_THRESHOLDS = 4_096  # dust limits and fee rates of busy channels
_COMMITTED = UpdateState.COMMITTED  # in Python 3.11 naming a member costs as much as a call


def next_feerate_per_kw(ch: Channel, *, local: bool) -> int:
    """The feerate of one side's next commitment: the newest update_fee that applies to it."""
    if len(ch.feerates) == 1:
        return ch.feerates[_COMMITTED]
    first = UpdateState.ADD_REVOKED if ch.is_opener is local else UpdateState.ADD_SENT
    return min((state, feerate_per_kw) for state, feerate_per_kw in ch.feerates.items() if state >= first)[1]


class TrimThresholds(Struct, frozen=True):
    """HTLCs below these amounts have no output on one side's commitment (BOLT 3, trimmed outputs)."""

    offered_msat: int
    received_msat: int
    # The same at a raised feerate, for dust exposure.
    exposed_offered_msat: int
    exposed_received_msat: int


def dust(ch: Channel, *, local: bool, feerate_per_kw: int | None = None) -> TrimThresholds:
    """The trim thresholds of one side's next commitment, or of one at this feerate."""
    rate_per_kw = next_feerate_per_kw(ch, local=local) if feerate_per_kw is None else feerate_per_kw
    return _dust((ch.local if local else ch.remote).dust_limit_sat, ch.form, rate_per_kw, local)


@lru_cache(maxsize=MAX_CACHED_THRESHOLDS)
def _dust(limit_sat: int, form: CommitmentFormat, feerate_per_kw: int, local: bool) -> TrimThresholds:
    raised = dust_feerate_per_kw(feerate_per_kw)
    # what we offer is offered by the holder on our commitment, and to the holder on theirs
    return TrimThresholds(
        trim_threshold_sat(limit_sat, form, feerate_per_kw, local) * SAT,
        trim_threshold_sat(limit_sat, form, feerate_per_kw, not local) * SAT,
        trim_threshold_sat(limit_sat, form, raised, local) * SAT,
        trim_threshold_sat(limit_sat, form, raised, not local) * SAT,
    )


def with_htlc(view: CommitmentTotals, htlc: Htlc, dust: TrimThresholds, *, offered: bool) -> CommitmentTotals:
    """The view once the next commitment holds this HTLC."""
    return _move(view, htlc, dust, 1, offered=offered, local_pays=offered)


def without_htlc(
    view: CommitmentTotals, htlc: Htlc, dust: TrimThresholds, *, offered: bool
) -> CommitmentTotals:
    """The totals after removing this HTLC, with its amount credited to the right side."""
    return _move(view, htlc, dust, -1, offered=offered, local_pays=offered is not _is_fulfilled(htlc))


def undo_removal(
    view: CommitmentTotals, htlc: Htlc, dust: TrimThresholds, *, offered: bool
) -> CommitmentTotals:
    """Undo `without_htlc`."""
    return _move(view, htlc, dust, 1, offered=offered, local_pays=offered is not _is_fulfilled(htlc))


def _is_fulfilled(htlc: Htlc) -> bool:
    return isinstance(htlc.resolution, FulfillResolution)


def _move(
    view: CommitmentTotals, htlc: Htlc, dust: TrimThresholds, count: int, *, offered: bool, local_pays: bool
) -> CommitmentTotals:
    amount_msat = count * htlc.amount_msat
    exposed_below_msat = dust.exposed_offered_msat if offered else dust.exposed_received_msat
    exposed = htlc.amount_msat < exposed_below_msat
    trimmed = exposed and htlc.amount_msat < (dust.offered_msat if offered else dust.received_msat)
    return CommitmentTotals(
        view.local_msat - amount_msat if local_pays else view.local_msat,
        view.remote_msat if local_pays else view.remote_msat - amount_msat,
        view.offered_msat + amount_msat if offered else view.offered_msat,
        view.offered_count + count if offered else view.offered_count,
        view.received_msat if offered else view.received_msat + amount_msat,
        view.received_count if offered else view.received_count + count,
        view.trimmed_count + count if trimmed else view.trimmed_count,
        view.dust_msat + amount_msat if exposed else view.dust_msat,
    )


def select(ch: Channel, states: tuple[range, range], *, local: bool) -> tuple[list[Htlc], list[Htlc]]:
    """The (offered, received) HTLCs that one side's commitment holds."""
    to_holder, by_holder = states
    in_offered, in_received = (by_holder, to_holder) if local else (to_holder, by_holder)
    return _within(ch.offered, in_offered), _within(ch.received, in_received)


def _within(htlcs: dict[int, Htlc], states: range) -> list[Htlc]:
    start, stop = states.start, states.stop
    return [htlc for htlc in htlcs.values() if start <= htlc.state < stop]


def recounted(
    ch: Channel, feerate_per_kw: int, *, local: bool, states: tuple[range, range] = NEXT
) -> CommitmentTotals:
    """One side's totals, with trimmed HTLCs and dust exposure recomputed at this feerate."""
    limits = dust(ch, local=local, feerate_per_kw=feerate_per_kw)
    offered, received = select(ch, states, local=local)
    view = ch.local_view if local else ch.remote_view
    return replace(
        view,
        trimmed_count=sum(h.amount_msat < limits.offered_msat for h in offered)
        + sum(h.amount_msat < limits.received_msat for h in received),
        dust_msat=sum(h.amount_msat for h in offered if h.amount_msat < limits.exposed_offered_msat)
        + sum(h.amount_msat for h in received if h.amount_msat < limits.exposed_received_msat),
    )


def cost_msat(ch: Channel, feerate_per_kw: int, untrimmed_count: int) -> int:
    """What the opener pays for a commitment: the fee, and the anchors."""
    return opener_cost_sat(ch.form, feerate_per_kw, untrimmed_count) * SAT
