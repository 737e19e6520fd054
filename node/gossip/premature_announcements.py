"""Buffers channel_announcements that are ahead of our chain tip, because peers do not resend gossip."""

from node.gossip import raw as gossip
from node.gossip.validation import MIN_CONFIRMATIONS

MAX_EARLY = 2_000  # a megabyte; more channels than several blocks hold
MAX_AHEAD_BLOCKS = 12  # no honest chain is further ahead, while a fake announcement may name any block


class PrematureAnnouncements:
    """Announcements that wait until their funding block is deep enough in our chain."""

    def __init__(self) -> None:
        self._due: dict[bytes, int] = {}  # the height at which to look again

    def __len__(self) -> int:
        return len(self._due)

    def keep(self, announcement: bytes) -> bool:
        """Buffer an announcement. False if the buffer is full."""
        if announcement not in self._due and len(self._due) >= MAX_EARLY:
            return False
        self._due[announcement] = _due_height(announcement)
        return True

    def take(self, height: int) -> list[bytes]:
        """Remove and return the announcements that can be validated at this height."""
        due = [announcement for announcement, at in self._due.items() if at <= height]
        for announcement in due:
            del self._due[announcement]
        return due


def is_ahead(announcement: bytes, height: int) -> bool:
    """Whether the funding block is only slightly too recent for a chain of this height."""
    return height < _due_height(announcement) <= height + MAX_AHEAD_BLOCKS


def _due_height(announcement: bytes) -> int:
    """The height at which the channel has enough confirmations."""
    return gossip.block_height(gossip.channel_fields(announcement).short_channel_id) + MIN_CONFIRMATIONS - 1
