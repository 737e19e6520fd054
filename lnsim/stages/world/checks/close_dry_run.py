"""Dry-runs force closes: tries each commitment that could confirm now, on any funding, on copies of both channel ends.

Real force closes are rare in a run, and have few HTLCs in flight. The channel is a pure function, so a dry
run has no side effects.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from lnsim.run.checks import deadlines
from node.backend.backend import Backend
from node.backend.channels.channels import ChannelRecord
from node.backend.store.tables import REVOCATION_LOG_OF_NUMBER
from node.bitcoin.scripts import PAY_TO_ANCHOR, anchor, p2wsh
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import fundings, views
from node.channel.commitments import published
from node.channel.interactive.model import Outpoint
from node.channel.model import UPDATING, Channel, FulfillResolution, UpdateState
from node.channel.onchain.claims import ClaimableOutput, claims
from node.channel.onchain.spends import SETTLED_BLOCKS, breach_awaiting_log
from node.channel.step import step
from node.crypto.hashes import sha256
from node.feebump.claim_fees import feerate_per_kw, sweep_weight
from node.wire.ids import ChannelId

MAX_A_LOOK = 24  # ends of channels: all of a small network, and of a large one some milliseconds' worth
MAX_KEPT = 8  # old commitments per end: an attacker could choose from all, but a run has no time for that
ESTIMATES_PER_KW = {2: 8_000, 6: 6_000, 12: 5_000, 24: 4_000, 144: 3_000}  # by confirmation target
MIN_PER_KW, CALM_PER_KW, MAX_PER_KW, LAST_BLOCKS = 253, 2_500, 250_000, 6
PREMIUM_GROWTH = 1.3
PREIMAGE = b"\7" * 32
WALLET = TxOut(1_000, b"\0\x14" + bytes(20))


class _ChannelCopy(Struct, frozen=True):
    name: str
    backend: Backend
    record: ChannelRecord


class _OldCommitment(Struct, frozen=True):
    """An earlier commitment transaction, and the payment hashes of its HTLCs."""

    tx: bytes
    number: int
    hashes: frozenset[bytes]


class ForceCloseDryRun:
    """Keeps some old commitments, to dry-run breaches too."""

    def __init__(self) -> None:
        self._kept: dict[tuple[ChannelId, str], dict[Outpoint, list[_OldCommitment]]] = {}  # by funding
        self._turn = 0

    def complaints(self, backends: Mapping[str, Backend]) -> Iterator[str]:
        """The problems found, for backends without pending writes. Raises StoreUnavailable."""
        ends: dict[ChannelId, list[_ChannelCopy]] = {}
        for name, backend in backends.items():
            for channel_id, record in backend.channels.by_id.items():
                if record.channel.phase in UPDATING:
                    ends.setdefault(channel_id, []).append(_ChannelCopy(name, backend, record))
        pairs = [pair for both in ends.values() if len(both) == 2 for pair in (both, both[::-1])]
        first = self._turn % max(1, len(pairs))
        self._turn += MAX_A_LOOK
        for holder, other in (pairs[first:] + pairs[:first])[:MAX_A_LOOK]:
            channel_id = holder.record.channel.channel_id
            found = [*self._now(channel_id, holder, other), *self._once(channel_id, holder, other)]
            yield from (f"should {holder.name} end {channel_id.hex()[:8]}: {each}" for each in found)

    def _now(self, channel_id: ChannelId, holder: _ChannelCopy, other: _ChannelCopy) -> Iterator[str]:
        """Dry-run the holder's latest commitment on each funding that can confirm: the other end has signed it."""
        channel, kept = holder.record.channel, self._kept.setdefault((channel_id, holder.name), {})
        for each in (channel, *fundings.on_candidates(channel)):
            outpoint = each.funded.funding.outpoint
            if outpoint not in other.record.channel.funding_outpoints:
                # the other end has not signed it yet, or has long since locked another
                splice, is_behind = (
                    each.splicing.current,
                    any(c.info.height for c in channel.splicing.candidates),
                )
                if splice is not None and splice.tx and not is_behind:
                    yield f"{other.name} does not know its funding {outpoint[0][::-1].hex()[:8]}"
            elif not each.funded.local_commit.txid:
                yield f"it has no commitment on its funding {outpoint[0][::-1].hex()[:8]}"
            else:
                yield from self._on_funding(each, kept.setdefault(outpoint, []), holder, other)

    def _on_funding(
        self, channel: Channel, kept: list[_OldCommitment], holder: _ChannelCopy, other: _ChannelCopy
    ) -> Iterator[str]:
        """Only a commitment that was not tried before, and that has HTLCs or is the first on a splice."""
        offered, received = views.select(channel, views.SIGNED, local=True)
        number = channel.funded.local_commit.number
        is_new_splice = channel.splicing.index and not kept
        if not (offered or received or is_new_splice) or (kept and kept[-1].number == number):
            return
        tx = published(channel, holder.record.keys)
        kept.append(
            _OldCommitment(tx, number, frozenset(htlc.payment_hash for htlc in (*offered, *received)))
        )
        del kept[:-MAX_KEPT]
        taken: list[ClaimableOutput] = []
        for end in (holder, other):
            ended = _ended(end, tx)
            ours = claims(ended, end.record.keys)
            taken += ours
            found = (*_unheard(end, ended), *_untold(end, ended, ours), *_too_soon(end, ended, ours))
            found += (*_mistimed(end, ended),)
            yield from (f"{end.name} {each}" for each in found)
        yield from _ownerless(channel, tx, taken)
        yield from _too_late(holder)

    def _once(self, channel_id: ChannelId, holder: _ChannelCopy, other: _ChannelCopy) -> Iterator[str]:
        """Dry-run the holder's revoked commitments, once their HTLCs have left the channel's state."""
        channel, kept = other.record.channel, self._kept[channel_id, holder.name]
        there = {htlc.payment_hash for htlc in (*channel.offered.values(), *channel.received.values())}
        for outpoint in kept.keys() - set(channel.funding_outpoints):
            del kept[outpoint]
        for olds, old in [(some, each) for some in kept.values() for each in some]:
            if old.number < channel.funded.remote_commit.number and not old.hashes & there:
                olds.remove(old)
                ended = _ended(other, old.tx)
                found = (
                    *_ownerless(channel, old.tx, claims(ended, other.record.keys)),
                    *_mistimed(other, ended),
                )
                yield from (f"with what it revoked, {each}" for each in found)


