"""Makes payments between a run's nodes, and records each outcome in the metrics and for the invariants."""

import asyncio
import contextlib
from collections.abc import Awaitable, Iterable, Mapping
from functools import partial
from typing import NotRequired, TypedDict, cast, final

from msgspec import Struct
from msgspec.structs import replace

from lnsim.metrics.recorder import MetricsRecorder, TimeWindow
from lnsim.process.api_client import CallFailed, CallUnanswered, calls
from lnsim.run.checks.ledger import NEVER_SENT, UNKNOWN, LateOutcome, UnansweredPayment
from lnsim.run.context import RunContext
from lnsim.run.derived_metrics import COUNTED
from lnsim.run.payment_log import PaymentLogLine
from lnsim.scenario.expectation import parse
from lnsim.scenario.foreign import leaves, rounded_msat
from lnsim.scenario.metrics import DROPS, UNEXPECTED_DROPS
from lnsim.scenario.scopes import ALL, WARMUP, scopes
from lnsim.scenario.workloads import HUB
from node.schema.invoices import CreatedInvoice
from node.schema.lsp import JitInvoiceInfo
from node.schema.payments import PaymentOutcome

INVOICE_EXPIRY_S = 3_600
MULTIPART_SHARE = (1.1, 1.6)  # of the largest channel of the payer
MAX_SPENDABLE_SHARE = 0.7  # of all that the payer can spend: room for what else is in flight
DIGITS = 6  # of seconds, in the payment log
OFFER, BLINDED_OFFER = "offer", "blinded_offer"  # kinds of payments
OFFERS = frozenset({OFFER, BLINDED_OFFER})
NOT_FETCHED = frozenset({"channel_unavailable", "no_invoice", "invoice_refused"})  # nothing was paid
NO_STAGES: Mapping[str, TimeWindow] = {}


@final
class NoInvoice(TypedDict):
    """In place of an outcome, where an offer's invoice could not be fetched."""

    reason: str


class MeasuredOutcome(PaymentOutcome):
    """An outcome, with what the payer's worker may add to it."""

    latency_ms: NotRequired[float]
    path: NotRequired[list[str]]


Result = PaymentOutcome | NoInvoice


class PlannedPayment(Struct, frozen=True):
    payer: str
    payee: str
    amount_msat: int
    kind: str  # keysend, invoice, multipart, offer or blinded_offer


class Outcome(Struct, frozen=True):
    """The result of one payment.

    `status` is settled, failed, or unknown if no answer came; `reason` explains the last two. The property
    `settled` is true for the first. `latency_s` runs from the intended start and includes the wait for an invoice;
    `service_s` is the payer's part of it.
    """

    status: str
    amount_msat: int
    fee_msat: int = 0
    latency_s: float = 0.0
    reason: str = ""
    service_s: float = 0.0

    @property
    def settled(self) -> bool:
        return self.status == "settled"


class _Progress(Struct):
    """How far a payment got, for the case that a call breaks off."""

    amount_msat: int
    payment_hash: str = ""
    sent_s: float | None = None  # when the payer was told to pay


class PaymentMetrics(Struct, frozen=True):
    """Records a payment's metrics for the whole run and for its workload, at its intended start time."""

    recorder: MetricsRecorder
    scopes: tuple[str, ...]
    at_s: float

    def count(self, figure: str, by: float = 1) -> None:
        for scope in self.scopes:
            self.recorder.count(f"{scope}payments.{figure}", by, self.at_s)

    def observe(self, figure: str, seconds: float) -> None:
        for scope in self.scopes:
            self.recorder.observe(f"{scope}{figure}", seconds, at_s=self.at_s)

    def ended(self, outcome: Outcome, *, is_timed: bool = True) -> None:
        self.count(outcome.status)
        if outcome.settled:
            self.count("sent_msat", outcome.amount_msat)
        elif ALL in self.scopes:
            self.recorder.fail(outcome.reason, at_s=self.at_s)
        if is_timed and outcome.settled:
            self.observe("payments", outcome.latency_s)
            self.observe("payments.service", outcome.service_s)
        elif is_timed:
            self.observe("payments.time_to_fail", outcome.latency_s)


