"""What the backend stores about its towers and its sessions with them."""

from collections.abc import Container, Iterable
from struct import iter_unpack, pack

from msgspec import Struct
from msgspec.structs import replace


class TowerRecord(Struct, frozen=True, kw_only=True):
    key: bytes
    addresses: tuple[str, ...]
    member: str = ""  # its name, if it has joined the cluster
    is_active: bool = True
    position: int = 0  # in the queue: it needs nothing up to this number
    backed_up: int = 0  # states that it has acknowledged
    missed: int = 0  # states that it never got, or has lost
    missed_accepted: int = 0  # of those, what the operator knows of
    sessions_created: int = 0
    sessions_retired: int = 0


class SessionRecord(Struct, frozen=True, kw_only=True):
    index: int  # of its key; random, so that no copy of the database reuses one
    tower: bytes
    feerate_per_kw: int
    max_updates: int
    applied: int = 0  # the last sequence number that we know the tower to have
    is_accepted: bool = False  # by the tower, as far as we know
    is_retired: bool = False  # it takes no more states
    channels: bytes = b""  # the key index of each channel that may have a state in it, in 8 bytes

    @property
    def key_indices(self) -> Iterable[int]:
        return (index for (index,) in iter_unpack(">Q", self.channels))

    def with_channels(self, key_indices: Iterable[int]) -> "SessionRecord":
        """Itself, if it has them all."""
        new = sorted(set(key_indices).difference(self.key_indices))
        return replace(self, channels=self.channels + pack(f">{len(new)}Q", *new)) if new else self

    def is_obsolete(self, live: Container[int]) -> bool:
        """Whether all its channels are closed for good, and it is not an empty one that waits for states."""
        return (self.is_retired or bool(self.channels)) and not any(each in live for each in self.key_indices)
