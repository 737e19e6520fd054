"""Batch opens: one transaction funds several channels, all or none.

The transaction must not be broadcast until every peer has signed our first commitment, or the funds in that
output could be lost. So the funding_signed messages wait here until all have arrived and are valid. Then all
channels process them in one database transaction.
"""

from collections.abc import Callable

from msgspec import Struct

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import OPENING
from node.channel.step import step
from node.wire import bolt2

MAX_FEE_SHARE = 2  # the fee is at most 1/N of the channel: estimates have been absurd, and fees fall again

FundingRequests = list[tuple[ChannelRecord, fx.BuildFundingTx]]


class FundingTxOptions(Struct, frozen=True):
    """Optional constraints on the inputs and fee of a funding transaction."""

    coins: tuple[tuple[bytes, int], ...] = ()  # txid and output; none: the wallet chooses
    feerate_per_kw: int | None = None  # None: the current estimate
    min_confirmations: int = 0  # of each input
    max_fee_sat: int | None = None


NO_OPTIONS = FundingTxOptions()


class FundingBatch:
    def __init__(
        self,
        channels: ChannelRegistry,
        count: int,
        fund: Callable[[FundingRequests], None],
        *,
        is_timed: bool = True,
        timeout_s: float | None = None,
        options: FundingTxOptions = NO_OPTIONS,
    ) -> None:
        """`fund` is called once, with the outputs of all `count` channels.

        `timeout_s` replaces the usual timeout of an open. Unless `is_timed`, there is none: the caller has
        its own. A dual-funded open needs the `options` before its first message.
        """
        self.is_timed = is_timed
        self.timeout_s = timeout_s
        self.options = options
        self.is_single = count == 1
        self._channels = channels
        self._count = count
        self._fund = fund
        self._records: list[ChannelRecord] = []
        self._wants: dict[ChannelRecord, fx.BuildFundingTx] = {}
        self._signed: dict[ChannelRecord, bolt2.FundingSigned] = {}
        self._is_over = False

    def add(self, record: ChannelRecord) -> None:
        self._records.append(record)

    def request_funding(self, record: ChannelRecord, effect: fx.BuildFundingTx) -> None:
        self._wants[record] = effect
        if len(self._wants) == self._count:
            self._fund(list(self._wants.items()))

    def sign(self, record: ChannelRecord, message: bolt2.FundingSigned) -> bool:
        """Hold a funding_signed until all have arrived. Returns False if the caller is to apply it."""
        if self._is_over or self._count == 1:
            return False
        self._signed[record] = message
        if len(self._signed) < self._count:
            return True
        self._is_over = True
        if all(self._is_good(*each) for each in self._signed.items()):
            for each, signed in self._signed.items():
                self._channels.apply(each, ev.MessageReceived(signed))
        else:
            self.abandon("another channel of the same transaction can't be opened")
        return True

    def _is_good(self, record: ChannelRecord, message: bolt2.FundingSigned) -> bool:
        """Whether the channel accepts the signature, in a dry run of `step`."""
        _, effects = step(record.channel, ev.MessageReceived(message), record.keys, self._channels.policy)
        return any(isinstance(effect, fx.WatchFunding) for effect in effects)

    def abandon(self, reason: str) -> None:
        """Abandon all the channels. Nothing was broadcast."""
        for record in self._records:
            if record.channel.phase in OPENING:
                self._channels.apply(record, ev.AbandonOpening(reason))
