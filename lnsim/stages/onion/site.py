"""A run's onion service: a private Tor network, `lntor` in front of the frontends, and their monitoring."""

import asyncio
import contextlib
import re
import signal
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import psutil

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.gauges import MeasuredProcess
from lnsim.peers.swarm.light_peers import SwarmTarget
from lnsim.process.json_lines import RemoteProcess
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ExternalProgram, ProcessFailed, ResourceUsage, Supervisor, command
from lnsim.process.waiting import wait_until
from lnsim.scenario.model import TorSpec
from lnsim.scenario.stage import LinkState
from lnsim.stages.cluster import link_proxy
from lnsim.stages.onion.probe import OnionServiceProbe, OutageTracker, TargetReturnTracker
from node.config.addresses import join_address
from node.runtime.runtime import SystemRuntime
from tor import admin
from tor.control import ControlConnection, TorCommandError
from tor.errors import PermanentError, TransientError
from tor.errors import PermanentError as NoTor
from tor.testnet import RELAYS, TorNetwork

# An asyncio wrapper for a run's private Tor network. Blocking calls run in a dedicated thread.
#
# It is always the same thread: the kernel ends a tor when the thread that started it exits (`tor.daemon`).

T = TypeVar("T")

DIRECTORIES = RELAYS + 1  # relays that keep a descriptor: all of the network's
CLIENTS = "PURPOSE=HS_SERVICE_REND"  # of a circuit that a client of the service has joined
ESTABLISHED = " SUCCEEDED "  # of a stream that has come through
BOOTSTRAP_S = 30.0


class RunTorNetwork:
    """The run's tor processes, on loopback only. `start` it, use it, then `stop` it."""

    def __init__(self) -> None:
        self._lane = ThreadPoolExecutor(max_workers=1, thread_name_prefix="tor")
        self._network: TorNetwork | None = None
        self.up = False
        self._ended = False

    @property
    def network(self) -> TorNetwork:
        assert self._network is not None, "started"
        return self._network

    @property
    def socks(self) -> str:
        """The SOCKS address of the clients' tor."""
        return f"{LOOPBACK}:{self.network.socks_port}"

    @property
    def control(self) -> str:
        """The control socket of the service's tor."""
        return f"unix:{self.network.service.control_socket}"

    def bootstrapped(self) -> int:
        """The bootstrap progress of the service's tor, in percent."""
        return self.network.service.bootstrapped() if self.up else 0

    async def start(self) -> None:
        """Start the network, which takes about ten seconds. Raises ProcessFailed."""
        try:
            await self._start()
        except (
            ProcessFailed
        ):  # on a loopback that is shared, a port that was free may be taken a moment later
            if self._ended:
                raise
            await self._start()
        self.up = True

    async def _start(self) -> None:
        # no namespace: the frontends and peers to reach are on the machine's loopback
        self._network = TorNetwork(namespace=False)
        await self._do(self._network.__enter__)

    async def stop(self) -> None:
        """Stop the network. It may be called while `start` is running."""
        self._ended = True
        if self._network is not None:
            self.up = False
            network = self._network
            await asyncio.to_thread(network.stop)  # a start that waits for one of them gives up
            with contextlib.suppress(ProcessFailed, OSError):
                await self._do(network.stop)
        self._lane.shutdown(wait=False)

    async def end(self) -> None:
        await self._do(self.network.service.stop)

    async def kill(self) -> None:
        service = self.network.service
        service.signal(signal.SIGKILL)
        await self._do(service.stop)  # which waits until it is gone

    async def begin(self) -> None:
        """Start the service's tor, and wait until it has bootstrapped. Raises ProcessFailed."""
        service = self.network.service
        await self._do(service.start)
        await self._do(lambda: service.wait_bootstrapped(100, BOOTSTRAP_S))

    async def close_circuits(self) -> int:
        """Close all circuits of the service's clients, and return their number."""

        def work() -> int:
            with self.network.service.control() as control:
                lines = control.get_info("circuit-status").splitlines()
                found = [line.split()[0] for line in lines if CLIENTS in line]
                return sum(_closed(control, each) for each in found)

        return await self._do(work)

    async def streams(self) -> int:
        """The number of established client streams to the service."""

        def work() -> int:
            with self.network.client.control() as control:
                lines = control.get_info("stream-status").splitlines()
                return sum(ESTABLISHED in line for line in lines)

        return await self._do(work)

    async def forget(self) -> None:
        """Send NEWNYM: the clients' tor fetches descriptors again, and uses new circuits for new connections.

        Otherwise a client that asked while the service was down would not ask again for a quarter of an hour.
        tor acts on it at most once in ten seconds, and delays an earlier signal.
        """

        def work() -> None:
            with self.network.client.control() as control:
                control.ask("SIGNAL NEWNYM")

        await self._do(work)

    async def _do(self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._lane, work)
        except (NoTor, TransientError) as error:
            raise ProcessFailed(str(error)) from error

    def processes(self) -> list["TorProcess"]:
        return [TorProcess(each.pid) for each in self.network.daemons] if self.up else []


