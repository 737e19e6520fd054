"""A channel's funding outputs: the current one, splices that are not locked yet, and those that a reorg may revive.

`Channel` holds the current funding in its own fields, so a channel that is never spliced pays nothing for the others.
`on_funding` shows the channel as it is on another one. Commitments, limits and claims are all computed on such a view.
"""

from collections.abc import Iterator
from typing import TypeVar

from msgspec.structs import replace

from node.bitcoin.transaction import parse
from node.channel.interactive.model import Outpoint
from node.channel.model import (
    SAT,
    Channel,
    CommitmentTotals,
    Funding,
    FundingSpend,
    LocalCommit,
    RemoteCommit,
    SpliceTx,
)

Commit = TypeVar("Commit", LocalCommit, RemoteCommit)


def current(ch: Channel) -> Funding:
    assert ch.funding is not None, "the funding output is not known yet"
    return Funding(
        info=ch.funding,
        sat=ch.funding_sat,
        index=ch.splicing.index,
        local_spliced_sat=ch.splicing.local_spliced_sat,
        remote_pubkey=ch.remote.funding_pubkey,
        local_reserve_sat=ch.local.channel_reserve_sat,
        remote_reserve_sat=ch.remote.channel_reserve_sat,
        local_commit=ch.local_commit,
        remote_commits=tuple(each for each in (ch.remote_commit, ch.remote_next) if each is not None),
        splice=ch.splicing.current,
    )


def fundings(ch: Channel) -> tuple[Funding, ...]:
    """Every output that may be the funding on chain, each after the one that its splice spends."""
    if ch.funding is None:
        return ()
    found = (current(ch), *ch.splicing.inactive, *ch.splicing.candidates)
    return tuple(sorted(found, key=lambda each: each.index))


def at(ch: Channel, outpoint: Outpoint) -> Funding | None:
    return next((each for each in fundings(ch) if each.outpoint == outpoint), None)


def parent(ch: Channel, funding: Funding) -> Funding | None:
    """The funding that this one's splice spends; None for the first, and once the splice is irrevocable."""
    shared = funding.splice.shared.parameters.shared_input if funding.splice else None
    return None if shared is None else at(ch, (shared.txid, shared.vout))


def lineage(ch: Channel) -> dict[Outpoint, Funding]:
    """The current funding and those that lead to it, newest first."""
    by_outpoint = {}
    funding: Funding | None = current(ch)
    while funding is not None:
        by_outpoint[funding.outpoint] = funding
        funding = parent(ch, funding)
    return by_outpoint


def undecided_splices(ch: Channel) -> list[Funding]:
    """The splices, locked or not, that we count on and that are in no block."""
    if ch.splicing.current is None and not ch.splicing.candidates:
        return []
    return [
        funding
        for funding in (*lineage(ch).values(), *ch.splicing.candidates)
        if funding.splice is not None and not funding.splice.is_double_spent and not funding.info.height
    ]


def is_withdrawn(ch: Channel, txid: bytes) -> bool:
    """Whether this is a splice that is not locked, and whose inputs our wallet is to double-spend."""
    attempt = ch.splicing.attempt
    if attempt is not None and attempt.funding is not None and attempt.funding.info.txid == txid:
        return attempt.is_withdrawn
    candidates = ch.splicing.candidates
    return any(each.info.txid == txid and each.splice and each.splice.is_withdrawn for each in candidates)


def spent_by(ch: Channel, tx: bytes) -> Funding | None:
    """The funding that this transaction spends."""
    outpoints = {each.outpoint for each in parse(tx).inputs}
    return next((each for each in fundings(ch) if each.outpoint in outpoints), None)


def close_fee_sat(ch: Channel, tx: bytes) -> int:
    """The fee of a commitment or a mutual close, which need not spend the current funding."""
    funding = spent_by(ch, tx) or current(ch)
    return funding.sat - sum(output.sat for output in parse(tx).outputs)


def spend_of(ch: Channel, funding: Funding) -> FundingSpend | None:
    """The channel's close, if it spends this funding."""
    if ch.spent is None or ch.funding_outpoints == (funding.outpoint,):
        return ch.spent
    return ch.spent if any(each.outpoint == funding.outpoint for each in parse(ch.spent.tx).inputs) else None


