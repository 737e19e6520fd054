"""Workloads that break the hub's bitcoind, wallet or disk."""

import asyncio
import random
from collections.abc import Iterator
from typing import assert_never

from msgspec.structs import replace

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.balances import PHASE_FORCED, PHASE_OPEN
from lnsim.run.context import RepeatingRunner, WorkloadRunner
from lnsim.run.host import host_of
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability, Need
from lnsim.scenario.workloads import HUB, DataLoss
from node.channel.model import UpdateState
from node.schema.channels import ChannelInfo

WALLET_FAULTS = ("locked", "unloaded", "missing")
RESTORES = ("static_backup", "database", "snapshot")
ALARMED = "an unusable wallet raises an alarm"
ALARM_S = 12.0  # for a hub that is up all the time: it looks at bitcoind every five seconds
ALARM_POLL_S = 1.0
FAILED_OVER = "the hub fails over to another bitcoind"
FAILOVER_S = 6.0  # it takes 3 s to give up on one that hangs
DISCONNECT_S = 0.5  # for peers to notice, and to drop the updates that no signature covers
DECIDED_TIMEOUT_S = 300.0  # for each channel to go on or be closed: peers dial with growing pauses
DECIDED_POLL_S = 0.5
REMOVING = frozenset(state.name.lower() for state in UpdateState if state > UpdateState.COMMITTED)


@registry.workload
class BitcoindFaultRunner(RepeatingRunner[wl.BitcoindFault]):
    """Runs one `rpc_errors`, `bitcoind_restart` or `wallet_fault` entry."""

    counters = ("bitcoind.failed_calls", "bitcoind.failovers")

    @classmethod
    def capability_of(cls, kind: type[wl.BitcoindFault]) -> Capability:
        return Capability.SIMULATION if kind is wl.WalletFault else Capability.HOST_FAULTS

    @staticmethod
    def errors(workload: wl.BitcoindFault, scenario: Scenario) -> FieldErrors:
        if isinstance(workload, wl.WalletFault):
            yield from rules.one_of("how", workload.how, WALLET_FAULTS)
            if scenario.topology.cluster.wallet_kind == "builtin":
                yield (
                    "run",
                    "the built-in wallet cannot be locked or unloaded; set topology.cluster.wallet_kind: bitcoind",
                )

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[wl.BitcoindFault]:
        yield wl.RpcErrors(for_s=for_s)
        yield wl.BitcoindRestart(for_s=for_s, freezes=draw.random() < 0.4)

    async def _act(self) -> None:
        spec, host = self._spec, self._stage.host_faults
        match spec:
            case wl.RpcErrors():
                text, fault = f"{spec.share:.0%} of RPCs fail", host.rpc_errors(spec.share, spec.methods)
            case wl.BitcoindRestart():
                text = "bitcoind freezes" if spec.freezes else "bitcoind restarts"
                fault = host.bitcoind_down(freezes=spec.freezes)
            case wl.WalletFault():
                text, fault = f"wallet {spec.how}", host_of(self._stage).wallet_fault(spec.how)
            case _:
                assert_never(spec)
        self._mark(text, spec.for_s)
        # the hub loads an unloaded wallet by itself
        expects_alarm = isinstance(spec, wl.WalletFault) and spec.how != "unloaded" and spec.for_s > ALARM_S
        watching = asyncio.create_task(self._expect_alarm(text)) if expects_alarm else None
        if isinstance(spec, wl.BitcoindRestart) and self._stage.scenario.topology.cluster.bitcoinds > 1:
            watching = asyncio.create_task(self._expect_failover(text))
        try:
            with fault:
                await asyncio.sleep(spec.for_s)
        finally:
            if watching is not None:
                watching.cancel()

    async def _expect_failover(self, fault: str) -> None:
        violations = self._ledger.violations.setdefault(FAILED_OVER, [])
        waited_s = 0.0
        while waited_s < FAILOVER_S:
            await asyncio.sleep(ALARM_POLL_S)
            try:
                shown = (await calls(self._context.node(HUB)).getinfo())["bitcoinds"]
            except CallFailed:
                waited_s = 0.0
                continue
            has_noticed = any(each["standing"] == "away" for each in shown)
            if has_noticed and any(each["in_use"] and each["standing"] == "synced" for each in shown):
                self._recorder.count("bitcoind.failovers")
                return
            waited_s = waited_s + ALARM_POLL_S if host_of(self._stage).has_sound_bitcoind else 0.0
        violations.append(f"{HUB}: {fault}, and no other is in use after {FAILOVER_S:g} s")

    async def _expect_alarm(self, fault: str) -> None:
        violations = self._ledger.violations.setdefault(ALARMED, [])
        quiet_s = 0.0
        while quiet_s < ALARM_S:
            await asyncio.sleep(ALARM_POLL_S)
            try:
                alarms = await calls(self._context.node(wl.HUB)).alarms()
            except CallFailed:
                quiet_s = 0.0
                continue
            if any(alarm["urgent"] for alarm in alarms):
                return
            quiet_s += ALARM_POLL_S
        violations.append(f"{wl.HUB}: {fault} for {ALARM_S:g} s, and no urgent alarm")


