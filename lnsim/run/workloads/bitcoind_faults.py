"""Faults of the hub's bitcoind and its wallet as workloads, and the alarm that an unusable wallet must raise."""

import asyncio
from typing import assert_never

from lnsim.process.api_client import CallFailed
from lnsim.run.context import Repeated
from lnsim.run.host import host_of
from lnsim.scenario import workloads as wl

ALARMED = "an unusable wallet raises an alarm"
ALARM_S = 12.0  # for a hub that is up all the time: it looks at bitcoind every five seconds
POLL_S = 1.0


class BitcoindFault(Repeated[wl.BitcoindFault]):
    """Runs one `rpc_errors`, `bitcoind_restart` or `wallet_fault` entry."""

    counters = ("bitcoind.failed_calls",)

    async def _act(self) -> None:
        spec, host = self._spec, host_of(self._stage)
        match spec:
            case wl.RpcErrors():
                text, fault = f"{spec.share:.0%} of RPCs fail", host.rpc_errors(spec.share, spec.methods)
            case wl.BitcoindRestart():
                text, fault = "bitcoind restarts", host.bitcoind_down()
            case wl.WalletFault():
                text, fault = f"wallet {spec.how}", host.wallet_fault(spec.how)
            case _:
                assert_never(spec)
        self._mark(text, spec.for_s)
        # the hub loads an unloaded wallet by itself
        expects_alarm = isinstance(spec, wl.WalletFault) and spec.how != "unloaded" and spec.for_s > ALARM_S
        watching = asyncio.create_task(self._expect_alarm(text)) if expects_alarm else None
        try:
            with fault:
                await asyncio.sleep(spec.for_s)
        finally:
            if watching is not None:
                watching.cancel()

    async def _expect_alarm(self, fault: str) -> None:
        violations = self._ledger.violations.setdefault(ALARMED, [])
        quiet_s = 0.0
        while quiet_s < ALARM_S:
            await asyncio.sleep(POLL_S)
            try:
                alarms = await self._context.node(wl.HUB).call("alarms")
            except CallFailed:
                quiet_s = 0.0
                continue
            if any(alarm["urgent"] for alarm in alarms):
                return
            quiet_s += POLL_S
        violations.append(f"{wl.HUB}: {fault} for {ALARM_S:g} s, and no urgent alarm")
