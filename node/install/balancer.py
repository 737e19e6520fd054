"""`lnnode balancer`: a member that keeps HAProxy's servers equal to the cluster's frontends."""

import asyncio
import signal
from contextlib import closing, suppress
from functools import partial

import msgspec

from node.config.balancer import BalancerConfig
from node.errors import Refused
from node.install.haproxy import HaproxyController
from node.install.render.membership import DeployedMember
from node.membership import join_protocol
from node.membership.join_protocol import MemberPorts, Roster
from node.membership.sync import MemberSync
from node.runtime import logs
from node.runtime.runtime import SystemRuntime
from node.runtime.watchdog import feed_watchdog

RETRY_S = 10.0  # a reload that fails may close the port for a moment

log = logs.get("balancer")


def ports_of(config: BalancerConfig) -> MemberPorts:
    listen, admin = (int(each.split()[0].rpartition(":")[2]) for each in (config.bind[0], config.metrics))
    return MemberPorts(listen=listen, admin=admin)


def frontends_in(roster: Roster) -> list[DeployedMember]:
    """The roster's frontends, validated because they go into a file that root reads. Raises Refused."""
    entries = [msgspec.structs.asdict(each) | {"role": "frontend"} for each in roster.frontends]
    try:
        found = msgspec.convert(entries, list[DeployedMember])
    except msgspec.ValidationError as error:
        raise Refused(f"the leader's list of frontends is not valid: {error}") from error
    return [each for each in found if each.proxy_listen or each.listen]


async def follow(config: BalancerConfig) -> None:
    """Until SIGTERM or SIGINT. While no backend answers, the last servers stay in use. Raises Refused."""
    runtime, stop = SystemRuntime(lambda *_: None), asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    runtime.spawn(feed_watchdog(), "watchdog")
    sync = MemberSync(runtime, config.cluster.path, ports_of(config))
    retry_s, is_ready = 0.0, False
    with closing(HaproxyController(config)) as haproxy:
        while not stop.is_set():
            await sync.once(
                await runtime.run_blocking("haproxy", haproxy.trouble) if is_ready else sync.warning
            )
            if runtime.monotonic() >= retry_s:
                failure = await runtime.run_blocking("haproxy", partial(_update, haproxy, sync.roster))
                if failure and failure != sync.warning:
                    log.error("balancer_failed", error=failure)
                sync.warning, retry_s = failure, runtime.monotonic() + RETRY_S if failure else 0.0
                if not (failure or is_ready):
                    logs.announce(ready="balancer", bind=config.bind[0])
                    is_ready = True
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), join_protocol.SYNC_INTERVAL_S)


def _update(haproxy: HaproxyController, roster: Roster) -> str:
    """Update HAProxy. Returns the error, or ""."""
    try:
        frontends = frontends_in(roster)
        if haproxy.update(frontends):
            log.info("balancer_updated", frontends=[each.name for each in frontends])
    except Refused as error:
        return str(error)
    return ""
