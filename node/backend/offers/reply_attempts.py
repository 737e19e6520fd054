"""Varies the route of an onion message reply when a repeated request suggests that the last was lost."""

from typing import NamedTuple

from node.backend.offers.exchanges import RESEND_S
from node.crypto.hashes import sha256
from node.payment.onion_messages import ReceivedOnionMessage

MAX_REMEMBERED = 4_096  # places; the oldest is forgotten
REMEMBERED_S = 600.0


class _LastReply(NamedTuple):
    request_hash: bytes
    payment_hash: bytes  # of its invoice, until that is paid; none for an error
    sent_s: float
    attempt: int


class ReplyAttempts:
    def __init__(self) -> None:
        self._last: dict[bytes, _LastReply] = {}  # by place
        self._places: dict[bytes, bytes] = {}  # by payment hash

    def next(self, message: ReceivedOnionMessage, payment_hash: bytes, now_s: float) -> int:
        """The `attempt` of `OnionMessenger.reply`; an odd one may connect.

        A repeated request proves a loss. Core Lightning repeats none: its user asks anew, and an unpaid invoice is the
        only hint. That gets another route, and no connection.
        """
        assert message.reply_path is not None, "else there is no answer"
        # by path too, or the routes would show that two offers have one issuer
        place = message.reply_path.first_node_id + (message.path_id or b"")
        request_hash, last = sha256(message.content), self._forget(place)
        if last is None or now_s - last.sent_s > REMEMBERED_S:
            attempt = 0
        elif last.request_hash == request_hash:
            attempt = last.attempt + 1
        elif last.payment_hash and now_s - last.sent_s >= RESEND_S:
            attempt = last.attempt // 2 * 2 + 2
        else:
            attempt = last.attempt // 2 * 2
        if len(self._last) >= MAX_REMEMBERED:
            self._forget(next(iter(self._last)))
        self._last[place] = _LastReply(request_hash, payment_hash, now_s, attempt)
        if payment_hash:
            self._places[payment_hash] = place
        return attempt

    def paid(self, payment_hash: bytes) -> None:
        """Note that the invoice was paid, so the route of its reply works."""
        if (place := self._places.pop(payment_hash, None)) is not None:
            self._last[place] = self._last[place]._replace(payment_hash=b"")

    def _forget(self, place: bytes) -> _LastReply | None:
        last = self._last.pop(place, None)
        if last is not None:
            self._places.pop(last.payment_hash, None)
        return last
