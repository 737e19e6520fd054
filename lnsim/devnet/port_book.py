"""The ports and passwords of a kept network. Each is chosen once, and stored."""

import secrets
import socket

from lnsim.devnet.directory import MANIFEST, Manifest
from lnsim.process.ports import LOOPBACK, ReservedPort
from node.errors import Refused

# Below the ranges from which Linux and macOS take the ports of outgoing connections.
FIRST_PORT, LAST_PORT = 20_000, 32_000


class PortBook:
    """Adds to the manifest, which the caller stores. Holds its ports until `close`."""

    def __init__(self, manifest: Manifest) -> None:
        """Raises Refused if another program listens on one of the stored ports."""
        self._manifest = manifest
        owners: dict[int, str] = {}
        for key, number in manifest.ports.items():
            if (first := owners.setdefault(number, key)) != key:
                raise Refused(f"port {number} is that of {first} and of {key}; change one in {MANIFEST}")
            if is_listened_on(number):
                raise Refused(
                    f"port {number} ({key}) is in use; stop the program that has it, or change it in {MANIFEST}"
                )
        self._held = [ReservedPort(LOOPBACK, number) for number in owners]

    def port(self, key: str) -> int:
        ports = self._manifest.ports
        if key not in ports:
            # Adjacent ports make it unlikely that two stopped networks share one.
            size = LAST_PORT - FIRST_PORT
            start = max(ports.values()) - FIRST_PORT if ports else secrets.randbelow(size)
            candidates = (FIRST_PORT + (start + step) % size for step in range(size))
            ports[key] = next(n for n in candidates if n not in ports.values() and self._take(n))
        return ports[key]

    def address(self, key: str) -> str:
        return f"{LOOPBACK}:{self.port(key)}"

    def password(self, key: str) -> str:
        return self._manifest.passwords.setdefault(key, secrets.token_hex(16))

    def close(self) -> None:
        for port in self._held:
            port.close()

    def _take(self, number: int) -> bool:
        try:
            with socket.socket() as probe:  # without SO_REUSEADDR, so it fails for a reserved port too
                probe.bind((LOOPBACK, number))
            self._held.append(ReservedPort(LOOPBACK, number))
        except (OSError, Refused):
            return False
        return True


def is_listened_on(number: int) -> bool:
    try:
        socket.create_server((LOOPBACK, number)).close()
    except OSError:
        return True
    return False