def _ended(end: _ChannelCopy, tx: bytes) -> Channel:
    return after_confirmation(end.backend, end.record, tx, end.record.channel.height + 1)


def after_confirmation(backend: Backend, record: ChannelRecord, tx: bytes, height: int) -> Channel:
    """A copy of the channel after this commitment has confirmed."""
    end = _ChannelCopy("", backend, record)
    ended, _ = _step(end, record.channel, ev.FundingSpent(tx, height, parse(tx).inputs[0].outpoint))
    if (number := breach_awaiting_log(ended)) is not None:
        rows = REVOCATION_LOG_OF_NUMBER.read(end.backend.store, ended.channel_id, number, number)
        ended, _ = _step(end, ended, ev.RevocationLogLoaded(tuple(row.data for row in rows)))
    return ended


def _ownerless(channel: Channel, tx: bytes, taken: Iterable[ClaimableOutput]) -> Iterator[str]:
    """Every output except the anchors must be claimed by one side."""
    anchors = {
        PAY_TO_ANCHOR,
        *(p2wsh(anchor(party.funding_pubkey)) for party in (channel.local, channel.remote)),
    }
    owned = {claim.output_index for claim in taken}
    for index, output in enumerate(parse(tx).outputs):
        if output.script not in anchors and index not in owned:
            yield f"nobody takes its output of {output.sat:,} sat"


