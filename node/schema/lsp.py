"""API schema: selling channels as an LSP, and buying a JIT channel."""

from typing import TypedDict

from node.schema.call import Permission, call


class LspOrderInfo(TypedDict):
    """A channel that a wallet has ordered. `state` is waiting, expired, opened, paid or failed."""

    order_id: str
    protocol: str
    node_id: str
    state: str
    alias: str
    created_s: float
    expires_s: float
    payment_msat: int | None
    fee_msat: int | None
    paid_msat: int
    channel_id: str | None
    capacity_sat: int | None
    keep_until_height: int | None
    failure: str


class JitInvoiceInfo(TypedDict):
    """An invoice that buys a JIT channel. The LSP withholds `fee_msat` of its payment."""

    payment_hash: str
    bolt11: str
    number: int
    fee_msat: int


class LspCalls:
    """LSP."""

    @call(Permission.READ)
    def lsp_orders(self, *, state: str = "", node_id: str = "") -> list[LspOrderInfo]:
        """List the channels that wallets have ordered by LSPS1 or LSPS2, the newest first.

        `state` is waiting, expired, opened (funded, and not paid for yet), paid or failed. `keep_until_height` is how
        long the channel was promised to stay open; it is null until the funding confirms.
        """

    @call(Permission.ADMIN)
    def lsp_invoice(
        self,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int,
        *,
        description: str = "",
        expiry_s: int = 3_600,
        token: str = "",
    ) -> JitInvoiceInfo:
        """Create an invoice whose payment has a connected LSP open a JIT channel to this node (LSPS2).

        The LSP must be in `channels.zero_conf_peers`. It withholds `fee_msat` of the payment. The invoice expires
        with the LSP's quote, if that is before `expiry_s`.
        """
