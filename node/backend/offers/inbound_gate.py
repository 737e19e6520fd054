"""Builds the paths to our offers and refunds, and filters, rate-limits and answers incoming messages."""

import hmac

from node.backend.offers.reply_attempts import ReplyAttempts
from node.backend.peers.messenger import OnionMessenger
from node.errors import ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.bolt12 import invoice_error
from node.payment.bolt12.keyring import OfferKeys
from node.payment.onion_messages import ReceivedOnionMessage
from node.runtime.onion_budget import PeerTokenBuckets
from node.runtime.runtime import Runtime
from node.runtime.token_bucket import TokenBucket
from node.wire.blinding import BlindedPath
from node.wire.bolt12 import INVOICE_ERROR
from node.wire.codec import split_tlvs

MAX_EXPIRY_S = 10 * 365 * 86_400
ANSWERS_PER_S, MAX_SAVED_ANSWERS = 50, 200  # for all senders together; each costs a few milliseconds
QUIET_PER_S = 5  # from one peer; beyond, it leaves a part of the saved answers to others
MAX_CONTENT_BYTES = 8_192  # a request comes back inside its invoice, and both must fit an onion message
# TLV types: the metadata, and the paths whose path_id follows from it
OF_OFFER, OF_REFUND = (4, 16), (0, 90)
INVREQ_METADATA = 0


class OfferMessageGate:
    def __init__(self, runtime: Runtime, messenger: OnionMessenger, keyring: OfferKeys) -> None:
        self._runtime = runtime
        self._messenger = messenger
        self._keyring = keyring
        self.attempts = ReplyAttempts()
        self._senders = PeerTokenBuckets(QUIET_PER_S)
        self._answers = TokenBucket(MAX_SAVED_ANSWERS, runtime.monotonic())

    def paths(self, metadata: bytes, blinded: bool | None) -> tuple[BlindedPath, ...]:
        """For a new offer or refund; without any, it names the node. Raises Refused."""
        node_id, ways = self._keyring.node_id, self._messenger.ways
        # bolt12.offer_writer.paths
        if blinded is False or (blinded is None and ways.is_public):
            return ()
        found = self._messenger.paths_to_us(self._keyring.path_id(metadata), lasting=True, hidden=True)
        paths = tuple(path for path in found if path.first_node_id != node_id)
        if blinded and not paths:
            raise Refused(
                "blinded: needs a connected channel peer that is public and relays onion messages; "
                "open a channel with one, or leave it out",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        if not paths and not ways.will_be_public and ways.has_lost_peer:
            raise Refused(
                "no payer could reach this node: it has no announced channel, and no public peer is connected and has an open channel; "
                "retry once one does, or set blinded to false for payers that connect to this node",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        return paths

    def expires_at_s(self, expiry_s: int) -> int:
        if not 0 < expiry_s <= MAX_EXPIRY_S:
            raise Invalid(f"expiry_s: {expiry_s} is out of range; use 1 to {MAX_EXPIRY_S}")
        return int(self._runtime.now()) + expiry_s

    def admit(self, message: ReceivedOnionMessage, types: tuple[int, int]) -> None:
        """Raises Refused or MalformedMessage for a message that gets no answer, not even an error.

        An error would reveal that a blinded offer is ours. So only the message decides, never what we have
        issued.
        """
        if len(message.content) > MAX_CONTENT_BYTES:
            raise Refused(f"it has more than {MAX_CONTENT_BYTES} bytes")
        records = dict(split_tlvs(message.content))
        metadata, paths = types
        expected = self._keyring.path_id(records.get(metadata, b"")) if paths in records else b""
        # bolt12.request_reader.arrival, bolt12.invoice_reader.refund_path
        if not hmac.compare_digest(message.path_id or b"", expected):
            raise Refused("it did not arrive by the way that it names")
        if INVREQ_METADATA not in records and message.reply_path is None:
            raise Refused("it is no request or invoice, and has no reply path for an error")
        self._spend_answer(message.came_by or b"")

    def _spend_answer(self, sender: bytes) -> None:
        """Peers without channels leave half of the saved answers to others, and busy peers a quarter. Raises Refused."""
        now_s = self._runtime.monotonic()
        is_stranger = sender != self._keyring.node_id and not self._messenger.ways.has_channel(sender)
        is_busy = self._senders.spend(sender, 0, now_s) is None
        reserved = MAX_SAVED_ANSWERS * (is_stranger / 2 + is_busy / 4)
        if self._answers.refill(now_s, ANSWERS_PER_S, MAX_SAVED_ANSWERS) < reserved + 1:
            raise Refused(f"more than {ANSWERS_PER_S} arrive in a second")
        self._answers.level -= 1

    def on_tick(self) -> None:
        self._senders.on_tick(self._runtime.monotonic())

    def refuse(self, message: ReceivedOnionMessage, error: Refused | MalformedMessage) -> None:
        self.answer(message, INVOICE_ERROR, invoice_error.write(error))

    def answer(
        self, message: ReceivedOnionMessage, number: int, content: bytes, payment_hash: bytes = b""
    ) -> None:
        """Reply. A message over a blinded path of ours is answered via the same peer, to hide our node id."""
        if message.reply_path is not None:
            behind = message.came_by if message.path_id else None
            attempt = self.attempts.next(message, payment_hash, self._runtime.monotonic())
            self._messenger.reply(message.reply_path, number, content, behind=behind, attempt=attempt)
