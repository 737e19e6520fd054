"""Polls the cluster's leader for the frontends, which become the onion service's targets."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from tor.config import MAX_PORT_LINES, Config, OnionServiceConfig, TargetConfig, check_target, split_url
from tor.errors import PermanentError, TransientError
from tor.joining import LIMIT_S, LntorRoster, MembershipClient, RosterFrontend
from tor.offload import run_in_thread

SYNC_S = 2.0


def targets_of(
    roster: LntorRoster, service: OnionServiceConfig
) -> tuple[tuple[TargetConfig, ...], dict[str, str]]:
    """The targets, and the skipped frontends by name with the reason."""
    targets: dict[str, TargetConfig] = {}
    skipped = {}
    for frontend in sorted(roster.frontends, key=lambda each: each.name):
        try:
            target = _target(frontend, service)
            if len(targets) >= MAX_PORT_LINES:
                skipped[frontend.name] = f"Tor is given at most {MAX_PORT_LINES} targets"
            else:
                targets.setdefault(target.address, target)  # frontends of one host may share a port
        except PermanentError as error:
            skipped[frontend.name] = str(error)
    return tuple(targets.values()), skipped


def _target(frontend: RosterFrontend, service: OnionServiceConfig) -> TargetConfig:
    """Tor sends a PROXY header to all targets or to none."""
    field = "proxy_listen" if service.export_circuit_id else "listen"
    address = getattr(frontend, field)
    if not address:
        raise PermanentError(f"{field}: is not set; set it there, or change service.export_circuit_id")
    check_target(address, field)
    health = f"http://{frontend.admin}/readyz" if frontend.admin else ""
    if health:
        split_url(health, "admin")
    return TargetConfig(address=address, health=health)


def with_members(config: Config) -> Config:
    """With the targets of the last roster, where they come from a cluster."""
    if not config.cluster.directory:
        return config
    roster = MembershipClient(Path(config.cluster.directory)).roster()
    return replace(config, targets=targets_of(roster, config.service)[0])


class RosterFollower:
    """Polls the leader for the roster. `problem`: why the last attempt failed, if it did."""

    def __init__(self, member: MembershipClient, service: OnionServiceConfig) -> None:
        self.problem = ""
        self._member = member
        self._service = service
        self._skipped: dict[str, str] = {}
        self._log = structlog.get_logger()

    async def run(
        self, retarget: Callable[[tuple[TargetConfig, ...]], None], trouble: Callable[[], str] = str
    ) -> None:
        while True:
            try:
                roster = await run_in_thread(partial(self._member.sync, trouble()), 2 * LIMIT_S)
            except (PermanentError, TransientError, TimeoutError) as error:
                self._failed(str(error) or "the backend took too long")
            else:
                retarget(self._follow(roster))
            await asyncio.sleep(SYNC_S)

    def _failed(self, why: str) -> None:
        if why != self.problem:
            self._log.warning("membership_stale", why=why)
        self.problem = why

    def _follow(self, roster: LntorRoster) -> tuple[TargetConfig, ...]:
        self.problem = ""
        if roster.renew:
            self._log.info("certificate_renewed")
        targets, skipped = targets_of(roster, self._service)
        for name, why in skipped.items() - self._skipped.items():
            self._log.warning("frontend_skipped", frontend=name, why=why)
        self._skipped = skipped
        return targets
