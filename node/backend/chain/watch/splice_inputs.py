"""Watches every input of each unconfirmed splice, whoever added it, and tells the channel of a double spend.

Nothing is stored here: each start watches again from the height at which the splice was negotiated.
"""

from typing import cast

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.chain.watch.chain_watcher import ChainWatcher
from node.backend.chain.watch.watches import OutpointSpent, OutpointUnspent
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel import events as ev
from node.channel.fundings import undecided_splices
from node.wire.ids import ChannelId

SPLICE_INPUT = b"splice input"
EARLIER_BLOCKS = 12  # a peer may add an input that a recent block has spent already


class SpliceInputWatches:
    def __init__(self, channels: ChannelRegistry, watcher: ChainWatcher) -> None:
        self._channels = channels
        self._watcher = watcher
        # by the splice's funding output and its input: the height of a conflicting spend, or 0
        self._heights: dict[ChannelId, dict[tuple[Outpoint, Outpoint], int]] = {}

    def sync(self, record: ChannelRecord) -> None:
        """Watch the inputs of the channel's undecided splices, and no others."""
        channel_id = record.channel.channel_id
        since_heights = {
            (funding.outpoint, added.outpoint): funding.info.earliest_height - EARLIER_BLOCKS
            for funding in undecided_splices(record.channel)
            if funding.splice is not None
            for added in funding.splice.shared.inputs
            if not added.is_shared
        }
        watched = self._heights.pop(channel_id, {})
        for pair in watched:
            if pair not in since_heights:
                self._watcher.forget((SPLICE_INPUT, channel_id, *pair))
        for pair, since_height in since_heights.items():
            if pair not in watched:
                key = (SPLICE_INPUT, channel_id, *pair)
                self._watcher.watch_spent(key, *pair[1], since_height=max(1, since_height), mempool=False)
        if since_heights:
            self._heights[channel_id] = {pair: watched.get(pair, 0) for pair in since_heights}

    def forget(self, channel_id: ChannelId) -> None:
        for pair in self._heights.pop(channel_id, ()):
            self._watcher.forget((SPLICE_INPUT, channel_id, *pair))

    def tell(self, news: OutpointSpent | OutpointUnspent) -> None:
        """A block has spent a watched input, or a reorg has undone that."""
        _, channel_id, funding, spent = cast("tuple[bytes, ChannelId, Outpoint, Outpoint]", news.key)
        record, heights = self._channels.by_id.get(channel_id), self._heights.get(channel_id, {})
        if record is None or (funding, spent) not in heights:
            return
        if isinstance(news, OutpointUnspent):
            heights[funding, spent] = 0
        elif record not in self._channels.funded_by(news.txid):  # else it is this splice, or its replacement
            heights[funding, spent] = news.height or 0
        conflicts = (height for (output, _), height in heights.items() if output == funding and height)
        self._channels.apply(record, ev.SpliceConflicted(funding, min(conflicts, default=0)))
