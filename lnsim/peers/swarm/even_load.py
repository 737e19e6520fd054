"""Gossip and graph downloads at fixed rates, spread evenly over the frontends, with proof that all was processed.

Updates are signed beforehand, and go out in batches of a fixed size, as peers flush theirs. So a message costs
the node the same at every rate.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import cycle, islice

from lnsim.peers.swarm.light_peers import LightPeer, LightPeerPool
from lnsim.peers.swarm.pace import TICK_S, pace
from lnsim.peers.swarm.stamp import with_bad_signature
from lnsim.peers.swarm.storm import UpdateGenerator
from lnsim.peers.swarm.sync import GraphDownload, SharedShortIds
from lnsim.scenario.graph_generator import GraphShape
from node.crypto.keys import public_key
from node.errors import Refused
from node.runtime.runtime import Runtime

NEW_BATCH = 10
DUPLICATE_BATCH = 50
MAX_KNOWN = 500  # updates of earlier runs, which are sent again as duplicates
MARKER_AHEAD_S = 12 * 3_600  # newer than every update of a run, and not too far in the future
DRAIN_TIMEOUT_S = 60.0


class EvenGossipLoad:
    """`prepare`, then `run`, any number of times."""

    def __init__(
        self,
        runtime: Runtime,
        crowd: LightPeerPool,
        graph: GraphShape,
        seed: int,
        by_frontend: Sequence[Sequence[str]],
        download_channels: int | None = None,
    ) -> None:
        """`by_frontend`: the node ids of each frontend's peers. Raises Refused if one has too few of ours."""
        self._runtime = runtime
        self._crowd = crowd
        self._download_channels = download_channels  # None: all
        ours = {public_key(peer.secret).hex(): peer for peer in crowd.ready()}
        groups = [[ours[node_id] for node_id in ids if node_id in ours] for ids in by_frontend]
        if min(map(len, groups)) < 2:
            raise Refused("a frontend has fewer than two of the gossiping peers; run it again")
        self._senders = [peers[0::2] for peers in groups]
        self._downloaders = [peers[1::2] for peers in groups]
        now_s = runtime.now()
        self._updates = UpdateGenerator(graph, seed, int(now_s))
        self._marker = with_bad_signature(
            UpdateGenerator(graph, seed, int(now_s) + MARKER_AHEAD_S).fresh(now_s)
        )
        self._signed: deque[bytes] = deque()
        self._known: deque[bytes] = deque(maxlen=MAX_KNOWN)
        self._downloads: dict[LightPeer, GraphDownload] = {}

    def prepare(self, count: int) -> None:
        """Have this many new updates signed."""
        while len(self._signed) < count:
            self._signed.append(self._updates.fresh(self._runtime.now()))

    async def run(
        self, duration_s: float, new_per_s: float, duplicates_per_s: float, downloads_per_s: float
    ) -> dict[str, float]:
        """Returns once the frontends have processed everything. Raises Refused if they do not."""
        done = dict.fromkeys(("new", "duplicates", "downloaded", "skipped", "late_s"), 0.0)
        known, ids = cycle(tuple(self._known)), SharedShortIds(self._download_channels)

        def send_new(peer: LightPeer) -> None:
            raws = [self._signed.popleft() for _ in range(NEW_BATCH)]
            self._known += raws
            done["new"] += _send(peer, raws)

        def send_duplicates(peer: LightPeer) -> None:
            done["duplicates"] += _send(peer, list(islice(known, DUPLICATE_BATCH)))

        def download(peer: LightPeer) -> None:
            done["downloaded"] += self._collect()
            if sync := self._crowd.begin_sync(peer, ids, None):
                self._downloads[peer] = sync
            else:
                done["skipped"] += 1

        lags_s = await asyncio.gather(
            self._each(new_per_s / NEW_BATCH, duration_s, self._senders, send_new),
            self._each(duplicates_per_s / DUPLICATE_BATCH, duration_s, self._senders, send_duplicates),
            self._each(downloads_per_s, duration_s, self._downloaders, download),
        )
        done["late_s"] = max(lags_s)
        done["downloaded"] += await self._drain()
        return done

    async def _each(
        self, per_s: float, duration_s: float, peers: list[list[LightPeer]], act: Callable[[LightPeer], None]
    ) -> float:
        """Act for one frontend after the other. Returns how late the latest action was."""
        began_s, count, late_s, turns = self._runtime.monotonic(), 0, 0.0, _in_turns(peers)
        async for due in pace(per_s, duration_s):
            late_s = max(late_s, self._runtime.monotonic() - began_s - (count + 1) / per_s)
            count += due
            for peer in islice(turns, due):
                act(peer)
        return late_s

    async def _drain(self) -> int:
        """A frontend takes a peer's gossip in order, so its warning about a last, invalid update proves the rest."""
        senders = [peer for peers in self._senders for peer in peers]
        wanted = self._crowd.warnings + sum(_send(peer, [self._marker]) for peer in senders)
        deadline_s, messages = self._runtime.monotonic() + DRAIN_TIMEOUT_S, self._collect()
        while self._downloads or self._crowd.warnings < wanted:
            if self._runtime.monotonic() > deadline_s:
                raise Refused(
                    f"the node has not processed the gossip {DRAIN_TIMEOUT_S:g} s after its end: "
                    f"{len(self._downloads)} downloads are incomplete, {wanted - self._crowd.warnings} senders have no answer, "
                    f"and {self._crowd.late_pongs} peers have left over a late pong"
                )
            await asyncio.sleep(TICK_S)
            messages += self._collect()
        return messages

    def _collect(self) -> int:
        """End the complete downloads, and return the number of their messages."""
        complete = [(peer, sync) for peer, sync in self._downloads.items() if sync.complete]
        for peer, sync in complete:
            del self._downloads[peer]
            self._crowd.end_sync(peer, sync)
        return sum(sync.messages for _, sync in complete)


def _in_turns(groups: list[list[LightPeer]]) -> Iterator[LightPeer]:
    return (next(peers) for peers in cycle([cycle(group) for group in groups]))


def _send(peer: LightPeer, raws: list[bytes]) -> int:
    if peer.session is None:
        raise Refused("the node has disconnected a gossiping peer")
    peer.session.send(raws)
    return len(raws)
