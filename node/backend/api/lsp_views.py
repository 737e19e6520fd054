"""Orders as the API shows them."""

from node.backend.api import views
from node.backend.api.views import View
from node.backend.channels.channels import Channels
from node.payment.lsps.order import Jit, Order, State


def state_of(order: Order, now_s: float) -> str:
    return "expired" if order.state is State.WAITING and now_s >= order.expires_s else order.state.value


def order_view(order: Order, channels: Channels, now_s: float = 0.0) -> View:
    """`now_s`: without it, nothing counts as expired."""
    record = None if order.channel_id is None else channels.by_id.get(order.channel_id)
    funding = record.channel.funding if record is not None and order.state is State.PAID else None
    terms = order.terms
    return {
        "order_id": order.order_id,
        "protocol": order.protocol,
        "node_id": order.node_id.hex(),
        "state": state_of(order, now_s),
        "alias": views.short_channel_id(order.alias),
        "created_s": order.created_s,
        "expires_s": order.expires_s,
        "payment_msat": terms.payment_msat if isinstance(terms, Jit) else order.fee_msat,
        "fee_msat": order.fee_msat,
        "paid_msat": order.paid_msat,
        "channel_id": None if order.channel_id is None else order.channel_id.hex(),
        "capacity_sat": order.capacity_sat or None,
        "keep_until_height": funding.height + order.lifetime_blocks if funding and funding.height else None,
        "failure": order.failure,
    }
