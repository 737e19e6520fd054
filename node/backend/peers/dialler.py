"""Makes outbound connections: on request, and to reconnect to channel peers and persistent ones with backoff."""

from collections.abc import Callable, Mapping
from itertools import islice

from node.backend.channels.channels import ChannelRegistry
from node.backend.link.session import Session
from node.backend.peers.frontend_choice import is_reached
from node.backend.peers.switchboard import Switchboard
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, PEERS, PeerRow
from node.channel.static_backup import needs_peer
from node.config.addresses import Kind, join_address, kind_of
from node.errors import ErrorCode, Refused
from node.gossip.graph import NetworkGraph
from node.gossip.raw import node_addresses
from node.runtime import logs
from node.runtime.batched_iteration import BatchCursor
from node.runtime.handshakes import HandshakeWorker
from node.runtime.runtime import Runtime
from node.waits.wait_table import WaitKind
from node.wire.addresses import decode_addresses
from node.wire.ids import NodeId

FIRST_PAUSE_S = 0.5
MAX_PAUSE_S = WaitKind.PEER_OFFLINE.deadline.s
ANSWERED_PAUSE_S = 5.0  # at most after a session, however short: the peer is there again
PAUSE_FACTOR = 2.0
# Through a proxy an onion service comes first: it needs no exit, and Tor's exits are refused by many.
PREFERENCE: tuple[Kind | None, ...] = (None, "onion", "ipv4", "ipv6", "dns")
# peers checked per tick, in a millisecond or two; more are checked round-robin
MAX_LOOKED_AT = 1_000
MAX_KEPT = 1_000
KEPT_PREFIX = "persistent:"  # of keys in the table `meta`; each value is the node id
MAX_AT_ONCE = 20  # dials under way for each queue: a restart with a thousand peers is no storm

log = logs.get("dial")


class _RetryState:
    """When to try a peer again."""

    __slots__ = ("failure", "next_s", "pause_s", "running", "tries")

    def __init__(self, next_s: float) -> None:
        self.next_s = next_s
        self.pause_s = FIRST_PAUSE_S
        self.running = False
        self.tries = 0  # that failed in a row, each at the next of its addresses
        self.failure = ""


class _DialQueue:
    """Peers that wait for a dial, in the order in which they became due."""

    def __init__(self) -> None:
        self.due: dict[NodeId, None] = {}
        self.running = 0


