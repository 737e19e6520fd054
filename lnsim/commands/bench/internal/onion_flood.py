"""Benchmark: how much a flood of onion messages slows plain forwards."""

import asyncio
import secrets
from contextlib import suppress
from statistics import fmean, median

from lnsim.commands.bench import forwards
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.peer_socket import PeerSocket
from lnsim.process.api_client import calls
from lnsim.run.context import RunContext
from node.config.limits import LimitsConfig
from node.errors import Refused
from node.payment.onion_messages import build_message, path_over
from node.peer.routing import ONION_MESSAGE
from node.wire import bolt1
from node.wire.codec import decode, encode
from node.wire.features import Feature, Features

FLOODERS = 20  # enough that the node's limit binds, not the one for each peer
OFFERED_PER_S = 10 * LimitsConfig().onion_messages_per_s
TICK_S = 0.05
IN_FLIGHT = 100
TURNS = 6  # of each kind
INIT = bolt1.Init(b"", Features.of(optional=(Feature.OPTION_ONION_MESSAGES,)).to_bytes())


class OnionMessageRing:
    """Peers that each have the node relay valid onion messages to the next, which is the costliest kind."""

    def __init__(self, sockets: list[PeerSocket], node_id: bytes) -> None:
        self._sockets = sockets
        self._messages = [_message(node_id, each.own_id) for each in (*sockets[1:], sockets[0])]
        self.is_on = False
        self.offered = self.relayed = 0

    async def send(self) -> None:
        """By the clock, so that a busy machine does not lessen the flood."""
        clock, due = asyncio.get_running_loop().time, 0.0
        while True:
            before_s = clock()
            await asyncio.sleep(TICK_S)
            due += (clock() - before_s) * OFFERED_PER_S / FLOODERS * self.is_on
            count, due = int(due), due % 1
            for socket, message in zip(self._sockets, self._messages, strict=True):
                socket.send_raw([message] * count)
            self.offered += count * FLOODERS

    async def read(self, socket: PeerSocket) -> None:
        with suppress(ConnectionError):
            while True:
                for raw in socket.noise.receive(await socket.read()):
                    if raw[:2] == ONION_MESSAGE:
                        self.relayed += 1
                    elif isinstance(ping := decode(raw), bolt1.Ping):
                        socket.send(bolt1.Pong(bytes(ping.num_pong_bytes)))


async def run(plan: BenchmarkPlan) -> Figures:
    """The cluster of `forwards` with 100 payments in flight, with and without a flood, in turns.

    The flood is ten times the node's default limit. The limits' bursts fill up between turns, so more is relayed than
    in a steady flood. `slowdown` is the share of the throughput that is lost, the median over the pairs of turns.
    """

    async def measure(context: RunContext) -> Figures:
        cluster = forwards.cluster_of(context)
        node_id = bytes.fromhex((await calls(cluster.api).getinfo())["node_id"])
        sockets = [await PeerSocket.open(cluster.address, node_id) for _ in range(FLOODERS)]
        for socket in sockets:
            await socket.greet(INIT)
        flood = OnionMessageRing(sockets, node_id)
        tasks = [asyncio.create_task(each) for each in (flood.send(), *map(flood.read, sockets))]
        try:
            return await _in_turns(context, flood, plan.seconds)
        finally:
            for task in tasks:
                task.cancel()
            for socket in sockets:
                socket.close()

    return await forwards.on_a_cluster(plan, "onion_flood", measure)


async def _in_turns(context: RunContext, flood: OnionMessageRing, seconds: float) -> Figures:
    loads: dict[bool, list[Figures]] = {False: [], True: []}
    flooded_s = 0.0
    for turn in range(2 * TURNS):
        flood.is_on, began_s = turn % 4 in (1, 2), context.clock.now_s()  # neither kind always comes first
        loads[flood.is_on].append(await forwards.load(context, IN_FLIGHT, seconds))
        flooded_s += (context.clock.now_s() - began_s) * flood.is_on
    if not flood.relayed:
        raise Refused("onion_flood: the node relayed no onion message, so the flood measured nothing")
    pairs = list(zip(loads[False], loads[True], strict=True))
    return {
        "offered_per_s": flood.offered / flooded_s,
        "relayed_per_s": flood.relayed / flooded_s,
        "quiet_per_s": fmean(each["settled_per_s"] for each in loads[False]),
        "flooded_per_s": fmean(each["settled_per_s"] for each in loads[True]),
        "quiet_cpu_ms": fmean(each["backend_cpu_ms"] for each in loads[False]),
        "flooded_cpu_ms": fmean(each["backend_cpu_ms"] for each in loads[True]),
        "slowdown": median(1 - flooded["settled_per_s"] / quiet["settled_per_s"] for quiet, flooded in pairs),
    }


def _message(node_id: bytes, next_id: bytes) -> bytes:
    path = path_over(secrets.token_bytes(32), [node_id, next_id])
    return encode(build_message(secrets.token_bytes(32), path, 65, b""))
