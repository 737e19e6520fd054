"""How a frontend, standby, balancer or tower follows the cluster: it polls the leader, and renews its certificate when asked."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

from node.errors import ErrorCode, Refused
from node.membership import join_protocol
from node.membership.backups import has_backup
from node.membership.files import firewall_failure, required_roster
from node.membership.join_protocol import MemberPorts, MemberSyncRequest, Roster
from node.membership.joining import JoinEndpointUnreachable, fetch_backup, sync_and_renew
from node.runtime import logs
from node.runtime.diagnosis.disk import read_disks
from node.runtime.release import release
from node.runtime.runtime import Runtime

log = logs.get("cluster")


class MemberSync:
    def __init__(self, runtime: Runtime, directory: Path, ports: MemberPorts) -> None:
        """Raises Refused on a host that has not joined."""
        self._runtime = runtime
        self._directory = directory
        self._ports = ports
        self._leader = ""
        self._failure = ""
        self._backup_failure = ""
        self.warning = ""  # for the leader's alarms
        self.tower_key = ""
        self.directories: tuple[Path, ...] = ()  # where else it writes: the leader watches these disks too
        self.roster = required_roster(self._directory)
        self.removed = ""  # the leader's error, while it refuses this member

    async def follow(self, changed: Callable[[Roster], None]) -> None:
        """Poll for ever. A failure here does not affect a link that is up."""
        while True:
            before = self.roster
            await self.once()
            if self.roster != before:
                changed(self.roster)
            await asyncio.sleep(join_protocol.SYNC_INTERVAL_S)

    async def once(self, error_text: str = "") -> None:
        """Try each backend, the last leader first."""
        others = [each.join for each in self.roster.backends if each.name != self.roster.name]
        failures = []
        for address in sorted(others, key=lambda each: each != self._leader):
            ask = partial(self._keep_up, error_text, address)
            try:
                self.roster = await self._runtime.run_blocking("cluster", ask)
            except (JoinEndpointUnreachable, OSError) as error:
                failures.append(str(error))
                continue
            except Refused as error:
                if error.error_code is ErrorCode.MEMBER_REMOVED:
                    self.removed = str(error)
                failures = [str(error)]
                break
            self._leader, self._failure, self.removed = address, "", ""
            return
        failure = "; ".join(sorted(failures))
        if failure != self._failure:
            log.warning("cluster_sync_failed", error=failure)
        self._failure = failure

    def _keep_up(self, error_text: str, address: str) -> Roster:
        """Blocks. Raises Refused."""
        known = self.roster.backup_id
        report = MemberSyncRequest(
            version=release(),
            ports=self._ports,
            trouble=error_text,
            tower_key=self.tower_key,
            disks=tuple(read_disks((*self.directories, self._directory))),
            warning="; ".join(filter(None, (self.warning, self._backup_failure, firewall_failure()))),
            backup_id=known if known and has_backup(self._directory, known) else "",
        )
        roster, failure = sync_and_renew(self._directory, report, address), ""
        if roster.backup_id and not has_backup(self._directory, roster.backup_id):
            try:
                fetch_backup(self._directory, address)
            except Refused as error:
                failure = f"it cannot keep the static channel backup: {error}"
        self._backup_failure = failure
        return roster
