"""Peels the onions of HTLCs that were committed together in one batch.

Curve arithmetic and the interpreter push each other out of the CPU's caches: taking turns for every HTLC measures a
tenth slower.
"""

from collections.abc import Callable
from contextlib import suppress

from node.backend.channels.channels import ChannelRecord
from node.channel.model import Htlc, UpdateState
from node.payment import relay
from node.payment.htlc import HtlcKey

MAX_AHEAD = 64  # some 10 ms

Peeled = relay.DecodedOnion | relay.FailDecision | relay.FailMalformedDecision


class BatchOnionPeeler:
    """Mutable; owned by `HtlcSwitch`."""

    def __init__(
        self, node_secret: bytes, incoming: Callable[[ChannelRecord, Htlc], relay.IncomingHtlc]
    ) -> None:
        self._node_secret = node_secret
        self._incoming = incoming
        self._ahead: dict[HtlcKey, Peeled] = {}

    def peel(self, record: ChannelRecord, htlc: relay.IncomingHtlc) -> Peeled:
        """As `relay.peel`."""
        if (known := self._ahead.pop(htlc.key, None)) is not None:
            return known
        self._ahead.clear()
        received, first_id = record.channel.received, htlc.key.htlc_id
        for htlc_id in range(first_id + 1, first_id + 1 + MAX_AHEAD):
            following = received.get(htlc_id)
            if following is None or following.state is not UpdateState.COMMITTED or not following.onion:
                break
            incoming = self._incoming(record, following)
            with suppress(Exception):  # an exception is raised again when that HTLC is processed
                self._ahead[incoming.key] = relay.peel(incoming, self._node_secret)
        return relay.peel(htlc, self._node_secret)
