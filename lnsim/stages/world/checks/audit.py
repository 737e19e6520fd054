"""A look into every node of a world, again and again: what a rare moment would show is there to be seen before."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, count
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from lnsim.stages.world.checks.rehearsal import Rehearsal
from lnsim.stages.world.checks.sizes import place
from lnsim.stages.world.loop import Turn
from node.backend.backend import Backend
from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.channels.channels import Record
from node.backend.payments.receiving import Received
from node.backend.payments.sending import Outgoing
from node.backend.store.store import StoreAway
from node.backend.store.tables import CHANNEL_OF_ID
from node.bitcoin.transaction import txid
from node.channel import views
from node.channel.model import ENDED, OPENING, UPDATING, Channel, Link, State, View, decode
from node.channel.reestablish import disconnected
from node.payment.forward import Forward
from node.payment.htlc import HtlcKey
from node.payment.receive import Phase
from node.runtime.runtime import Runtime
from node.wire.ids import ChannelId

LOOK_S = 0.5  # from one look to the next
POLL_S = 0.05  # until a node has nothing on its way to its database
LATER_LOOK_S = 3.0  # once the faults are over: little changes then, and it may be long until the end
MAX_TOLD = 3  # of one look


class Audit:
    """Mutable: remembers whose turn it is."""

    def __init__(
        self,
        backends: Callable[[], Mapping[str, Backend]],
        runtime: Callable[[], Runtime],
        complain: Callable[[str], None],
        has_lost_data: Callable[[], bool] = bool,
    ) -> None:
        """`backends`: those that are there, by name, the node under test first. `runtime`: for one that only reads."""
        self._backends = backends
        self._runtime = runtime
        self._complain = complain
        self._has_lost_data = has_lost_data
        self._rehearsal = Rehearsal()

    async def run(self, busy_s: float) -> None:
        """Until something is found: the rest would only follow from it. `busy_s`: how long faults may come."""
        loop = asyncio.get_running_loop()
        calm_s = loop.time() + busy_s
        for turn in count():
            await asyncio.sleep(LOOK_S if loop.time() < calm_s else LATER_LOOK_S)
            names = list(self._backends())
            name = names[turn // 2 % len(names) if turn % 2 else 0] if names else ""
            if found := [*self._contradictions(), *self._ends(), *await self.look(name)]:
                for complaint in found[:MAX_TOLD]:
                    self._complain(complaint)
                return

    def published(self, name: str, tx: bytes) -> None:
        """A node hands this to its bitcoind right now."""
        backend = self._backends().get(name)
        with suppress(StoreAway):
            for complaint in premature(backend, tx) if backend else ():
                self._complain(f"{name} publishes {complaint}")

    def _contradictions(self) -> Iterator[str]:
        for name, backend in self._backends().items():
            # a stop leaves some decisions to the next life
            if backend.running and backend.journal.is_settled and not backend.stop_requested.is_set():
                yield from (f"{name}: {complaint}" for complaint in contradictions(backend))

    def _ends(self) -> list[str]:
        """What would be lost if channels ended by force now."""
        if self._has_lost_data():
            return []  # the two ends of a channel no longer have the same state
        settled = {
            name: backend
            for name, backend in self._backends().items()
            if backend.running and backend.journal.is_settled
        }
        try:
            return list(self._rehearsal.complaints(settled))
        except StoreAway:
            return []
        except Exception as error:  # noqa: BLE001 - whatever it is, a block would show it
            return [f"a channel could not end by force: {error!r}"]

    async def look(self, name: str) -> list[str]:
        """What one node has not stored, once nothing of it is on its way."""
        while (backend := self._backends().get(name)) is not None:
            if backend.running and backend.journal.is_settled:
                try:
                    found = list(unstored(backend, self._runtime()))
                except StoreAway:
                    pass
                except Exception as error:  # noqa: BLE001 - whatever it is, a start would end with it
                    return [f"{name} could not start after a kill: {error!r}"]
                else:
                    return [f"{name} would not know after a kill: {each}" for each in found]
            await asyncio.sleep(POLL_S)
        return []


# What must fit together within a backend at any moment at which nothing of it is under way.


def contradictions(backend: Backend) -> Iterator[str]:
    """In words."""
    ties, parts = place(backend, "htlcs.circuits._forwards"), place(backend, "sending._parts")
    channels = [record.channel for record in backend.channels.by_id.values()]
    for channel in channels:
        if (
            channel.phase not in ENDED
            and channel.link is Link.OFFLINE
            and channel.closing
            and channel.closing.started
        ):
            yield f"channel {channel.channel_id.hex()[:8]}: the talks about its close outlive their connection"
        if channel.phase in UPDATING:
            name = f"channel {channel.channel_id.hex()[:8]}"
            said = chain(_sums(channel), _unsaid(backend, channel), _unowned(backend, channel))
            yield from (f"{name}: {complaint}" for complaint in said)
    # a stale channel drops its unsigned HTLCs, whose payments stay pending: they may have been signed after the copy
    numbers = {channel.channel_id: channel.next_offered_id for channel in channels if not channel.is_stale}
    for key in (*ties, *parts):
        if key.htlc_id >= numbers.get(key.channel_id, key.htlc_id + 1):
            yield f"HTLC {key.htlc_id} of {key.channel_id.hex()[:8]} has an owner, and was never offered"
    for node_id, peer in backend.switchboard.peers.items():
        is_gone = peer.session is None and not backend.switchboard.is_held(node_id)
        if is_gone and node_id not in backend.channels.by_peer:
            yield f"peer {node_id.hex()[:8]} is gone, has no channel, and is still known"
    counted = Counter(
        chain.from_iterable((c.node_id_1, c.node_id_2) for c in backend.graph.channels.values())
    )
    if counted != {node_id: node.channels for node_id, node in backend.graph.nodes.items()}:
        yield "the graph has nodes with more channels than there are, or fewer"
    for key in ties.keys() & parts.keys():
        yield f"HTLC {key.htlc_id} of {key.channel_id.hex()[:8]} is a forward and a payment of ours"
    yield from _untaught(backend)


def _untaught(backend: Backend) -> Iterator[str]:
    """Frontends that lag behind the graph until it happens to change again."""
    if place(backend, "keeper._flushing"):
        return
    for link, feed in place(backend, "keeper._feeds").items():
        missing = backend.graph.sequence - feed.position
        if missing and link.writable and feed.snapshot is None:
            yield f"{link.frontend_id} lacks {missing} changes of the graph, and nobody tells it"


def _sums(channel: Channel) -> Iterator[str]:
    """Running sums, held against what they are of."""
    for local, view in ((True, channel.local_view), (False, channel.remote_view)):
        offered, received = views.select(channel, views.NEXT, local=local)
        rate = views.next_feerate(channel, local=local)
        counted: View = views.recounted(channel, rate, local=local)
        whose = "our" if local else "the peer's"
        if (counted.trimmed_count, counted.dust_msat) != (view.trimmed_count, view.dust_msat):
            yield f"the dust of {whose} next commitment is miscounted"
        if (len(offered), len(received)) != (view.offered_count, view.received_count) or (
            sum(htlc.amount_msat for htlc in offered),
            sum(htlc.amount_msat for htlc in received),
        ) != (view.offered_msat, view.received_msat):
            yield f"the HTLCs of {whose} next commitment are miscounted"


def _unsaid(backend: Backend, channel: Channel) -> Iterator[str]:
    """What nobody will say any more, unless the peer happens to reconnect."""
    if channel.link is not Link.ONLINE:
        return
    if channel.wants_to_sign and not _is_pending(
        place(backend.channels.by_id[channel.channel_id], "pacer._timer")
    ):
        yield "there are changes, and nobody signs them"
    delayed = place(backend, "htlcs._answers._delayed")  # failures at the start of a blinded path
    for htlc in channel.received.values():
        is_decided = htlc.state is State.COMMITTED and htlc.resolution is not None
        if is_decided and HtlcKey(channel.channel_id, False, htlc.id) not in delayed:
            yield f"HTLC {htlc.id} was decided, and its peer is not told"


def _is_pending(timer: Turn | None) -> bool:
    """Whether it is still to fire; that of a paused process may be overdue."""
    if timer is None or timer.gone:
        return False
    return timer.when_s >= timer.loop.time() or (timer.gate is not None and not timer.gate.is_open)


def _unowned(backend: Backend, channel: Channel) -> Iterator[str]:
    """Each HTLC is of interest to somebody until it is decided."""
    ties, parts = place(backend, "htlcs.circuits._forwards"), place(backend, "sending._parts")
    letters = getattr(
        backend.htlcs.payer, "_sent", {}
    )  # of a courier (lnsim.peers.worker.courier) in front of the node
    owned = ties.keys() | parts.keys() | letters.keys()
    for htlc in channel.offered.values():
        key = HtlcKey(channel.channel_id, True, htlc.id)
        is_given_up = (  # upstream, since no force close would decide it
            channel.height > htlc.cltv_expiry
            and htlc.amount_msat < views.dust(channel, local=True).offered_msat
        )
        if htlc.state <= State.COMMITTED and htlc.resolution is None and key not in owned and not is_given_up:
            yield f"nobody knows what offered HTLC {htlc.id} is for"
    kept = (
        place(backend, name)
        for name in (
            "htlcs.circuits._by_upstream",
            "htlcs._waiting",
            "intercepting._held",
            "receiving._unchecked",
        )
    )
    deciding = set(chain(*kept, *place(backend, "lsp.jit._parts").values()))
    deciding.update(held.htlc.key for held, _ in chain(*place(backend, "lsp.holds._held").values()))
    for record, waiting in place(backend, "htlcs._unconfirmed").items():
        # a channel that is closing never becomes usable, so the next sweep decides its HTLCs
        if record.channel is channel and (channel.is_unconfirmed or channel.closing is not None):
            deciding.update(HtlcKey(channel.channel_id, False, effect.htlc.id) for effect, _ in waiting)
    invoices = place(backend, "receiving._open").values()
    deciding.update(part.key for row in invoices for part in row.state.parts)
    for htlc in channel.received.values():
        key = HtlcKey(channel.channel_id, False, htlc.id)
        if htlc.state is State.COMMITTED and htlc.resolution is None and key not in deciding:
            yield f"nobody decides about received HTLC {htlc.id}"


# What a node would find if it were killed right now: all that it loads then has to be what it knows already.

MAX_LENGTH = 60  # of a value, in words

Known = dict[str, Mapping[Any, Any]]


def unstored(live: Backend, runtime: Runtime) -> Iterator[str]:
    """In words; to be asked while nothing is on its way to the database."""
    other = Backend(runtime, live.config, live.client, live.store, live.version, accept_older=True)
    other.chain = cast(ChannelsOnChain, _NoChain())
    for part in (
        other.books,
        other.allowance,
        other.channels,
        other.htlcs,
        other.receiving,
        other.sending,
        other.keeper,
        other.dialler,
        other.announcer,
    ):
        part.load(live.store)
    here, there = _known(live), _known(other)
    for what in here:
        yield from _differences(what, here[what], there[what])


def premature(live: Backend, tx: bytes) -> Iterator[str]:
    """Store, then publish: a funding or a commitment, while the database has its channel as it was before."""
    name = txid(tx)
    for channel_id, record in live.channels.by_id.items():
        channel = record.channel
        is_funding = channel.funding is not None and channel.funding.txid == name
        if is_funding or (channel.local_commit is not None and channel.local_commit.txid == name):
            phases = {decode(row.data).phase for row in CHANNEL_OF_ID.read(live.store, channel_id)}
            if phases <= set(OPENING if is_funding else UPDATING):
                yield f"{'the funding' if is_funding else 'a commitment'} of {channel_id.hex()[:8]}, and has not stored that"


class _NoChain:
    """Nobody watches for a backend that only reads."""

    height = 0

    def watch_public(self, short_channel_id: int) -> None:
        pass


def _known(backend: Backend) -> Known:
    """All that has to outlive a kill, as far as it does."""
    known = {what: lasting(place(backend, where)) for what, (where, lasting) in LASTING.items()}
    # an invoice that has expired stays in memory until the next sweep, and a start does not load it
    soon_s = backend.runtime.now() + 1
    payable = {key: row for key, row in known["invoice"].items() if not row.has_expired(soon_s)}
    return known | {"invoice": payable}


def _channels(by_id: Mapping[ChannelId, Record]) -> Mapping[Any, Any]:
    channels = (record.channel for record in by_id.values())
    return {each.channel_id: _resumed(each) for each in channels if each.phase not in OPENING}


def _resumed(channel: Channel) -> Channel:
    """As it is once the connection is lost; blocks are told again."""
    return replace(disconnected(channel)[0], height=0, doubted_until=0)


def _forwards(ties: Mapping[HtlcKey, Forward]) -> Mapping[Any, Any]:
    """That one failed is kept with the HTLC upstream."""
    return {key: replace(tie, failed=False) for key, tie in ties.items()}


def _invoices(rows: Mapping[bytes, Received]) -> Mapping[Any, Any]:
    """Without blinded invoices that are paid in part: their HTLCs bring them back."""
    return {
        key: _promised(row) if row.state.phase is Phase.OPEN else row
        for key, row in rows.items()
        if not (row.is_unstored and row.state.phase is Phase.OPEN)
    }


def _promised(row: Received) -> Received:
    """Parts that wait for others arrive again, and with them their entries in the list of HTLCs."""
    bare = replace(row.state, parts=(), total_msat=0, deadline_s=None, release_height=None)
    return replace(row, state=bare, htlcs=())


def _payments(running: Mapping[bytes, Outgoing]) -> Mapping[Any, Any]:
    return {key: outgoing.payment for key, outgoing in running.items()}


def _parts(parts: Mapping[HtlcKey, tuple[Outgoing, int]]) -> Mapping[Any, Any]:
    return {key: (outgoing.payment.payment_hash, part) for key, (outgoing, part) in parts.items()}


def _all(known: Mapping[Any, Any]) -> Mapping[Any, Any]:
    return known


def _one(total: Any) -> Mapping[Any, Any]:
    return {"": total}


# Where a backend has it, and what of it is the same after a kill.
LASTING: dict[str, tuple[str, Callable[[Any], Mapping[Any, Any]]]] = {
    "channel": ("channels.by_id", _channels),
    "forward": ("htlcs.circuits._forwards", _forwards),
    "invoice": ("receiving._open", _invoices),
    "payment": ("sending._running", _payments),
    "part of a payment": ("sending._parts", _parts),
    "channel of the graph": ("graph.channels", _all),
    "node of the graph": ("graph.nodes", _all),
    "address": ("dialler._addresses", _all),
    "peer's terms": ("announcer._terms", _all),
    "own terms": ("announcer.own_terms._histories", _all),
    "fees": ("announcer.own_terms._set", _all),
    "total": ("books.totals.sum", _one),
}


def _differences(what: str, here: Mapping[Any, Any], there: Mapping[Any, Any]) -> Iterator[str]:
    if here == there:
        return
    for key in {**here, **there}:
        if here.get(key) != there.get(key):
            yield f"{what} {_short(key)}: {_difference(here.get(key), there.get(key))}"


def _difference(one: Any, other: Any) -> str:
    if isinstance(one, dict) and isinstance(other, dict):
        return "; ".join(_differences("at", one, other))
    if not isinstance(one, Struct) or type(one) is not type(other):
        return f"{_short(one)}, and stored is {_short(other)}"
    pairs = ((name, getattr(one, name), getattr(other, name)) for name in one.__struct_fields__)
    return ", ".join(f"{name} {_difference(mine, its)}" for name, mine, its in pairs if mine != its)


def _short(value: Any) -> str:
    text = value.hex() if isinstance(value, bytes) else repr(value)
    return text if len(text) <= MAX_LENGTH else f"{text[:MAX_LENGTH]}..."
