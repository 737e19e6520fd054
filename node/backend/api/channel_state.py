"""A channel's state for people. `Phase` does not serve: it names what is awaited, and ignores the chain and the peer."""

from node.backend.waits.channel_waits import channel_waits
from node.channel.balance import is_close_confirmed
from node.channel.model import OPENING, Channel, Link, Phase

COOPERATIVE = frozenset({Phase.SHUTTING_DOWN, Phase.NEGOTIATING})


def channel_state(ch: Channel) -> str:
    return _ended(ch) or _closing(ch) or _opening(ch) or ("normal" if ch.is_usable else _absence(ch))


def channel_status(ch: Channel) -> str:
    """What it waits for; empty if nothing."""
    return next((each.status for each in channel_waits(ch)), "")


def _absence(ch: Channel) -> str:
    return "reestablishing" if ch.link is Link.SYNCING else "peer offline"


def _ended(ch: Channel) -> str:
    if ch.phase is Phase.FORGOTTEN or (ch.phase is Phase.CLOSED and ch.spent is None):
        return "abandoned"
    if ch.spent is not None and is_close_confirmed(ch):
        return "closed" if ch.spent.kind == "mutual" else "force closed"
    if ch.phase is Phase.DATA_LOSS:
        return "recovering"
    if ch.phase is Phase.FORCE_CLOSED or (ch.spent is not None and ch.spent.kind != "mutual"):
        return "force closing"
    return "close unconfirmed" if ch.phase is Phase.CLOSING else ""


def _closing(ch: Channel) -> str:
    if ch.to_close:
        return "force close deferred"
    if ch.phase not in COOPERATIVE:
        return ""
    if ch.link is not Link.ONLINE:
        return f"closing, {_absence(ch)}"
    return "closing, HTLCs pending" if ch.offered or ch.received else "negotiating close"


def _opening(ch: Channel) -> str:
    if ch.phase in OPENING:
        return "negotiating open"
    if ch.is_funding_overdue:
        return "funding overdue"
    if not ch.depth and not ch.is_zero_conf:
        return "opening"
    if ch.depth < ch.minimum_depth:
        return f"opening, {ch.depth}/{ch.minimum_depth} blocks"
    return "awaiting peer" if ch.phase is Phase.FUNDING_CONFIRMED else ""
