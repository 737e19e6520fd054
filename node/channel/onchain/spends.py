"""Tracks spends of a force close's outputs: extracts preimages, fails HTLCs, and ends the channel."""

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from node.bitcoin import transaction
from node.bitcoin.scripts import PAY_TO_ANCHOR, anchor, p2wsh
from node.channel import events, views
from node.channel.deadlines import MAX_EXPIRY_BLOCKS
from node.channel.effects import (
    ChannelFullyClosed,
    Effect,
    Effects,
    HtlcFailed,
    HtlcFulfilled,
    ReceivedHtlcRemoved,
    StoreChannel,
)
from node.channel.fundings import fundings
from node.channel.model import (
    ENDED,
    Channel,
    ChannelLifecycle,
    FulfillResolution,
    FundingSpend,
    SecondStageOutput,
    UpdateState,
)
from node.channel.onchain import revoked
from node.channel.onchain.claims import ClaimableOutput, outputs, second_stage_script
from node.crypto.derivation import ChannelKeys
from node.crypto.hashes import sha256

IRREVOCABLE_BLOCKS = 100  # BOLT 5, general nomenclature: no reorg is expected to reach that deep
SETTLED_BLOCKS = 6  # confirmations before an HTLC is failed upstream
WORTH_CLAIMING_SAT = 200  # less than the cheapest sweep costs at the minimum relay feerate
# Less than twice the cost of a sweep at the no-deadline feerate cap. Such an output waits a limited time for
# fees to fall.
SMALL_SAT = 2_500
SMALL_OUTPUT_WAIT_BLOCKS = 2_016
PREIMAGE_SIZE = 32
KNOWN_COMMITMENT_KINDS = frozenset({"local", "remote", "remote_next", "revoked"})


def funding_spent_by(ch: Channel, kind: str, number: int, event: events.FundingSpent) -> FundingSpend:
    """Record the funding spend. Its outputs' state is kept if only its height changed."""
    if ch.spent is not None and ch.spent.tx == event.tx:
        return replace(ch.spent, kind=kind, height=event.height)
    return FundingSpend(kind, event.tx, event.height, number=number)


def watched_outputs(ch: Channel) -> dict[int, int]:
    """The commitment outputs to watch, each with the height to rescan from.

    Outputs with an irrevocable spend are left out. Spends made while we were offline are found by the rescan.
    """
    spent = ch.spent
    if spent is None or spent.kind == "mutual" or ch.phase is ChannelLifecycle.CLOSED:
        return {}
    anchors = _anchor_scripts(ch)
    since_height = spent.height or ch.height
    return {
        index: spent.outputs.get(index, since_height)
        for index, output in enumerate(transaction.parse(spent.tx).outputs)
        if output.script not in anchors
        and ch.height < spent.outputs.get(index, ch.height) + IRREVOCABLE_BLOCKS  # bolt5.general.watch
    }


def _anchor_scripts(ch: Channel) -> set[bytes]:
    """Of every funding, since the peer may change its key in a splice."""
    pubkeys = ch.local.funding_pubkey, *filter(None, (each.remote_pubkey for each in fundings(ch)))
    return {PAY_TO_ANCHOR, *(p2wsh(anchor(pubkey)) for pubkey in pubkeys)}


def unexplained_sat(ch: Channel, spent: FundingSpend, ours: Collection[ClaimableOutput]) -> int:
    """The unspent outputs of a revoked commitment that we have no script for, although all are due to us."""
    if spent.kind != "revoked":
        return 0
    txid, anchors = spent.txid, _anchor_scripts(ch)
    known = {*spent.outputs, *(claim.output_index for claim in ours if claim.txid == txid)}
    indexed = enumerate(transaction.parse(spent.tx).outputs)
    return sum(output.sat for index, output in indexed if index not in known and output.script not in anchors)


