"""Reserves TCP ports on this machine for the length of a run."""

import socket

from node.errors import Refused
from node.runtime import portable

LOOPBACK = "127.0.0.1"


class ReservedPort:
    """A port that is bound for sharing but never listens, so that no other program takes it.

    Many processes may listen there at once with SO_REUSEPORT, or one with SO_REUSEADDR.
    """

    def __init__(self, host: str, number: int = 0) -> None:
        """0 takes a free one. Raises Refused where this machine has no such address."""
        self._socket = socket.socket()
        for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
            self._socket.setsockopt(socket.SOL_SOCKET, option, 1)
        try:
            self._socket.bind((host, number))
        except OSError as error:
            self._socket.close()
            raise Refused(f"{host}: {error.strerror or error}; name an address of this machine") from error
        self.number: int = self._socket.getsockname()[1]
        if not portable.can_reserve_ports():
            self._socket.close()

    def close(self) -> None:
        self._socket.close()
