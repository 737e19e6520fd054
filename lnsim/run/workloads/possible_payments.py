"""The workload that makes payments which a maximum flow shows to be possible. Each of them has to settle."""

import asyncio
from collections import Counter
from contextlib import suppress

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks import max_flow
from lnsim.run.context import WorkloadRunner
from lnsim.scenario import registry, rules
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.workloads import PossiblePayments
from node.schema.channels import ChannelInfo

SMALL_MSAT = 1_000_000
MAX_FEE_SHARE = 20  # 1/N of the amount: ten hops of `max_flow.MAX_FEE_SHARE`
PAY_TIMEOUT_S = 60.0
QUIET_TIMEOUT_S = 120.0
POLL_S = 0.5


@registry.workload
class PossiblePaymentsRunner(WorkloadRunner[PossiblePayments]):
    """Runs one `possible_payments` entry. It lasts until all have ended, also beyond the scenario."""

    chance = "who pays whom"
    counters = tuple(f"possible_payments.{figure}" for figure in COUNTS["possible_payments"])
    ends_sessions = True

    @staticmethod
    def errors(workload: PossiblePayments, scenario: Scenario) -> FieldErrors:
        yield from rules.ends(workload, scenario)
        yield from rules.ours(
            "run", tuple(name for name, spec in scenario.topology.peers.items() if spec.channels), scenario
        )
        if len(scenario.workloads) > 1:
            yield "run", "possible_payments needs a quiet network; leave out the other workloads"

    async def run(self) -> None:
        context, spec = self._context, self._spec
        self._ledger.violations.setdefault(max_flow.POSSIBLE, [])
        await context.clock.until(spec.start_s)
        pairs = [(a, b) for a in context.names(spec.payers) for b in context.names(spec.payees) if a != b]
        payer, payee = self._draw.choice(pairs)
        await self._burst(payer, payee)
        await self._after_a_disconnection(payer, payee)
        await self._largest(payer, payee)

    async def _burst(self, payer: str, payee: str) -> None:
        widths_msat = await self._widths_msat(payer, payee, SMALL_MSAT)
        count = min(self._spec.burst, sum(width_msat // SMALL_MSAT for width_msat in widths_msat))
        self._recorder.count("possible_payments.skipped", self._spec.burst - count)
        invoices = [await self._invoice(payee, SMALL_MSAT) for _ in range(count)]
        await self._pay(payer, payee, SMALL_MSAT, invoices, "at once")

    async def _after_a_disconnection(self, payer: str, payee: str) -> None:
        """The invoice is made while none of the payee's peers is connected, and paid when all are back."""
        if max(await self._widths_msat(payer, payee, SMALL_MSAT), default=0) < SMALL_MSAT:
            self._recorder.count("possible_payments.skipped")
            return
        node = calls(self._context.node(payee))
        for peer in dict.fromkeys(channel["node_id"] for channel in await node.channels()):
            with suppress(CallFailed):  # it is offline already
                await node.disconnect(node_id=peer)
        invoice = await self._invoice(payee, SMALL_MSAT)
        await self._quiet_channels()
        await self._pay(payer, payee, SMALL_MSAT, [invoice], "to an invoice from a brief disconnection")

    async def _largest(self, payer: str, payee: str) -> None:
        widths_msat = (await self._widths_msat(payer, payee, SMALL_MSAT))[: self._spec.max_parts]
        if (amount_msat := sum(widths_msat)) < SMALL_MSAT:
            self._recorder.count("possible_payments.skipped")
            return
        invoice = await self._invoice(payee, amount_msat)
        await self._pay(payer, payee, amount_msat, [invoice], f"over {len(widths_msat)} paths")

    async def _widths_msat(self, payer: str, payee: str, part_msat: int) -> list[int]:
        """What each path of a maximum flow can carry with a tenth to spare, once the network is quiet."""
        channels = await self._quiet_channels()
        policies = {name: (await calls(node).fees())["channels"] for name, node in self._ledger.nodes.items()}
        known = max_flow.known_to(payer, payee, max_flow.edges(channels, policies, payer, part_msat))
        return [1_000 * int(sat / max_flow.SPARE) for sat in max_flow.path_widths_sat(payer, payee, known)]

    async def _quiet_channels(self) -> dict[str, list[ChannelInfo]]:
        """Every node's channels, once all are usable and have no HTLC. Raises CallFailed."""
        channels: dict[str, list[ChannelInfo]] = {}

        async def is_quiet() -> bool:
            channels.update({name: await calls(node).channels() for name, node in self._ledger.nodes.items()})
            every = (channel for own in channels.values() for channel in own)
            return all(
                channel["usable"] and not channel["offered"] + channel["received"] for channel in every
            )

        await wait_until(is_quiet, QUIET_TIMEOUT_S, "the network is quiet", POLL_S)
        return channels

    async def _invoice(self, payee: str, amount_msat: int) -> str:
        """A node with public channels names its private ones only if it is asked to."""
        node = calls(self._context.node(payee))
        is_public = any(channel["announce"] for channel in await node.channels())
        return (await node.invoice(amount_msat=amount_msat, description="possible", private=is_public))[
            "bolt11"
        ]

    async def _pay(self, payer: str, payee: str, amount_msat: int, invoices: list[str], how: str) -> None:
        node, max_fee_msat = calls(self._context.node(payer)), amount_msat // MAX_FEE_SHARE
        results = await asyncio.gather(
            *(
                node.pay(
                    bolt11=invoice,
                    max_fee_msat=max_fee_msat,
                    max_parts=self._spec.max_parts,
                    timeout_s=PAY_TIMEOUT_S,
                )
                for invoice in invoices
            )
        )
        failed = [result for result in results if not self._ledger.book(payer, payee, amount_msat, result)]
        self._recorder.count("possible_payments.settled", len(results) - len(failed))
        self._recorder.count("possible_payments.failed", len(failed))
        for reason, count in Counter(result["reason"] for result in failed).most_common(1):
            self._ledger.violations[max_flow.POSSIBLE].append(
                f"{payer}: {len(failed)} of {len(results)} possible payments of {amount_msat // 1_000:,} sat to {payee} "
                f"{how} failed, {count} with: {reason}"
            )