class PaymentRunner:
    """Makes one workload's payments. It records metrics for the workload's name and stages, and for the run."""

    def __init__(
        self, context: RunContext, name: str, timeout_s: float, stages: Mapping[str, TimeWindow] = NO_STAGES
    ) -> None:
        self.in_flight = 0
        self._context = context
        self._recorder = context.stage.recorder
        self._name = name
        self._timeout_s = timeout_s
        scenario = context.stage.scenario
        self._scopes = (ALL, f"{name}.") if name else (ALL,)
        self._stages = stages
        own = (*self._scopes, *stages, *([WARMUP] if scenario.warmup_s else []))
        self._windows = {scope: window for scope, window in scopes(scenario).items() if scope in own}
        self._expected = [parse(line) for line in scenario.expect]
        self._leaves = leaves(scenario.topology)
        self._invoices: dict[str, str] = {}  # of each payee, where payments are prepared
        self._offers: dict[tuple[str, str], str] = {}  # by payee and kind: each is paid again and again
        self._everywhere = PaymentMetrics(self._recorder, own, 0.0)
        for figure in COUNTED:  # reported even if it stays 0
            self._everywhere.count(figure, 0)

    def report_offer_count(self) -> None:
        """Include the count of offer payments in the metrics, even if it stays 0."""
        self._everywhere.count("to_offers", 0)

    async def prepare(self, payees: Iterable[str], invoices: dict[str, str] | None = None) -> None:
        """Switch these payees to prepared payments, which have no invoice of their own and no retries."""
        known = invoices or {}
        names = [name for name in payees if name not in known]
        made = await asyncio.gather(
            *(calls(self._context.node(name)).invoice(amount_msat=None) for name in names)
        )
        self._invoices = known | {name: each["bolt11"] for name, each in zip(names, made, strict=True)}

    def drop(self, due_s: float) -> None:
        """Count a payment that was offered and not started."""
        metrics = self._payment_metrics(due_s)
        metrics.count("shed")
        if (log := self._context.payment_log) is not None:
            log(PaymentLogLine(at_s=round(due_s, DIGITS), workload=self._name, outcome="dropped"))
        names = {f"{scope}payments.{figure}" for scope in metrics.scopes for figure in DROPS}
        if ALL in metrics.scopes and not any(
            each.metric in names and (each.window is None or due_s in each.window) for each in self._expected
        ):
            self._recorder.count(UNEXPECTED_DROPS, at_s=due_s)

    async def make(self, payment: PlannedPayment, due_s: float | None = None) -> Outcome:
        """Make one payment. A failure raises nothing. `due_s` is its intended start, if that is not now."""
        clock, result = self._context.clock, cast(Result, {})
        metrics = self._payment_metrics(clock.now_s() if due_s is None else due_s)
        metrics.count("attempted")
        progress = _Progress(payment.amount_msat)
        self.in_flight += 1
        self._context.rates.in_flight += 1
        try:
            amount_msat, result, service_s = await self._pay(payment, progress)
        except CallFailed as error:
            return self._unanswered(payment, progress, metrics, error)
        except asyncio.CancelledError:
            age_s = clock.now_s() - metrics.at_s
            metrics.observe("payments.pending_age", age_s)
            self._log(metrics.at_s, payment, Outcome("pending", payment.amount_msat, latency_s=age_s))
            raise
        else:
            outcome = self._book(payment, amount_msat, result, service_s)
            if outcome.settled and "status" in result and (result.get("parts") or 1) > 1:
                metrics.count("multipart")
            if payment.kind in OFFERS and outcome.settled:
                metrics.count("to_offers")
        finally:
            self.in_flight -= 1
            self._context.rates.in_flight -= 1
        now_s = clock.now_s()
        outcome = replace(outcome, latency_s=now_s - metrics.at_s)
        metrics.ended(outcome)
        if outcome.settled:
            self._context.rates.settled(outcome.latency_s)
            self._count_throughput(now_s)
        route = ""
        try:
            if outcome.settled and self._context.payment_log is not None and self._context.logs_routes:
                route = await self._route(payment.payer, cast(MeasuredOutcome, result))
        finally:
            self._log(metrics.at_s, payment, outcome, route)
        return outcome

    def _unanswered(
        self, payment: PlannedPayment, progress: _Progress, metrics: PaymentMetrics, error: CallFailed
    ) -> Outcome:
        """The payment counts as pending until its payer is asked, at the end of the run."""
        reason = "node not reachable" if isinstance(error, CallUnanswered) else str(error)
        latency_s = self._context.clock.now_s() - metrics.at_s
        outcome = Outcome("unknown", progress.amount_msat, latency_s=latency_s, reason=reason)
        record = partial(self._record_late, payment, progress, metrics, outcome)
        is_prepared = payment.payee in self._invoices  # the payer keeps no list of those
        if progress.sent_s is None or is_prepared:
            self._context.ledger.unknown(payment.payer)
            record(UNKNOWN if is_prepared else NEVER_SENT)
        else:
            unanswered = UnansweredPayment(payment.payee, progress.amount_msat, progress.payment_hash, record)
            self._context.ledger.unknown(payment.payer, unanswered)
        return outcome

    def _record_late(
        self,
        payment: PlannedPayment,
        progress: _Progress,
        metrics: PaymentMetrics,
        outcome: Outcome,
        late: LateOutcome,
    ) -> None:
        """Its latency ends when the payer's own record does, and not before the call broke off.

        If the payer keeps no duration, latency and throughput leave the payment out: it ended at an unknown time.
        """
        broke_off_s = metrics.at_s + outcome.latency_s
        sent_s = broke_off_s if progress.sent_s is None else progress.sent_s
        ended_s = max(broke_off_s, sent_s + (late.duration_s or 0.0))
        outcome = Outcome(
            late.status,
            outcome.amount_msat,
            fee_msat=late.fee_msat if late.status == "settled" else 0,
            latency_s=ended_s - metrics.at_s,
            reason="" if late.status == "settled" else late.reason or outcome.reason,
            service_s=ended_s - sent_s,
        )
        metrics.ended(outcome, is_timed=late.duration_s is not None)
        if outcome.settled:
            if late.duration_s is not None:
                self._count_throughput(ended_s)
            if late.parts > 1:
                metrics.count("multipart")
            if payment.kind in OFFERS:
                metrics.count("to_offers")
        self._log(metrics.at_s, payment, outcome)

    def _count_throughput(self, settled_s: float) -> None:
        """Throughput belongs to the moment of settling, and all else to the intended start."""
        current = tuple(scope for scope, window in self._windows.items() if settled_s in window)
        PaymentMetrics(self._recorder, current, settled_s).count("settled_in_window")

    async def _route(self, payer: str, result: MeasuredOutcome) -> str:
        """A settled payment's route, queried after it was timed.

        Empty for payers of other implementations.
        """
        paths = [result["path"]] if "path" in result else []
        if not paths:
            with contextlib.suppress(CallFailed):
                node = self._context.node(payer)
                (details,) = await calls(node).paymentdetails(payment_hash=result["payment_hash"])
                settled = (each for each in details["attempts"] if each["status"] == "settled")
                paths = [[hop["node_id"] for hop in each["hops"]] for each in settled]
        return "|".join(
            ">".join([payer, *(self._context.ledger.names.get(hop, hop) for hop in path)]) for path in paths
        )

    def _log(self, due_s: float, payment: PlannedPayment, outcome: Outcome, route: str = "") -> None:
        if (log := self._context.payment_log) is None:
            return
        log(
            PaymentLogLine(
                at_s=round(due_s, DIGITS),
                workload=self._name,
                outcome=outcome.status,
                payer=payment.payer,
                payee=payment.payee,
                kind="prepared" if payment.payee in self._invoices else payment.kind,
                amount_msat=outcome.amount_msat,
                fee_msat=outcome.fee_msat if outcome.settled else None,
                latency_s=round(outcome.latency_s, DIGITS),
                service_s=round(outcome.service_s, DIGITS) if outcome.settled else None,
                reason=outcome.reason,
                route=route,
            )
        )

    def _payment_metrics(self, due_s: float) -> PaymentMetrics:
        if due_s < self._context.stage.scenario.warmup_s:
            return PaymentMetrics(self._recorder, (WARMUP,), due_s)
        stage = tuple(scope for scope, window in self._stages.items() if due_s in window)
        return PaymentMetrics(self._recorder, self._scopes + stage, due_s)

    async def _pay(self, payment: PlannedPayment, progress: _Progress) -> tuple[int, Result, float]:
        """Pay. Returns the amount, the node's answer and the payer's service time."""
        payer, amount_msat = self._context.node(payment.payer), payment.amount_msat
        if payment.kind == "keysend" or payment.kind in OFFERS:
            progress.sent_s = self._context.clock.now_s()
        if invoice := self._invoices.get(payment.payee):
            return amount_msat, *await _timed(payer.call("send", bolt11=invoice, amount_msat=amount_msat))
        if payment.kind == "keysend":
            node_id = self._context.ledger.node_ids[payment.payee]
            paying = calls(payer).keysend(node_id=node_id, amount_msat=amount_msat, timeout_s=self._timeout_s)
            return amount_msat, *await _timed(paying)
        if payment.kind in OFFERS:
            return amount_msat, *await _timed(self._pay_offer(payment))
        if payment.kind == "multipart":
            amount_msat = await self._large_msat(payment) or amount_msat
        if payment.payee in self._leaves:
            amount_msat = rounded_msat(amount_msat)
        made = await self._invoice(payment.payee, amount_msat)
        if payment.payee == HUB:
            keep_s = self._context.stage.scenario.topology.cluster.backend.get("keep_expired_invoices_s")
            self._context.ledger.invoiced(made["payment_hash"], INVOICE_EXPIRY_S + keep_s if keep_s else None)
        progress.amount_msat, progress.payment_hash = amount_msat, made.get("payment_hash", "")
        progress.sent_s = self._context.clock.now_s()
        return amount_msat, *await _timed(calls(payer).pay(bolt11=made["bolt11"], timeout_s=self._timeout_s))

    async def _invoice(self, payee: str, amount_msat: int) -> CreatedInvoice | JitInvoiceInfo:
        return await calls(self._context.node(payee)).invoice(
            amount_msat=amount_msat, description="lnsim", expiry_s=INVOICE_EXPIRY_S
        )

    async def _offer(self, payment: PlannedPayment) -> str:
        """The payee's offer for any amount. Without announced channels, both kinds have blinded paths."""
        key = payment.payee, payment.kind
        if key not in self._offers:
            made = await calls(self._context.node(payment.payee)).createoffer(
                description="lnsim", blinded=payment.kind == BLINDED_OFFER or None
            )
            self._context.ledger.offers[made["offer_id"]] = payment.payee
            self._offers[key] = made["bolt12"]
        return self._offers[key]

    async def _pay_offer(self, payment: PlannedPayment) -> Result:
        try:
            offer = await self._offer(payment)
            result = await calls(self._context.node(payment.payer)).payoffer(
                offer=offer, amount_msat=payment.amount_msat, timeout_s=self._timeout_s
            )
        except CallFailed as error:
            if error.error_code not in NOT_FETCHED:
                raise
            return {"reason": f"offer: {error.error_code}"}
        return result

    async def _large_msat(self, payment: PlannedPayment) -> int:
        """An amount above the payer's largest channel and below the sum of all; 0 if there is none."""
        channels = await calls(self._context.node(payment.payer)).channels()
        spendable = [channel["spendable_msat"] for channel in channels if channel["usable"]]
        largest, most = max(spendable, default=0), int(sum(spendable) * MAX_SPENDABLE_SHARE)
        low, high = (int(largest * share) for share in MULTIPART_SHARE)
        return min(high, most) if low <= most and largest else 0

    def _book(self, payment: PlannedPayment, amount_msat: int, result: Result, service_s: float) -> Outcome:
        ledger = self._context.ledger
        if "status" in result and ledger.book(payment.payer, payment.payee, amount_msat, result):
            return Outcome("settled", amount_msat, int(result["fee_msat"] or 0), service_s=service_s)
        return Outcome("failed", amount_msat, reason=str(result.get("reason") or "no reason given"))


async def _timed(call: Awaitable[Result]) -> tuple[Result, float]:
    """The result and its duration. A payer in another process measures the duration itself."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    result = await call
    latency_ms = cast(MeasuredOutcome, result).get("latency_ms")
    return result, loop.time() - began_s if latency_ms is None else float(latency_ms) / 1_000
