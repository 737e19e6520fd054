"""Before an onion key is first published from this host, checks that no other tor is serving it.

Another tor serves the key if a descriptor is in the network, and the address answers while we do not serve
it. A descriptor alone proves nothing, since it stays for three hours after its service has gone. A key that
was published from this host before skips the check, so that a restart recovers at once and unattended.
"""

from pathlib import Path

from tor import keyfile, service_options
from tor.config import Config
from tor.control import ControlConnection
from tor.duplicate_check import DIAL_S, DIALS, FETCH_S, fetch_descriptor, is_reachable
from tor.errors import TransientError

# A tor that has not joined its network yet cannot fetch descriptors. One that never joins cannot serve
# either.
MAX_ASKED = 5
LIMIT_S = FETCH_S + DIALS * DIAL_S


class ServedElsewhereError(TransientError):
    """Another tor answers for the address."""


class FirstStartCheck:
    """Blocks the first publication while another tor answers at the address. Its methods block."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._place = Path(config.service.directory)
        # An ephemeral service is not checked: only tor derives the address from a key file, once it is
        # published.
        self._admitted = config.service.mode != "directory"
        self._noted = ""
        self._met = False
        self._asked = 0

    def admit(self, connection: ControlConnection) -> None:
        """Raises ServedElsewhereError while another tor answers, and TransientError while that cannot be
        checked yet.
        """
        if not self._admitted:
            self._meet(connection)
            self._admitted = True

    def _meet(self, connection: ControlConnection) -> None:
        address = keyfile.address_in(self._place)
        if address is None or keyfile.has_served(self._place, address):
            return
        options = connection.get_conf("HiddenServiceOptions")
        if service_options.ports_of(options, self._config.service.directory) is not None:
            return  # its torrc has it, so it was published already
        if (self._met or self._is_published(address)) and is_reachable(self._config, address):
            self._met = True
            raise ServedElsewhereError(
                f"{address}.onion is served by another tor, which answers; end lntor and tor there, or give this host "
                "a key of its own; it will be tried again"
            )

    def _is_published(self, address: str) -> bool:
        self._asked += 1
        try:
            return fetch_descriptor(self._config, address).found is not None
        except TransientError:
            if self._asked < MAX_ASKED:
                raise
            return False

    def published(self, address: str) -> None:
        """Record that the key was published, so that later starts skip the check."""
        if self._config.service.mode == "directory" and address != self._noted:
            self._noted = address
            keyfile.note_served(self._place, address)
