"""API handlers: selling channels as an LSP, and buying a JIT channel."""

from node.backend.api import arguments
from node.backend.api.formats import format_scid
from node.backend.api.handlers.base import Handlers
from node.backend.channels.channels import ChannelRegistry
from node.backend.payments.receiving import Sale
from node.backend.store.tables import LspPurchaseRow
from node.errors import Invalid, Refused
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.lsps import lsps2, rpc
from node.payment.lsps.order import ChannelOrder, ChannelOrderState, JitOrderParams
from node.schema.lsp import JitInvoiceInfo, LspOrderInfo

STATES = (*(state.value for state in ChannelOrderState), "expired")


class LspHandlers(Handlers):
    async def lsp_orders(self, *, state: str, node_id: str) -> list[LspOrderInfo]:
        if state not in ("", *STATES):
            raise Invalid(f"state: {state!r:.40} is unknown; use one of {', '.join(STATES)}")
        node, client = self._node, arguments.node_id(node_id) if node_id else None
        now_s = node.runtime.now()
        node.lsp.jit.count_fees()
        found = [
            order_info(order, node.channels, now_s)
            for order in node.lsp.orders
            if client in (None, order.node_id) and state in ("", state_of(order, now_s))
        ]
        await node.journal.stored()
        return found[::-1]

    async def lsp_invoice(
        self,
        *,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int,
        description: str,
        expiry_s: int,
        token: str,
    ) -> JitInvoiceInfo:
        node, lsp = self._node, arguments.node_id(node_id)
        if lsp.hex() not in map(str.lower, node.config.channels.zero_conf_peers):
            raise Refused(f"node_id: a JIT channel is zero-conf; add {lsp.hex()} to channels.zero_conf_peers")
        if reason := node.channels.policy.admission.peer_refusal(lsp, announce=False):
            raise Refused(
                f"node_id: the JIT channel would be refused: {reason}; see `lnnode config get admission`"
            )
        ask = node.lsp.transport.ask
        menu = await ask(lsp, "lsps2.get_info", {"token": token} if token else {}, lsps2.OpeningFeeParamsMenu)
        quote = _cheapest(menu, amount_msat, max_fee_msat)
        if (left_s := int((rpc.time_of(quote.valid_until) or 0) - node.runtime.now())) <= 0:
            raise Refused("the LSP's quote has expired; check this host's clock")
        params = {"opening_fee_params": quote, "payment_size_msat": str(amount_msat)}
        bought = await ask(lsp, "lsps2.buy", params, lsps2.Lsps2BuyResponse)
        scid = arguments.short_channel_id(bought.jit_channel_scid, "the LSP's jit_channel_scid")
        hints = (
            (Bolt11RouteHintHop(lsp, scid, 0, 0, bought.lsp_cltv_expiry_delta),),
        )  # blip52.client.invoice
        expiry_s, fee_msat = min(expiry_s, left_s), quote.fee_msat(amount_msat)
        row = await node.receiving.invoice(amount_msat, description, expiry_s, Sale(), route_hints=hints)
        node.lsp.purchases.add(LspPurchaseRow(row.payment_hash, lsp, fee_msat, int(row.created_s) + expiry_s))
        await node.journal.stored()
        return {
            "payment_hash": row.payment_hash.hex(),
            "bolt11": row.bolt11,
            "number": row.made,
            "fee_msat": fee_msat,
        }


def state_of(order: ChannelOrder, now_s: float) -> str:
    return (
        "expired"
        if order.state is ChannelOrderState.WAITING and now_s >= order.expires_s
        else order.state.value
    )


def order_info(order: ChannelOrder, channels: ChannelRegistry, now_s: float = 0.0) -> LspOrderInfo:
    """`now_s`: without it, nothing counts as expired."""
    record = None if order.channel_id is None else channels.by_id.get(order.channel_id)
    funding = record.channel.funding if record is not None and order.state is ChannelOrderState.PAID else None
    params = order.terms
    return {
        "order_id": order.order_id,
        "protocol": order.protocol,
        "node_id": order.node_id.hex(),
        "state": state_of(order, now_s),
        "alias": format_scid(order.alias),
        "created_s": order.created_s,
        "expires_s": order.expires_s,
        "payment_msat": params.payment_msat if isinstance(params, JitOrderParams) else order.fee_msat,
        "fee_msat": order.fee_msat,
        "paid_msat": order.paid_msat,
        "channel_id": None if order.channel_id is None else order.channel_id.hex(),
        "capacity_sat": order.capacity_sat or None,
        "keep_until_height": funding.height + order.lifetime_blocks if funding and funding.height else None,
        "failure": order.failure,
    }


def _cheapest(
    menu: lsps2.OpeningFeeParamsMenu, amount_msat: int, max_fee_msat: int
) -> lsps2.OpeningFeeParams:
    quotes = menu.opening_fee_params_menu
    if not quotes:
        raise Refused("the LSP sells no channels now; try again later")
    if not (fitting := [each for each in quotes if lsps2.size_refusal(each, amount_msat) is None]):
        raise Refused(
            f"amount_msat: does not fit the LSP's quote: {lsps2.size_refusal(quotes[0], amount_msat)}"
        )
    quote = min(fitting, key=lambda each: each.fee_msat(amount_msat))
    if (fee_msat := quote.fee_msat(amount_msat)) > max_fee_msat:
        raise Refused(f"max_fee_msat: is {max_fee_msat}, and the LSP asks for {fee_msat}")
    return quote
