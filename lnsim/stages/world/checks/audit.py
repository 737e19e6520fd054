"""Periodically audits every simulated node: its memory must be consistent, and match its database."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, count
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from lnsim.peers.worker.prepared_payments import PreparedPayer
from lnsim.stages.world.checks.close_dry_run import ForceCloseDryRun
from lnsim.stages.world.loop import ScheduledCallback
from node.backend.backend import Backend
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.graph.graph_service import GraphService
from node.backend.inspection import Inspection, inspect
from node.backend.payments.receiving import InvoiceRecord
from node.backend.payments.sending import PaymentRecord
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import CHANNEL_OF_ID
from node.bitcoin.transaction import txid_of
from node.channel import views
from node.channel.events import PeerDisconnected
from node.channel.fundings import on_candidates
from node.channel.model import (
    ENDED,
    OPENING,
    UPDATING,
    Channel,
    ChannelLifecycle,
    CommitmentTotals,
    PeerConnectivity,
    UpdateState,
    decode,
)
from node.channel.reestablish import disconnected
from node.channel.step import step
from node.gossip.raw import ChannelAnnouncementFields
from node.payment.forward import ForwardCircuit
from node.payment.htlc import HtlcKey
from node.payment.receive import IncomingPhase
from node.runtime.runtime import Runtime

LOOK_S = 0.5  # between audits
POLL_S = 0.05  # until a node has no pending writes
LATER_LOOK_S = 3.0  # once the faults are over: little changes then, and it may be long until the end
MAX_TOLD = 3  # findings reported per audit


class StateAudit:
    """Audits the nodes round-robin."""

    def __init__(
        self,
        backends: Callable[[], Mapping[str, Backend]],
        runtime: Callable[[], Runtime],
        report_violation: Callable[[str], None],
        has_lost_data: Callable[[], bool] = bool,
    ) -> None:
        """`backends`: the running ones by name, the node under test first.

        `runtime`: makes a read-only runtime.
        """
        self._backends = backends
        self._runtime = runtime
        self._report_violation = report_violation
        self._has_lost_data = has_lost_data
        self._rehearsal = ForceCloseDryRun()

    async def run(self, busy_s: float) -> None:
        """Audit until the first finding, since later ones would follow from it. `busy_s`: how long faults last."""
        loop = asyncio.get_running_loop()
        calm_s = loop.time() + busy_s
        for turn in count():
            await asyncio.sleep(LOOK_S if loop.time() < calm_s else LATER_LOOK_S)
            names = list(self._backends())
            name = names[turn // 2 % len(names) if turn % 2 else 0] if names else ""
            if found := [*self._contradictions(), *self._ends(), *await self.look(name)]:
                for violation in found[:MAX_TOLD]:
                    self._report_violation(violation)
                return

    def published(self, name: str, tx: bytes) -> None:
        """Check a transaction that a node is broadcasting right now."""
        backend = self._backends().get(name)
        with suppress(StoreUnavailable):
            for violation in premature(backend, tx) if backend else ():
                self._report_violation(f"{name} publishes {violation}")

    def _contradictions(self) -> Iterator[str]:
        for name, backend in self._backends().items():
            # a stop leaves some decisions to the next start
            if backend.running and backend.journal.is_settled and not backend.stop_requested.is_set():
                yield from (f"{name}: {violation}" for violation in contradictions(backend))

    def _ends(self) -> list[str]:
        """The problems that a force close of any channel would have now."""
        if self._has_lost_data():
            return []  # the two ends of a channel no longer have the same state
        settled = {
            name: backend
            for name, backend in self._backends().items()
            if backend.running and backend.journal.is_settled
        }
        try:
            return list(self._rehearsal.complaints(settled))
        except StoreUnavailable:
            return []
        except Exception as error:  # noqa: BLE001 - whatever it is, a block would show it
            return [f"a channel could not end by force: {error!r}"]

    async def look(self, name: str) -> list[str]:
        """The differences between one node's memory and its database, once no write is pending."""
        while (backend := self._backends().get(name)) is not None:
            if backend.running and backend.journal.is_settled:
                try:
                    found = list(unstored(backend, self._runtime()))
                except StoreUnavailable:
                    pass
                except Exception as error:  # noqa: BLE001 - whatever it is, a start would end with it
                    return [f"{name} could not start after a kill: {error!r}"]
                else:
                    return [f"{name} would not know after a kill: {each}" for each in found]
            await asyncio.sleep(POLL_S)
        return []


# The invariants within a backend, whenever it has no work in progress.