class TorProcess:
    """Implements `MeasuredProcess`."""

    def __init__(self, pid: int) -> None:
        self._pid = pid

    @property
    def pid(self) -> int | None:
        return self._pid if psutil.pid_exists(self._pid) else None

    def usage(self) -> ResourceUsage:
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(self._pid)
            times = process.cpu_times()
            return ResourceUsage(times.user + times.system, process.memory_info().rss / 1e6)
        return ResourceUsage()


def _closed(control: ControlConnection, circuit: str) -> bool:
    """Close a circuit. False if it has already ended."""
    assert re.fullmatch(r"\d+", circuit), "tor numbers its circuits"
    try:
        control.ask(f"CLOSECIRCUIT {circuit}")
    except TorCommandError:
        return False
    return True


NAME = "lntor"
CONTROL = "control"  # the proxy in front of tor's control socket, and the name of its one link
TOR = "tor"  # all processes of the network, in figures
LOOK_S = 0.1
PUBLISHED_TIMEOUT_S = 60.0

Say = Callable[[str, str], None]


class RunOnionService:
    """Implements `lnsim.scenario.stage.OnionServiceControl`.

    `open`, optionally `start_probe`, use, `close`.
    """

    _control: RemoteProcess  # from `open` on

    def __init__(
        self,
        settings: TorSpec,
        directory: Path,
        frontends: Sequence[str],
        supervisor: Supervisor,
        recorder: MetricsRecorder,
        say: Say,
    ) -> None:
        self.address = ""  # ADDRESS.onion:PORT, once `open`
        self.picture: dict[
            str, Any
        ] = {}  # lntor's status, as it was at the last look; empty where it did not answer
        self.tors = RunTorNetwork()
        self._settings = settings
        self._directory = directory
        self._supervisor = supervisor
        self._recorder = recorder
        self._say = say
        self._ports = {name: ReservedPort(LOOPBACK) for name in frontends}
        self._runtime = SystemRuntime(self._failed)
        self._outages = OutageTracker(recorder.observe)
        self._returns = TargetReturnTracker(recorder.observe)
        recorder.count("onion.address_changes", 0)  # reported even if it stays 0
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def socks(self) -> str:
        """The SOCKS address through which clients reach the onion address."""
        return self.tors.socks

    def frontend_config(self, name: str) -> dict[str, Any]:
        """Tor connects to a separate port of each frontend, and sends the circuit id with each connection."""
        return {
            "proxy_listen": self._target(name),
            "proxy_from": [LOOPBACK],
        }

    def peer_config(self) -> dict[str, str]:
        """The `tor` section of a peer that dials the onion address only, whatever other addresses it learns."""
        return {"socks": self.socks, **dict.fromkeys(("ipv4", "ipv6", "dns"), "never")}

    async def open(self) -> None:
        """Returns once clients can find the service. Raises ProcessFailed, CallFailed."""
        await self.tors.start()
        self._control = RemoteProcess(
            CONTROL, link_proxy.main, self.tors.control, {CONTROL: self._control_address}
        )
        await self._control.spawn(self._supervisor)
        path = self._directory / f"{NAME}.yaml"
        path.write_bytes(msgspec.yaml.encode(self._config()))
        argv = [*command(NAME), "run", "--config", str(path)]
        await self._supervisor.supervise(
            ExternalProgram(NAME, argv, self._directory, self._look), restart=True
        )
        self._tasks.append(asyncio.create_task(self._look_again(), name="look at lntor"))
        await self._published(DIRECTORIES)
        self.address = str(self.picture["address"])
        self._say("info", f"onion service at {self.address}")

    def start_probe(self, hub_id: str, chain_hash: str) -> None:
        """From now on, probe continuously whether the service is reachable."""
        place = SwarmTarget(bytes.fromhex(hub_id), bytes.fromhex(chain_hash))
        probe = OnionServiceProbe(
            self._runtime, place, self.address, self.socks, self._recorder, self._outages
        )
        self._tasks.append(asyncio.create_task(probe.run(), name="onion probe"))

    async def close(self) -> None:
        """Stop everything that the supervisor does not manage."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._outages.close()
        await self.tors.stop()
        for port in self._ports.values():
            port.close()

    def rows(self) -> Mapping[str, Sequence[MeasuredProcess]]:
        """Processes by name, for figures."""
        children = self._supervisor.children
        return {TOR: self.tors.processes(), **({NAME: [children[NAME]]} if NAME in children else {})}

    # faults

    def target_down(self) -> None:
        """Record that a fault is about to hit a frontend."""
        self._outages.fault(self._runtime.monotonic())

    async def restart(self) -> None:
        before, began_s = self._uploads, self._runtime.monotonic()
        self._outages.close()
        await self.tors.end()
        self._outages.tor_away(began_s, self._runtime.monotonic())
        await self._back(before)

    async def kill(self, for_s: float) -> None:
        before = self._uploads
        self._outages.close()
        await self.tors.kill()
        await asyncio.sleep(for_s)
        now_s = self._runtime.monotonic()
        self._outages.tor_away(now_s, now_s)
        await self._back(before)

    async def cut_control(self, for_s: float) -> None:
        self._outages.fault(self._runtime.monotonic())
        await self._control.call(CONTROL, "set", {"state": LinkState.CUT.value})
        await asyncio.sleep(for_s)
        await self._control.call(CONTROL, "set", {"state": LinkState.OPEN.value})

    async def close_circuits(self) -> int:
        self._outages.fault(self._runtime.monotonic())
        closed = await self.tors.close_circuits()
        self._recorder.count("onion.circuits_closed", closed)
        return closed

    async def _back(self, uploads: int) -> None:
        """Restart tor, then send the clients NEWNYM: those that asked too early would not ask again."""
        await self.tors.begin()
        await self._published(uploads + DIRECTORIES)
        await self.tors.forget()
        self._say("good", "tor is back, descriptor published")

    # lntor

    @property
    def _control_address(self) -> str:
        return f"unix:{self._directory / CONTROL}.sock"

    @property
    def _admin(self) -> str:
        return str(self._directory / f"{NAME}.sock")

    @property
    def _uploads(self) -> int:
        return int(self.picture.get("descriptor_uploads", 0))

    def _target(self, name: str) -> str:
        return join_address(LOOPBACK, self._ports[name].number)

    def _config(self) -> dict[str, Any]:
        return {
            "control": {"address": self._control_address},
            "service": {
                "directory": str(self._directory / "onion"),
                "export_circuit_id": True,
                **self._settings.service,
            },
            "targets": [{"address": self._target(name)} for name in self._ports],
            "check": self._settings.check,
            "admin": {"socket": self._admin},
            "log": {"level": "warning"},
        }

    async def _published(self, uploads: int) -> None:
        async def out() -> bool:
            return self._uploads >= uploads

        await wait_until(out, PUBLISHED_TIMEOUT_S, "descriptor of the onion service published")

    async def _look_again(self) -> None:
        while True:
            await self._look()
            await asyncio.sleep(LOOK_S)

    async def _look(self) -> bool:
        """Poll lntor's status. Returns whether it answered."""
        try:
            picture = await asyncio.to_thread(admin.call, self._admin, "GET", "/status")
        except (TransientError, PermanentError):
            return False  # it is starting, or was killed: keep its last status
        with contextlib.suppress(KeyError):
            if self.picture and self.picture["address"] not in (None, picture["address"]):
                self._recorder.count("onion.address_changes")
        self.picture = picture
        now_s = self._runtime.monotonic()
        up = {each["address"]: each["up"] and not each["drained"] for each in picture["targets"]}
        for name in self._ports:
            child = self._supervisor.children.get(name)
            self._returns.look(
                name,
                now_s,
                is_up=child is not None and child.is_up,
                is_target=bool(up.get(self._target(name))) and picture["in_sync"],
            )
        return True

    def sample(self) -> None:
        """Gauges; asked for once a second."""
        if self.picture:
            self._recorder.sample("onion.client_circuits", self.picture["client_circuits"])
            self._recorder.sample("onion.targets_up", sum(bool(t["up"]) for t in self.picture["targets"]))

    def _failed(self, task: str, error: BaseException) -> None:
        self._say("bad", f"{task}: {error!r}")
