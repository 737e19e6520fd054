"""A swarm: a group of light peers, with the commands that workloads call (`lnsim.scenario.stage.Swarm`)."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from random import Random
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.dialler import DIAL_TIMEOUT_S, MAX_BACK_OFF_S, ONION_TIMEOUT_S, SwarmDialler
from lnsim.peers.swarm.even_load import EvenGossipLoad
from lnsim.peers.swarm.light_peers import LightPeer, LightPeerPool, SwarmTarget
from lnsim.peers.swarm.misbehaving_peers import ALL_WAYS, MisbehavingPeers
from lnsim.peers.swarm.onion_flood import OnionMessageSender
from lnsim.peers.swarm.pace import pace
from lnsim.peers.swarm.storm import StormGenerator, StormMix, UpdateGenerator
from lnsim.peers.swarm.sync import GraphDownload, SharedShortIds
from lnsim.scenario.background_graph import shape_of
from lnsim.scenario.model import GraphSpec
from node.errors import Refused
from node.runtime.runtime import Runtime

PATIENCE_S = DIAL_TIMEOUT_S + 10 * MAX_BACK_OFF_S  # `connect`: after the last one was sent in
ONION_PATIENCE_S = 2 * ONION_TIMEOUT_S  # the same, through a tor

Result = dict[str, Any]
Command = Callable[..., Coroutine[Any, Any, Result]]
Hex = Annotated[str, Meta(pattern="^([0-9a-f]{2})+$")]


class SwarmConfig(Struct, frozen=True, kw_only=True):
    """What all peers of a swarm have in common."""

    hub_id: Hex
    addresses: tuple[str, ...]  # of the node under test; drawn at random for each connection
    count: int  # peers, unless `connect` says otherwise
    chain_hash: Hex
    socks: str = ""  # of the tor that knows the way to these addresses; each peer has a circuit of its own
    ping_interval_s: float = 20.0
    listens: bool = False  # asks for gossip from the moment it is connected
    part: int = 0  # of `parts`, where the group's peers are in several processes: their storms share a graph
    parts: int = 1
    http: tuple[str, ...] = ()  # where the node answers HTTP, for half requests


class LocalSwarm:
    """It uses only a `Runtime`, so it runs on real sockets and in a deterministic simulation."""

    def __init__(self, runtime: Runtime, group: str, config: SwarmConfig, recorder: MetricsRecorder) -> None:
        """Raises Refused for an invalid address."""
        self.group = group
        self._runtime = runtime
        self._config = config
        self._recorder = recorder
        self._place = SwarmTarget(bytes.fromhex(config.hub_id), bytes.fromhex(config.chain_hash))
        self._dialler = SwarmDialler(runtime, config.addresses, config.socks)
        self._crowd = LightPeerPool(
            runtime,
            recorder,
            self._place,
            self._dialler,
            ping_interval_s=config.ping_interval_s,
            listens=config.listens,
        )
        self._rude = MisbehavingPeers(
            runtime, recorder, self._place, self._dialler, self._crowd.traffic, config.http
        )
        self._storm_timestamp = 0  # of two updates about one direction, the one with the later second counts
        self._load: EvenGossipLoad | None = None

    async def call(self, name: str, arguments: dict[str, Any]) -> Result:
        """Run a command by name. Raises Refused for an unknown command or wrong arguments."""
        commands: dict[str, Command] = {
            "connect": self.connect,
            "drop": self.drop,
            "churn": self.churn,
            "sync": self.sync,
            "storm": self.storm,
            "plan_load": self.plan_load,
            "prepare_load": self.prepare_load,
            "run_load": self.run_load,
            "flood": self.flood,
            "rude": self.rude,
            "stats": self.stats,
            "stop": self.stop,
        }
        if name not in commands:
            raise Refused(f"{self.group}: no command {name}; there are {', '.join(commands)}")
        try:
            running = commands[name](**arguments)
        except TypeError as error:
            raise Refused(f"{self.group}: {error}") from error
        return await running

    async def connect(self, per_s: float, count: int | None = None) -> Result:
        """Keep `count` peers connected from now on. Returns once all are, or after a timeout."""
        wanted = self._config.count if count is None else count
        crowd = self._crowd
        await crowd.shrink(wanted)
        missing = wanted - len(crowd.peers)
        if missing:
            async for due in pace(per_s, missing / per_s):
                for _ in range(due):
                    crowd.add()
        while len(crowd.peers) < wanted:  # what rounding left over
            crowd.add()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ONION_PATIENCE_S if self._config.socks else PATIENCE_S):
                await crowd.reached(wanted)
        return {"connected": crowd.sessions, "failed": max(0, wanted - crowd.sessions)}

    async def drop(self, share: float) -> Result:
        """Cut that share of the connections at once; they come back by themselves."""
        ready = self._crowd.ready()
        dropped = self._runtime.random.sample(ready, round(share * len(ready)))
        for peer in dropped:
            if peer.connection is not None:
                peer.connection.abort()
        return {"dropped": len(dropped)}

    async def churn(self, per_s: float, duration_s: float, ramp_s: float = 0.0) -> Result:
        """Connected peers leave and others come in their place, at that rate."""
        replaced = 0
        async for due in pace(per_s, duration_s, ramp_s):
            for _ in range(due):
                if self._crowd.replace_one():
                    replaced += 1
                    self._recorder.count("swarm.churned")
                else:
                    self._recorder.count("swarm.churn_skipped")
        return {"replaced": replaced}

    async def sync(self, queries: float, messages: int | None = None, timeout_s: float = 120.0) -> Result:
        """Every peer downloads the whole graph at once: the share `queries` by gossip queries, others by a
        filter.

        A filter's backlog is complete after `messages` messages, or once nothing more arrives.
        """
        crowd, recorder = self._crowd, self._recorder
        ready = crowd.ready()
        self._runtime.random.shuffle(ready)
        ids, asking = SharedShortIds(), round(queries * len(ready))
        syncs = {}
        for place, peer in enumerate(ready):
            if sync := crowd.begin_sync(peer, ids if place < asking else None, messages):
                syncs[peer] = sync
        result = {"complete": 0, "incomplete": 0, "messages": 0, "bytes": 0}
        async for peer, sync in finished(syncs, self._runtime.monotonic, timeout_s):
            crowd.end_sync(peer, sync)
            result["complete" if sync.complete else "incomplete"] += 1
            result["messages"] += sync.messages
            result["bytes"] += sync.bytes
            if sync.complete:
                recorder.observe("sync", sync.last_s - sync.began_s)
        recorder.count("sync.incomplete", result["incomplete"])
        recorder.count("sync.messages", result["messages"])
        recorder.count("sync.bytes", result["bytes"])
        return result

    async def storm(
        self,
        per_s: float,
        duration_s: float,
        graph: dict[str, Any],
        seed: int,
        ramp_s: float = 0.0,
        duplicate: float = 0.2,
        invalid: float = 0.1,
    ) -> Result:
        """Send channel_updates of the background graph: new ones, repeated ones, invalid ones.

        `graph` and `seed` are what the graph was made of (a scenario's GraphSpec as plain data, the run's seed).
        Listening peers, of this swarm and of others, observe how long the new ones were on their way.
        """
        spec, config = msgspec.convert(graph, GraphSpec), self._config
        if not (spec.channels or spec.file):
            raise Refused(f"{self.group}: no storm without a background graph")
        drawn = await self._runtime.run_blocking("storm", lambda: shape_of(spec, seed))
        first = max(int(self._runtime.now()), self._storm_timestamp)
        updates = UpdateGenerator(drawn, seed, first, config.part, config.parts)
        storm = StormGenerator(
            updates, StormMix(duplicate, invalid), Random(f"{seed} {self.group} {config.part} storm")
        )
        self._recorder.count("gossip.invalid_received", 0)  # reported even if it stays 0
        held = 0
        async for due in pace(per_s, duration_s, ramp_s):
            held += self._blow(storm, due)
        self._storm_timestamp = storm.timestamp + 1
        result = {"fresh": storm.fresh, "duplicate": storm.duplicate, "invalid": storm.invalid, "held": held}
        for name, count in result.items():
            self._recorder.count(f"storm.{name}", count)
        return result

    def _blow(self, storm: StormGenerator, due: int) -> int:
        """Send the due updates round-robin. Returns how many were not sent because no peer was writable."""
        sessions = [peer.session for peer in self._crowd.ready()]
        takers = [session for session in sessions if session is not None and session.writable]
        if not takers:
            return due
        raws = [storm.next(self._runtime.now()) for _ in range(due)]
        first = self._runtime.random.randrange(len(takers))
        for place in range(min(due, len(takers))):
            takers[(first + place) % len(takers)].send(raws[place :: len(takers)])
        return 0

    async def plan_load(
        self,
        graph: dict[str, Any],
        seed: int,
        by_frontend: list[list[str]],
        download_channels: int | None = None,
    ) -> Result:
        """Set up an `EvenGossipLoad`, for a group that is in one worker. `graph` and `seed` are as for `storm`."""
        drawn = shape_of(msgspec.convert(graph, GraphSpec), seed)
        self._load = EvenGossipLoad(self._runtime, self._crowd, drawn, seed, by_frontend, download_channels)
        return {}

    async def prepare_load(self, count: int) -> Result:
        assert self._load is not None, "plan_load comes first"
        self._load.prepare(count)
        return {}

    async def run_load(self, **rates: float) -> Result:
        assert self._load is not None, "plan_load comes first"
        return await self._load.run(**rates)

    async def flood(self, per_s: float, duration_s: float, ways: list[str], ramp_s: float = 0.0) -> Result:
        """Send onion messages, in the ways of `lnsim.scenario.workloads.OnionFlood`."""
        flood = OnionMessageSender(self._runtime, self._recorder, self._crowd, self._place.hub_id)
        await flood.run(per_s, duration_s, ramp_s, ways)
        return {}

    async def rude(
        self,
        per_s: float,
        duration_s: float,
        ways: tuple[str, ...] = ALL_WAYS,
        max_open: int = 200,
        bound_s: float = 30.0,
    ) -> Result:
        """Connections that misbehave, each until the node closes it or for `bound_s`; those left at the end are cut."""
        await self._rude.run(per_s, duration_s, tuple(ways), max_open, bound_s)
        return {}

    async def stats(self) -> Result:
        crowd, traffic = self._crowd, self._crowd.traffic
        return {
            "peers": len(crowd.peers),
            "connected": sum(peer.connection is not None for peer in crowd.peers),
            "ready": crowd.sessions,
            "pings": crowd.pings,
            "pongs": crowd.pongs,
            "late_pongs": crowd.late_pongs,
            "messages_in": traffic.messages_in,
            "messages_out": traffic.messages_out,
            "bytes_in": traffic.bytes_in,
            "bytes_out": traffic.bytes_out,
        }

    async def stop(self) -> Result:
        """Disconnect all peers for good."""
        self._rude.stop()
        self._dialler.stop()
        await self._crowd.shrink(0)
        self._crowd.stop()
        return {}


# Waiting for the syncs of a storm to finish or fail.

POLL_S = 0.1


async def finished(
    syncs: dict[LightPeer, GraphDownload], now: Callable[[], float], timeout_s: float
) -> AsyncIterator[tuple[LightPeer, GraphDownload]]:
    """Yield each sync once it is complete, has lost its connection, or is out of time. Empties `syncs`."""
    deadline_s = now() + timeout_s
    while syncs:
        await asyncio.sleep(POLL_S)
        now_s = now()
        for peer, sync in list(syncs.items()):
            sync.check(now_s)
            if sync.complete or peer.sync is not sync or now_s >= deadline_s:
                del syncs[peer]
                yield peer, sync
