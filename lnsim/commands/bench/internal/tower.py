"""Benchmarks: what a watchtower costs the backend, and what a block costs a tower with many states."""

import os
import random
import sqlite3
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from statistics import median
from timeit import timeit

import msgspec

from lnsim.commands.bench.fixtures.busy_cluster import BusyCluster, PayingPeer, busy_cluster
from lnsim.commands.bench.forwards import WARM_UP_S
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.hub import NodeUnderTest
from lnsim.process.api_client import calls
from lnsim.process.loop import new_runtime
from lnsim.process.ports import LOOPBACK
from lnsim.process.waiting import wait_until
from lnsim.scenario.workloads import BACKEND
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.channels.channels import ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.sqlite_store import SqliteStore
from node.backend.towers.dialler import TowerDialler
from node.backend.towers.towers import TowerClient
from node.backend.towers.uploader import SESSION_UPDATES
from node.bitcoin.justice import BLOB_SIZE, HINT_SIZE, BlobType
from node.channel.parameters import ChannelAcceptanceLimits
from node.config.model import BackendConfig
from node.crypto.keys import public_key
from node.errors import Refused
from node.tower.keys import load_secrets
from node.tower.lookout import Lookout
from node.tower.store import DATABASE, SEQUENCE_BITS, TowerStore

TURNS = 6  # with the tower, and as many without
DRAIN_S = 60.0
EVENTS_PER_FORWARD = 20  # of channels; there are fewer
BLOCK_TRANSACTIONS = 12_000  # a block holds no more of the smallest standard ones
BLOCKS = 5


