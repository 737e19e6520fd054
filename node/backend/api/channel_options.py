"""Turns the API's `ChannelOptions` into the overrides of one new channel, whichever side opens it."""

from node.backend.channels.openings import ChannelOverrides
from node.backend.node import Node
from node.errors import Invalid
from node.payment import routing_policy
from node.payment.routing_policy import PolicyOverride
from node.schema.opening import ChannelOptions
from node.wire.ids import NodeId

LND_MIN_FORWARD_MSAT = 1_000


async def overrides_for(node: Node, peer: NodeId, options: ChannelOptions | None) -> ChannelOverrides:
    """Raises Refused."""
    options = options or ChannelOptions()
    script = await node.wallet.script_of(options.close_address) if options.close_address else b""
    return ChannelOverrides(
        htlc_minimum_msat=options.htlc_minimum_msat,
        max_htlc_value_in_flight_msat=options.max_htlc_value_in_flight_msat,
        max_accepted_htlcs=options.max_accepted_htlcs,
        to_self_delay=options.to_self_delay,
        reserve_sat=options.reserve_sat,
        max_to_self_delay=options.max_to_self_delay,
        close_script=script,
        fees=_routing_policy(node, peer, options),
        memo=options.memo,
        lnd_defaults=options.lnd_defaults,
    )


def _routing_policy(node: Node, peer: NodeId, options: ChannelOptions) -> PolicyOverride:
    least_msat, most_msat = options.min_forward_msat, options.max_forward_msat
    if least_msat is None and options.lnd_defaults:
        inherited = map(node.announcer.own_policies.setting, (peer, None))
        if all(setting.htlc_minimum_msat is None for setting in inherited):
            least_msat = LND_MIN_FORWARD_MSAT
    if most_msat is not None and most_msat < (least_msat or 0):
        raise Invalid(
            f"max_forward_msat: {most_msat} is below the smallest forward; use at least {least_msat}"
        )
    policy = PolicyOverride(
        base_msat=options.base_msat,
        ppm=options.ppm,
        cltv_delta=options.cltv_delta,
        htlc_minimum_msat=least_msat,
        htlc_maximum_msat=most_msat,
        inbound_discount_base_msat=options.inbound_discount_base_msat,
        inbound_discount_ppm=options.inbound_discount_ppm,
    )
    routing_policy.check(policy)
    return policy
