"""lntor under systemd: its unit, starting it, and the watchdog (sd_notify(3))."""

import asyncio
import contextlib
import os
import socket
import subprocess
import sysconfig
from pathlib import Path

from tor.config import Config
from tor.errors import TransientError

NAME = "lntor.service"
SYSTEMCTL_S = 120.0
PINGS_PER_PERIOD = 4

TEXT = """\
# From `lntor init`. It runs as Tor's user, because it reads the service directory.
[Unit]
Description=Onion service in front of the frontends
After=network-online.target tor@default.service tor.service
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
User={user}
RuntimeDirectory=lntor
RuntimeDirectoryPreserve=yes
ExecStart={program} run --config {path}
ExecReload=/bin/kill -HUP $MAINPID
Restart=on-failure
RestartSec=2
WatchdogSec=60
UMask=0077
LimitCORE=0
NoNewPrivileges=yes
CapabilityBoundingSet=
PrivateDevices=yes
ProtectSystem=strict
ProtectHome=yes
ReadWritePaths={writable}
InaccessiblePaths=-/var/lib/lnnode
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def unit_text(config: Config, path: Path, user: str) -> str:
    """`path` is that of the configuration."""
    service = config.service
    key = Path(service.directory if service.mode == "directory" else service.key_file)
    return TEXT.format(
        user=user,
        program=_word(Path(sysconfig.get_path("scripts")) / "lntor"),
        path=_word(path),
        writable=f"{_word(key.parent)} {_word(Path(config.cluster.directory))}",
    )


def _word(path: Path) -> str:
    text = str(path).replace("%", "%%")
    return f'"{text}"' if " " in text else text


def systemctl(*words: str) -> None:
    command = ["systemctl", *words]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=SYSTEMCTL_S, check=False)  # noqa: S603 - our own words
    except (OSError, subprocess.TimeoutExpired) as error:
        raise TransientError(f"{' '.join(command)}: {error}") from error
    if done.returncode:
        raise TransientError(f"{' '.join(command)}: {done.stderr.strip()}; see `journalctl -u lntor`")


async def feed_watchdog() -> None:
    """Send READY=1, then watchdog pings. Returns if systemd asks for no pings."""
    address, period_us = os.environ.get("NOTIFY_SOCKET", ""), os.environ.get("WATCHDOG_USEC", "")
    if not address.startswith(("/", "@")):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(1.0)
        state = b"READY=1"
        while True:
            with contextlib.suppress(OSError):  # systemd reports missing pings
                sender.sendto(state, "\0" + address[1:] if address.startswith("@") else address)
            if not period_us.isdecimal() or not int(period_us):
                return
            state = b"WATCHDOG=1"
            await asyncio.sleep(int(period_us) / 1e6 / PINGS_PER_PERIOD)
