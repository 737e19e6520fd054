"""Chooses the ports of a new process: the default ones, or the next that are free on this host."""

import errno
from contextlib import suppress

from node.config.addresses import split_address
from node.config.loading import load
from node.config.model import BackendConfig, FrontendConfig
from node.config.tower import TowerConfig
from node.errors import Refused
from node.install.host import InstallHost, bind_error

PEER, LINK, JOIN, PROXY, ADMIN = 9735, 9736, 9737, 9738, 9740
MAX_TRIED = 100


class PortAllocator:
    def __init__(self, host: InstallHost, peer_port: int) -> None:
        """All ports keep their usual distance from `peer_port`."""
        self._peer_port = peer_port
        self._shared: set[int] = set()
        self._taken = {peer_port}  # also by processes that are not running now
        for path in host.config_directory.glob("frontend*.yaml"):
            with suppress(Refused):
                frontend = load(FrontendConfig, path, {})
                self._shared |= _ports(frontend.listen)
                self._taken |= _ports(frontend.listen, frontend.proxy_listen, frontend.admin)
        with suppress(Refused):
            backend = load(BackendConfig, host.config_directory / "backend.yaml", {})
            self._taken |= _ports(backend.link, backend.api, backend.admin, backend.cluster.listen)
        with suppress(Refused):
            tower = load(TowerConfig, host.config_directory / "tower.yaml", {})
            self._taken |= _ports(tower.listen, tower.public.listen, tower.admin)

    def shared(self, address: str) -> int:
        """The peers' port, which the frontends of a host share. Raises Refused where another program has it."""
        if self._peer_port not in self._shared and bind_error(address, self._peer_port) == errno.EADDRINUSE:
            raise Refused(f"--port: {self._peer_port} is in use (`ss -ltnp` shows by whom); choose another")
        return self._peer_port

    def take(self, address: str, usual: int) -> int:
        first = usual - PEER + self._peer_port
        for port in range(first, first + MAX_TRIED):
            if port not in self._taken and bind_error(address, port) != errno.EADDRINUSE:
                self._taken.add(port)
                return port
        raise Refused(f"--port: none of {MAX_TRIED} ports from {first} is free; choose another")


def _ports(*addresses: str) -> set[int]:
    return {split_address(each)[2] for each in addresses if each}
