"""API handlers: the channel acceptor."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from msgspec.structs import replace

from node.backend.api.channel_options import overrides_for
from node.backend.api.handlers.base import Handlers
from node.backend.peers.acceptor import HeldOpen
from node.errors import Invalid
from node.schema.admission import MAX_REASON_BYTES, AcceptorLine, InboundOpen
from node.schema.call import Empty
from node.schema.opening import ChannelOptions


class AdmissionHandlers(Handlers):
    async def acceptor(self) -> AsyncIterator[AcceptorLine]:
        self._node.acceptor.check_no_client()
        return self._lines()

    async def _lines(self) -> AsyncIterator[AcceptorLine]:
        runtime = self._node.runtime
        async with aclosing(self._node.acceptor.listen()) as opens:
            async for held in opens:
                yield {"open": held and _inbound_open(held, runtime.now() - runtime.monotonic())}

    async def answeropen(
        self,
        *,
        request_id: str,
        accept: bool,
        reason: str,
        zero_conf: bool,
        minimum_depth: int | None,
        options: ChannelOptions | None,
    ) -> Empty:
        acceptor = self._node.acceptor
        if not accept:
            if zero_conf or minimum_depth is not None or options is not None:
                raise Invalid("zero_conf, minimum_depth and options: apply only with accept; leave them out")
            if (size := len(reason.encode())) > MAX_REASON_BYTES:
                raise Invalid(f"reason: has {size} bytes; use at most {MAX_REASON_BYTES}")
            acceptor.refuse(request_id, reason)
            return {}
        if reason:
            raise Invalid("reason: is for a refusal; leave it out with accept")
        if minimum_depth is not None:
            if zero_conf:
                raise Invalid("minimum_depth: cannot be combined with zero_conf; leave one out")
            most = self._node.channels.policy.max_minimum_depth
            if not 1 <= minimum_depth <= most:
                raise Invalid(
                    f"minimum_depth: {minimum_depth} is out of range; use 1 to {most}, or zero_conf"
                )
        overrides = await overrides_for(self._node, acceptor.get(request_id).session.node_id, options)
        acceptor.accept(
            request_id, replace(overrides, allows_zero_conf=zero_conf, minimum_depth=minimum_depth)
        )
        return {}


def _inbound_open(held: HeldOpen, clock_offset_s: float) -> InboundOpen:
    channel, message, kind = held.channel, held.message, held.channel.type
    assert channel.opening is not None, "an opening channel knows what it opens"
    basic_type = "anchors" if kind.anchors else "static_remotekey"
    return {
        "request_id": held.request_id,
        "expires_s": held.due_s + clock_offset_s,
        "node_id": channel.remote_node_id.hex(),
        "chain_hash": message.chain_hash.hex(),
        "temporary_channel_id": message.temporary_channel_id.hex(),
        "funding_sat": message.funding_satoshis,
        "push_msat": channel.opening.push_msat,
        "announce": channel.announce,
        "channel_type": "zero_fee_commitments" if kind.zero_fee else basic_type,
        "scid_alias": kind.scid_alias,
        "zero_conf": kind.zero_conf,
        "dual_funded": channel.dual is not None,
        "commitment_feerate_per_kw": channel.opening.feerate_per_kw,
        "dust_limit_sat": message.dust_limit_satoshis,
        "reserve_sat": channel.remote.channel_reserve_sat,
        "htlc_minimum_msat": message.htlc_minimum_msat,
        "max_htlc_value_in_flight_msat": message.max_htlc_value_in_flight_msat,
        "max_accepted_htlcs": message.max_accepted_htlcs,
        "to_self_delay": message.to_self_delay,
    }
