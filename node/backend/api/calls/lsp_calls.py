"""Calls about channels that are sold to wallets, and one that buys a channel."""

from node.backend.api import given
from node.backend.api.calls.calls import Calls
from node.backend.api.lsp_views import order_view, state_of
from node.backend.api.views import View
from node.backend.payments.receiving import Sale
from node.backend.store.tables import LspPurchaseRow
from node.errors import Invalid, Refused
from node.payment.invoice_fields import HintHop
from node.payment.lsps import lsps2, rpc
from node.payment.lsps.order import State

STATES = (*(state.value for state in State), "expired")


class LspCalls(Calls):
    async def lsp_orders(self, *, state: str = "", node_id: str = "") -> list[View]:
        """List the channels that wallets have ordered by LSPS1 or LSPS2, the newest first.

        `state` is waiting, expired, opened (funded, and not paid for yet), paid or failed. `keep_until_height` is how
        long the channel was promised to stay open; it is null until the funding confirms.
        """
        if state not in ("", *STATES):
            raise Invalid(f"state: {state!r:.40} is unknown; use one of {', '.join(STATES)}")
        node, client = self._node, given.node_id(node_id) if node_id else None
        now_s = node.runtime.now()
        node.lsp.jit.count_fees()
        found = [
            order_view(order, node.channels, now_s)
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
        description: str = "",
        expiry_s: int = 3_600,
        token: str = "",
    ) -> View:
        """Create an invoice whose payment has a connected LSP open a JIT channel to this node (LSPS2).

        The LSP must be in `channels.zero_conf_peers`. It withholds `fee_msat` of the payment. The invoice expires
        with the LSP's quote, if that is before `expiry_s`.
        """
        node, lsp = self._node, given.node_id(node_id)
        if lsp.hex() not in map(str.lower, node.config.channels.zero_conf_peers):
            raise Refused(f"node_id: a JIT channel is zero-conf; add {lsp.hex()} to channels.zero_conf_peers")
        ask = node.lsp.transport.ask
        menu = await ask(lsp, "lsps2.get_info", {"token": token} if token else {}, lsps2.Menu)
        quote = _cheapest(menu, amount_msat, max_fee_msat)
        if (left_s := int((rpc.time_of(quote.valid_until) or 0) - node.runtime.now())) <= 0:
            raise Refused("the LSP's quote has expired; check this host's clock")
        params = {"opening_fee_params": quote, "payment_size_msat": str(amount_msat)}
        bought = await ask(lsp, "lsps2.buy", params, lsps2.Bought)
        scid = given.short_channel_id(bought.jit_channel_scid, "the LSP's jit_channel_scid")
        hints = ((HintHop(lsp, scid, 0, 0, bought.lsp_cltv_expiry_delta),),)  # blip52.client.invoice
        expiry_s, fee_msat = min(expiry_s, left_s), quote.fee_msat(amount_msat)
        row = await node.receiving.invoice(amount_msat, description, expiry_s, Sale(), route_hints=hints)
        node.lsp.purchases.add(LspPurchaseRow(row.payment_hash, lsp, fee_msat, int(row.created_s) + expiry_s))
        await node.journal.stored()
        made: View = {"payment_hash": row.payment_hash.hex(), "bolt11": row.bolt11, "number": row.made}
        return made | {"fee_msat": fee_msat}


def _cheapest(menu: lsps2.Menu, amount_msat: int, max_fee_msat: int) -> lsps2.Quote:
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
