"""What all calls have in common."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

from node.backend.api import given, views
from node.backend.api.node import Node
from node.backend.api.views import View
from node.backend.channels.channels import Record
from node.backend.store.tables import Rows
from node.channel.limits import receivable_msat
from node.errors import Already, ErrorCode, Refused
from node.gossip.raw import node_features
from node.pathfinding.pair_history import Pair
from node.pathfinding.topology import needs_unknown
from node.payment.bolt12 import invoice as bolt12
from node.payment.bolt12 import paying
from node.payment.invoice import HintHop
from node.payment.order import WayIn
from node.payment.send import Payment
from node.wire.ids import ChannelId, NodeId

T = TypeVar("T")


class Calls:
    """Every method that is one raises Refused with a sentence for the user."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def _record(self, channel_id: str, name: str = "channel_id") -> Record:
        record = self._node.channels.by_id.get(ChannelId(given.hexed(channel_id, name)))
        if record is None:
            raise Refused(
                f"{name}: no such channel: {channel_id}; `channels` lists their ids",
                error_code=ErrorCode.CHANNEL_NOT_FOUND,
            )
        return record

    def _first(self, out_channel: str | None) -> tuple[int, ...]:
        """The channels that a payment may leave by, as `Payment` names them; none: all."""
        return () if out_channel is None else (self._record(out_channel, "out_channel").channel.alias,)

    def _payee(self, node_id: str) -> NodeId:
        """One that is paid without an invoice, so its announcement is all that we know of its features."""
        destination = given.node_id(node_id)
        known = self._node.graph.nodes.get(destination)
        # bolt7.node_announcement.pay
        if known is not None and known.announcement and needs_unknown(node_features(known.announcement)):
            raise Refused(
                f"node_id: {node_id} requires features that this node lacks; ask it for an invoice instead"
            )
        return destination

    def _aliases(self, short_channel_ids: Iterable[str]) -> tuple[int, ...]:
        """Channels of ours as `Payment` names them. An id that none of them has is kept, and allows no channel."""
        wanted = [given.short_channel_id(each, "out_channels") for each in short_channel_ids]
        channels = (record.channel for record in self._node.channels.by_id.values() if wanted)
        aliases = {each.short_channel_id: each.alias for each in channels if not each.is_recovered}
        return tuple(aliases.get(each, each) for each in wanted)

    def _ways_in(self) -> list[tuple[Record, HintHop]]:
        """Usable channels whose peers have named their fees; those that can receive the most first."""
        records = [record for record in self._node.channels.by_id.values() if record.channel.is_usable]
        records.sort(key=lambda record: receivable_msat(record.channel), reverse=True)
        return [(each, hop) for each in records if (hop := self._node.announcer.way_in(each)) is not None]

    def _ways_back(self, amount_msat: int) -> tuple[tuple[HintHop, ...], ...]:
        """The last hops that a circular payment can take, as route hints."""
        ways = self._ways_in()
        return tuple((hop,) for record, hop in ways if receivable_msat(record.channel) >= amount_msat)

    async def _refresh_topology(self) -> None:
        await self._node.sending.searches.result(self._node.pathfinding.refreshing())

    def _probability(self, pair: Pair, amount_msat: int) -> float | None:
        """None for nodes without a public channel."""
        if self._node.sending.history.get(pair).has_just_failed(amount_msat, self._node.runtime.now()):
            return 0.0
        return self._node.pathfinding.probability(pair, amount_msat)

    def _way_in(self, in_channel: str) -> WayIn:
        record = self._record(in_channel, "in_channel")
        last = self._node.announcer.way_in(record)
        if last is None:
            raise Refused(
                "in_channel: the peer has sent no channel_update for it yet, so its fees are unknown; retry later",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        return WayIn(record.channel.channel_id, last)

    def _bolt12_payment(
        self, invoice: bolt12.Invoice, max_fee_msat: int | None, max_parts: int, deadline_s: float
    ) -> Payment:
        node, now_s = self._node, self._node.runtime.now()
        bolt12.check_payable(invoice, node.graph.chain_hash, now_s)
        return paying.payment(
            invoice,
            source=node.node_id,
            max_fee_msat=given.fee_limit(invoice.amount_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            now_s=now_s,
            deadline_s=deadline_s,
        )

    @asynccontextmanager
    async def _paying(self, payment_hash: bytes | None) -> AsyncIterator[None]:
        """Callers take a refusal for a failed payment. If the hash is paid or in flight, that is reported instead."""
        try:
            yield
        except Refused as error:
            if payment_hash is not None and not isinstance(error, Already):
                await self._node.sending.check_unpaid(payment_hash)
            raise

    async def _start(self, payment: Payment) -> Payment:
        """The payment once it has begun and is stored. It goes on in the background, whether or not the caller waits."""
        begun: asyncio.Future[Payment | Refused] = asyncio.get_running_loop().create_future()

        async def run() -> None:
            try:
                await self._run(payment, hash_is_given=True, begun=begun.set_result)
            except Refused as error:
                begun.set_result(error)

        self._node.runtime.spawn(run(), "payment")
        if isinstance(outcome := await asyncio.shield(begun), Refused):
            raise outcome
        await self._node.journal.stored()
        return outcome

    async def _run(
        self, payment: Payment, *, hash_is_given: bool = False, begun: Callable[[Payment], None] | None = None
    ) -> View:
        """Pay, and tell how that ended."""
        self._node.chain.outlook.check_htlcs()
        started_s = self._node.runtime.monotonic()
        ended, result = await self._node.sending.pay(payment, hash_is_given=hash_is_given, begun=begun)
        return {
            "status": "failed" if result.preimage is None else "settled",
            "payment_hash": payment.payment_hash.hex(),
            "preimage": result.preimage.hex() if result.preimage else None,
            "fee_msat": result.fee_msat,
            "parts": ended.sent_parts,
            "duration_ms": 1_000 * (self._node.runtime.monotonic() - started_s),
            "reason": result.reason,
            **views.payment_failure(ended),
        }

    async def _read(self, query: Callable[[Rows], T]) -> T:
        """From the database, with what was decided until now."""
        await self._node.journal.stored()
        return await self._node.runtime.run_blocking("store", partial(query, self._node.store))
