"""Two backends of the node under test as real processes: the one that holds the lease is the leader."""

import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.hub import HUB, NodeUnderTest
from lnsim.process.api_client import NodeApiClient
from lnsim.process.process import READY_TIMEOUT_S, ChildProcess, command
from lnsim.process.waiting import wait_until
from lnsim.scenario.clusters import BACKENDS, TAKEOVERS
from node.backend.store.identity import SEED_SIZE, load_seed
from node.backend.store.lease_deadline import TAKEN_OVER
from node.membership.installation import Installation, note_installation


class BackendPair:
    """A leader and its standby.

    Also a `lnsim.process.api_client.CallableNode`, whose calls go to the leader.
    """

    def __init__(self, hub: NodeUnderTest, took_over: Callable[[str], None]) -> None:
        self.leader = BACKENDS[0]  # or was last
        self._hub = hub
        self._took_over = took_over
        self._leading_pid = 0

    @property
    def standby(self) -> str:
        return next(name for name in BACKENDS if name != self.leader)

    @property
    def links(self) -> list[str]:
        return [f"unix:{self._home(name) / 'link.sock'}" for name in BACKENDS]

    @property
    def is_led(self) -> bool:
        child = self._hub.supervisor.children[self.leader]
        return child.is_up and child.pid == self._leading_pid

    async def call(self, name: str, **arguments: Any) -> Any:
        return await NodeApiClient(f"unix:{self._home(self.leader) / 'api.sock'}").call(name, **arguments)

    async def start(self, database: str, more: Callable[[str], Mapping[str, Any]]) -> None:
        """`more` returns additional configuration for a backend's name. Raises ProcessFailed, CallFailed."""
        hub = self._hub
        share_seed(hub.directory / HUB, os.urandom(SEED_SIZE))
        for name in BACKENDS:
            config = hub.backend_config(
                {**more(name), "data_dir": str(self._home(name)), "database": database}
            )
            child = _BackendProcess(
                name, [*command("lnnode"), "backend", hub.write(name, config), "--standby"], hub.directory
            )
            child.on_line = partial(self._leads, name)
            await hub.supervisor.supervise(child, restart=True)
            await self.led()

    async def led(self) -> None:
        """Returns once one of them leads. Raises CallFailed."""

        async def is_led() -> bool:
            return self.is_led

        await wait_until(is_led, READY_TIMEOUT_S, "a backend leads")

    def _leads(self, name: str, line: bytes) -> None:
        """Handle a backend's second line of output, which says that it leads.

        The first says that it stands by.
        """
        ready = msgspec.json.decode(line)
        if name != self.leader:
            self._took_over(name)
        self.leader, self._leading_pid, self._hub.node_id = name, ready["pid"], ready["node_id"]

    def _home(self, name: str) -> Path:
        return self._hub.directory / HUB / name


class _BackendProcess(ChildProcess):
    def exit_was_expected(self, status: int) -> bool:
        """A backend that has lost the lease exits, and is restarted."""
        return super().exit_was_expected(status) or TAKEN_OVER in self.log_tail().strip().rpartition("\n")[2]


def share_seed(directory: Path, seed: bytes) -> None:
    """Create a data_dir in `directory` for each backend, with the same seed.

    They share one configuration file, so a change of it is an edit whichever backend reads it first.
    """
    for name in BACKENDS:
        (directory / name).mkdir(parents=True)
        load_seed(directory / name, seed, first=True)
        note_installation(directory / name, Installation("simulated"))


def note_takeover(recorder: MetricsRecorder, process: str) -> None:
    recorder.count(TAKEOVERS)
    recorder.mark("good", f"{process} takes over")
