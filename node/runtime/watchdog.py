"""systemd's notification protocol, sd_notify(3): reports readiness and pings the watchdog."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Mapping

PINGS_PER_PERIOD = 4


async def feed_watchdog(
    environment: Mapping[str, str] = os.environ, is_alive: Callable[[], bool] = lambda: True
) -> None:
    """Until cancelled; returns at once where systemd asks for no pings.

    READY=1 does not wait for bitcoind, the lease or a backend: a standby would never finish starting.
    """
    address = environment.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    _notify(address, b"READY=1")
    period_us = environment.get("WATCHDOG_USEC", "")
    if not period_us.isdecimal() or environment.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return
    while pause_s := int(period_us) / 1e6 / PINGS_PER_PERIOD:
        if is_alive():
            _notify(address, b"WATCHDOG=1")
        await asyncio.sleep(pause_s)


def _notify(address: str, state: bytes) -> None:
    """Send a notification, ignoring errors: the next ping replaces a lost one, and systemd reports if all are lost."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(1.0)
        sender.sendto(state, "\0" + address[1:] if address.startswith("@") else address)
