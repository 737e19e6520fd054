"""Tracks fee estimates, sets the feerates that we accept, and sends update_fee as the opener."""

from collections import deque

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel import events as ev
from node.channel import feerates
from node.channel.model import ENDED
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.runtime.batched_iteration import in_batches

FEE_TARGET_BLOCKS = 6
SLOW_TARGET_BLOCKS = 100  # the slowest estimate that Core Lightning asks for
RECENT_FEERATES = 6  # blocks: a peer may still use an older estimate
CHANNELS_PER_YIELD = 50  # some 5 ms


class CommitmentFeeUpdater:
    """Mutable; owned by `ChainService`."""

    def __init__(self, channels: ChannelRegistry, client: ChainClient, default_per_kw: int) -> None:
        self._channels = channels
        self._client = client
        self._default_per_kw = default_per_kw
        self._recent_per_kw = deque([default_per_kw], maxlen=RECENT_FEERATES)
        self._estimates_per_kw = deque[int](maxlen=RECENT_FEERATES)  # 0 where bitcoind gave none
        self.market = feerates.FeeEstimates(default_per_kw)
        self.has_estimates = False  # until then, the feerates and their bounds are defaults
        self.is_fallback = True  # bitcoind has given no estimate lately
        self._last_estimate: int | None = None
        self._blocks_without_estimate = 0

    async def fetch(self, blocks: int = 1) -> None:
        """Fetch estimates after this many blocks. Raises Refused."""
        estimate = await self._client.fee_estimate(FEE_TARGET_BLOCKS)
        slow_per_kw = await self._client.fee_estimate(SLOW_TARGET_BLOCKS)
        floor_per_kw = await self._client.mempool_floor()
        self._blocks_without_estimate = 0 if estimate else self._blocks_without_estimate + blocks
        if (
            not estimate and self._blocks_without_estimate <= RECENT_FEERATES
        ):  # one failed call changes no fee
            estimate = self._last_estimate
        self._last_estimate = estimate
        self.market = feerates.FeeEstimates(
            max(estimate or self._default_per_kw, floor_per_kw, MIN_FEERATE_PER_KW), slow_per_kw, floor_per_kw
        )
        self._recent_per_kw.extend([self.market.normal_per_kw] * blocks)
        self._estimates_per_kw.extend([estimate or 0] * blocks)
        self._channels.policy = replace(
            feerates.with_recent_feerates(self._channels.policy, self._recent_per_kw),
            low_feerate_per_kw=feerates.low_feerate_per_kw(self._estimates_per_kw),
        )
        self.has_estimates, self.is_fallback = True, estimate is None

    async def follow(self, blocks: int = 1) -> None:
        """Fetch estimates, and update the channels. Raises Refused."""
        await self.fetch(blocks)
        async for part in in_batches(self._channels.by_id.values(), CHANNELS_PER_YIELD):
            for record in part:
                self._update(record)

    def _update(self, record: ChannelRecord) -> None:
        channel = record.channel
        if not channel.is_opener or channel.local_commit is None or channel.phase in ENDED:
            return
        if (wanted := feerates.for_update(channel, self.market, self._channels.policy)) is not None:
            self._channels.apply(record, ev.ProposeFeerate(wanted))  # bolt2.update_fee.our_rate
