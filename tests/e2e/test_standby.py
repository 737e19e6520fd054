"""Two backends on one PostgreSQL, as real processes: one leads, the other takes over, and nothing is lost."""

import asyncio
import contextlib
import json
import os
import shutil
import signal

import pytest
import pytest_asyncio
from cluster_network import build_network
from hub_traffic import paying
from idle_sessions import IDLE, adopted, idle_peers, still_pinged
from postgres_server import Server

from lnsim.peers.hub import FLUSH_INTERVAL_S, HUB, bitcoind_config
from lnsim.process.api_client import NodeApiClient
from lnsim.process.process import ChildProcess, command
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster
from node.client import AsyncClient
from node.rpc.errors import Unreachable

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

ENDS_S = 60.0  # a process that refuses to start does so at once, but for a machine that is busy
LEASE_S = float(os.environ.get("LEASE_S", "3"))  # a busy machine may stall a renewal for a second
AWAY_S = float(os.environ.get("DATABASE_AWAY_S", LEASE_S))  # 60: the whole minute, by hand


class Active:
    """The API of whichever backend leads."""

    def __init__(self, cluster: "Pair") -> None:
        self._cluster = cluster

    async def call(self, name, **arguments):
        directory = self._cluster.directory / self._cluster.leader
        return await NodeApiClient(f"unix:{directory / 'api.sock'}").call(name, **arguments)


class Pair(ManualCluster):
    """The hub has two backends; each has a data_dir of its own, and the seed is in both."""

    def __init__(self, directory, url, report) -> None:
        super().__init__(directory, 2, ["payer", "payee"], report)
        self.url, self.leader, self.terms = url, "", []

    @property
    def api(self):
        return Active(self)

    async def start_backend(self, more, argv=()):
        (self.directory / "two").mkdir()
        await self.start_one("one")
        shutil.copy(self.directory / "one" / "seed", self.directory / "two" / "seed")
        await self.start_one("two", "--standby")

    async def start_one(self, name, *options) -> ChildProcess:
        config = {
            "data_dir": str(self.directory / name),
            "database": self.url,
            "lease_s": LEASE_S,
            "alias": HUB,
            "flush_interval_s": FLUSH_INTERVAL_S,
            "announce_addresses": [self.address],
            "bitcoind": bitcoind_config(self.endpoint, HUB),
            "channels": {"max_peers_without_channels": 2 * IDLE},
            "log": {"level": "info"},
        }
        child = ChildProcess(
            name, [*command("lnnode"), "backend", self.write(name, config), *options], self.directory
        )
        self.supervisor.children[name] = child
        child.on_line = lambda line: self._leads(name, json.loads(line))
        self._leads(name, await child.start())
        self.supervisor._remember(child)
        return child

    def _leads(self, name, ready):
        if ready["ready"] == "backend":
            self.leader, self.node_id = name, ready["node_id"]
            self.terms.append((name, asyncio.get_running_loop().time()))

    async def start_frontend(self, name, more):
        links = [f"unix:{self.directory / backend / 'link.sock'}" for backend in ("one", "two")]
        await super().start_frontend(name, {**more, "backend": links})

    async def stop(self, first=()):
        """The leader last: or the other would take over meanwhile."""
        backends = [name for name in ("one", "two") if name in self.supervisor.children]
        for name in sorted(backends, key=self.leader.__eq__):
            await self.supervisor.stop([name])
        await super().stop(first)

    @property
    def standby(self) -> str:
        return "two" if self.leader == "one" else "one"

    async def taken_over(self, from_s: float) -> float:
        """Until the standby leads; after how long it did."""
        terms = len(self.terms)

        async def another() -> bool:
            return len(self.terms) > terms

        await wait_until(another, 60, "the standby leads", pause_s=0.01)
        return self.terms[-1][1] - from_s

    async def rejoin(self, name: str) -> None:
        """What a supervisor does."""
        await self.supervisor.stop([name])
        await self.start_one(name, "--standby")

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()


@pytest.fixture(scope="module")
def server():
    server = Server()
    yield server
    server.end()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def pair(tmp_path_factory, server):
    made = Pair(tmp_path_factory.mktemp("pair"), server.database(), lambda *_: None)
    try:
        await made.start()
        await build_network(made)
        yield made
    finally:
        await made.stop()
    assert not made.supervisor.given_up
    assert made.supervisor.left_over() == 0


def now_s() -> float:
    return asyncio.get_running_loop().time()


async def test_the_leader_is_stopped_and_the_standby_leads(pair: Pair):
    async with paying(pair) as traffic:
        stopped, began_s = pair.leader, now_s()
        waiting = asyncio.ensure_future(pair.taken_over(began_s))
        await pair.supervisor.stop([stopped])
        print(f"switch {await waiting:.2f} s")
        await traffic.settle(60)
    await pair.rejoin(stopped)


async def test_a_standby_that_was_set_up_by_hand_passes_calls_and_streams_on(pair: Pair):
    client = AsyncClient(f"unix:{pair.directory / pair.standby / 'api.sock'}")

    async def stands_by() -> bool:
        with contextlib.suppress(Unreachable):
            return (await client.call("role"))["role"] == "standby"
        return False

    await wait_until(stands_by, ENDS_S, "the standby serves its API")
    async with client.events("note", timeout_s=ENDS_S) as events:
        await client.call("note", text="hello")
        assert "hello" in repr(await anext(events))
    assert [each["differs"] for each in await client.call("backends")] == [[], []]


