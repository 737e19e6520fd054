"""Whether payments can count on a channel. Route hints, blinded paths, channel_updates and the payer all ask here."""

from enum import IntEnum

from node.channel.model import Channel, ChannelLifecycle

GONE_AFTER_S = 600.0  # a shorter disconnection is not worth an update to the whole network


class Availability(IntEnum):
    """The higher, the better."""

    GONE = 0  # not open yet, closing, stalled by an aborted splice, or unusable for longer than GONE_AFTER_S
    BACK_SOON = 1  # its peer has just disconnected, it is quiescent, or its funding was just reorged
    USABLE = 2  # it takes an HTLC now


def is_offline(channel: Channel) -> bool:
    """Whether it is open, and yet not usable."""
    return channel.phase is ChannelLifecycle.NORMAL and not channel.is_usable


def availability(channel: Channel, offline_s: float) -> Availability:
    """`offline_s`: for how long it `is_offline`."""
    if channel.is_usable:
        return Availability.BACK_SOON if channel.is_paused else Availability.USABLE
    if channel.revocations.has_log_gap or _has_disowned_splice(channel):
        return Availability.GONE
    is_expected = is_offline(channel) and channel.spent is None and offline_s <= GONE_AFTER_S
    return Availability.BACK_SOON if is_expected else Availability.GONE


def _has_disowned_splice(channel: Channel) -> bool:
    """Whether the peer has given up a signed splice, which takes blocks to void. Our probe may yet show otherwise."""
    splices = (funding.splice for funding in channel.splicing.candidates)
    return any(splice is not None and splice.is_disowned and not splice.probes_left for splice in splices)
