"""Builds a scenario's network from running processes: connections, channels, graph and light peers."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import cycle, product
from typing import Any

import msgspec
from msgspec import Struct

from lnsim.chain.model import DEPTH
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.scenario.foreign import for_leaf, leaves
from lnsim.scenario.model import ONION, OURS, BetweenSpec, ChannelsSpec, Limits
from lnsim.scenario.network import edges
from lnsim.scenario.policies import ChannelEnd, ends
from lnsim.scenario.stage import PeerGroup, Stage, chain_of, onion_of
from lnsim.scenario.workloads import BACKEND, HUB
from node.config.model import ChannelConfig
from node.schema.api import AsyncApi
from node.schema.graph import GraphChannel

SETTLE_TIMEOUT_S = 60.0
MAX_OPENING = 50  # channels on their way at once: below what a node lets be pending
CONFIRM_TIMEOUT_S = 5.0  # after blocks, until more of them are tried
TRIES = 5  # for one open: a fresh connection may be lost to another one of the same peer
MAX_MOVES = 60  # through Tor, a frontend is picked by chance
STRANGERS_S = 5.0
STRANGERS_TRIES = 48  # four minutes: with default settings, a node relays gossip only every other minute
BLOCKS_TIMEOUT_S = 120.0
RETRY_S = 0.2
POLL_S = 0.1

Say = Callable[[str, str], None]


class PlannedConnection(Struct, frozen=True):
    """A node, and the peer that it dials."""

    name: str
    node: CallableNode
    other: str
    node_id: str  # of the other one
    address: str
    frontend_address: str = ""  # dialled first; the node then keeps `address` for reconnecting


Opening = tuple[PlannedConnection, ChannelsSpec | BetweenSpec]


class NetworkBuilder:
    """Builds a scenario's topology. `say` receives progress messages."""

    def __init__(self, stage: Stage, say: Say) -> None:
        self.opened: dict[tuple[str, str], ChannelEnd] = {}  # by node and channel id
        self.connected: dict[str, int] = {}  # light peers, by group
        self._ends = {(end.node, end.peer, end.number): end for end in ends(stage.scenario.topology)}
        self._of_pair: Counter[frozenset[str]] = Counter()
        self._stage = stage
        self._say = say
        groups = stage.groups.values()
        self._whole = [group for group in groups if group.spec.channels is not None]
        self._light = [group for group in groups if group.spec.channels is None]
        self._nodes = [node for group in self._whole for node in group.nodes]
        self._peers = {node.name: node for node in self._nodes}
        self._everyone: dict[str, CallableNode] = {
            **({} if stage.hub is None else {HUB: stage.hub}),
            **self._peers,
        }
        self._opened: Counter[str] = Counter()  # channels of each, as far as we are
        by_onion = [group for group in self._whole if group.spec.through == ONION]
        self._by_onion = {node.name for group in by_onion for node in group.nodes}
        self._between = edges(stage.scenario.topology)
        self._leaves = leaves(stage.scenario.topology)
        # of several opens at once Eclair, for one, answers only some
        self._has_strangers = stage.hub is None or any(g.spec.implementation != OURS for g in self._whole)

    async def build(self, *, spread: bool = False, hurry: bool = False) -> None:
        """Raises CallFailed, naming the step that failed. `spread`: every frontend gets a session.

        `hurry`: our nodes reconnect, since that exchanges at once the gossip that would wait for two flushes.
        """
        if self._nodes:
            await self._list_peers()
            await all_of(*map(_connect, self._placed_ties()))
            self._say("info", f"{len(self._nodes)} peers connected")
            if spread:
                await self.spread()
            await self._open()
            await self._usable()
            if hurry and not self._has_strangers and not self._by_onion:
                await all_of(*map(_reconnect, self._placed_ties()))
                await self._usable()
            await self._learn()
        if self._light:
            await all_of(*(self._crowd(group) for group in self._light))

    async def _list_peers(self) -> None:
        """A hub that contributes to dual-funded opens does so for all peers, whose ids its file could not name."""
        if self._stage.hub is not None and self._stage.scenario.topology.cluster.backend.get("dual_funding"):
            node_ids = [node.node_id for node in self._nodes]
            await calls(self._stage.hub).setconfig(values={"dual_funding.peers": node_ids})
            await self._stage.restart(BACKEND)

    async def spread(self) -> None:
        """While a frontend has no session, reconnect a peer of the fullest one. Raises CallFailed."""
        for _ in range(MAX_MOVES):
            peers = await calls(self._everyone[HUB]).peers()
            held = {peer["node_id"]: peer["frontend"] for peer in peers if peer["frontend"]}
            counts = Counter(dict.fromkeys(self._stage.frontends, 0))
            counts.update(held.values())
            ((fullest, most),) = counts.most_common(1)
            dialled = (tie for tie in self._ties() if tie.other == HUB)
            movable = [tie for tie in dialled if held.get(self._peers[tie.name].node_id) == fullest]
            if all(counts.values()) or most < 2 or not movable:
                return
            await _reconnect(self._placed(movable[0], min(counts, key=counts.__getitem__)))

    def _placed_ties(self) -> list[PlannedConnection]:
        """The hub's peers take its frontends in turn (decision 107)."""
        turns = cycle(self._stage.frontend_addresses or [""])
        return [self._placed(tie, next(turns)) if tie.other == HUB else tie for tie in self._ties()]

    def _placed(self, tie: PlannedConnection, frontend: str) -> PlannedConnection:
        """Other implementations would keep the frontend's address, and never fail over."""
        foreign = (
            node.name for group in self._whole if group.spec.implementation != OURS for node in group.nodes
        )
        if tie.name in self._by_onion or tie.name in foreign:
            return tie
        return msgspec.structs.replace(tie, frontend_address=self._stage.frontend_addresses.get(frontend, ""))

    def _ties(self) -> list[PlannedConnection]:
        """The connections to make: one for each pair with channels, and one from each peer to the hub.

        A peer that has channels only with other peers does not connect to the hub. A leaf always dials,
        whichever side opens the channel, since it gets its gossip from the node that it has dialled.
        A second connection of a pair would replace the first, and end the opens on it.
        """
        elsewhere = {name for edge in self._between for name in (edge.opener, edge.acceptor)}
        ties = [
            *(
                self._tie(node.name, HUB)
                for group in self._whole
                for node in group.nodes
                if _each(group) or node.name not in elsewhere
            ),
            *(
                self._tie(edge.acceptor, edge.opener)
                if edge.acceptor in self._leaves
                else self._tie(edge.opener, edge.acceptor)
                for edge in self._between
            ),
        ]
        by_pair: dict[frozenset[str], PlannedConnection] = {}
        for tie in ties:
            by_pair.setdefault(frozenset((tie.name, tie.other)), tie)
        return list(by_pair.values())

    def _tie(self, name: str, other: str) -> PlannedConnection:
        stage, node = self._stage, self._everyone[name]
        if other == HUB:
            address = onion_of(stage).address if name in self._by_onion else stage.hub_address
            return PlannedConnection(name, node, other, stage.hub_id, address)
        peer = self._peers[other]
        return PlannedConnection(name, node, other, peer.node_id, peer.address)

    def _channels(self) -> list[Opening]:
        """The channels to open: the opener's connection and the parameters of each."""
        todo: list[Opening] = [
            (self._tie(node.name, HUB), group.spec.channels)
            for turn in range(max(_each(group) for group in self._whole))
            for group in self._whole
            for node in group.nodes
            if turn < _each(group) and group.spec.channels is not None
        ]
        todo += [(self._tie(edge.opener, edge.acceptor), edge.spec) for edge in self._between]
        return [(tie, for_leaf(spec) if self._leaves & {tie.name, tie.other} else spec) for tie, spec in todo]

    async def _open(self) -> None:
        """Open all channels in bounded batches, and confirm each batch."""
        todo = self._channels()
        funded = 0
        for part in self._batches(todo):
            if self._has_strangers:
                for tie, spec in part:
                    await self._open_one(tie, spec)
            else:
                await all_of(*(self._open_one(tie, spec) for tie, spec in part))
            self._opened.update(name for tie, _ in part for name in (tie.name, tie.other))
            height = await self._confirm()
            funded += len(part)
            of_all = "" if len(part) == len(todo) else f" of {len(todo)}"
            self._say("info", f"{funded}{of_all} channels funded, block {height}")

    async def _open_one(self, tie: PlannedConnection, spec: ChannelsSpec | BetweenSpec) -> None:
        """Policies are set before it confirms, so that its first channel_update has them."""
        self._of_pair[pair := frozenset((tie.name, tie.other))] += 1
        number = self._of_pair[pair]
        limits = spec.opener_limits if isinstance(spec, BetweenSpec) else Limits()
        options: dict[str, Any] = {} if limits == Limits() else {"options": msgspec.structs.asdict(limits)}
        made = await _retrying(tie).open(
            node_id=tie.node_id,
            funding_sat=spec.capacity_sat,
            push_msat=round(spec.capacity_sat * 1_000 * spec.balance),
            announce=spec.announce,
            channel_type=spec.type,
            **options,
        )
        for node, peer in ((tie.name, tie.other), (tie.other, tie.name)):
            end = self.opened[node, made["channel_id"]] = self._ends[node, peer, number]
            policy: dict[str, Any] = end.policy
            if policy:
                await calls(self._everyone[node]).setfees(channel_id=made["channel_id"], **policy)

    def _batches(self, todo: list[Opening]) -> Iterator[list[Opening]]:
        """Split the opens, in order, into batches that are within every node's limits on pending channels."""
        topology = self._stage.scenario.topology
        configs = [
            msgspec.convert(topology.cluster.channels | own, ChannelConfig)
            for own in ({}, *(group.spec.channel_config for group in self._whole))
        ]
        most = min(MAX_OPENING, *(config.max_pending for config in configs))
        most_per_pair = min(config.max_pending_per_peer for config in configs)
        batch: list[Opening] = []
        for tie, spec in todo:
            of_pair = sum({tie.name, tie.other} == {each.name, each.other} for each, _ in batch)
            if len(batch) == most or of_pair == most_per_pair:
                yield batch
                batch = []
            batch.append((tie, spec))
        if batch:
            yield batch

    async def _confirm(self) -> int:
        """Mine until all channels are usable: `open` returns before its funding transaction is in the mempool."""
        for _ in range(TRIES - 1):
            height = await self._mine(DEPTH)
            with contextlib.suppress(CallFailed):
                await self._usable(CONFIRM_TIMEOUT_S)
                return height
        height = await self._mine(DEPTH)
        await self._usable()
        return height

    async def _mine(self, blocks: int) -> int:
        """Mine, and wait until other implementations have seen it: Core Lightning may take a second a block."""
        height = await chain_of(self._stage).mine(blocks)
        slow = [node for group in self._whole for node in group.nodes if group.spec.implementation != OURS]

        async def seen() -> bool:
            answers = await asyncio.gather(*(calls(node).getinfo() for node in slow))
            return all(answer["block_height"] >= height for answer in answers)

        await wait_until(seen, BLOCKS_TIMEOUT_S, f"block {height} seen by all", POLL_S)
        return height

    async def _usable(self, timeout_s: float = SETTLE_TIMEOUT_S) -> None:
        missing: dict[str, str] = {}

        async def usable() -> bool:
            answers = await asyncio.gather(*(calls(node).channels() for node in self._everyone.values()))
            missing.clear()
            for name, channels in zip(self._everyone, answers, strict=True):
                ready = sum(bool(channel["usable"]) for channel in channels)
                if ready < max(self._opened[name], len(channels)):
                    missing[name] = f"{name} has {ready} of {self._opened[name]}"
            return not missing

        try:
            await wait_until(usable, timeout_s, "all channels usable", POLL_S)
        except CallFailed as failure:
            raise CallFailed(f"{failure}: {', '.join(missing.values())}") from failure

    async def _learn(self) -> None:
        """Wait until every node has all public channels in its graph."""
        wanted = sum(spec.announce for _, spec in self._channels())
        if not wanted:
            return
        if self._stage.scenario.topology.graph is not None:
            await self._learn_one_by_one()
            return

        async def complete() -> bool:
            graphs = await asyncio.gather(*(calls(node).graph() for node in self._everyone.values()))
            return all(self._is_complete(graph["channels"], wanted) for graph in graphs)

        tries, timeout_s = (STRANGERS_TRIES, STRANGERS_S) if self._has_strangers else (1, SETTLE_TIMEOUT_S)
        for turn in range(tries):  # other implementations take their own time
            try:
                await wait_until(complete, timeout_s, "all channels in everyone's graph", POLL_S)
                break
            except CallFailed:
                if turn == tries - 1:
                    raise
                await self._nudge(turn)
        self._say("good", "gossip complete")

    async def _learn_one_by_one(self) -> None:
        """With a large graph, query each channel instead of the whole graph. Only our nodes support that."""
        if self._has_strangers:
            return
        nodes = self._everyone.values()
        channels = [channel for node in nodes for channel in await calls(node).channels()]
        public = sorted({channel["short_channel_id"] or "" for channel in channels if channel["announce"]})
        for node, name in product(nodes, public):
            await wait_until(
                partial(_knows, node, name), SETTLE_TIMEOUT_S, f"{name} in everyone's graph", POLL_S
            )
        self._say("good", "gossip complete")

    async def _nudge(self, turn: int) -> None:
        """Mine a block, and reconnect once, so that nodes resend gossip that a peer has dropped."""
        await self._mine(1)
        if turn == 0:
            await all_of(*map(_reconnect, self._ties()))
            await self._usable()

    def _is_complete(self, channels: list[GraphChannel], wanted: int) -> bool:
        """Whether the graph has all of the run's channels with both policies. Other channels are ignored."""
        ends = {self._stage.hub_id, *(node.node_id for node in self._nodes)}
        ours = [channel for channel in channels if {channel["node_1"], channel["node_2"]} <= ends]
        return len(ours) >= wanted and all(all(channel["updates"]) for channel in ours)

    async def _crowd(self, group: PeerGroup) -> None:
        assert group.swarm is not None
        result: dict[str, Any] = await group.swarm.call("connect", per_s=group.spec.connect_per_s)
        self.connected[group.name] = result["connected"]
        self._say("info", f"{result['connected']} light peers of {group.name} connected")
        if result.get("failed"):
            self._say("bad", f"{result['failed']} light peers of {group.name} could not connect")


