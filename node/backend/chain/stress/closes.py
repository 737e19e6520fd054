"""Models each channel's force close for the stress test, without building transactions."""

from collections.abc import Callable, Collection, Iterator

from node.backend.channels.channels import ChannelRecord
from node.bitcoin.fees import HTLC_OUTPUT_WEIGHT, commitment_fee_sat, commitment_weight, htlc_fee_sat
from node.bitcoin.transaction import weight
from node.channel import views
from node.channel.model import OPENING, SAT, Channel, ChannelLifecycle, FulfillResolution, Htlc
from node.channel.onchain.claims import claims, deadline_of
from node.feebump.forecast import ForecastClose, ForecastHtlc
from node.feebump.planner.model import ReplaceableTx
from node.feebump.requests import undecided_stakes
from node.payment.htlc import HtlcKey
from node.wire.ids import ChannelId

PairedHtlcLookup = Callable[[HtlcKey], HtlcKey | None]

# The peer may broadcast either of two commitments, and the older one still has the HTLCs that we have just fulfilled.
EITHER_UNREVOKED = (
    range(views.SIGNED[0].start, views.UNREVOKED[0].stop),
    range(views.SIGNED[1].start, views.UNREVOKED[1].stop),
)


def can_close(ch: Channel) -> bool:
    """Whether it has a commitment that a block could take, or has taken with HTLCs."""
    if ch.local_commit is None or ch.phase in OPENING or ch.phase is ChannelLifecycle.CLOSING:
        return False
    if ch.is_force_close_confirmed:
        return bool(ch.offered or ch.received)
    return bool(ch.depth) or ch.is_zero_conf


def _pending_splice(ch: Channel) -> ReplaceableTx | None:
    """The version of an unconfirmed splice that a mempool keeps, and that a commitment has to replace."""
    others = (*ch.splicing.candidates, *ch.splicing.inactive)
    versions = [each for each in others if each.index == ch.splicing.index + 1]
    splices = [e.splice for e in versions if e.splice and e.splice.tx and not e.splice.is_double_spent]
    if not splices or ch.spent is not None or any(each.info.height for each in versions):
        return None
    best = max(splices, key=lambda each: each.shared.fee_sat)
    fee_sat, size = best.shared.fee_sat, weight(best.tx)
    return ReplaceableTx(
        txid=best.shared.txid,
        fee_sat=fee_sat,
        weight=size,
        descendant_fee_sat=fee_sat,
        feerate_per_kw=fee_sat * 1_000 // size,
        is_rival=True,
    )


