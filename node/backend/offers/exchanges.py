"""Sends onion messages that expect a reply, and resends them until it comes."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from node.backend.peers.messenger import OnionMessenger
from node.errors import ErrorCode, Refused
from node.payment.onion_messages import ReceivedOnionMessage
from node.runtime.runtime import Runtime
from node.wire.blinding import BlindedPath
from node.wire.ids import NodeId

MAX_EXCHANGES = 1_000  # at once
MAX_SENDS = 12  # of one message
RESEND_S = 5.0
UNREACHABLE_ROUNDS, UNREACHABLE_PAUSE_S = 3, 1.0  # a peer whose frontend was lost is back by then
MAX_DESTINATIONS = MAX_SENDS // UNREACHABLE_ROUNDS  # of an offer's paths, the first so many are tried


class OnionReply(NamedTuple):
    message: ReceivedOnionMessage
    sent_by: BlindedPath | None  # the path that our message took
    was_resent: bool


class OnionExchange(NamedTuple):
    """One message and its replies. `hear` is called with each reply, until `outcome` is done."""

    destinations: Sequence[NodeId | BlindedPath]
    number: int
    content: bytes
    hear: Callable[[OnionReply], None]
    outcome: asyncio.Future[Any]


class OnionExchanges:
    def __init__(self, runtime: Runtime, messenger: OnionMessenger) -> None:
        self._runtime = runtime
        self._messenger = messenger
        self._count = 0
        # by the path_id of a reply path, which only the recipient can use
        self._sent: dict[bytes, tuple[OnionExchange, BlindedPath | None, list[bytes]]] = {}

    async def run(self, exchange: OnionExchange, timeout_s: float) -> None:
        """Return when it is over, or at the timeout; later replies are dropped. Raises Refused if nothing was sent."""
        if self._count >= MAX_EXCHANGES:
            raise Refused(
                f"{MAX_EXCHANGES} invoice requests and refund claims are waiting, which is the limit; retry later",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        path_ids: list[bytes] = []
        unreachable: asyncio.Future[Refused] = asyncio.get_running_loop().create_future()
        self._count += 1
        sending = self._runtime.spawn(self._send(exchange, path_ids, unreachable), "onion exchange")
        try:
            ends = (exchange.outcome, unreachable)
            await asyncio.wait(ends, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._count -= 1
            sending.cancel()
            for path_id in path_ids:
                self._sent.pop(path_id)
        if unreachable.done():
            raise unreachable.result()

    async def _send(
        self, exchange: OnionExchange, path_ids: list[bytes], unreachable: asyncio.Future[Refused]
    ) -> None:
        destinations, was_sent = exchange.destinations[:MAX_DESTINATIONS], False
        for attempt in range(MAX_SENDS):
            rounds, place = divmod(attempt, len(destinations))
            to, path_id = destinations[place], self._runtime.entropy(32)
            path_ids.append(path_id)
            self._sent[path_id] = exchange, to if isinstance(to, BlindedPath) else None, path_ids
            reply_paths = self._messenger.paths_to_us(path_id)
            reply_path = reply_paths[attempt % len(reply_paths)]
            try:
                await self._messenger.send(
                    to, exchange.number, exchange.content, reply_path=reply_path, attempt=rounds
                )
            except Refused as error:
                self._sent.pop(path_ids.pop(), None)
                if place == len(destinations) - 1:
                    if not was_sent and rounds + 1 >= UNREACHABLE_ROUNDS:
                        unreachable.set_result(Refused(str(error), error_code=ErrorCode.NO_ROUTE))
                        return
                    await asyncio.sleep(UNREACHABLE_PAUSE_S)
            else:
                was_sent = True
                await asyncio.sleep(RESEND_S)

    def take(self, message: ReceivedOnionMessage) -> bool:
        """Whether it came by the reply path of an exchange that still runs."""
        found = self._sent.get(message.path_id or b"")  # bolt12.invoice_reader.reply_path
        if found is None:
            return False
        exchange, sent_by, path_ids = found
        if not exchange.outcome.done():
            exchange.hear(OnionReply(message, sent_by, len(path_ids) > 1))
        return True
