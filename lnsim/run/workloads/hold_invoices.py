"""The workload of hold invoices: payees hold HTLCs, which fills the channels' slots."""

import asyncio
import hashlib

from lnsim.process.api_client import CallFailed, CallUnanswered, calls
from lnsim.run.checks.ledger import LateOutcome, UnansweredPayment
from lnsim.run.context import WorkloadRunner
from lnsim.scenario import registry, rules
from lnsim.scenario.model import HOLDING, FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.workloads import Hodl
from node.errors import ErrorCode

INVOICE_EXPIRY_S = 3_600
RETRY_S = 0.5
TIMEOUT_MARGIN_S = 60.0  # added to the hold time, for the payer's timeout


@registry.workload
class HoldInvoiceRunner(WorkloadRunner[Hodl]):
    """Keeps `in_flight` held payments going, each with its own holder."""

    chance = "who holds"
    counters = ("hodl.settled", "hodl.failed", "hodl.unknown")
    capability = Capability.CHAIN

    @staticmethod
    def errors(workload: Hodl, scenario: Scenario) -> FieldErrors:
        yield from rules.ends(workload, scenario)
        yield from rules.ours("payees", workload.payees, scenario, HOLDING)

    async def run(self) -> None:
        context, spec = self._context, self._spec
        await context.clock.until(spec.start_s)
        self._recorder.mark("info", f"{spec.in_flight} payments held", context.end_s(spec))
        holders = (
            self._one_after_the_other(spec.hold_s * number / spec.in_flight)
            for number in range(spec.in_flight)
        )
        await context.background.attend(holders, "holder", context.end_s(spec) - spec.start_s + spec.hold_s)

    async def _one_after_the_other(self, wait_s: float) -> None:
        context = self._context
        await asyncio.sleep(wait_s)
        while context.clock.now_s() < context.end_s(self._spec):
            if not await self._hold():
                await asyncio.sleep(RETRY_S)

    async def _hold(self) -> bool:
        """Make one held payment. False if it was never held, because a node was down or refused it."""
        draw, ledger = self._draw, self._ledger
        began_s = self._context.clock.now_s()
        payer, payees = (
            draw.choice(self._context.names(self._spec.payers)),
            self._context.names(self._spec.payees),
        )
        payee = draw.choice([name for name in payees if name != payer] or payees)
        preimage, amount_msat = draw.randbytes(32), draw.randint(*self._spec.amount_msat)
        payment_hash, claims = hashlib.sha256(preimage).hexdigest(), draw.random() >= self._spec.fail
        self._recorder.count("hodl.attempted")
        ended = asyncio.Event()
        try:
            made = await calls(self._context.node(payee)).invoice(
                amount_msat=amount_msat,
                description="held",
                expiry_s=INVOICE_EXPIRY_S,
                hold=True,
                payment_hash=payment_hash,
            )
            self._context.background.begin(
                self._release(payee, payment_hash, preimage.hex() if claims else "", ended), "release"
            )
            timeout_s = self._spec.hold_s + TIMEOUT_MARGIN_S
            result = await calls(self._context.node(payer)).pay(bolt11=made["bolt11"], timeout_s=timeout_s)
        except CallFailed:
            ledger.unknown(payer, UnansweredPayment(payee, amount_msat, payment_hash, self._record_late))
            return False
        finally:
            ended.set()
        if ledger.book(payer, payee, amount_msat, result):
            self._recorder.count("hodl.settled")
        else:
            self._recorder.count("hodl.failed")
            self._recorder.fail(f"hodl: {result.get('reason')}")
        return self._context.clock.now_s() - began_s >= self._spec.hold_s

    def _record_late(self, late: LateOutcome) -> None:
        self._recorder.count(f"hodl.{late.status}")

    async def _release(self, payee: str, payment_hash: str, preimage: str, ended: asyncio.Event) -> None:
        """Claim or fail after the time to hold. If the payment has `ended` and nothing came, cancel the invoice."""
        await asyncio.sleep(self._spec.hold_s)
        node = self._context.node(payee)
        while True:
            try:
                if preimage:
                    await calls(node).settle(preimage=preimage)
                else:
                    await calls(node).cancel(payment_hash=payment_hash)
            except CallFailed as error:
                if preimage and error.error_code == ErrorCode.INVOICE_NOT_HELD:
                    # After a loss of data, "not held" does not mean "not yet".
                    if not ended.is_set() and self._ledger.recoverable_msat is None:
                        await asyncio.sleep(RETRY_S)  # the HTLC is still on its way
                        continue
                    preimage = ""  # nothing came: the payer failed
                    if self._ledger.recoverable_msat is not None:
                        self._ledger.cancelled_blindly.add(payment_hash)
                    continue
                if self._ledger.recoverable_msat is not None and not isinstance(error, CallUnanswered):
                    return  # the invoice was lost with the database
                await asyncio.sleep(RETRY_S)  # offline: retry
            else:
                return
