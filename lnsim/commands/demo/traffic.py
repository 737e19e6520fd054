"""The payments of a demo: those of a scenario (`lnsim.run.workloads.payments`), which can be paused and are told one by one."""

import asyncio
import random
import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from lnsim.commands.demo.state import HUB
from lnsim.process.api_client import CallFailed, Unreachable
from lnsim.run.cashier import Payment
from lnsim.run.checks.ledger import Ledger
from lnsim.run.workloads.payments import Plan
from lnsim.scenario.workloads import Payments

MAX_IN_FLIGHT = 24  # beyond this a slow machine would only queue, and latency would say nothing
PAYMENT_TIMEOUT_S = 30.0
INVOICE_EXPIRY_S = 600
MAX_RECENT = 2_000  # latencies that the percentiles on the screen are taken from
SPEC = Payments(payers=("peers", HUB), payees=("peers", HUB), amount_msat=(1_000, 60_000_000))


class Outcome(Struct, frozen=True):
    """What became of a payment: settled, failed, or unknown where the payer could not be asked."""

    payment: Payment
    status: str
    fee_msat: int = 0
    latency_ms: float = 0.0
    reason: str = ""
    payment_hash: str = ""


class Traffic:
    """Makes payments at a rate until stopped, and books them."""

    def __init__(
        self,
        ledger: Ledger,
        seed: int,
        rate_per_s: float,
        told: Callable[[Outcome], None],
        leaves: frozenset[str] = frozenset(),
    ) -> None:
        self.attempted = 0
        self.counts: Counter[str] = Counter()  # by status
        self.reasons: Counter[str] = Counter()
        self.latencies_ms: list[float] = []
        self.recent_ms: deque[float] = deque(maxlen=MAX_RECENT)
        self.going = asyncio.Event()
        self.going.set()
        self._ledger = ledger
        names = list(ledger.nodes)
        self._random = random.Random(seed)
        self._plan = Plan(SPEC, names, names, self._random, leaves)
        self._rate_per_s = rate_per_s
        self._told = told
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def pending(self) -> int:
        return len(self._tasks)

    async def run(self) -> None:
        """Until cancelled; payments in flight go on."""
        while True:
            await self.going.wait()
            await asyncio.sleep(self._random.expovariate(self._rate_per_s))
            if self.pending < MAX_IN_FLIGHT and self.going.is_set():
                self._begin(self._plan.next())

    async def drain(self, timeout_s: float) -> None:
        """Wait for what is in flight."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)

    def _begin(self, payment: Payment) -> None:
        self.attempted += 1
        task = asyncio.create_task(self._make(payment), name="payment")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _make(self, payment: Payment) -> None:
        payer = self._ledger.nodes[payment.payer]
        began_s = time.perf_counter()
        try:
            if payment.kind == "keysend":
                result = await payer.call(
                    "keysend",
                    node_id=self._ledger.node_ids[payment.payee],
                    amount_msat=payment.amount_msat,
                    timeout_s=PAYMENT_TIMEOUT_S,
                )
            else:
                bolt11 = await self._invoice(payment)
                began_s = time.perf_counter()
                result = await payer.call("pay", bolt11=bolt11, timeout_s=PAYMENT_TIMEOUT_S)
        except CallFailed as error:
            # of all nodes the hub alone is called through a socket, whose path says nothing to a person
            reason = "backend not reachable" if isinstance(error, Unreachable) else str(error)
            self._book(Outcome(payment, "unknown", reason=reason))
            return
        elapsed_ms = (time.perf_counter() - began_s) * 1_000
        self._book(_outcome(payment, result, elapsed_ms))

    async def _invoice(self, payment: Payment) -> str:
        arguments = {"amount_msat": payment.amount_msat, "description": "demo", "expiry_s": INVOICE_EXPIRY_S}
        answer = await self._ledger.nodes[payment.payee].call("invoice", **arguments)
        bolt11: str = answer["bolt11"]
        return bolt11

    def _book(self, outcome: Outcome) -> None:
        self.counts[outcome.status] += 1
        payment, payment_hash = outcome.payment, outcome.payment_hash
        if outcome.status == "settled":
            self.latencies_ms.append(outcome.latency_ms)
            self.recent_ms.append(outcome.latency_ms)
            self._ledger.settled(
                payment.payer, payment.payee, payment.amount_msat, outcome.fee_msat, payment_hash
            )
        else:
            self.reasons[outcome.reason] += 1
            if outcome.status == "unknown":
                self._ledger.unknown(payment.payer)
            else:
                self._ledger.failed(payment.payer, payment.payee, payment_hash)
        self._told(outcome)


def _outcome(payment: Payment, result: dict[str, Any], elapsed_ms: float) -> Outcome:
    # measured in the payer where it is a peer process
    latency_ms = float(result.get("latency_ms", elapsed_ms))
    reason = str(result.get("reason") or "")
    return Outcome(
        payment, result["status"], int(result["fee_msat"] or 0), latency_ms, reason, result["payment_hash"]
    )