def contradictions(backend: Backend) -> Iterator[str]:
    """The inconsistencies in a node's memory, in words."""
    state = inspect(backend)
    ties, parts = state.forwards, state.payment_parts
    channels = [record.channel for record in backend.channels.by_id.values()]
    for channel in channels:
        if (
            channel.phase not in ENDED
            and channel.link is PeerConnectivity.OFFLINE
            and channel.closing
            and channel.closing.started
        ):
            yield f"channel {channel.channel_id.hex()[:8]}: the talks about its close outlive their connection"
        if channel.phase in UPDATING:
            name = f"channel {channel.channel_id.hex()[:8]}"
            said = chain(_sums(channel), _unsaid(backend, state, channel), _unowned(backend, state, channel))
            yield from (f"{name}: {violation}" for violation in said)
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
    for frontend_id, missing in state.unsent_graph_changes.items():
        yield f"{frontend_id} lacks {missing} changes of the graph, and nobody tells it"


def _sums(channel: Channel) -> Iterator[str]:
    """Compare the cached totals of both next commitments with a recount of their HTLCs."""
    for each in (channel, *on_candidates(channel)):
        if min(each.local_view.local_msat, each.local_view.remote_msat) < 0:
            yield f"a balance is negative on its funding {each.funded.funding.txid[::-1].hex()[:8]}"
    for local, view in ((True, channel.local_view), (False, channel.remote_view)):
        offered, received = views.select(channel, views.NEXT, local=local)
        rate = views.next_feerate_per_kw(channel, local=local)
        counted: CommitmentTotals = views.recounted(channel, rate, local=local)
        whose = "our" if local else "the peer's"
        if (counted.trimmed_count, counted.dust_msat) != (view.trimmed_count, view.dust_msat):
            yield f"the dust of {whose} next commitment is miscounted"
        if (len(offered), len(received)) != (view.offered_count, view.received_count) or (
            sum(htlc.amount_msat for htlc in offered),
            sum(htlc.amount_msat for htlc in received),
        ) != (view.offered_msat, view.received_msat):
            yield f"the HTLCs of {whose} next commitment are miscounted"


def _unsaid(backend: Backend, state: Inspection, channel: Channel) -> Iterator[str]:
    """Updates and signatures that are due, and that will not be sent unless the peer reconnects."""
    if channel.link is not PeerConnectivity.ONLINE:
        if channel.link is PeerConnectivity.OFFLINE and channel.quiescence is not None:
            yield "its quiescence outlives the connection"
        return
    timer = cast(
        ScheduledCallback | None, backend.channels.by_id[channel.channel_id].pacer.timer
    )  # of a world's loop
    if channel.wants_to_sign and not _is_pending(timer):
        yield "there are changes, and nobody signs them"
    for htlc in channel.received.values():
        is_decided = (
            htlc.state is UpdateState.COMMITTED and htlc.resolution is not None and not channel.is_paused
        )
        if is_decided and HtlcKey(channel.channel_id, False, htlc.id) not in state.delayed_failures:
            yield f"HTLC {htlc.id} was decided, and its peer is not told"


def _is_pending(timer: ScheduledCallback | None) -> bool:
    """Whether it is still to fire; that of a paused process may be overdue."""
    if timer is None or timer.gone:
        return False
    return timer.when_s >= timer.loop.time() or (timer.gate is not None and not timer.gate.is_open)


def _unowned(backend: Backend, state: Inspection, channel: Channel) -> Iterator[str]:
    """Each unresolved HTLC must belong to a forward, a payment or a pending decision."""
    payer = backend.htlcs.payer
    owned = {
        *state.forwards,
        *state.payment_parts,
        *(payer.in_flight if isinstance(payer, PreparedPayer) else ()),
    }
    for htlc in channel.offered.values():
        key = HtlcKey(channel.channel_id, True, htlc.id)
        is_given_up = (  # failed upstream, since no force close would resolve it
            channel.height > htlc.cltv_expiry
            and htlc.amount_msat < views.dust(channel, local=True).offered_msat
        )
        if (
            htlc.state <= UpdateState.COMMITTED
            and htlc.resolution is None
            and key not in owned
            and not is_given_up
        ):
            yield f"nobody knows what offered HTLC {htlc.id} is for"
    deciding = set(state.owned_received)
    # a channel that is closing never becomes usable, so the next sweep decides its HTLCs
    if channel.awaits_reestablish or channel.closing is not None:
        deciding.update(state.waiting_for_reestablish)
    for htlc in channel.received.values():
        key = HtlcKey(channel.channel_id, False, htlc.id)
        if htlc.state is UpdateState.COMMITTED and htlc.resolution is None and key not in deciding:
            yield f"nobody decides about received HTLC {htlc.id}"


# What a node would load if it were killed now must equal what it has in memory.

MAX_LENGTH = 60  # of a value, in words

Known = dict[str, Mapping[Any, Any]]