def _unheard(end: _ChannelCopy, ended: Channel) -> Iterator[str]:
    """The node must extract the preimage when the peer spends an HTLC output with it."""
    asked = {each: replace(ended.offered[each], payment_hash=sha256(PREIMAGE)) for each in _open(ended)}
    shown = replace(ended, offered=ended.offered | asked)
    _, effects = _step(end, shown, _spend(ended, 0, PREIMAGE))
    heard = {effect.htlc_id for effect in effects if isinstance(effect, fx.HtlcFulfilled)}
    yield from (f"does not hear the preimage of HTLC {each}" for each in asked.keys() - heard)


def _untold(end: _ChannelCopy, ended: Channel, ours: Sequence[ClaimableOutput]) -> Iterator[str]:
    """An HTLC that the node has timed out on-chain must be failed upstream in time."""
    after, told = ended, list[fx.Effect]()
    for claim in ours:
        after, effects = _step(end, after, _spend(ended, claim.output_index, b""))
        told += effects
    after, effects = _step(end, after, ev.NewBlock(ended.height + SETTLED_BLOCKS + 1))
    failed = {effect.htlc_id for effect in (*told, *effects) if isinstance(effect, fx.HtlcFailed)}
    # a payment of our own without an output has nothing upstream, and may reach its payee until it expires
    left = set(_open(ended)) - failed - {claim.htlc_id for claim in ours}
    if own := {each: ended.offered[each].cltv_expiry for each in left if ended.offered[each].is_own_payment}:
        _, effects = _step(end, after, ev.NewBlock(max(after.height + 1, *own.values())))
        failed |= {effect.htlc_id for effect in effects if isinstance(effect, fx.HtlcFailed)} & own.keys()
    yield from (f"never fails HTLC {each}, which it took back" for each in set(_open(ended)) - failed)


def _too_soon(end: _ChannelCopy, ended: Channel, ours: Iterable[ClaimableOutput]) -> Iterator[str]:
    """An HTLC must not be failed while its output is unspent, at any depth: the peer can still claim it."""
    there = {claim.htlc_id for claim in ours}.intersection(_open(ended))
    for blocks in (1, SETTLED_BLOCKS + 1) if there else ():
        for effect in _step(end, ended, ev.NewBlock(ended.height + blocks))[1]:
            if isinstance(effect, fx.HtlcFailed) and effect.htlc_id in there:
                yield f"fails HTLC {effect.htlc_id}, which the peer can still take"


def _mistimed(end: _ChannelCopy, ended: Channel) -> Iterator[str]:
    """Each claim must start at the first valid height, and have its deadline before the peer can spend it."""
    assert ended.spent is not None, "it ends with a commitment"
    known = {
        key: replace(each, resolution=FulfillResolution(PREIMAGE)) for key, each in ended.received.items()
    }
    height, expiries = ended.spent.height, {each.cltv_expiry for each in known.values()}
    for claim in claims(replace(ended, received=known), end.record.keys):
        first, lost = height + 1, set[int]()  # the heights at which it may be lost
        if claim.what == "to_local":
            first = height + ended.remote.to_self_delay
        elif claim.what == "penalty":
            lost = {height + ended.local.to_self_delay}
        elif claim.htlc_id is not None:
            expiry = ended.offered[claim.htlc_id].cltv_expiry
            first, lost = max(first, expiry + 1), {expiry + deadlines.MIN_DELTA_BLOCKS}
        elif claim.what != "to_remote":
            lost = expiries
        yield from _mispriced(claim)
        due = {each - deadlines.REORG_BLOCKS for each in lost}
        if claim.from_height != first or claim.deadline_height not in (due or [None]):
            yield (
                f"claims its {claim.what} output from block {claim.from_height} by block {claim.deadline_height}, "
                f"instead of from {first} by {min(due, default=None)}"
            )


