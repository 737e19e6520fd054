"""The failover state machine that chooses which of several bitcoinds to use. It does no IO.

The best chain is the one with the most proven work. It stays the best while a bitcoind that had it is
unreachable or syncing, so one that lags is waited for and never causes a reorg. Of those at its tip, the
earliest in the list is used.
"""

from typing import Literal, assert_never, get_args

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.headers import BlockHeader, HeaderTree

FAIL_BACK_S = 5.0  # that an earlier bitcoind must have been up, so that one that flaps is left alone
QUARANTINE_S = 30.0  # after a false answer
BEHIND_ALARM_S = 30.0  # a block reaches all in a few seconds
MAX_WHY = 300  # characters; it may quote the bitcoind

Standing = Literal["synced", "behind", "forked", "away", "faulty"]
STANDINGS: tuple[Standing, ...] = get_args(Standing)
ANSWERING: tuple[Standing, ...] = ("synced", "behind", "forked")


class BitcoindHealth(Struct, frozen=True, kw_only=True):
    """What is known of one bitcoind."""

    standing: Standing = "away"
    why: str = "not asked yet"  # empty while it is synced
    since_s: float = 0.0  # in this standing
    up_since_s: float = 0.0
    is_heard: bool = False  # it has answered or failed once
    height: int | None = None  # by its own word
    tip: BlockHeader | None = None  # the last that it proved; kept while it is unreachable or syncing
    is_at_tip: bool = False

    @property
    def is_up(self) -> bool:
        return self.standing in ANSWERING


class FailoverState(Struct, frozen=True, kw_only=True):
    members: tuple[BitcoindHealth, ...]  # in the order of the configuration
    best: BlockHeader | None = None
    in_use: int | None = None  # None: nobody has the best chain
    seen_height: int = 0  # followed before these proofs; a lower chain waits for those that have given none


class TipVerified(Struct, frozen=True):
    index: int
    tip: BlockHeader
    is_syncing: bool = False


class TipUnverifiable(Struct, frozen=True):
    """It answers, and its chain has no header in common with those that we keep."""

    index: int
    height: int
    is_behind: bool


class NoAnswer(Struct, frozen=True):
    index: int
    why: str


class InvalidAnswer(Struct, frozen=True):
    """An answer that cannot be true, or another network's."""

    index: int
    why: str


class HeadersReset(Struct, frozen=True):
    """The header tree was replaced. Earlier proofs are void, and this is the first new one."""

    index: int
    tip: BlockHeader


FailoverEvent = TipVerified | TipUnverifiable | NoAnswer | InvalidAnswer | HeadersReset


class StandingChanged(Struct, frozen=True):
    index: int
    before: Standing


class ActiveBitcoindChanged(Struct, frozen=True):
    index: int


class NewBestTip(Struct, frozen=True):
    tip: BlockHeader


Effect = StandingChanged | ActiveBitcoindChanged | NewBestTip


def step(
    pool: FailoverState, event: FailoverEvent, headers: HeaderTree, now_s: float
) -> tuple[FailoverState, list[Effect]]:
    """`headers` holds every tip that was proved."""
    before = pool
    if is_quarantined(pool.members[event.index], now_s):
        return pool, []
    if isinstance(event, HeadersReset):
        void = tuple(replace(each, tip=None, is_at_tip=False) for each in pool.members)
        pool = FailoverState(
            members=void, seen_height=max(pool.seen_height, pool.best.height if pool.best else 0)
        )
    members = list(pool.members)
    members[event.index] = _apply_report(members[event.index], event, now_s)
    best = _best(members, pool, headers)
    members = [
        _time_standing(old, _place_in_chain(new, best, headers), now_s)
        for old, new in zip(before.members, members, strict=True)
    ]
    in_use = _in_use(members, before.in_use, best, now_s)
    pool = FailoverState(
        members=tuple(members), best=best, in_use=in_use, seen_height=0 if best else pool.seen_height
    )
    effects: list[Effect] = [
        StandingChanged(index, old.standing)
        for index, (old, new) in enumerate(zip(before.members, members, strict=True))
        if (old.standing, old.is_heard) != (new.standing, new.is_heard)
    ]
    if in_use is not None and in_use != before.in_use:
        effects.append(ActiveBitcoindChanged(in_use))
    if best is not None and best != before.best:
        effects.append(NewBestTip(best))
    return pool, effects