def unstored(live: Backend, runtime: Runtime) -> Iterator[str]:
    """The differences between memory and database, in words. Call it while no write is pending."""
    other = Backend(runtime, live.config, live.client, live.store, live.version, accept_older=True)
    keeper = GraphService(runtime, other.journal, other.graph, _NullChain(), other.node_id)
    for part in (
        other.books,
        other.allowance,
        other.channels,
        other.htlcs,
        other.receiving,
        other.sending,
        keeper,
        other.dialler,
        other.announcer,
    ):
        part.load(live.store)
    here, there = _known(live), _known(other)
    for what in here:
        yield from _differences(what, here[what], there[what])


def premature(live: Backend, tx: bytes) -> Iterator[str]:
    """Checks "store, then publish": a funding, splice or commitment was broadcast before its channel was stored."""
    txid = txid_of(tx)
    for channel_id, record in live.channels.by_id.items():
        channel = record.channel
        is_funding = any(each[0] == txid for each in channel.funding_outpoints)
        if is_funding or (channel.local_commit is not None and channel.local_commit.txid == txid):
            stored = [decode(row.data) for row in CHANNEL_OF_ID.read(live.store, channel_id)]
            if is_funding:
                stored = [each for each in stored if txid in dict(each.funding_outpoints)]
            if {each.phase for each in stored} <= set(OPENING if is_funding else UPDATING):
                yield f"{'the funding' if is_funding else 'a commitment'} of {channel_id.hex()[:8]}, and has not stored that"


class _NullChain:
    """The chain of a read-only backend, which watches nothing."""

    height = 0

    async def funding_output(self, channel: ChannelAnnouncementFields) -> None:
        pass

    def watch_public(self, channel: ChannelAnnouncementFields) -> None:
        pass


def _known(backend: Backend) -> Known:
    """All state that must survive a kill, without its transient parts."""
    state = inspect(backend)
    # an invoice that has expired stays in memory until the next sweep, and a start does not load it
    soon_s = backend.runtime.now() + 1
    return {
        "channel": _channels(backend.channels),
        "forward": _forwards(state.forwards),
        "invoice": {k: row for k, row in _invoices(state.invoices).items() if not row.has_expired(soon_s)},
        "payment": _payments(state.payments),
        "part of a payment": _parts(state.payment_parts),
        "channel of the graph": backend.graph.channels,
        "node of the graph": backend.graph.nodes,
        "address": state.peer_addresses,
        "peer's terms": state.peer_policies,
        "own terms": state.own_policies,
        "fees": state.fee_settings,
        "total": {"": backend.books.totals.sum},
    }


def _channels(registry: ChannelRegistry) -> Mapping[Any, Any]:
    channels = (_without_attempt(record, registry) for record in registry.by_id.values())
    kept = (each for each in channels if each.phase not in OPENING or (each.dual and each.dual.is_committed))
    return {each.channel_id: _resumed(each) for each in kept if each.phase is not ChannelLifecycle.FORGOTTEN}


def _without_attempt(record: ChannelRecord, registry: ChannelRegistry) -> Channel:
    """A dual-funded open as after a restart, which drops its caller and an attempt that we have not signed."""
    channel = record.channel
    if channel.dual is not None:
        channel, _ = step(channel, PeerDisconnected(), record.keys, registry.policy)
    if channel.dual is None:
        return channel
    return replace(
        channel, dual=replace(channel.dual, command_id=None, attempts=0, peer_requires_confirmed=False)
    )


def _resumed(channel: Channel) -> Channel:
    """The channel as after a disconnection, without heights: blocks are replayed after a restart."""
    offline = channel if channel.phase in OPENING else disconnected(channel)[0]
    return replace(offline, height=0, restart=replace(offline.restart, grace_until_height=0))


def _forwards(ties: Mapping[HtlcKey, ForwardCircuit]) -> Mapping[Any, Any]:
    """Without the `failed` flag, which is stored with the upstream HTLC."""
    return {key: replace(tie, failed=False) for key, tie in ties.items()}


def _invoices(rows: Mapping[bytes, InvoiceRecord]) -> Mapping[Any, Any]:
    """Without partly paid blinded invoices, which are restored from their HTLCs."""
    return {
        key: _promised(row) if row.state.phase is IncomingPhase.OPEN else row
        for key, row in rows.items()
        if not (row.is_unstored and row.state.phase is IncomingPhase.OPEN)
    }


def _promised(row: InvoiceRecord) -> InvoiceRecord:
    """Without the parts of an incomplete MPP set: they are replayed, and so are their entries in `htlcs`."""
    bare = replace(row.state, parts=(), total_msat=0, deadline_s=None, release_height=None)
    return replace(row, state=bare, htlcs=())


def _payments(running: Mapping[bytes, PaymentRecord]) -> Mapping[Any, Any]:
    return {key: outgoing.payment for key, outgoing in running.items()}


def _parts(parts: Mapping[HtlcKey, tuple[PaymentRecord, int]]) -> Mapping[Any, Any]:
    return {key: (outgoing.payment.payment_hash, part) for key, (outgoing, part) in parts.items()}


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
