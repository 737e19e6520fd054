"""A frontend's alarms, for its log and for the readiness check of load balancers."""

import asyncio
from collections.abc import Iterator

from node.frontend.frontend import Frontend
from node.runtime.diagnosis.alarm import Alarm, AlarmLog, Subject, readiness

LOG_INTERVAL_S = 5.0


class FrontendRemoved(Alarm, subject=Subject.FRONTEND, blocks_readiness=True):
    """The leader refuses this frontend, because it was removed or its certificate was replaced.

    Run `lnnode join` with a new token and its `--name`.
    """


class FrontendCertificateExpired(Alarm, subject=Subject.FRONTEND):
    """The frontend's certificate has expired by its host's clock, so it can make no new link.

    Check the clock. If that is right, run `lnnode join` with a new token and its `--name`, or issue a new certificate
    from the offline CA.
    """


class BackendAway(
    Alarm,
    subject=Subject.FRONTEND,
    caused_by=(FrontendRemoved, FrontendCertificateExpired),
    blocks_readiness=True,
):
    """The frontend has no link to a leader. It holds its sessions for `backend_away_timeout_s`.

    Run `lnnode alarms` on a backend's host. If that is quiet, run `lnnode doctor` here.
    """


class GraphNotCurrent(
    Alarm, subject=Subject.FRONTEND, caused_by=(BackendAway, FrontendRemoved), blocks_readiness=True
):
    """The frontend is loading the graph, and opens its port afterwards.

    Wait. If it lasts, check the link's delay in `lnnode cluster`.
    """


class FrontendDraining(Alarm, subject=Subject.FRONTEND, blocks_readiness=True):
    """The frontend is draining, and accepts no peers.

    `lnnode undrain NAME` ends that.
    """


class PortClosed(
    Alarm,
    subject=Subject.FRONTEND,
    caused_by=(BackendAway, FrontendRemoved, GraphNotCurrent, FrontendDraining),
    blocks_readiness=True,
):
    """The frontend has not opened its port for peers.

    Read its log. With `tor.only`, it must listen on loopback.
    """


def raised_alarms(frontend: Frontend) -> Iterator[Alarm]:
    uplink, rejoin = frontend.uplink, "join again with a new token"
    yield from frontend.host.alarms()
    if frontend.sync is not None and frontend.sync.removed:
        yield FrontendRemoved(frontend.sync.removed, rejoin)
    if frontend.tls is not None and frontend.tls.expires_s < frontend.runtime.now() + frontend.host.jump_s:
        text = "its certificate has expired by this host's clock"
        yield FrontendCertificateExpired(text, f"check the clock; if it is right, {rejoin}")
    if uplink.welcomed is None:
        held_text = f"backend away, {frontend.held} sessions held"
        text = f"the backend refuses: {uplink.rejected}; {held_text}" if uplink.rejected else held_text
        yield BackendAway(text, "run `lnnode alarms` on a backend's host, and `lnnode doctor` here")
    if not frontend.gossip.current:
        yield GraphNotCurrent("the graph is not current", "wait until it is loaded", urgent=False)
    if frontend.draining is not None:
        text = f"draining, {len(frontend.connections)} sessions are left"
        yield FrontendDraining(text, f"`lnnode undrain {frontend.id}` ends that", urgent=False)
    if not frontend.listening.is_set():
        yield PortClosed("the port is not open", "read the log", urgent=False)


def readiness_problems(frontend: Frontend) -> list[str]:
    """The reasons why the frontend should not be sent peers."""
    return readiness(raised_alarms(frontend))


async def log_alarms(frontend: Frontend) -> None:
    """Until cancelled."""
    alarm_log = AlarmLog()
    while True:
        await asyncio.sleep(LOG_INTERVAL_S)
        await frontend.host.refresh()
        alarm_log.update(list(raised_alarms(frontend)))
