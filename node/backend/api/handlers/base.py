"""The base class of API handlers, with the lookups that several subjects need."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, TypeVar

from node.backend.api import arguments
from node.backend.api.payer import Payer
from node.backend.books.sequence_numbers import PER_S
from node.backend.channels.channels import ChannelRecord
from node.backend.node import Node
from node.backend.store.tables import LAST, PageRange, RowReader
from node.channel.limits import receivable_msat
from node.crypto.hashes import sha256
from node.errors import ErrorCode, Refused
from node.gossip.raw import node_features
from node.pathfinding.topology import needs_unknown
from node.payment.bolt12 import invoice as bolt12
from node.payment.bolt12 import paying
from node.payment.builders import ReturnChannel
from node.payment.invoice import Bolt11RouteHintHop
from node.payment.send import OutgoingPayment
from node.wire.ids import ChannelId, NodeId

T = TypeVar("T")
Entry = TypeVar("Entry", bound=Mapping[str, Any])

SCAN_PAGE = 10_000  # entries read at once in a search by time


class Handlers:
    """Each public method of a subclass handles the call of its name. An instance lasts for one call."""

    def __init__(self, node: Node, payer: Payer) -> None:
        self._node = node
        self._payer = payer

    def _record(self, channel_id: str, name: str = "channel_id") -> ChannelRecord:
        record = self._node.channels.by_id.get(ChannelId(arguments.hex_bytes(channel_id, name)))
        if record is None:
            raise Refused(
                f"{name}: no such channel: {channel_id}; `channels` lists their ids",
                error_code=ErrorCode.CHANNEL_NOT_FOUND,
            )
        return record

    def _first_channels(self, out_channel: str | None) -> tuple[int, ...]:
        """The aliases of the channels allowed as first hop; empty allows all."""
        return () if out_channel is None else (self._record(out_channel, "out_channel").channel.alias,)

    def _payee(self, node_id: str) -> NodeId:
        """A payee without an invoice, whose features we know only from its node_announcement."""
        destination = arguments.node_id(node_id)
        known = self._node.graph.nodes.get(destination)
        # bolt7.node_announcement.pay
        if known is not None and known.announcement and needs_unknown(node_features(known.announcement)):
            raise Refused(
                f"node_id: {node_id} requires features that this node lacks; ask it for an invoice instead"
            )
        return destination

    def _aliases(self, short_channel_ids: Iterable[str]) -> tuple[int, ...]:
        """The aliases of our channels with these ids. An unknown id is kept, and so matches no channel."""
        wanted = [arguments.short_channel_id(each, "out_channels") for each in short_channel_ids]
        channels = (record.channel for record in self._with_short_ids(wanted))
        aliases = {each.short_channel_id: each.alias for each in channels if not each.is_recovered}
        return tuple(aliases.get(each, each) for each in wanted)

    def _with_short_ids(self, short_channel_ids: Iterable[int]) -> Iterable[ChannelRecord]:
        return filter(None, map(self._node.channels.summary.by_short_id.get, short_channel_ids))

    def _inbound_hops(self) -> list[tuple[ChannelRecord, Bolt11RouteHintHop]]:
        """Usable channels for which we have the peer's channel_update, by inbound capacity, largest first."""
        records = [record for record in self._node.channels.by_id.values() if record.channel.is_usable]
        records.sort(key=lambda record: receivable_msat(record.channel), reverse=True)
        return [
            (each, hop) for each in records if (hop := self._node.announcer.inbound_hop(each)) is not None
        ]

    def _circular_hints(self, amount_msat: int) -> tuple[tuple[Bolt11RouteHintHop, ...], ...]:
        """The last hops that a circular payment can take, as route hints."""
        ways = self._inbound_hops()
        return tuple((hop,) for record, hop in ways if receivable_msat(record.channel) >= amount_msat)

    def _last_hop(self, in_channel: str) -> ReturnChannel:
        record = self._record(in_channel, "in_channel")
        last = self._node.announcer.inbound_hop(record)
        if last is None:
            raise Refused(
                "in_channel: the peer has sent no channel_update for it yet, so its fees are unknown; retry later",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        return ReturnChannel(record.channel.channel_id, last)

    def _bolt12_payment(
        self, invoice: bolt12.Bolt12Invoice, max_fee_msat: int | None, max_parts: int, deadline_s: float
    ) -> OutgoingPayment:
        node, now_s = self._node, self._node.runtime.now()
        bolt12.check_payable(invoice, node.graph.chain_hash, now_s)
        return paying.payment(
            invoice,
            source=node.node_id,
            max_fee_msat=arguments.fee_limit(invoice.amount_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            now_s=now_s,
            deadline_s=deadline_s,
        )

    async def _is_owed(self, preimage: bytes) -> bool:
        """Whether we have paid for a preimage that `exposure.enforce` might hold back, which would lose that payment."""
        found = (
            await self._node.sending.find(sha256(preimage)) if self._node.config.exposure.enforce else None
        )
        return found is not None and found[1].preimage == preimage

    async def _read(self, query: Callable[[RowReader], T]) -> T:
        """Run a query once all pending writes are stored."""
        return await self._node.journal.read(query)

    async def _read_span(
        self, read: Callable[[PageRange], Awaitable[list[Entry]]], page: PageRange, number: str, time_s: str
    ) -> list[Entry]:
        """Read a page. With both bounds it is also a time range, whose entries have higher numbers after the clock was set back."""
        found = await read(page)
        if page.after is None or not self._node.books.numbers.are_ahead_of(page.before):
            return found
        since = page.after if page.after < page.before else 0  # else it is the number of the last entry read
        after = max(page.after, page.before - 1, int(self._node.runtime.now() * PER_S))
        while len(found) < page.most and (later := await read(PageRange(after, LAST, SCAN_PAGE))):
            found += [each for each in later if since < each[time_s] * PER_S < page.before]
            after = later[-1][number]
        return found[: page.most]
