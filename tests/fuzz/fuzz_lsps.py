"""The target for what a wallet says to an LSP: see fuzz.py."""

from contextlib import suppress

from node.errors import MalformedMessage
from node.payment.lsps import lsps1, lsps2, rpc

KEY, CLIENT = b"k" * 32, b"\2" * 33
OPTIONS = lsps1.options(100_000, 10_000_000, 4_032)


def lsps_requests(data: bytes) -> None:
    """As the parameters of each method; whatever is refused, the refusal can be sent."""
    with suppress(MalformedMessage):
        request = rpc.parse(data)
        for check in (_buy, _order) if isinstance(request, rpc.LspsRequest) else ():
            try:
                check(request)
            except rpc.LspsRefused as refusal:
                answer = rpc.error(request.id, refusal)
                assert len(answer) < 65_533


def _buy(request: rpc.LspsRequest) -> None:
    asked = rpc.params_of(request, lsps2.Lsps2BuyRequest)
    lsps2.size_refusal(asked.opening_fee_params, int(asked.payment_size_msat or 0))
    lsps2.check_quote(asked.opening_fee_params, KEY, CLIENT, 0.0)


def _order(request: rpc.LspsRequest) -> None:
    lsps1.check_order(rpc.params_of(request, lsps1.CreateOrder), OPTIONS)


_QUOTE = lsps2.OpeningFeeParams(
    min_fee_msat="546000",
    proportional=1_200,
    valid_until=rpc.time_text(1_760_000_000),
    min_lifetime=1_008,
    max_client_to_self_delay=2_016,
    min_payment_size_msat="1000",
    max_payment_size_msat="1000000",
)
_ORDER = {
    "lsp_balance_sat": "500000",
    "client_balance_sat": "0",
    "required_channel_confirmations": 0,
    "funding_confirms_within_blocks": 6,
    "channel_expiry_blocks": 144,
    "announce_channel": False,
}
_BUY = {"opening_fee_params": lsps2.with_promise(_QUOTE, KEY, CLIENT), "payment_size_msat": "900000"}
SEEDS = {
    "lsps_requests": [rpc.request("1", "lsps2.buy", _BUY), rpc.request("2", "lsps1.create_order", _ORDER)]
}