async def client(plan: BenchmarkPlan) -> Figures:
    """The backend's CPU time for a forward with a real tower process, over that without, in alternating turns.

    Each channel has at most one HTLC, so a forward revokes up to four commitments. In `serial`, one payment is in flight.
    In `parallel`, as in `active`, each of 500 payers has one, and they share commits, which makes a forward cheaper. A turn lasts
    until all channels are idle and the tower has every state. `unused_ratio` is for a node without towers: its timers and checks are too small
    for the turns to show, so they are measured by themselves.
    """
    count = plan.active_channels
    async with busy_cluster(plan.scratch("tower"), count) as busy:
        uri = await _start_tower(busy.hub)
        await busy.load(busy.peers, count // 2, min(WARM_UP_S, plan.seconds))
        loads = {"serial": (busy.peers[:2], 1), "parallel": (busy.peers, count // 2)}
        found = {name: await _in_turns(busy, uri, *load, plan.seconds / 2) for name, load in loads.items()}
    serial = found["serial"]
    unused_ms = _unused_ms(plan.scratch("no tower"), serial["settled_per_s"])
    return {**found, "unused_ratio": serial["plain_cpu_ms"] / (serial["plain_cpu_ms"] - unused_ms)}


async def _start_tower(hub: NodeUnderTest) -> str:
    directory, chain = hub.directory / "tower", hub.endpoint
    config = {
        "tower_dir": str(directory),
        "listen": f"{LOOPBACK}:0",
        "bitcoind": {"url": chain["rpc_url"], "user": chain["user"], "password": chain["password"]},
        "log": {"level": "warning"},
    }
    child = await hub.supervisor.start(
        "tower", [*hub.command("lnnode"), "tower", "run", hub.write("tower", config)]
    )
    return f"{public_key(load_secrets(directory)[0]).hex()}@{child.ready['listen']}"


async def _in_turns(
    busy: BusyCluster, uri: str, peers: Sequence[PayingPeer], in_flight: int, seconds: float
) -> Figures:
    api, backend = calls(busy.hub.api), busy.hub.supervisor.children[BACKEND]
    cpu_ms: dict[bool, list[float]] = {False: [], True: []}
    rates, states, forwards = [], 0, 0

    async def is_drained() -> bool:
        if (await api.htlcs())["htlcs"]:  # the last payments' commitments follow their fulfills
            return False
        return not any(each["backlog"] for each in (await api.towers())["towers"])

    for turn in range(2 * TURNS):
        if has_tower := turn % 4 in (1, 2):  # neither kind always comes first
            await api.addtower(tower=uri)
        before_s = backend.usage().cpu_s
        load = await busy.load(peers, in_flight, seconds)
        await wait_until(is_drained, DRAIN_S, "the tower has every state", 0.5)
        cpu_ms[has_tower].append((backend.usage().cpu_s - before_s) / load["settled"] * 1_000)
        rates.append(load["settled_per_s"])
        if has_tower:
            states += (await api.towers())["towers"][0]["backed_up"]
            forwards += load["settled"]
            await api.removetower(tower=uri.partition("@")[0])
    if too_small := (await api.towers())["too_small"]:
        raise Refused(f"{too_small} states were too small to be backed up, so the tower would seem cheaper")
    return {
        "plain_cpu_ms": median(cpu_ms[False]),
        "tower_cpu_ms": median(cpu_ms[True]),
        "ratio": median(each / plain for plain, each in zip(*cpu_ms.values(), strict=True)),
        "states_per_forward": states / forwards,
        "settled_per_s": median(rates),
    }


def _unused_ms(directory: Path, forwards_per_s: float, rounds: int = 10_000) -> float:
    """For each forward at this rate: a check at each channel event, and its share of the timers."""
    with closing(SqliteStore(directory / "unused.sqlite")) as store:
        runtime, seed = new_runtime(), bytes(32)
        journal = Journal(runtime, store)
        channels = ChannelRegistry(journal, seed, seed, ChannelAcceptanceLimits())
        dialler = TowerDialler(runtime, BackendConfig(), seed, seed)
        towers = TowerClient(runtime, journal, store, channels, dialler, bytes, dict)
        check_s, tick_s, beat_s = (
            timeit(each, timer=time.process_time, number=rounds) / rounds
            for each in (lambda: channels.on_revoked is not None, towers.on_tick, towers.beat)
        )
    return (EVENTS_PER_FORWARD * check_s + (2 * tick_s + beat_s) / forwards_per_s) * 1_000


class _OneBlock:
    """Stands for bitcoind: it answers `getblock` with these txids."""

    def __init__(self, draw: random.Random) -> None:
        txids = [draw.randbytes(32).hex() for _ in range(BLOCK_TRANSACTIONS)]
        self._answer = msgspec.json.encode({"id": 0, "result": {"tx": txids}})

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        return 200, self._answer


async def block(plan: BenchmarkPlan) -> Figures:
    """A tower checks blocks of 12,000 transactions, from bitcoind's answer on, with ten million states and with one session.

    `cpu_s` and `wall_s` are medians with the database in the page cache. `cold_s` is the wall time of the first block
    after the file was evicted from it, on systems that can do so. `ratio` is `cpu_s` over that with one session.
    """
    path, few = (plan.scratch(name) / DATABASE for name in ("many states", "few states"))
    try:
        _fill(path, plan.past_htlcs)
        _fill(few, SESSION_UPDATES)
        size, is_cold = path.stat().st_size, _evict(path)
        (_, cold_s), *_ = await _checks(path, 1)
        with path.open("rb") as file:
            while file.read(1 << 24):
                pass
        cpu_s, wall_s = map(median, zip(*await _checks(path, BLOCKS, seed=1), strict=True))
        few_s = median(each for each, _ in await _checks(few, BLOCKS, seed=1))
    finally:
        path.unlink(missing_ok=True)
    figures = {
        "cpu_s": cpu_s,
        "wall_s": wall_s,
        "ratio": cpu_s / few_s,
        "bytes_per_state": size / plan.past_htlcs,
    }
    return {"states": plan.past_htlcs, **figures, **({"cold_s": cold_s} if is_cold else {})}


def _fill(path: Path, states: int) -> None:
    """Within SQLite, and with the index built last: one state at a time would take an hour."""
    TowerStore(path, "regtest").close()
    numbers = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < ?)"
    state_id = f"((i / {SESSION_UPDATES} + 1) << {SEQUENCE_BITS}) + i % {SESSION_UPDATES} + 1"
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        for pragma in ("journal_mode=OFF", "cache_size=-500000"):
            db.execute(f"PRAGMA {pragma}")
        (index,) = db.execute("SELECT sql FROM sqlite_master WHERE name = 'states_hint'").fetchone()
        db.execute("DROP INDEX states_hint")
        db.execute(
            f"{numbers} INSERT INTO sessions SELECT i + 1, randomblob(33), 0, '', ?, 10000, ?, ? FROM n",  # noqa: S608 - constants
            (-(-states // SESSION_UPDATES), int(BlobType.ANCHOR), SESSION_UPDATES, SESSION_UPDATES),
        )
        db.execute(
            f"{numbers} INSERT INTO states SELECT {state_id}, randomblob(?), zeroblob(?) FROM n",  # noqa: S608 - constants
            (states, HINT_SIZE, BLOB_SIZE),
        )
        db.execute(index)


def _evict(path: Path) -> bool:
    if not hasattr(os, "posix_fadvise"):
        return False
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return True


async def _checks(path: Path, blocks: int, seed: int = 0) -> list[tuple[float, float]]:
    """The CPU time and the wall time of each block."""
    draw, runtime, spent = random.Random(seed), new_runtime(), []
    with closing(TowerStore(path, "regtest")) as store:
        for height in range(blocks):
            bitcoind = BitcoindClient(BitcoindRpc(_OneBlock(draw), lambda: ("", "")))
            lookout, block_hash = Lookout(runtime, bitcoind, store, b"", Counter()), draw.randbytes(32)
            cpu_s, wall_s = time.process_time(), time.monotonic()
            await lookout.check(height, block_hash, await bitcoind.block_txids(block_hash) or ())
            store.checked(height, block_hash)
            spent.append((time.process_time() - cpu_s, time.monotonic() - wall_s))
    return spent