class CloseModeler:
    """Models the force closes of channels that close together.

    Where both channels of a forward do, `is_settled` says whether the downstream peer reveals the preimage or lets its
    HTLC time out. Any other received HTLC that may yet be fulfilled is taken to be.
    """

    def __init__(
        self,
        closing: Collection[ChannelId],
        paired_htlc: PairedHtlcLookup,
        *,
        we_close: bool,
        is_settled: bool,
    ) -> None:
        self._closing = closing
        self._paired_htlc = paired_htlc
        self._we_close = we_close
        self._is_settled = is_settled
        self.has_open_outcome = False  # `is_settled` made a difference

    def of(self, record: ChannelRecord) -> ForecastClose:
        ch = record.channel
        if ch.spent is not None:
            is_ours = ch.spent.kind == "local"
        else:
            is_ours = ch.phase is ChannelLifecycle.FORCE_CLOSED or (self._we_close and not ch.is_stale)
        if ch.is_force_close_confirmed:
            return ForecastClose(
                channel_id=ch.channel_id,
                is_ours=is_ours,
                is_zero_fee=ch.form.is_zero_fee,
                has_anchor=False,
                is_confirmed=True,
                htlcs=tuple(self._unclaimed_htlcs(record, is_ours=is_ours)),
            )
        return self._model_unconfirmed_close(ch, is_ours=is_ours)

    def _model_unconfirmed_close(self, ch: Channel, *, is_ours: bool) -> ForecastClose:
        _, local_commit, remote_commit = ch.funded
        commit = local_commit if is_ours else ch.remote_next or remote_commit
        feerate_per_kw, form = commit.feerate_per_kw, ch.form
        limits = views.dust(ch, local=is_ours, feerate_per_kw=feerate_per_kw)
        offered, received = views.select(ch, views.SIGNED if is_ours else EITHER_UNREVOKED, local=is_ours)
        sides = [(h, True, h.amount_msat >= limits.offered_msat) for h in offered]
        sides += [(h, False, h.amount_msat >= limits.received_msat) for h in received]
        count = sum(has_output for _, _, has_output in sides)
        forecast_htlcs = [(self._due(ch, h, is_offered=o, is_ours=is_ours), has) for h, o, has in sides]
        failing = (
            h
            for h, o, has in sides
            if has and not o and self._due(ch, h, is_offered=o, is_ours=is_ours) is None
        )
        fee_sat = commitment_fee_sat(form, feerate_per_kw, count)
        cost_sat = fee_sat + 2 * form.anchor_sat
        least_sat = (ch.local if is_ours else ch.remote).dust_limit_sat
        ours_sat = commit.local_msat // SAT - cost_sat * ch.is_opener
        theirs_sat = commit.remote_msat // SAT - cost_sat * (not ch.is_opener)
        # without a balance there is no output, and without HTLCs then no anchor either
        absent = sum(sat < least_sat for sat in (ours_sat, theirs_sat)) * (
            1 + (form.has_keyed_anchors and not count)
        )
        return ForecastClose(
            channel_id=ch.channel_id,
            is_ours=is_ours,
            is_open=is_ours and ch.spent is None and ch.phase is not ChannelLifecycle.FORCE_CLOSED,
            is_zero_fee=form.is_zero_fee,
            has_anchor=form.is_zero_fee or (form.has_keyed_anchors and (ours_sat >= least_sat or count > 0)),
            weight=commitment_weight(form, count) - absent * HTLC_OUTPUT_WEIGHT,
            fee_sat=fee_sat + sum(h.amount_msat // SAT for h, _, has_output in sides if not has_output),
            opener_sat=cost_sat if ch.is_opener else 0,
            balance_sat=ours_sat if ours_sat >= least_sat else 0,
            offered_sat=sum(each.amount_msat for each in offered) // SAT,
            dust_sat=sum(
                due.sat for due, has_output in forecast_htlcs if due and due.is_claimed and not has_output
            ),
            htlcs=tuple(due for due, has_output in forecast_htlcs if due and has_output),
            failing=tuple(undecided_stakes(ch, failing)) if is_ours else (),
            splice=_pending_splice(ch),
        )

    def _due(self, ch: Channel, htlc: Htlc, *, is_offered: bool, is_ours: bool) -> ForecastHtlc | None:
        is_fulfilled = isinstance(htlc.resolution, FulfillResolution)
        if is_fulfilled if is_offered else htlc.resolution is not None and not is_fulfilled:
            return None
        key = HtlcKey(ch.channel_id, is_offered, htlc.id)
        other = self._paired_htlc(key)
        is_open = other is not None and other.channel_id in self._closing and htlc.resolution is None
        self.has_open_outcome |= is_open
        if is_open and not is_offered and not self._is_settled:
            return None
        feerate_per_kw = (
            ch.funded.local_commit.feerate_per_kw if is_ours and not ch.form.needs_fee_input else None
        )
        return ForecastHtlc(
            payment=other if is_offered and other is not None else key,
            sat=htlc.amount_msat // SAT,
            deadline_height=None
            if is_offered and other is None
            else deadline_of(htlc, is_offered=is_offered),
            locktime=htlc.cltv_expiry if is_offered else 0,
            is_claimed=not (is_open and is_offered and self._is_settled),
            is_late=is_open and not is_offered,
            presigned_per_kw=feerate_per_kw,
            presigned_fee_sat=htlc_fee_sat(ch.form, feerate_per_kw or 0, is_offered),
        )

    def _unclaimed_htlcs(self, record: ChannelRecord, *, is_ours: bool) -> Iterator[ForecastHtlc]:
        """The unclaimed HTLCs of a confirmed commitment."""
        ch = record.channel
        assert ch.spent is not None, "a block has it"
        for claim in claims(ch, record.keys):
            if claim.htlc_id is not None:
                due = self._due(ch, ch.offered[claim.htlc_id], is_offered=True, is_ours=is_ours)
                yield from filter(None, [due])
            elif claim.deadline_height is not None:
                is_presigned = claim.pays is not None and not ch.form.needs_fee_input
                feerate_per_kw = ch.funded.local_commit.feerate_per_kw if is_presigned else None
                yield ForecastHtlc(
                    payment=claim.outpoint,
                    sat=claim.sat,
                    deadline_height=claim.deadline_height,
                    presigned_per_kw=feerate_per_kw,
                    presigned_fee_sat=htlc_fee_sat(ch.form, feerate_per_kw or 0, False),
                )
        if ch.spent.kind in {"local", "remote", "remote_next"}:
            undecided = (
                h for h in ch.received.values() if h.resolution is None and h.cltv_expiry > ch.height
            )
            dust_msat = views.dust(ch, local=is_ours).received_msat
            forecast_htlcs = (
                self._due(ch, h, is_offered=False, is_ours=is_ours)
                for h in undecided
                if h.amount_msat >= dust_msat
            )
            yield from filter(None, forecast_htlcs)
