"""LSPS1 (bLIP 51): requests to buy a channel in advance, and their validation."""

from typing import Annotated

from msgspec import Meta, Struct

from node.payment.lsps.rpc import Amount, Json, LspsErrorCode, LspsRefused, Token

CONFIRMS_WITHIN_BLOCKS = 6  # what the funding feerate is estimated for

U16 = Annotated[int, Meta(ge=0, le=0xFFFF)]


class CreateOrder(Struct, frozen=True, kw_only=True):
    lsp_balance_sat: Amount
    client_balance_sat: Amount
    required_channel_confirmations: U16
    funding_confirms_within_blocks: U16
    channel_expiry_blocks: Annotated[int, Meta(ge=1, le=0xFFFF_FFFF)]
    announce_channel: bool
    token: Token | None = ""  # mirrored, even a null: ldk-node abandons an order that differs
    refund_onchain_address: Token | None = None  # never needed: we take no on-chain payments


class GetOrder(Struct, frozen=True):
    order_id: Token


def options(min_sat: int, max_sat: int, lifetime_blocks: int) -> Json:
    """The result of `lsps1.get_info`. Nothing is pushed: that would be lost with a payment that is not settled in time."""
    return {
        "min_required_channel_confirmations": 0,
        "min_funding_confirms_within_blocks": CONFIRMS_WITHIN_BLOCKS,
        "supports_zero_channel_reserve": False,
        "max_channel_expiry_blocks": lifetime_blocks,
        "min_initial_client_balance_sat": "0",
        "max_initial_client_balance_sat": "0",
        "min_initial_lsp_balance_sat": str(min_sat),
        "max_initial_lsp_balance_sat": str(max_sat),
        "min_channel_balance_sat": str(min_sat),
        "max_channel_balance_sat": str(max_sat),
    }


def check_order(asked: CreateOrder, offered: Json) -> None:
    """Raises LspsRefused, which names the option that it breaks."""
    for field, option in (
        ("lsp_balance_sat", "min_initial_lsp_balance_sat"),
        ("lsp_balance_sat", "max_initial_lsp_balance_sat"),
        ("client_balance_sat", "max_initial_client_balance_sat"),
        ("funding_confirms_within_blocks", "min_funding_confirms_within_blocks"),
        ("channel_expiry_blocks", "max_channel_expiry_blocks"),
    ):
        value, limit = int(getattr(asked, field)), int(offered[option])
        if value < limit if option.startswith("min") else value > limit:  # blip51.order.options
            raise LspsRefused(
                LspsErrorCode.OPTION_MISMATCH,
                f"{field}: is {value}, and {option} is {limit}",
                property=option,
            )
