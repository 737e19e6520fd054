"""Edge cases of the hub's BOLT 12 offers and refunds. The peers leave out the checks that would protect the hub."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from lnsim.process.api_client import CallFailed
from lnsim.run.checks.ledger import MAX_ASKED
from lnsim.run.workloads.edge_cases.suite import (
    PAY_TIMEOUT_S,
    Case,
    EdgeCaseSuite,
    View,
    at_rest,
    expect,
    settled,
)
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import HUB

AMOUNTS_MSAT = (1_000_000, 2_000_000)
MAX_QUANTITY = 5
EXPIRY_S = 2
ANSWER_S = 2.0  # for the hub to answer an onion message, and to pay


class OfferCases(EdgeCaseSuite):
    def cases(self) -> Sequence[Case]:
        return (self._quantity, self._invalid_requests, self._expired, self._disabled, self._paid_once)

    async def _create(self, **options: Any) -> tuple[View, int]:
        amount_msat = self._draw.randint(*AMOUNTS_MSAT)
        made = await self._hub.call("createoffer", description="item", amount_msat=amount_msat, **options)
        self._ledger.offers[made["offer_id"]] = HUB
        return made, amount_msat

    async def _no_invoice(self, made: View, what: str, **request: Any) -> None:
        call = self._payer.call("request_unchecked", offer=made["bolt12"], timeout_s=ANSWER_S, **request)
        expect(not await call, f"sent an invoice for {what}")

    async def _quantity(self) -> None:
        made, item_msat = await self._create(quantity_max=MAX_QUANTITY)
        quantity = self._draw.choice((2, MAX_QUANTITY))
        order = {"offer": made["bolt12"], "quantity": quantity, "key": made["offer_id"]}
        call = self._payer.call("payoffer", timeout_s=PAY_TIMEOUT_S, **order)
        first = settled(await self._book(self._payer.name, HUB, quantity * item_msat, call))
        again = await self._payer.call("payoffer", **order)
        expect(
            again["payment_hash"] == first["payment_hash"], "an offer was paid twice with one idempotency key"
        )
        await self._restart()
        shown = await self._hub.call("offer", offer_id=made["offer_id"])
        expect(
            (shown["payments"], shown["received_msat"]) == (1, quantity * item_msat),
            f"has {shown['received_msat']} msat in {shown['payments']} payments for {quantity} x {item_msat} msat",
        )

    async def _invalid_requests(self) -> None:
        made, item_msat = await self._create(quantity_max=MAX_QUANTITY)
        await self._no_invoice(made, "1 msat too little", quantity=2, amount_msat=2 * item_msat - 1)
        await self._no_invoice(made, "more than quantity_max", quantity=MAX_QUANTITY + 1)
        await self._no_invoice(made, "a quantity of 0", quantity=0)
        await self._no_invoice(made, "a request with a wrong signature", quantity=1, is_signed=False)
        order = {"offer": made["bolt12"], "quantity": MAX_QUANTITY, "timeout_s": ANSWER_S}
        if not await self._payer.call("request_unchecked", **order):
            raise CallFailed("no invoice came for a valid request")

    async def _expired(self) -> None:
        made, _ = await self._create(expiry_s=EXPIRY_S)
        await asyncio.sleep(EXPIRY_S + 1)
        await self._no_invoice(made, "an expired offer")

    async def _disabled(self) -> None:
        made, amount_msat = await self._create()
        invoice = await self._payer.call("fetchinvoice", offer=made["bolt12"])
        await self._hub.call("disableoffer", offer_id=made["offer_id"])
        await self._restart()
        await self._no_invoice(made, "a disabled offer")
        paying = self._pay(self._payer.name, HUB, amount_msat, invoice["bolt12"])
        await self._unpaid(paying, "the invoice of a disabled offer")

    async def _paid_once(self) -> None:
        made, amount_msat = await self._create()
        invoice = (await self._payer.call("fetchinvoice", offer=made["bolt12"]))["bolt12"]
        settled(await self._pay(self._payer.name, HUB, amount_msat, invoice))
        await self._unpaid(self._pay(self._payee.name, HUB, amount_msat, invoice), "a paid invoice")


class RefundCases(EdgeCaseSuite):
    def cases(self) -> Sequence[Case]:
        return (
            self._claimed_again,
            self._claimed_at_once,
            self._paid_and_claimed,
            self._larger_claim,
            self._expired,
            self._disabled,
            self._fee_limit,
        )

    async def _create(self, payer: str = HUB, **options: Any) -> View:
        """Its description tells its payments from others. Nobody is told of these, so the books have to ask."""
        self._ledger.unknown(payer)
        made: View = await self._context.node(payer).call(
            "createrefund",
            amount_msat=self._draw.randint(*AMOUNTS_MSAT),
            description=f"refund {self._draw.randbytes(4).hex()}",
            signed=self._draw.random() < 0.5,
            **options,
        )
        return made

    async def _claim(self, node: PeerNode, refund: View, **options: Any) -> str:
        """Returns the invoice, paid or not."""
        options = {"timeout_s": ANSWER_S} | options
        return str(await node.call("claim_unchecked", refund=refund["bolt12"], **options))

    async def _paid(self, refund: View, times: int, payer: str = HUB) -> None:
        await at_rest(self._context)
        payments = await self._context.node(payer).call("payments", count=MAX_ASKED)
        own = (each for each in payments if each["description"] == refund["description"])
        paid = [each["amount_msat"] for each in own if each["status"] == "settled"]
        expect(
            len(paid) <= times and set(paid) <= {refund["amount_msat"]},
            f"paid {paid} msat for a refund of {refund['amount_msat']} msat that was due {times} times",
        )
        if len(paid) < times:
            raise CallFailed("a valid claim of a refund was not paid")
        (state,) = (
            each["state"]
            for each in await self._context.node(payer).call("refunds")
            if each["refund_id"] == refund["refund_id"]
        )
        expect(state == "paid" or not paid, f"shows a paid refund as {state}")

    async def _claimed_again(self) -> None:
        refund = await self._create(blinded=self._draw.random() < 0.5)
        claim = await self._payee.call("claimrefund", refund=refund["bolt12"], timeout_s=PAY_TIMEOUT_S)
        if not claim["paid"]:
            raise CallFailed("a valid claim of a refund was not paid")
        await self._restart()
        for node in (self._payer, self._payee):
            await self._claim(node, refund)
        await self._paid(refund, 1)

    async def _claimed_at_once(self) -> None:
        refund = await self._create()
        await asyncio.gather(*(self._claim(node, refund) for node in (self._payer, self._payee)))
        await self._paid(refund, 1)

    async def _paid_and_claimed(self) -> None:
        """One invoice is given to `pay`, and another comes as a claim: in both orders."""
        for is_claimed_first in (True, False):
            refund = await self._create()
            invoice = await self._claim(self._payee, refund, timeout_s=0)
            if is_claimed_first:
                await self._claim(self._payer, refund)
            with suppress(CallFailed):
                await self._hub.call("pay", bolt11=invoice, timeout_s=PAY_TIMEOUT_S)
            if not is_claimed_first:
                await self._claim(self._payer, refund)
            await self._paid(refund, 1)

    async def _larger_claim(self) -> None:
        refund = await self._create()
        for alters_refund in (True, False):
            await self._claim(self._payee, refund, more_msat=1, alters_refund=alters_refund)
        await self._paid(refund, 0)

    async def _expired(self) -> None:
        refund = await self._create(expiry_s=EXPIRY_S)
        await asyncio.sleep(EXPIRY_S + 1)
        await self._claim(self._payee, refund)
        await self._paid(refund, 0)

    async def _disabled(self) -> None:
        refund = await self._create()
        await self._hub.call("disablerefund", refund_id=refund["refund_id"])
        await self._claim(self._payee, refund)
        await self._paid(refund, 0)

    async def _fee_limit(self) -> None:
        """Between two peers, since the hub pays its neighbours without a fee."""
        refund = await self._create(self._payer.name, max_fee_msat=0)
        await self._claim(self._payee, refund)
        if (await self._policy())["base_msat"]:
            await self._paid(refund, 0, self._payer.name)
