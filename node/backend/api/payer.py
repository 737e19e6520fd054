"""Runs the payments of API calls, without a limit or within the allowance."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from node.backend.books.allowance import SpendingAllowance
from node.backend.node import Node
from node.errors import AlreadyDone, ErrorCode, Refused
from node.payment import send
from node.payment.send import OutgoingPayment
from node.schema.payments import PaymentFailure, PaymentOutcome


class Payer:
    """Sends the payments of API calls. Every one goes through `run`."""

    def __init__(self, node: Node) -> None:
        self._node = node

    @asynccontextmanager
    async def reporting_duplicates(self, payment_hash: bytes | None) -> AsyncIterator[None]:
        """Callers take a refusal for a failed payment. If the hash is paid or in flight, that is reported instead."""
        try:
            yield
        except Refused as error:
            if payment_hash is not None and not isinstance(error, AlreadyDone):
                await self._node.sending.check_unpaid(payment_hash)
            raise

    async def start(self, payment: OutgoingPayment) -> OutgoingPayment:
        """The payment once it has begun and is stored. It goes on in the background, whether or not the caller waits."""
        begun: asyncio.Future[OutgoingPayment | Refused] = asyncio.get_running_loop().create_future()

        async def run() -> None:
            try:
                await self.run(payment, hash_is_given=True, begun=begun.set_result)
            except Refused as error:
                begun.set_result(error)

        self._node.runtime.spawn(run(), "payment")
        if isinstance(outcome := await asyncio.shield(begun), Refused):
            raise outcome
        await self._node.journal.stored()
        return outcome

    async def run(
        self,
        payment: OutgoingPayment,
        *,
        hash_is_given: bool = False,
        begun: Callable[[OutgoingPayment], None] | None = None,
    ) -> PaymentOutcome:
        """Pay, and wait for the outcome."""
        self._node.chain.health.check_htlcs()
        started_s = self._node.runtime.monotonic()
        ended, result = await self._node.sending.pay(payment, hash_is_given=hash_is_given, begun=begun)
        return {
            "status": "failed" if result.preimage is None else "settled",
            "payment_hash": payment.payment_hash.hex(),
            "preimage": result.preimage.hex() if result.preimage else None,
            "fee_msat": result.fee_msat,
            "parts": ended.sent_parts,
            "duration_ms": 1_000 * (self._node.runtime.monotonic() - started_s),
            "reason": result.reason,
            **payment_failure(ended),
        }


class AllowancePayer(Payer):
    """Every payment comes out of the allowance, or is refused."""

    def __init__(self, node: Node, allowance: SpendingAllowance) -> None:
        super().__init__(node)
        self._allowance = allowance

    async def run(
        self,
        payment: OutgoingPayment,
        *,
        hash_is_given: bool = False,
        begun: Callable[[OutgoingPayment], None] | None = None,
    ) -> PaymentOutcome:
        most_msat = payment.amount_msat + payment.max_fee_msat
        day = self._allowance.take(most_msat)
        try:
            result = await super().run(payment, hash_is_given=hash_is_given, begun=begun)
        except Refused:  # it did not begin
            self._allowance.refund(day, most_msat)
            raise
        spent_msat = payment.amount_msat + result["fee_msat"] if result["status"] == "settled" else 0
        self._allowance.refund(day, most_msat - spent_msat)
        return result


def payment_failure(value: send.OutgoingPayment) -> PaymentFailure:
    """Why a payment failed, for programs; all None unless it has."""
    is_failed = value.phase is send.OutgoingPhase.FAILED
    onion = value.onion_failure if is_failed else None
    return {
        "failure_code": (value.failure_code or ErrorCode.PAYMENT_ERROR).value if is_failed else None,
        "onion_failure": None if onion is None else onion.name,
        "failed_hop": None if onion is None else onion.hop,
    }
