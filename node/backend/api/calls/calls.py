"""What all calls have in common."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

from node.backend.api import given, views
from node.backend.api.node import Node
from node.backend.api.views import View
from node.backend.channels.channels import Record
from node.backend.store.tables import Rows
from node.errors import Already, ErrorCode, Refused
from node.payment.order import WayIn
from node.payment.send import Payment
from node.wire.ids import ChannelId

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

    def _way_in(self, in_channel: str) -> WayIn:
        record = self._record(in_channel, "in_channel")
        last = self._node.announcer.way_in(record)
        if last is None:
            raise Refused(
                "in_channel: the peer has sent no channel_update for it yet, so its fees are unknown; retry later",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        return WayIn(record.channel.channel_id, last)

    @asynccontextmanager
    async def _paying(self, payment_hash: bytes | None) -> AsyncIterator[None]:
        """Callers take a refusal for a failed payment. If the hash is paid or in flight, that is reported instead."""
        try:
            yield
        except Refused as error:
            if payment_hash is not None and not isinstance(error, Already):
                await self._node.sending.check_unpaid(payment_hash)
            raise

    async def _run(self, payment: Payment, *, hash_is_given: bool = False) -> View:
        """Pay, and tell how that ended."""
        self._node.chain.outlook.check_htlcs()
        started_s = self._node.runtime.monotonic()
        ended, result = await self._node.sending.pay(payment, hash_is_given=hash_is_given)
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