async def _knows(node: CallableNode, short_channel_id: str) -> bool:
    try:
        return all((await calls(node).graphchannel(short_channel_id=short_channel_id))["terms"])
    except CallFailed:
        return False


def _each(group: PeerGroup) -> int:
    return group.spec.channels.each if group.spec.channels else 0


async def _connect(tie: PlannedConnection) -> None:
    if tie.frontend_address:
        with contextlib.suppress(CallFailed):  # it is down or draining
            await calls(tie.node).connect(node_id=tie.node_id, address=tie.frontend_address)
    await _retrying(tie).connect(node_id=tie.node_id, address=tie.address)


async def _reconnect(tie: PlannedConnection) -> None:
    with contextlib.suppress(CallFailed):  # the other end may have been faster
        await calls(tie.node).disconnect(node_id=tie.node_id)
    await _connect(tie)


def _retrying(tie: PlannedConnection) -> AsyncApi:
    return AsyncApi(partial(_again, tie))


async def _again(tie: PlannedConnection, name: str, **arguments: Any) -> Any:
    """Call with retries: peers that all connect at once hit the node's DoS limits."""
    for turn in range(TRIES - 1):
        with contextlib.suppress(CallFailed):
            return await tie.node.call(name, **arguments)
        await asyncio.sleep(RETRY_S * 2**turn)
    try:
        return await tie.node.call(name, **arguments)
    except CallFailed as error:
        raise CallFailed(f"{tie.name}: {error}") from error
