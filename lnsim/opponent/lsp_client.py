"""The opponent as a client of the node's LSP: valid orders, and orders with values from other clients' answers."""

import random
from typing import Any

import msgspec

from lnsim.opponent.messages import SHORT_CHANNEL_ID, SeenValues, any_integer
from node.payment.lsps import rpc
from node.wire.codec import Message, Unknown

JIT_PAYMENT_SAT = 60_000
ORDER = {
    "lsp_balance_sat": "200000",
    "client_balance_sat": "0",
    "required_channel_confirmations": 0,
    "funding_confirms_within_blocks": 6,
    "channel_expiry_blocks": 144,
    "announce_channel": False,
    "token": "",
}
JIT_EXCHANGE = ("lsps2.get_info", "lsps2.buy")
PREPAID_EXCHANGE = ("lsps1.get_info", "lsps1.create_order", "lsps1.get_order")


class LspClient:
    def __init__(self, seen: SeenValues, chance: random.Random) -> None:
        self.jit_alias = 0  # of the newest order
        self._seen = seen
        self._chance = chance
        self._newest: rpc.Json = {}  # the fields of all answers

    def request(self, method: str, *, is_mutated: bool) -> Unknown:
        params = self._params(method)
        if is_mutated and params:
            name, number = self._chance.choice(list(params)), any_integer(self._chance, 64)
            params[name] = self._seen.pick(name, self._chance.choice((number, str(number), None, "\0")))
        return Unknown(rpc.MESSAGE_TYPE, rpc.request(self._chance.randbytes(8).hex(), method, params))

    def note_message(self, message: Message | Unknown) -> None:
        if not isinstance(message, Unknown) or message.number != rpc.MESSAGE_TYPE:
            return
        result: dict[str, Any] = msgspec.json.decode(message.payload).get("result") or {}
        for quote in result.get("opening_fee_params_menu", ()):
            result["opening_fee_params"] = quote
        if text := result.get("jit_channel_scid"):
            block, index, output = map(int, text.split("x"))
            self.jit_alias = block << 40 | index << 16 | output
            self._seen.note(SHORT_CHANNEL_ID, self.jit_alias)
        for name, value in result.items():
            self._seen.note(name, value)
        self._newest |= result

    def _params(self, method: str) -> rpc.Json:
        match method:
            case "lsps2.buy":
                size = self._chance.choice((None, str(1_000 * JIT_PAYMENT_SAT)))
                return {
                    "opening_fee_params": self._newest.get("opening_fee_params"),
                    "payment_size_msat": size,
                }
            case "lsps1.create_order":
                return dict(ORDER)
            case "lsps1.get_order":
                return {"order_id": self._newest.get("order_id")}
            case _:
                return {}
