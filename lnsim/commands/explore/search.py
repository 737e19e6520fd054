"""Seed after seed on all cores, until the time is up or something breaks."""

import signal
import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from itertools import chain, islice, takewhile

import msgspec
from msgspec import Struct
from multiprocess.connection import Connection, wait

from lnsim.commands.explore.draw import scenario_of, with_faults
from lnsim.commands.explore.shrink import shrink
from lnsim.process.process import STOP_GRACE_S
from lnsim.process.spawn import Process
from lnsim.scenario.check import check
from lnsim.scenario.model import Scenario
from node.errors import Refused

Runs = Callable[[Scenario, int], tuple[str, ...]]  # one world run: what broke, nothing if it held


class Tried(Struct, frozen=True):
    """One seed, and what broke with it."""

    seed: int
    scenario: Scenario
    complaints: tuple[str, ...] = ()
    wall_s: float = 0.0


class Found(Struct, frozen=True):
    """A failure, as small as it could be made."""

    seed: int
    scenario: Scenario
    complaints: tuple[str, ...]
    runs: int


def try_seed(base: Scenario | None, seed: int, run: Runs) -> Tried:
    """Faults of this seed on top of the scenario, or of a network of this seed; run once."""
    scenario = _drawn(base, seed)
    began_s = time.perf_counter()
    complaints = run(scenario, seed)
    return Tried(seed, scenario, complaints, time.perf_counter() - began_s)


def _drawn(base: Scenario | None, seed: int) -> Scenario:
    return with_faults(scenario_of(seed) if base is None else base, seed)


def search(
    base: Scenario | None, seeds: Iterator[int], jobs: int, until_s: float | None, run: Runs
) -> Generator[Tried, None, None]:
    """What came of each seed, as they end. Closing it ends the seeds that still run."""
    began_s = time.perf_counter()
    first = islice(seeds, jobs)  # however little time there is
    in_time = takewhile(lambda _: until_s is None or time.perf_counter() - began_s <= until_s, seeds)
    if jobs == 1:
        yield from (try_seed(base, seed, run) for seed in chain(first, in_time))
    else:
        yield from _in_pool(base, chain(first, in_time), jobs, run)


def _in_pool(base: Scenario | None, seeds: Iterator[int], jobs: int, run: Runs) -> Iterator[Tried]:
    """`multiprocess.Pool` waits for ever for a worker that has died. Here that is a finding, and another one goes on."""
    workers: dict[Connection, Process] = {}
    running: dict[Connection, int] = {}
    try:
        while True:
            for seed in islice(seeds, jobs - len(running)):
                if len(workers) == len(running):
                    process = Process(_work, base, run)
                    workers[process.open()] = process
                idle = next(each for each in workers if each not in running)
                running[idle] = seed
                with suppress(ConnectionError):  # told below
                    idle.send(seed)
            if not running:
                return
            connection = wait(running)[0]
            seed = running.pop(connection)
            try:
                tried = connection.recv()
            except (EOFError, ConnectionError):
                status = _end(connection, workers.pop(connection))
                tried = Tried(seed, _drawn(base, seed), (f"its process ended with status {status}",))
            yield tried
    finally:
        for connection, process in workers.items():
            _end(connection, process)


def _work(connection: Connection, base: Scenario | None, run: Runs) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # so that a world removes its directory
    with suppress(EOFError):
        while True:
            connection.send(try_seed(base, connection.recv(), run))


def _end(connection: Connection, process: Process) -> int:
    """Its exit status."""
    process.terminate()
    process.join(STOP_GRACE_S)
    process.kill()
    process.join()
    connection.close()
    return int(process.exitcode)


def smallest(tried: Tried, run: Runs) -> Found:
    """The same failure with as little around it as possible."""
    last = tried.complaints

    def fails(scenario: Scenario) -> bool:
        nonlocal last
        with suppress(Refused):
            check(scenario)
            if complaints := run(scenario, tried.seed):
                last = complaints
                return True
        return False

    scenario, runs = shrink(tried.scenario, fails)
    return Found(tried.seed, msgspec.structs.replace(scenario, seed=tried.seed), last, runs)
