"""Tracks the descriptors that our tor has published, to detect another tor with the same key. No IO.

A tor creates one descriptor for each time period, each with its own signing key, which it keeps for as long
as it serves; it reports each creation. Revision numbers follow from the time and the service's key alone, and
an HSDir keeps the highest. So once an HSDir has accepted our descriptor, it holds that one or a later one,
never one from before our tor's start. We remember the first descriptor seen at such an HSDir. A different
signing key with a higher revision then shows that two tors publish. This also works if the other tor's
descriptor was seen first, once our tor has published again.

Tor shows us the descriptor of only one of its two periods, which clients use half of the time; that one is
compared first. In the other half, uploads from before we connected to tor are unknown, so the verdict is
UNKNOWN until tor publishes again, within two hours.
"""

from enum import Enum, auto
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from tor.descriptor import HsDirResponse, OnionDescriptor, fingerprint, key_of

MAX_PERIODS = 4  # a tor publishes for two periods; older ones are not fetched
MAX_TAKERS = 16  # a period has 8 HSDirs by default; one is enough
MAX_ROUNDS = 64  # HSDirs with uploads that are not answered yet


class DescriptorCreated(Struct, frozen=True):
    """Our tor made a descriptor, with a new signing key."""

    blinded_key: bytes


class UploadStarted(Struct, frozen=True):
    directory: str
    blinded_key: bytes


class UploadAccepted(Struct, frozen=True):
    """An HSDir accepted one of the descriptors that it was sent. Tor does not report which."""

    directory: str


class UploadFailed(Struct, frozen=True):
    directory: str


Event = DescriptorCreated | UploadStarted | UploadAccepted | UploadFailed


class DescriptorPeriod(Struct, frozen=True):
    """One time period. `takers`: HSDirs that hold our descriptor or a later one. `first`: the first seen at one."""

    blinded_key: bytes
    takers: tuple[str, ...] = ()
    first: OnionDescriptor | None = None


class UploadRound(Struct, frozen=True):
    """The uploads to one HSDir since it last had accepted all of them."""

    directory: str
    keys: tuple[bytes, ...]
    taken: int = 0


class OwnDescriptors(Struct, frozen=True):
    """`life` is a counter that grows when earlier records become void. `asked_for`: the period that clients fetch."""

    life: int = 0
    periods: tuple[DescriptorPeriod, ...] = ()
    rounds: tuple[UploadRound, ...] = ()
    asked_for: bytes | None = None


class DescriptorOwner(Enum):
    UNKNOWN = auto()  # there is nothing to compare it with yet
    OURS = auto()
    ANOTHERS = auto()


def parse_hs_desc(text: str) -> Event | None:
    """Parse what tor's HS_DESC event says about our tor's uploads."""
    words = text.split()
    match words[1] if len(words) > 1 else "", len(words):
        case ("CREATED", count) if count > 5 and (key := key_of(words[5])):
            return DescriptorCreated(key)
        case ("UPLOAD", count) if count > 5 and (key := key_of(words[5])):
            return UploadStarted(fingerprint(words[4]), key)
        case ("UPLOADED", count) if count > 4:
            return UploadAccepted(fingerprint(words[4]))
        case ("FAILED", count) if count > 4:
            return UploadFailed(fingerprint(words[4]))
        case _:
            return None


def apply_event(ours: OwnDescriptors, event: Event) -> OwnDescriptors:
    match event:
        case DescriptorCreated(key):
            left = tuple(each for each in ours.periods if each.blinded_key != key)
            rounds = tuple(each for each in ours.rounds if key not in each.keys)
            return replace(ours, life=ours.life + 1, periods=left, rounds=rounds)
        case UploadStarted(directory, key):
            return _sent(ours, directory, key)
        case UploadAccepted(directory):
            return _taken(ours, directory)
        case UploadFailed(directory):
            return replace(ours, rounds=_others(ours, directory))
        case _:
            assert_never(event)


def after_tor_restart(ours: OwnDescriptors) -> OwnDescriptors:
    """Discard the records, because our tor may have been restarted."""
    return OwnDescriptors(life=ours.life + 1)


def period_to_fetch(ours: OwnDescriptors) -> DescriptorPeriod | None:
    """A period whose descriptor has not been seen yet, and can be fetched."""
    for each in ours.periods:
        if each.first is None and each.takers and ours.asked_for in (None, each.blinded_key):
            return each
    return None