@pytest.mark.parametrize("how", ["killed", "stopped"])
async def test_idle_peers_do_not_notice_that_the_standby_leads(pair: Pair, how):
    """Their frontends know both backends, and the rows are in the database that both share."""
    async with idle_peers(pair) as (swarm, figures), paying(pair) as traffic:
        gone, began_s = pair.leader, now_s()
        waiting = asyncio.ensure_future(pair.taken_over(began_s))
        if how == "killed":
            pair.supervisor.children[gone].kill()
        else:
            await pair.supervisor.stop([gone])
        took_s = await waiting
        await traffic.settle(20)
        await still_pinged(swarm)
        assert figures.counts["swarm.lost"] == 0
        assert await adopted(pair) == IDLE + len(pair.peers)
    print(f"standby, {how}, {IDLE} idle: 0 closed; it led after {took_s:.2f} s")
    await pair.rejoin(gone)


async def test_a_frozen_leader_that_was_replaced_is_fenced_and_exits(pair: Pair, server):
    async with paying(pair) as traffic:
        frozen = pair.leader
        child, began_s = pair.supervisor.children[frozen], now_s()
        ended = asyncio.get_running_loop().create_future()
        child.on_exit.append(lambda _, status: ended.done() or ended.set_result(status))
        os.kill(child.pid, signal.SIGSTOP)
        await pair.taken_over(began_s)
        await traffic.settle(20)
        ((epoch,),) = server.execute("SELECT epoch FROM lease", pair.url)

        os.kill(child.pid, signal.SIGCONT)

        assert await asyncio.wait_for(ended, ENDS_S) == 1, "a status on which a supervisor starts it again"
        assert "another backend took over" in pair.log(frozen)
        await traffic.settle(20)
        assert server.execute("SELECT epoch FROM lease", pair.url) == [(epoch,)]
        assert await pair.api.call("getinfo")
    await pair.rejoin(frozen)


async def passed(seconds: float) -> None:
    began_s = now_s()

    async def long_enough() -> bool:
        return now_s() - began_s > seconds

    await wait_until(long_enough, seconds + 10, "time passes")


async def test_the_cluster_survives_a_database_outage_longer_than_the_lease(pair: Pair, server):
    async with paying(pair) as traffic:
        leader = pair.leader
        await asyncio.to_thread(server.stop, "immediate")
        await passed(LEASE_S / 2)
        settled = traffic.settled
        await passed(AWAY_S)
        assert traffic.settled == settled, "what is not stored is not said"
        assert pair.supervisor.children[leader].pid is not None
        await asyncio.to_thread(server.start)
        await traffic.settle(60)
    assert "store_away" in pair.log(leader)
    if pair.leader != leader:  # the term had run out, and the other asked first
        await pair.rejoin(leader)


async def test_the_cluster_survives_a_frozen_database(pair: Pair, server):
    """It neither answers nor refuses: what was asked of it hangs."""
    async with paying(pair) as traffic:
        leader = pair.leader
        with server.frozen():
            await passed(LEASE_S)
            settled = traffic.settled
            await passed(AWAY_S)
            assert traffic.settled == settled, "what is not stored is not said"
        began_s = now_s()
        await traffic.settle(60)
        print(f"stood still for {AWAY_S + LEASE_S:.1f} s, 60 payments {now_s() - began_s:.2f} s later")
    assert "lease_ran_out" in pair.log(leader)
    if pair.leader != leader:
        await pair.rejoin(leader)


async def test_the_leader_ends_when_told_to_although_the_database_hangs(pair: Pair, server):
    async with paying(pair) as traffic:
        leader = pair.leader
        child, began_s = pair.supervisor.children[leader], now_s()
        ended = asyncio.get_running_loop().create_future()
        child.on_exit.append(lambda _, status: ended.done() or ended.set_result(status))
        with server.frozen():
            os.kill(child.pid, signal.SIGTERM)
            assert await asyncio.wait_for(ended, ENDS_S) == 0
            print(f"it ended after {now_s() - began_s:.1f} s")
        await pair.taken_over(now_s())
        await traffic.settle(20)
    await pair.rejoin(leader)


async def test_a_second_leader_is_refused_and_told_what_to_do(pair: Pair):
    config = json.loads(
        json.dumps({"database": pair.url, "lease_s": LEASE_S, "data_dir": str(pair.directory / "two")})
    )
    config["bitcoind"] = bitcoind_config(pair.endpoint, HUB)
    argv = [*command("lnnode"), "backend", pair.write("third", config)]
    process = await asyncio.create_subprocess_exec(
        *argv, stderr=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL
    )
    _, said = await asyncio.wait_for(process.communicate(), ENDS_S)
    assert process.returncode == 2
    assert b"--standby" in said


async def test_a_standby_with_another_seed_is_refused_before_its_turn_comes(pair: Pair):
    directory = pair.directory / "stranger"
    directory.mkdir()
    config = {
        "database": pair.url,
        "data_dir": str(directory),
        "bitcoind": bitcoind_config(pair.endpoint, HUB),
    }
    argv = [*command("lnnode"), "backend", pair.write("stranger", config), "--standby"]
    for seed, words in ((None, b"is not there"), ("11" * 32, b"the database is that of node")):
        if seed:
            (directory / "seed").write_text(seed)
        process = await asyncio.create_subprocess_exec(
            *argv, stderr=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL
        )
        _, said = await asyncio.wait_for(process.communicate(), ENDS_S)
        assert process.returncode == 2
        assert words in said