def on_funding(ch: Channel, funding: Funding) -> Channel:
    """The channel with this as its current funding. Its lists of other fundings are left as they are.

    A commitment that was never signed for this funding has an empty txid.
    """
    local_sat = funding.local_spliced_sat - ch.splicing.local_spliced_sat
    remote_sat = funding.sat - ch.funding_sat - local_sat
    if ch.local_commit is None:  # from a backup, which has no balances
        local_sat = remote_sat = 0
    local_commits = () if funding.local_commit is None else (funding.local_commit,)
    return replace(
        ch,
        funding=funding.info,
        funding_sat=funding.sat,
        local=replace(ch.local, channel_reserve_sat=funding.local_reserve_sat),
        remote=replace(
            ch.remote, channel_reserve_sat=funding.remote_reserve_sat, funding_pubkey=funding.remote_pubkey
        ),
        local_commit=_same_number(ch.local_commit, local_commits),
        remote_commit=_same_number(ch.remote_commit, funding.remote_commits),
        remote_next=_same_number(ch.remote_next, funding.remote_commits),
        local_view=_shift_balances(ch.local_view, local_sat, remote_sat),
        remote_view=_shift_balances(ch.remote_view, local_sat, remote_sat),
        splicing=replace(
            ch.splicing,
            current=funding.splice,
            index=funding.index,
            local_spliced_sat=funding.local_spliced_sat,
        ),
    )


def _same_number(commit: Commit | None, signed: tuple[Commit, ...]) -> Commit | None:
    if commit is None:
        return None
    return next((each for each in signed if each.number == commit.number), replace(commit, txid=b""))


def _shift_balances(view: CommitmentTotals, local_sat: int, remote_sat: int) -> CommitmentTotals:
    return replace(
        view, local_msat=view.local_msat + local_sat * SAT, remote_msat=view.remote_msat + remote_sat * SAT
    )


def on_candidates(ch: Channel) -> Iterator[Channel]:
    """The channel as it is on each unlocked splice."""
    return (on_funding(ch, each) for each in ch.splicing.candidates)


def switched(ch: Channel, funding: Funding) -> Channel:
    """Make this the current funding, and all others inactive."""
    others = tuple(each for each in fundings(ch) if each.outpoint != funding.outpoint)
    after = on_funding(ch, funding)
    splicing = replace(after.splicing, candidates=(), inactive=others, lock_sent=b"", lock_received=b"")
    return replace(after, splicing=splicing)


def updated(ch: Channel, funding: Funding) -> Channel:
    """The channel with a new value for the funding that has this outpoint."""
    if ch.funding is not None and ch.funding.outpoint == funding.outpoint:
        return on_funding(ch, funding)
    candidates, inactive = (
        tuple(funding if each.outpoint == funding.outpoint else each for each in some)
        for some in (ch.splicing.candidates, ch.splicing.inactive)
    )
    return replace(ch, splicing=replace(ch.splicing, candidates=candidates, inactive=inactive))


def with_splice(ch: Channel, funding: Funding, splice: SpliceTx) -> Channel:
    """The channel with a new value for this funding's splice."""
    return updated(ch, replace(funding, splice=splice))


def depth(ch: Channel, funding: Funding) -> int:
    return max(0, ch.height - funding.info.height + 1) if funding.info.height else 0


def has_commitment(ch: Channel, funding: Funding) -> bool:
    """Whether we hold a commitment for this funding that we have not revoked."""
    ours, commit = ch.local_commit, funding.local_commit
    return ours is not None and commit is not None and commit.number == ours.number and bool(commit.txid)


def without_void_close(ch: Channel) -> Channel:
    """Forget an unconfirmed close of a funding that has lost. No eviction is reported for an output that never existed."""
    if ch.spent is None or ch.spent.height:
        return ch
    spent = spent_by(ch, ch.spent.tx)
    has_lost = spent is None or (
        not spent.info.height
        and any(
            e.index == spent.index and e.info.height and e.info.txid != spent.info.txid for e in fundings(ch)
        )
    )
    return replace(ch, spent=None) if has_lost else ch


def for_close(ch: Channel) -> Channel:
    """The channel on the funding that its close spends, or else on the best one for our commitment.

    That is the newest confirmed one: its commitment can be mined without a splice, which the peer could hold up.
    """
    if not ch.splicing.candidates and not ch.splicing.inactive:
        return ch
    usable = [each for each in fundings(ch) if has_commitment(ch, each)]
    confirmed = [each for each in usable if each.info.height]
    best = confirmed[-1] if confirmed else usable[0] if usable else current(ch)
    if ch.spent is not None and (spent := spent_by(ch, ch.spent.tx)) is not None:
        if ch.spent.height or (spent in usable and (spent.info.height or not confirmed)):
            best = spent
        elif not spent.info.height and confirmed:
            ch = replace(ch, spent=None)  # CPFP would not get it mined, behind a splice that pays little
    is_settled = best.outpoint == current(ch).outpoint and not ch.splicing.candidates
    return ch if is_settled else switched(ch, best)


def for_backup(ch: Channel) -> Channel:
    """The channel on a funding that is sure to exist. A recovery follows later splices on chain."""
    if not ch.splicing.inactive or ch.funding is None or ch.funding.height:
        return ch
    earlier = [each for each in fundings(ch) if each.index < ch.splicing.index]
    confirmed = [each for each in earlier if each.info.height]
    return on_funding(ch, confirmed[-1] if confirmed else earlier[0]) if earlier else ch