def next_hsdir(ours: OwnDescriptors) -> str:
    """The HSDir to query next; empty for any that a client would use."""
    period = period_to_fetch(ours)
    return period.takers[-1] if period else ""


def without_hsdir(ours: OwnDescriptors, directory: str) -> OwnDescriptors:
    """Remove an HSDir that had no descriptor, or did not answer, from the current period."""
    periods = tuple(
        replace(each, takers=tuple(taker for taker in each.takers if taker != directory))
        if ours.asked_for in (None, each.blinded_key)
        else each
        for each in ours.periods
    )
    return replace(ours, periods=periods)


def judge_response(
    ours: OwnDescriptors, asked: OwnDescriptors, answer: HsDirResponse, own: OnionDescriptor | None
) -> tuple[OwnDescriptors, DescriptorOwner]:
    """Whose descriptor it is. `asked`: the state at the time of the query. `own`: our tor's, if known."""
    if asked.life != ours.life:
        return ours, DescriptorOwner.UNKNOWN
    after, found = replace(ours, asked_for=answer.blinded_key), answer.found
    if found is None:
        return without_hsdir(after, answer.directory), DescriptorOwner.UNKNOWN
    first = _first(asked, answer.directory, found, own)
    if first is None:
        return after, DescriptorOwner.UNKNOWN
    periods = tuple(
        replace(each, first=first) if each.blinded_key == first.blinded_key else each
        for each in after.periods
    )
    verdict = DescriptorOwner.ANOTHERS if is_foreign(found, first) else DescriptorOwner.OURS
    return replace(after, periods=periods), verdict


def is_foreign(found: OnionDescriptor, own: OnionDescriptor) -> bool:
    """Whether another tor published `found` after our tor published `own`. Of another period's, nothing is known."""
    return (
        found.blinded_key == own.blinded_key
        and found.signing_key != own.signing_key
        and found.revision > own.revision
    )


def _first(
    asked: OwnDescriptors, directory: str, found: OnionDescriptor, own: OnionDescriptor | None
) -> OnionDescriptor | None:
    """The reference for `found`: our tor's descriptor, else the first seen, else `found` if its HSDir accepted ours."""
    if own is not None and own.blinded_key == found.blinded_key:
        return own
    period = _period(asked, found.blinded_key)
    if period.first is None and directory in period.takers:
        return found
    return period.first


def _sent(ours: OwnDescriptors, directory: str, key: bytes) -> OwnDescriptors:
    before = next((each for each in ours.rounds if each.directory == directory), UploadRound(directory, ()))
    if key in before.keys:  # sent again, so the earlier upload will not be answered
        before = UploadRound(directory, ())
    rounds = (*_others(ours, directory), replace(before, keys=(*before.keys, key)))
    return replace(ours, rounds=rounds[-MAX_ROUNDS:])


def _taken(ours: OwnDescriptors, directory: str) -> OwnDescriptors:
    """Count an accepted upload. Tor does not say which, so they count only once the HSDir has accepted all."""
    before = next((each for each in ours.rounds if each.directory == directory), None)
    if before is None:
        return ours
    now = replace(before, taken=before.taken + 1)
    if now.taken < len(now.keys):
        return replace(ours, rounds=(*_others(ours, directory), now))
    after = replace(ours, rounds=_others(ours, directory))
    for key in now.keys:
        after = _with_taker(after, key, directory)
    return after


def _with_taker(ours: OwnDescriptors, key: bytes, directory: str) -> OwnDescriptors:
    period = _period(ours, key)
    takers = (*(each for each in period.takers if each != directory), directory)[-MAX_TAKERS:]
    now = replace(period, takers=takers)
    if period in ours.periods:
        return replace(ours, periods=tuple(now if each is period else each for each in ours.periods))
    return replace(ours, periods=(*ours.periods, now)[-MAX_PERIODS:])


def _period(ours: OwnDescriptors, key: bytes) -> DescriptorPeriod:
    return next((each for each in ours.periods if each.blinded_key == key), DescriptorPeriod(key))


def _others(ours: OwnDescriptors, directory: str) -> tuple[UploadRound, ...]:
    return tuple(each for each in ours.rounds if each.directory != directory)
