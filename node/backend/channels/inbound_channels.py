"""Chooses the channels by which an invoice tells payers to reach us, for route hints and blinded paths alike."""

from collections.abc import Iterable
from typing import NamedTuple

from node.backend.channels.channels import ChannelRecord
from node.channel.availability import Availability
from node.payment.invoice_fields import Bolt11RouteHintHop

MAX_NAMED = 8  # channels that one invoice needs for its amount: as many as a payment has parts by default
SPARE = 2  # times the amount is named, since the payer may not get through to every peer


class InboundChannel(NamedTuple):
    record: ChannelRecord
    hop: Bolt11RouteHintHop
    availability: Availability
    receivable_msat: int
    is_dead_end: bool  # the graph shows no way to its peer, except through us
    is_disabled: bool  # by the peer's last channel_update

    @property
    def certain_msat(self) -> int:
        """What any payer could send over it now."""
        is_certain = self.availability is Availability.USABLE and not (self.is_dead_end or self.is_disabled)
        return self.receivable_msat if is_certain else 0


def ranked(channels: Iterable[InboundChannel]) -> list[InboundChannel]:
    """The most promising first. A peer's second channel follows the first ones of equally good peers."""
    by_room = sorted(channels, key=lambda channel: channel.receivable_msat, reverse=True)
    first_of_peer = {channel.record.node_id: channel.record for channel in reversed(by_room)}
    return sorted(  # bolt11.fields.order
        by_room,
        key=lambda channel: (
            channel.is_dead_end,
            not channel.receivable_msat,
            channel.is_disabled,
            -channel.availability,
            channel.record is not first_of_peer[channel.record.node_id],
        ),
    )


def enough(channels: Iterable[InboundChannel], amount_msat: int, least: int) -> list[InboundChannel]:
    """The first `least` channels, and more while those are too small for the amount."""
    named: list[InboundChannel] = []
    for channel in channels:
        is_covered = sum(earlier.certain_msat for earlier in named) >= SPARE * amount_msat
        is_useless = not channel.receivable_msat
        if len(named) >= MAX_NAMED or (len(named) >= least and is_covered):
            break
        if len(named) < least or not is_useless:
            named.append(channel)
    return named


def without_dead_ends(channels: list[InboundChannel], amount_msat: int) -> list[InboundChannel]:
    """Dead ends stay if the others lack the room: their neighbours can pay, and our graph may lack a peer."""
    reachable = [channel for channel in channels if not channel.is_dead_end]
    has_room = sum(channel.receivable_msat for channel in reachable) >= max(1, amount_msat)
    return reachable if has_room else channels