def output_spent(ch: Channel, event: events.OutputSpent, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Handle a spend (BOLT 5). A preimage counts at once, the spend itself only when confirmed."""
    lost_ids = _lost_htlc_ids(ch, keys, event)
    ch, effects = learn_preimages(ch, preimages(transaction.parse(event.tx)).values(), lost_ids)
    if ch.spent is None:
        return ch, effects
    if not event.height:
        after, forgotten = output_unspent(ch, events.OutputUnspent(event.output_index, event.is_second))
        return after, effects or forgotten
    if event.is_second:
        spent = _second_spent(ch.spent, event.output_index, event.height, transaction.txid_of(event.tx))
    else:
        outputs = ch.spent.outputs | {event.output_index: event.height}
        second = _second_stage(ch, keys, ch.spent, event)
        revealed = set(ch.spent.preimage_outputs) - {event.output_index}
        if (ch.spent.txid, event.output_index) in preimages(transaction.parse(event.tx)):
            revealed.add(event.output_index)
        spent = replace(
            ch.spent,
            outputs=outputs,
            second=(*_without(ch.spent, event.output_index), *second),
            preimage_outputs=tuple(sorted(revealed)),
            spenders=ch.spent.spenders | {event.output_index: transaction.txid_of(event.tx)},
        )
    return replace(ch, spent=spent), effects or (StoreChannel(),)


def note_failed_upstream(ch: Channel, htlc_id: int) -> tuple[Channel, Effects]:
    if ch.phase is not ChannelLifecycle.FORCE_CLOSED or htlc_id not in _undecided_htlc_ids(ch):
        return ch, ()
    offered = ch.offered | {htlc_id: replace(ch.offered[htlc_id], must_fail=True)}
    return replace(ch, offered=offered), (StoreChannel(),)


def _lost_htlc_ids(ch: Channel, keys: ChannelKeys, event: events.OutputSpent) -> Collection[int | None]:
    """The offered HTLCs whose outputs a confirmed spend takes with the preimage, if any was failed upstream."""
    if not event.height or not any(htlc.must_fail for htlc in ch.offered.values()):
        return ()
    taken = preimages(transaction.parse(event.tx))
    return {claim.htlc_id for claim in outputs(ch, keys) if claim.outpoint in taken}


# bolt5.general.reorganisation
def output_unspent(ch: Channel, event: events.OutputUnspent) -> tuple[Channel, Effects]:
    if ch.spent is None:
        return ch, ()
    if event.is_second:
        return replace(ch, spent=_second_spent(ch.spent, event.output_index, 0)), (StoreChannel(),)
    if event.output_index not in ch.spent.outputs:
        return ch, ()
    outputs = {index: height for index, height in ch.spent.outputs.items() if index != event.output_index}
    spent = replace(ch.spent, outputs=outputs, second=tuple(_without(ch.spent, event.output_index)))
    return replace(ch, spent=spent), (StoreChannel(),)


def breach_awaiting_log(ch: Channel) -> int | None:
    """The number of a confirmed revoked commitment whose HTLCs are not yet loaded from the log."""
    spent = ch.spent
    if spent is None or spent.kind != "revoked" or not spent.height or spent.revoked_htlcs is not None:
        return None
    return spent.number


def revoked_found(ch: Channel, gone: Collection[bytes], commitment: bytes) -> tuple[Channel, Effects]:
    if ch.spent is None or ch.spent.kind != "revoked":
        return ch, ()
    htlcs = revoked.htlcs_of_commitment(ch, ch.spent.number, gone, commitment)
    return replace(ch, spent=replace(ch.spent, revoked_htlcs=htlcs)), (StoreChannel(),)


def note_log_gap(ch: Channel, *, has_gap: bool) -> tuple[Channel, Effects]:
    return replace(ch, revocations=replace(ch.revocations, has_log_gap=has_gap)), (StoreChannel(),)


def _without(spent: FundingSpend, output_index: int) -> Iterator[SecondStageOutput]:
    return (each for each in spent.second if each.from_output != output_index)


def _second_spent(spent: FundingSpend, output_index: int, height: int, spender: bytes = b"") -> FundingSpend:
    second = [
        replace(each, spent_height=height, spender=spender) if each.from_output == output_index else each
        for each in spent.second
    ]
    return replace(spent, second=tuple(second))


def _second_stage(
    ch: Channel, keys: ChannelKeys, spent: FundingSpend, event: events.OutputSpent
) -> Iterator[SecondStageOutput]:
    """The second-stage output, if the spend is an HTLC transaction. That may batch several HTLCs."""
    tx = transaction.parse(event.tx)
    script = second_stage_script(ch, keys, spent)
    outpoint = spent.txid, event.output_index
    for place, (each, output) in enumerate(zip(tx.inputs, tx.outputs, strict=False)):
        # bolt5.revoked.invalidated
        if each.outpoint == outpoint and script and output.script == p2wsh(script):
            yield SecondStageOutput(
                from_output=event.output_index,
                txid=transaction.txid_of(event.tx),
                output_index=place,
                sat=output.sat,
                height=event.height,
            )


def block(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """At a new block: fail the HTLCs that the force close has resolved, and finally end the channel."""
    spent = ch.spent
    if spent is None or not spent.height or ch.height - spent.height + 1 < SETTLED_BLOCKS:
        ch, told = _report_failed(ch, _without_output(ch))
        return ch, (StoreChannel(), *told) if told else ()
    ours = outputs(ch, keys)
    ch, told = _report_failed(ch, _timed_out_htlcs(ch, spent, ours))
    if not is_resolved(ch, spent, ours):
        return ch, (StoreChannel(), *told) if told else ()
    # HTLCs that the chain did not resolve: no preimage can come any more
    ch, last = _report_failed(ch, _undecided_htlc_ids(ch))
    settled = [
        ReceivedHtlcRemoved(h.id, isinstance(h.resolution, FulfillResolution)) for h in ch.received.values()
    ]
    # bolt5.failing.keep
    return replace(ch, phase=ChannelLifecycle.CLOSED), (
        StoreChannel(),
        *told,
        *last,
        *settled,
        ChannelFullyClosed(),
    )


def _undecided_htlc_ids(ch: Channel) -> list[int]:
    """Offered HTLCs whose outcome has not been reported yet."""
    open_ended = (h.id for h in ch.offered.values() if not isinstance(h.resolution, FulfillResolution))
    return [htlc_id for htlc_id in open_ended if htlc_id not in ch.given_up]


def _report_failed(ch: Channel, htlc_ids: Iterable[int]) -> tuple[Channel, Effects]:
    """Report the HTLCs as failed, only once, even if a reorg confirms another commitment."""
    failed = tuple(htlc_ids)
    return replace(ch, given_up=ch.given_up + failed), tuple([HtlcFailed(each, b"") for each in failed])


def _without_output(ch: Channel) -> Iterator[int]:
    """Offered HTLCs that have no output in any valid commitment, and so need not wait for a block."""
    if (
        ch.phase is not ChannelLifecycle.FORCE_CLOSED
        or ch.is_broadcast_unsafe
        or (ch.spent is not None and ch.spent.kind not in KNOWN_COMMITMENT_KINDS)
    ):
        return
    commits = (
        (ch.local_commit, views.SIGNED, True),
        (ch.remote_commit, views.UNREVOKED, False),
        (ch.remote_next, views.SIGNED, False),
    )
    there = set[int]()
    for commit, states, local in commits:
        if commit is not None:
            trimmed_below_msat = views.dust(
                ch, local=local, feerate_per_kw=commit.feerate_per_kw
            ).offered_msat
            offered, _ = views.select(ch, states, local=local)
            there |= {htlc.id for htlc in offered if htlc.amount_msat >= trimmed_below_msat}
    yield from (
        htlc_id
        for htlc_id in _undecided_htlc_ids(ch)
        if htlc_id not in there and not _may_arrive(ch, htlc_id)
    )


def _may_arrive(ch: Channel, htlc_id: int) -> bool:
    """Whether the payee of our own payment can still be paid by an HTLC that the chain does not decide.

    The peer may have forwarded it before the close. A forward of ours does not wait for that: its upstream channel would
    be closed too.
    """
    htlc = ch.offered[htlc_id]
    is_with_peer = htlc.state >= UpdateState.COMMITTED and htlc.resolution is None
    return htlc.is_own_payment and is_with_peer and ch.height < htlc.cltv_expiry


def _timed_out_htlcs(ch: Channel, spent: FundingSpend, ours: Collection[ClaimableOutput]) -> Iterator[int]:
    """Offered HTLCs that nobody can claim with a preimage any more (BOLT 5, HTLC output handling).

    Where we lost data, or published an old state, the chain does not tell which those are.
    """
    if spent.kind not in KNOWN_COMMITMENT_KINDS:
        return
    places = {claim.htlc_id: claim.output_index for claim in ours if claim.htlc_id is not None}
    for htlc_id in _undecided_htlc_ids(ch):  # bolt5.htlcs.absent_fulfilled
        if htlc_id not in places and _may_arrive(ch, htlc_id):
            continue
        # an HTLC without an output is resolved by the commitment; otherwise its output's spend must be as
        # deep
        # bolt5.htlcs.absent_failed
        height = spent.outputs.get(places[htlc_id]) if htlc_id in places else spent.height
        if height is not None and ch.height - height + 1 >= SETTLED_BLOCKS:  # bolt5.htlcs.fail_upstream
            yield htlc_id


def is_resolved(ch: Channel, spent: FundingSpend, ours: Collection[ClaimableOutput]) -> bool:
    """Whether nothing is left to claim, and the last spend is too deep for a reorg."""
    second = [(each.height, each.spent_height) for each in spent.second]
    heights = [spent.height, *spent.outputs.values(), *(height for pair in second for height in pair)]
    # wait for the expiry of received HTLCs and of unresolved offered ones: a preimage may still come
    waiting = (*ch.received.values(), *(ch.offered[htlc_id] for htlc_id in _undecided_htlc_ids(ch)))
    # the peer can commit any expiry, but we refuse what is further ahead
    expiry = min(max((htlc.cltv_expiry for htlc in waiting), default=0), spent.height + 2 * MAX_EXPIRY_BLOCKS)
    calm_blocks = ch.height - max(*heights, expiry) + 1
    txid = spent.txid
    taken = {(txid, index) for index in spent.outputs}
    least_sat = WORTH_CLAIMING_SAT if calm_blocks < SMALL_OUTPUT_WAIT_BLOCKS else SMALL_SAT
    # bolt5.general.resolve
    left = [each for each in ours if each.outpoint not in taken and each.sat >= least_sat]
    return not left and calm_blocks >= IRREVOCABLE_BLOCKS and not unexplained_sat(ch, spent, ours)


def preimages(tx: transaction.Transaction) -> dict[tuple[bytes, int], bytes]:
    """Possible preimages in a transaction's witnesses, by the outpoint spent.

    BOLT 3 has it right before the script, in an HTLC-success transaction as in a claim from the offerer's commitment;
    a time-out has an empty item there, a penalty a longer one. One transaction may take many HTLCs.
    """
    # bolt5.htlcs.read_preimage
    shown = ((spent.outpoint, spent.witness[-2]) for spent in tx.inputs if len(spent.witness) > 1)
    return {outpoint: item for outpoint, item in shown if len(item) == PREIMAGE_SIZE}


def learn_preimages(
    ch: Channel, preimages: Collection[bytes], lost_ids: Collection[int | None] = ()
) -> tuple[Channel, Effects]:
    """Record and report preimages learned outside normal operation, such as on chain.

    By hash, not by output: a commitment of any age may hold the HTLC, and of two with one hash the peer can take both.
    """
    known = {sha256(preimage): FulfillResolution(preimage) for preimage in preimages}
    offered, told = dict(ch.offered), list[Effect]()
    for htlc in ch.offered.values():
        resolution = known.get(htlc.payment_hash)
        if resolution is None or htlc.resolution == resolution:
            continue
        if htlc.must_fail and htlc.id not in lost_ids:
            continue  # the preimage settles nothing upstream, and our timeout may still win the output
        if ch.phase in ENDED or htlc.state <= UpdateState.COMMITTED:
            # otherwise the peer's update_fail_htlc is partly committed, and both sides must keep counting it
            # as failed
            offered[htlc.id] = replace(htlc, resolution=resolution)
            withheld_msat = ch.totals.withheld_msat + htlc.extra_fee_msat
            ch = replace(ch, totals=replace(ch.totals, withheld_msat=withheld_msat))
        told.append(HtlcFulfilled(htlc.id, resolution.preimage))
    return (replace(ch, offered=offered), (StoreChannel(), *told)) if told else (ch, ())