class Dialler:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        switchboard: Switchboard,
        channels: ChannelRegistry,
        handshakes: HandshakeWorker,
        graph: NetworkGraph,
        enabled: Callable[[], bool],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._switchboard = switchboard
        self._channels = channels
        self._handshakes = handshakes
        self._graph = graph
        self._enabled = enabled
        self._addresses: dict[NodeId, str] = {}
        self._kept: dict[NodeId, None] = {}  # redialled without a channel, as the operator asked
        self._configured: Mapping[NodeId, list[str]] = {}  # likewise, by the setting `peers`
        self._plans: dict[NodeId, _RetryState] = {}
        # A dial of a silent peer takes up to two minutes. Peers with HTLCs, and those that have just disconnected,
        # do not wait for the others.
        self._urgent, self._others = _DialQueue(), _DialQueue()
        self._rounds = BatchCursor[NodeId](MAX_LOOKED_AT)

    @property
    def stored_addresses(self) -> Mapping[NodeId, str]:
        return self._addresses

    def load(self, store: Store) -> None:
        self._addresses.update(PEERS.all.read(store))
        self._kept = dict.fromkeys(sorted(map(NodeId, store.meta_values(KEPT_PREFIX))))

    def configure(self, peers: Mapping[NodeId, list[str]]) -> None:
        """A peer that is no longer listed keeps its session."""
        for node_id in {*peers, *self._configured}:
            if peers.get(node_id) != self._configured.get(node_id):
                self._plans.pop(node_id, None)
        self._configured = peers

    async def connect(self, node_id: NodeId, address: str) -> Session:
        """A session with this peer; its address is remembered. Raises Refused."""
        session = await self._switchboard.connect(node_id, address, self._handshakes.initiator(node_id))
        self.know(node_id, address)
        return session

    def know(self, node_id: NodeId, address: str) -> None:
        """Store the peer's address."""
        if self._addresses.get(node_id) != address:
            self._addresses[node_id] = address
            self._journal.write(PEERS.put, *PeerRow(node_id, address))

    def keep(self, node_id: NodeId, address: str) -> None:
        """Redial the peer until `let_go`, also after a restart. Raises Refused."""
        if node_id not in self._kept and len(self._kept) >= MAX_KEPT:
            raise Refused(
                f"persistent: {MAX_KEPT} peers are persistent, which is the limit; disconnect some",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        self._kept[node_id] = None
        self._journal.write(META.put, KEPT_PREFIX + node_id.hex(), node_id)
        if (
            address and node_id not in self._channels.by_peer
        ):  # an untried address replaces none that channels need
            self.know(node_id, address)

    def let_go(self, node_id: NodeId) -> bool:
        """Stop redialling the peer. Returns whether it was persistent."""
        was_kept = node_id in self._kept
        if was_kept:
            del self._kept[node_id]
            self._journal.write(META.delete, KEPT_PREFIX + node_id.hex())
        return was_kept

    @property
    def persistent(self) -> list[NodeId]:
        return list(dict.fromkeys((*self._kept, *self._configured)))

    def failure(self, node_id: NodeId) -> str:
        """Why the peer's last dial failed, or why there is none; empty if it is connected or about to be dialled."""
        if self._switchboard.session_of(node_id) is not None:
            return ""
        if not self._enabled():
            return "`reconnect` is off"
        plan = self._plans.get(node_id)
        return "" if plan is None else plan.failure

    def on_tick(self) -> None:
        """Dial the offline peers whose retry is due. Called about twice a second."""
        if not self._enabled():
            self._channels.gone.clear()
            return
        if not self._switchboard.links:
            return
        now_s, gone = self._runtime.monotonic(), self._channels.gone
        for node_id in dict.fromkeys(
            (*islice(gone, MAX_LOOKED_AT), *self._rounds.next(self._channels.by_peer), *self.persistent)
        ):
            if not self._is_missing(node_id) or self._enqueue(node_id, now_s):
                gone.pop(node_id, None)
        for queue in (self._urgent, self._others):
            for node_id in list(islice(queue.due, MAX_LOOKED_AT)):
                if queue.running >= MAX_AT_ONCE:
                    break
                del queue.due[node_id]
                self._dial(node_id, queue)

    def _is_missing(self, node_id: NodeId) -> bool:
        if self._switchboard.session_of(node_id) is not None:
            self._plans.pop(node_id, None)
            return False
        records = self._channels.by_peer.get(node_id, {})
        is_persistent = node_id in self._kept or node_id in self._configured
        is_wanted = is_persistent or any(needs_peer(r.channel) for r in records.values())
        return is_wanted and not (
            self._switchboard.is_held(node_id) or self._switchboard.refuses_peer(node_id)
        )

    def _enqueue(self, node_id: NodeId, now_s: float) -> bool:
        """Queue the peer for a dial; False if that is not due yet."""
        plan = self._plans.get(node_id)
        if plan is None:
            # it has just disconnected: the side that dialled redials at once, and the other waits so that
            # they do not cross
            dials_us = self._switchboard.peer(node_id).dials_us
            pause_s = FIRST_PAUSE_S * self._runtime.random.random() if dials_us else 0.0
            plan = self._plans[node_id] = _RetryState(now_s + pause_s)
        if node_id in self._channels.gone:  # it was there a moment ago, however long it had been away
            plan.next_s = min(plan.next_s, now_s + ANSWERED_PAUSE_S)
        if plan.running:
            return True
        if plan.next_s > now_s:
            return False
        channels = (record.channel for record in self._channels.by_peer.get(node_id, {}).values())
        if node_id in self._channels.gone or any(ch.offered or ch.received for ch in channels):
            self._others.due.pop(node_id, None)
            self._urgent.due[node_id] = None
        elif node_id not in self._urgent.due:
            self._others.due[node_id] = None
        return True

    def _dial(self, node_id: NodeId, queue: _DialQueue) -> None:
        """Try its next address, unless it has connected while it waited."""
        if not self._is_missing(node_id) or (plan := self._plans.get(node_id)) is None:
            return
        if not (addresses := self.addresses(node_id)):
            plan.failure = "no address is known"
            return
        queue.running += 1
        plan.running = True
        address = addresses[plan.tries % len(addresses)]
        self._runtime.spawn(self._try(node_id, address, plan, queue), "dial")

    async def reach(self, node_id: NodeId) -> Session:
        """A session with this peer, at any address that is known of it. Raises Refused."""
        why = Refused("no address of this peer is known; say NODE_ID@HOST:PORT")
        for address in self.addresses(node_id):
            try:
                return await self.connect(node_id, address)
            except Refused as error:
                why = Refused(f"{address}: {error}")
        raise why

    def address_of(self, node_id: NodeId) -> str:
        """Where it is likely to be found later; empty where nobody knows."""
        addresses, known = self.addresses(node_id), self._addresses.get(node_id, "")
        return known if known in addresses else next(iter(addresses), "")

    def addresses(self, node_id: NodeId) -> list[str]:
        """Where to try, direct addresses before proxied ones; within each, the configured and the last one come first."""
        known = self._addresses.get(node_id)
        node = self._graph.nodes.get(node_id)
        found = [*self._configured.get(node_id, ()), *(() if known is None else (known,))]
        if node is not None and node.announcement is not None:
            announced = decode_addresses(node_addresses(node.announcement))
            found += sorted((join_address(*each) for each in announced), key=self._preference)
        found.sort(key=lambda each: self._preference(each)[0])
        links, dialling = self._switchboard.links.values(), self._switchboard.dialling
        # where none is reached, dialling one says why
        return [each for each in dict.fromkeys(found) if is_reached(links, each, dialling)] or found[:1]

    def _preference(self, address: str) -> tuple[bool, int]:
        kind = kind_of(address)
        return self._switchboard.dialling.way(kind) != "direct", PREFERENCE.index(kind)

    async def _try(self, node_id: NodeId, address: str, plan: _RetryState, queue: _DialQueue) -> None:
        growth = 1.0  # a peer that answers and goes again waits no longer each time
        try:
            await self.connect(node_id, address)
        except Refused as error:
            growth = PAUSE_FACTOR
            plan.tries, plan.failure = plan.tries + 1, f"{address}: {error}"
            log.debug("not_connected", peer=node_id.hex(), address=address, error=str(error))
        else:
            plan.pause_s = min(plan.pause_s, ANSWERED_PAUSE_S)
            plan.tries, plan.failure = 0, ""
        finally:
            plan.running = False
            queue.running -= 1
        jitter = 0.5 + self._runtime.random.random()
        plan.next_s = self._runtime.monotonic() + plan.pause_s * jitter
        plan.pause_s = min(MAX_PAUSE_S, plan.pause_s * growth)
