"""Groups the channels by facts that rarely change, so that a count or a check need not walk them all."""

from collections import defaultdict
from collections.abc import Collection, Iterator
from enum import Enum, auto
from typing import Generic, TypeVar

from node.channel.model import Channel, ChannelLifecycle

Record = TypeVar("Record")


class Trait(Enum):
    USABLE = auto()
    PUBLIC = auto()  # announced, or to be
    ANNOUNCED = auto()
    ZERO_FEE = auto()
    NO_ANCHORS = auto()
    UNCONFIRMED = auto()
    HAS_FUNDING_TX = auto()  # which we may have to broadcast
    STALE = auto()  # or from an older copy of the database


Group = Trait | ChannelLifecycle


def groups_of(channel: Channel) -> Iterator[Group]:
    """`may_regroup` names every field that this reads."""
    yield channel.phase
    if channel.is_usable:
        yield Trait.USABLE
    if channel.announce:
        yield Trait.PUBLIC
    if channel.announcement.remote_signatures is not None:
        yield Trait.ANNOUNCED
    if channel.type.zero_fee:
        yield Trait.ZERO_FEE
    if not channel.form.needs_fee_input:
        yield Trait.NO_ANCHORS
    if not channel.depth:
        yield Trait.UNCONFIRMED
    if channel.funding is not None and channel.funding.tx:
        yield Trait.HAS_FUNDING_TX
    if channel.restart.is_old_copy or channel.is_stale:
        yield Trait.STALE


def may_regroup(before: Channel, after: Channel) -> bool:
    """Unchanged fields are the same objects. No step of an HTLC changes one of these."""
    return (
        before.phase is not after.phase
        or before.link is not after.link
        or (before.height != after.height and min(before.depth, after.depth) <= after.minimum_depth)
        or before.funding is not after.funding
        or before.spent is not after.spent
        or before.restart is not after.restart
        or before.announcement is not after.announcement
        or before.quiescence is not after.quiescence
        or before.splicing is not after.splicing
    )


class ChannelSummary(Generic[Record]):
    """Each group's channels, in the order in which they joined it."""

    def __init__(self) -> None:
        self._members = defaultdict[Group, dict[Record, None]](dict)
        self.with_htlcs: dict[Record, None] = {}
        self.by_short_id: dict[int, Record] = {}  # also by alias, and by the ids from before a splice
        self._short_ids: dict[Record, tuple[int, ...]] = {}
        self._groups: dict[Record, tuple[Group, ...]] = {}

    def __getitem__(self, group: Group) -> Collection[Record]:
        return self._members[group].keys()

    @property
    def phases(self) -> dict[str, int]:
        """The number of channels in each phase that has some."""
        return {phase.value: count for phase in ChannelLifecycle if (count := len(self._members[phase]))}

    def step(self, record: Record, before: Channel, after: Channel) -> None:
        """A removed channel stays removed, whatever events it still gets."""
        if record not in self._groups:
            return
        if may_regroup(before, after):
            self.update(record, after)
        elif after.offered or after.received:
            self.with_htlcs[record] = None
        elif record in self.with_htlcs:
            del self.with_htlcs[record]

    def update(self, record: Record, channel: Channel) -> None:
        self.with_htlcs.pop(record, None)
        if channel.offered or channel.received:
            self.with_htlcs[record] = None
        self._forget_short_ids(record)
        self._short_ids[record] = channel.short_channel_ids
        self.by_short_id.update(dict.fromkeys(self._short_ids[record], record))
        before, after = self._groups.get(record, ()), tuple(groups_of(channel))
        if before != after:
            self._groups[record] = after
            for group in before:
                if group not in after:
                    del self._members[group][record]
            for group in after:
                self._members[group][record] = None

    def _forget_short_ids(self, record: Record) -> None:
        for short_id in self._short_ids.pop(record, ()):
            if self.by_short_id.get(short_id) is record:
                del self.by_short_id[short_id]

    def remove(self, record: Record) -> None:
        self.with_htlcs.pop(record, None)
        self._forget_short_ids(record)
        for group in self._groups.pop(record, ()):
            del self._members[group][record]
