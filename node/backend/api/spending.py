"""The calls of somebody who may spend a little."""

from collections.abc import Callable

from node.backend.api.commands import READS, Commands
from node.backend.api.node import Node
from node.backend.api.views import View
from node.backend.books.allowance import Allowance
from node.errors import Refused
from node.payment.send import Payment

SPENDS = READS | {"invoice", "pay", "keysend", "startpayment", "fetchinvoice", "payoffer"}


class LimitedCommands(Commands):
    """Every payment comes out of the allowance, or is refused."""

    def __init__(self, node: Node, allowance: Allowance) -> None:
        super().__init__(node)
        self._allowance = allowance

    async def _run(
        self, payment: Payment, *, hash_is_given: bool = False, begun: Callable[[Payment], None] | None = None
    ) -> View:
        most_msat = payment.amount_msat + payment.max_fee_msat
        day = self._allowance.take(most_msat)
        try:
            result = await super()._run(payment, hash_is_given=hash_is_given, begun=begun)
        except Refused:  # it did not begin
            self._allowance.give_back(day, most_msat)
            raise
        spent_msat = payment.amount_msat + result["fee_msat"] if result["status"] == "settled" else 0
        self._allowance.give_back(day, most_msat - spent_msat)
        return result
