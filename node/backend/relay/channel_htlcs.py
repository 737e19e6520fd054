"""Offers and resolves single HTLCs in whichever channel has them, and looks them up."""

from collections.abc import Iterable
from typing import Protocol

from node.backend.channels.channels import ChannelRegistry
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.chain import htlc_deadline_reason
from node.channel.model import (
    ENDED,
    UPDATING,
    Channel,
    Htlc,
)
from node.payment.htlc import HtlcKey
from node.wire.ids import ChannelId, NodeId

INTERNAL = 0  # the command id for commands whose reply nobody awaits


class ExposureLimit(Protocol):
    """Limits the HTLCs that we could not enforce on chain. Its keys are those of received HTLCs."""

    def admits(self, key: HtlcKey, outgoing: ChannelId | None = None, out_msat: int = 0) -> bool: ...
    def preimage_refusal(self, keys: Iterable[HtlcKey]) -> str: ...
    def release(self, key: HtlcKey) -> None: ...
    def removed(self, key: HtlcKey) -> None: ...
    def lost(self, node_id: NodeId, amount_msat: int) -> None: ...


class ChainView(Protocol):
    """The chain checks that the relay makes before it accepts an HTLC."""

    @property
    def missed_blocks(self) -> int:
        """By how much the real height may be above ours."""
        ...

    def htlc_refusal(self, channel_id: ChannelId, *, is_final: bool = False) -> str | None: ...

    @property
    def htlc_limit(self) -> ExposureLimit: ...


class ChannelHtlcs:
    def __init__(self, channels: ChannelRegistry, chain: ChainView) -> None:
        self._channels = channels
        self._chain = chain
        self.limit = chain.htlc_limit

    def offer(self, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        """Add an HTLC. Returns its key, or the reason why the channel refuses it."""
        record = self._channels.by_id.get(channel_id)
        if record is None:
            return "no such channel"
        if (refusal := self._chain.htlc_refusal(channel_id)) is not None:
            return refusal
        for effect in self._channels.apply(record, event):
            if isinstance(effect, fx.CommandReply) and effect.command_id == event.command_id:
                if effect.error is not None:
                    return effect.error
                assert isinstance(effect.value, int)
                return HtlcKey(channel_id, True, effect.value)
        raise AssertionError("a channel answers every Add")

    def forward(self, incoming: HtlcKey, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        if not self.limit.admits(incoming, channel_id, event.amount_msat):
            return "it could not be enforced on chain"
        offered = self.offer(channel_id, event)
        if isinstance(offered, str):
            self.limit.release(incoming)
        return offered

    def answer(
        self, key: HtlcKey, event: ev.Fulfill | ev.Fail | ev.FailMalformed | ev.SendWithheldFailure
    ) -> None:
        record = self._channels.by_id.get(key.channel_id)
        if record is None:  # the channel is fully closed, and with it the HTLC
            return
        self._channels.apply(record, event)
        if isinstance(event, ev.Fulfill) and record.channel.phase in ENDED:
            self._channels.delivery.claimable()

    def channel_of(self, key: HtlcKey) -> Channel | None:
        """The HTLC's channel; None once that is fully closed."""
        record = self._channels.by_id.get(key.channel_id)
        return None if record is None else record.channel

    def received(self, key: HtlcKey) -> Htlc | None:
        record = self._channels.by_id.get(key.channel_id)
        return None if record is None else record.channel.received.get(key.htlc_id)

    def is_open(self, channel_id: ChannelId) -> bool:
        """Whether the channel still takes updates, and its commitment is safe to broadcast."""
        record = self._channels.by_id.get(channel_id)
        return (
            record is not None and record.channel.phase in UPDATING and not record.channel.is_broadcast_unsafe
        )

    def stays_open(self, channel_id: ChannelId) -> bool:
        """Whether it is open, and no HTLC calls for a force close. After a start, that waits for the next block."""
        return self.is_open(channel_id) and not htlc_deadline_reason(
            self._channels.by_id[channel_id].channel, self._channels.policy
        )

    def has_ended(self, channel_id: ChannelId) -> bool:
        record = self._channels.by_id.get(channel_id)
        return record is None or record.channel.phase in ENDED or record.channel.restart.is_old_copy

    def is_claimable(self, key: HtlcKey) -> bool:
        """Whether a received HTLC is still pending in a channel where it can be fulfilled off chain."""
        record = self._channels.by_id.get(key.channel_id)
        return (
            record is not None
            and record.channel.phase not in ENDED
            and record.channel.spent is None
            and not record.channel.restart.is_old_copy
            and key.htlc_id in record.channel.received
        )
