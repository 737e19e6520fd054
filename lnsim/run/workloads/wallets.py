"""The workload of mobile wallets: peers that go online and offline, and are paid in either state."""

import asyncio
import contextlib
from collections.abc import Callable

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import RunContext, WorkloadRunner
from lnsim.run.payment_runner import INVOICE_EXPIRY_S, PaymentRunner, PlannedPayment
from lnsim.run.timing import ticks
from lnsim.scenario import registry, rules
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.network import buyers
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import Wallets
from node.schema.invoices import CreatedInvoice
from node.schema.lsp import JitInvoiceInfo

CONNECT_S = 1.0  # after which a wallet that is back asks for payments


@registry.workload
class MobileWalletsRunner(WorkloadRunner[Wallets]):
    """Runs one `wallets` entry. All wallets are online again when it ends."""

    chance = "who is paid"
    counters = tuple(f"wallets.{figure}" for figure in COUNTS["wallets"])
    capability = Capability.CHAIN

    @staticmethod
    def errors(workload: Wallets, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        yield from rules.payers("payers", workload.payers, scenario)
        channels = getattr(scenario.topology.peers.get(workload.group), "channels", None)
        lsp = scenario.topology.cluster.backend.get("lsp")
        if channels is not None and channels.each == 0 and not (isinstance(lsp, dict) and lsp.get("lsps2")):
            yield "group", "wallets without a channel buy one; set topology.cluster.backend.lsp.lsps2: true"
        if workload.group in workload.payers:
            yield "payers", f"groups other than {workload.group}, whose wallets go offline"
        if workload.amount_msat[0] > workload.amount_msat[1]:
            yield "amount_msat", "the smaller amount first"

    def __init__(self, context: RunContext, spec: Wallets, number: int) -> None:
        super().__init__(context, spec, number)
        self._spells = context.draw(number, "spells")
        self._online: dict[str, asyncio.Event] = {}  # set to make the wallet leave
        self._buying: set[str] = set()  # these are paid nothing else meanwhile
        self._cashier = WalletPaymentRunner(context, spec.timeout_s, self._invoice_made)

    async def run(self) -> None:
        context, spec = self._context, self._spec
        await context.clock.until(spec.start_s)
        async with asyncio.TaskGroup() as tasks:
            for node in context.whole(spec.group):
                tasks.create_task(self._come_and_go(node))
            await self._pay()
        for name in sorted(self._buying):
            context.background.begin(self._await_channel(name), "a wallet awaits its channel")

    async def _await_channel(self, name: str) -> None:
        """A node without channels does not reconnect by itself, and the hub holds its payment for 90 s."""
        await asyncio.sleep(CONNECT_S)
        while name in self._buying:
            with contextlib.suppress(CallFailed):
                wallet = calls(self._context.node(name))
                await wallet.connect(node_id=self._stage.hub_id, address=self._stage.hub_address)
            await asyncio.sleep(CONNECT_S)

    async def _come_and_go(self, node: PeerNode) -> None:
        while True:
            leaves = self._online[node.name] = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(leaves.wait(), self._spell_s(self._spec.online_s))
            del self._online[node.name]
            if not self._left_s():
                return
            await node.call("fall_silent")
            self._recorder.count("wallets.left")
            await asyncio.sleep(self._spell_s(self._spec.offline_s))
            await node.call("speak_again")
            await asyncio.sleep(CONNECT_S)
            with contextlib.suppress(CallFailed):  # its own reconnection may be faster, or the hub is away
                await calls(node).connect(node_id=self._stage.hub_id, address=self._stage.hub_address)

    def _spell_s(self, mean_s: float) -> float:
        return min(self._spells.uniform(0.0, 2 * mean_s), self._left_s())

    def _left_s(self) -> float:
        left_s = self._context.end_s(self._spec) - self._context.clock.now_s()
        return left_s if left_s > 0.01 else 0.0  # timers may fire a little early

    async def _pay(self) -> None:
        context, spec, draw = self._context, self._spec, self._draw
        payers = context.names(spec.payers)
        async for _ in ticks(context.clock, spec.rate_per_s, 0.0, context.end_s(spec), draw):
            payees = [name for name in self._online if name not in self._buying]
            if not payees or self._cashier.in_flight >= spec.max_in_flight:
                self._cashier.drop(context.clock.now_s())
                continue
            payer, payee = draw.choice(payers), draw.choice(payees)
            if payee in self._cashier.buyers:
                self._buying.add(payee)
                context.background.begin(self._buy(payer, payee), "first payment to a wallet")
            else:
                payment = PlannedPayment(payer, payee, draw.randint(*spec.amount_msat), "invoice")
                context.background.begin(self._cashier.make(payment), "payment to a wallet")

    async def _buy(self, payer: str, payee: str) -> None:
        outcome = await self._cashier.make(
            PlannedPayment(payer, payee, self._spec.first_payment_msat, "invoice")
        )
        self._buying.remove(payee)
        if outcome.settled:
            self._cashier.buyers.remove(payee)
            self._recorder.count("wallets.channels_bought")

    def _invoice_made(self, payee: str) -> None:
        if payee in self._online and self._draw.random() < self._spec.away:
            self._online[payee].set()
            self._recorder.count("wallets.paid_away")


class WalletPaymentRunner(PaymentRunner):
    """Signals when the payee has made its invoice, before it is paid."""

    def __init__(self, context: RunContext, timeout_s: float, invoice_made: Callable[[str], None]) -> None:
        super().__init__(context, "", timeout_s)
        self._invoice_made = invoice_made
        self.buyers = set(buyers(context.stage.scenario))

    async def _invoice(self, payee: str, amount_msat: int) -> CreatedInvoice | JitInvoiceInfo:
        made: CreatedInvoice | JitInvoiceInfo
        if payee in self.buyers:
            made = await calls(self._context.node(payee)).lsp_invoice(
                node_id=self._context.stage.hub_id,
                amount_msat=amount_msat,
                max_fee_msat=amount_msat,
                expiry_s=INVOICE_EXPIRY_S,
            )
            self._context.ledger.withheld_msat[made["payment_hash"]] = made["fee_msat"]
        else:
            made = await super()._invoice(payee, amount_msat)
        self._invoice_made(payee)
        return made