@registry.workload
class DataLossRunner(WorkloadRunner[DataLoss]):
    """Runs the `data_loss` entry."""

    capability = Capability.HOST_STATE
    ends_sessions = True

    @staticmethod
    def field_needs(workload: DataLoss) -> Iterator[Need]:
        if workload.kills or workload.again_after_s:
            yield Need(
                Capability.SIMULATION, "kills" if workload.kills else "again_after_s", "a second failure"
            )

    @staticmethod
    def errors(workload: DataLoss, scenario: Scenario) -> FieldErrors:
        yield from rules.one_of("restore", workload.restore, RESTORES)
        if workload.restore != "static_backup" and workload.age_s > workload.start_s:
            yield (
                "age_s",
                f"{workload.age_s:g} s would be before the start; at most start_s, {workload.start_s:g}",
            )
        if scenario.topology.cluster.standby:
            yield "run", "data_loss is for a node on SQLite; leave topology.cluster.standby out"
        if sum(isinstance(each, wl.DataLoss) for each in scenario.workloads) > 1:
            yield "run", "at most one data_loss in a scenario"

    @staticmethod
    def milder(workload: DataLoss) -> Iterator[DataLoss]:
        if workload.kills or workload.again_after_s:
            yield replace(workload, kills=0, again_after_s=None)

    async def run(self) -> None:
        context, spec = self._context, self._spec
        host = host_of(context.stage)
        if spec.restore != "static_backup":
            await context.clock.until(spec.start_s - spec.age_s)
            host.copy_disk()
        await context.clock.until(spec.start_s)
        context.stage.recorder.mark(
            "fault", f"data loss, restored from {spec.restore}", spec.start_s + spec.for_s
        )
        await host.lose_disk(spec.restore, spec.for_s, spec.kills)
        wallet_msat = 1_000 * host.wallet_sat()
        were_open = {c["channel_id"] for _, c in await self._peers_channels() if c["phase"] == PHASE_OPEN}
        await asyncio.sleep(min(DISCONNECT_S, spec.for_s))
        settled = (c["remote_msat"] for _, c in await self._peers_channels() if c["channel_id"] in were_open)
        context.ledger.lost_data(wallet_msat + sum(settled) - await self._being_removed_msat(were_open))
        if spec.again_after_s is not None:
            await context.clock.until(spec.start_s + spec.for_s + spec.again_after_s)
            self._mark("data loss again")
            await host.lose_disk("static_backup", spec.for_s)
        await context.clock.until(context.stage.scenario.duration_s)
        await wait_until(
            self._is_decided, DECIDED_TIMEOUT_S, "every channel resumed or closed", DECIDED_POLL_S
        )

    async def _being_removed_msat(self, channel_ids: set[str]) -> int:
        """HTLCs that a channel's balances count as resolved, while a commitment may still hold them."""
        peers = (node for name, node in self._ledger.nodes.items() if name != HUB)
        htlcs = [htlc for node in peers for htlc in (await calls(node).htlcs())["htlcs"]]
        return sum(
            h["amount_msat"] for h in htlcs if h["channel_id"] in channel_ids and h["state"] in REMOVING
        )

    async def _peers_channels(self) -> list[tuple[str, ChannelInfo]]:
        """The peers' channels with the hub, as the peers report them."""
        ledger = self._ledger
        return [
            (name, channel)
            for name, node in ledger.nodes.items()
            if name != HUB
            for channel in await calls(node).channels(node_id=ledger.node_ids[HUB])
        ]

    async def _is_decided(self) -> bool:
        ledger = self._ledger
        try:
            channels = await self._peers_channels()
            usable = {c["channel_id"] for c in await calls(ledger.nodes[HUB]).channels() if c["usable"]}
        except CallFailed:
            return False
        for name, channel in channels:
            if channel["phase"] == PHASE_FORCED:
                ledger.force_closed(name, channel["channel_id"])
        undecided = (channel for _, channel in channels if channel["channel_id"] not in ledger.closed)
        return all(c["usable"] and c["channel_id"] in usable for c in undecided)
