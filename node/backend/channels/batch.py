"""The channels that one transaction funds: all of them, or none.

It must not leave before every peer has signed the commitment that gives us our money back: what is in an output without
one is lost. So the peers' signatures wait here until all are there and good. Then every channel takes its own in one turn,
and with it in one transaction of the database.
"""

from collections.abc import Callable

from msgspec import Struct

from node.backend.channels.channels import Channels, Record
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import OPENING
from node.channel.step import step
from node.wire import bolt2

Wants = list[tuple[Record, fx.Fund]]


class Purse(Struct, frozen=True):
    """What a funding transaction is paid with, where somebody minds."""

    coins: tuple[tuple[bytes, int], ...] = ()  # txid and output; none: the wallet chooses
    feerate_per_kw: int | None = None  # none: what the chain asks for
    min_confirmations: int = 0  # of each input
    max_fee_sat: int | None = None


class Batch:
    def __init__(
        self,
        channels: Channels,
        count: int,
        fund: Callable[[Wants], None],
        *,
        is_timed: bool = True,
        timeout_s: float | None = None,
    ) -> None:
        """`fund` is called once, with what all `count` channels want of the wallet. Unless `is_timed`, its maker gives up.

        `timeout_s`: instead of the usual time for an open.
        """
        self.is_timed = is_timed
        self.timeout_s = timeout_s
        self._channels = channels
        self._count = count
        self._fund = fund
        self._records: list[Record] = []
        self._wants: dict[Record, fx.Fund] = {}
        self._signed: dict[Record, bolt2.FundingSigned] = {}
        self._is_over = False

    def add(self, record: Record) -> None:
        self._records.append(record)

    def want(self, record: Record, effect: fx.Fund) -> None:
        self._wants[record] = effect
        if len(self._wants) == self._count:
            self._fund(list(self._wants.items()))

    def sign(self, record: Record, message: bolt2.FundingSigned) -> bool:
        """Whether it is taken care of. Once all were there, who signs again has its own channel hear of it, and no other."""
        if self._is_over or self._count == 1:
            return False
        self._signed[record] = message
        if len(self._signed) < self._count:
            return True
        self._is_over = True
        if all(self._is_good(*each) for each in self._signed.items()):
            for each, signed in self._signed.items():
                self._channels.apply(each, ev.Received(signed))
        else:
            self.give_up("another channel of the same transaction can't be opened")
        return True

    def _is_good(self, record: Record, message: bolt2.FundingSigned) -> bool:
        """Whether the channel would go on with it, which is tried on a value of the channel that nobody keeps."""
        _, effects = step(record.channel, ev.Received(message), record.keys, self._channels.policy)
        return any(isinstance(effect, fx.Publish) for effect in effects)

    def give_up(self, reason: str) -> None:
        """Nothing was published, and nothing will be."""
        for record in self._records:
            if record.channel.phase in OPENING:
                self._channels.apply(record, ev.Abandon(reason))