def _mispriced(claim: ClaimableOutput) -> Iterator[str]:
    """Check the documented fee curve: the estimate for the blocks left, and a premium that grows to the cap."""
    weight, deadline = sweep_weight([claim]), claim.deadline_height
    for left in (60, 30, 14, LAST_BLOCKS + 1, 0) if deadline else (60,):
        planned_per_kw = feerate_per_kw(claim, weight, (deadline or 0) - left, ESTIMATES_PER_KW) or 0
        most = min(claim.sat * (950 if left <= LAST_BLOCKS else 500) // weight, MAX_PER_KW)
        if not deadline:
            least = most = CALM_PER_KW if most >= CALM_PER_KW + 2 else min(planned_per_kw, most + 2)
        elif left == 60:
            least = most = (
                ESTIMATES_PER_KW[24] if most >= ESTIMATES_PER_KW[24] + 2 else min(planned_per_kw, most + 2)
            )
        else:
            start = min(most, ESTIMATES_PER_KW[max(t for t in ESTIMATES_PER_KW if t <= max(2, left))])
            least = most = start + int((most - start) / PREMIUM_GROWTH**left)
        if most >= MIN_PER_KW and not least - 1 <= planned_per_kw <= most + 1:
            when = f"{left} blocks before its deadline" if deadline else "without a deadline"
            yield f"bids {planned_per_kw:,} sat/kw for its {claim.what} output {when}, instead of {least:,} to {most:,}"


def _too_late(end: _ChannelCopy) -> Iterator[str]:
    """BOLT 2, cltv_expiry_delta: with a silent peer, an HTLC worth a force close must cause one by its deadline."""
    channel = end.record.channel
    if channel.is_broadcast_unsafe:
        return
    rate = CALM_PER_KW if channel.type.zero_fee else views.next_feerate_per_kw(channel, local=True)
    worth_msat = 2 * views.cost_msat(channel, rate, channel.local_view.untrimmed_count)
    worth_msat += views.dust(channel, local=True).received_msat
    for is_offered, htlcs in ((True, channel.offered), (False, channel.received)):
        undecided = (
            each for each in htlcs.values() if each.state is UpdateState.COMMITTED and each.resolution is None
        )
        htlc = max(undecided, key=lambda each: each.amount_msat, default=None)
        if htlc is None or htlc.amount_msat < worth_msat:
            continue
        is_keysend = htlc.id % 2 == 1  # with a short expiry
        fulfilled = replace(htlc, resolution=FulfillResolution(PREIMAGE), is_short_keysend=is_keysend)
        claimed = {} if is_offered else {htlc.id: fulfilled}
        before = deadlines.CLOSE_FOR_KEYSEND_BLOCKS if is_keysend else deadlines.CLOSE_FOR_FULFILLED_BLOCKS
        height = htlc.cltv_expiry + (deadlines.CLOSE_FOR_OFFERED_BLOCKS if is_offered else -before)
        after, _ = _step(end, replace(channel, received=channel.received | claimed), ev.NewBlock(height))
        if after.phase in UPDATING:
            yield f"at block {height} it does not, and HTLC {htlc.id} expires at {htlc.cltv_expiry}"


def _open(channel: Channel) -> list[int]:
    """The ids of the unresolved offered HTLCs."""
    return [htlc.id for htlc in channel.offered.values() if htlc.resolution is None]


def _spend(ended: Channel, output_index: int, item: bytes) -> ev.OutputSpent:
    assert ended.spent is not None, "it ends with a commitment"
    spent = TxIn(ended.spent.txid, output_index, witness=(b"signature", item, b"script"))
    return ev.OutputSpent(output_index, Transaction(2, (spent,), (WALLET,), 0).serialize(), ended.height + 1)


def _step(end: _ChannelCopy, channel: Channel, event: ev.ChannelInput) -> tuple[Channel, fx.Effects]:
    return step(channel, event, end.record.keys, end.backend.channels.policy)