def is_quarantined(member: BitcoindHealth, now_s: float) -> bool:
    return member.standing == "faulty" and now_s < member.since_s + QUARANTINE_S


def is_alarming(member: BitcoindHealth, best: BlockHeader | None, now_s: float) -> bool:
    if member.standing != "behind":
        return member.is_heard and member.standing != "synced"
    is_one_block = best is not None and member.height == best.height - 1
    return not is_one_block or now_s >= member.since_s + BEHIND_ALARM_S


def _apply_report(member: BitcoindHealth, event: FailoverEvent, now_s: float) -> BitcoindHealth:
    member = replace(member, is_heard=True, up_since_s=member.up_since_s if member.is_up else now_s)
    match event:
        case TipVerified(_, tip, True) if member.tip is not None and tip.work < member.tip.work:
            why = f"it is syncing, at block {tip.height}"
            return replace(member, standing="behind", why=why, height=tip.height, is_at_tip=False)
        case TipVerified(_, tip) | HeadersReset(_, tip):
            return replace(member, standing="synced", why="", height=tip.height, tip=tip, is_at_tip=True)
        case TipUnverifiable(_, height, True):
            why = f"it is far behind, at block {height}"
            return replace(member, standing="behind", why=why, height=height, is_at_tip=False)
        case TipUnverifiable(_, height):
            why = f"its chain, up to block {height}, has no recent block in common with ours"
            return replace(member, standing="forked", why=why, height=height, is_at_tip=False)
        case NoAnswer(_, why):
            return replace(member, standing="away", why=why[:MAX_WHY])
        case InvalidAnswer(_, why):
            return replace(member, standing="faulty", why=why[:MAX_WHY], since_s=now_s, is_at_tip=False)
        case _:
            assert_never(event)


def _best(members: list[BitcoindHealth], pool: FailoverState, headers: HeaderTree) -> BlockHeader | None:
    """Of equal work the first seen, as in Bitcoin Core. It is given up once all that had it have left it."""
    tips = [each.tip for each in members if each.tip is not None]
    if pool.best is not None and any(headers.contains(tip, pool.best) for tip in tips):
        tips = [pool.best, *(each.tip for each in members if each.tip and each.is_up and each.is_at_tip)]
    best = max(tips, key=lambda tip: tip.work, default=None)
    may_know_more = any(each.tip is None and each.standing != "faulty" for each in members)
    return None if best is None or (best.height < pool.seen_height and may_know_more) else best


def _place_in_chain(member: BitcoindHealth, best: BlockHeader | None, headers: HeaderTree) -> BitcoindHealth:
    tip = member.tip
    if tip is None or not (member.is_up and member.is_at_tip):
        return member
    if tip == best:
        return replace(member, standing="synced", why="")
    if best is None:
        why = f"it is at block {tip.height}, below blocks that the node has seen"
        return replace(member, standing="behind", why=why)
    if tip.height < headers.lowest_height or headers.contains(best, tip):
        return replace(member, standing="behind", why=f"it is at block {tip.height} of {best.height}")
    why = f"its block {tip.height}, {tip.hash[::-1].hex()}, is not in the chain with the most work"
    return replace(member, standing="forked", why=why)


def _time_standing(old: BitcoindHealth, new: BitcoindHealth, now_s: float) -> BitcoindHealth:
    return new if new.standing == old.standing else replace(new, since_s=now_s)


def _in_use(
    members: list[BitcoindHealth], current: int | None, best: BlockHeader | None, now_s: float
) -> int | None:
    """An unreachable bitcoind stays in use while no other can replace it: it may only be slow."""
    at_best = [n for n, each in enumerate(members) if each.is_at_tip and each.tip == best]
    ready = [n for n in at_best if members[n].is_up]
    if current in ready:
        return next(n for n in ready if n == current or now_s >= members[n].up_since_s + FAIL_BACK_S)
    return ready[0] if ready else current if current in at_best else None
