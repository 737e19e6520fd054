"""The one ordered list of a backend's parts: what each does at the start, and on which timer it runs."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial
from inspect import iscoroutinefunction

from msgspec import Struct

from node.backend.node import Node
from node.backend.store.store import Statements, Store

# Periods of timers, in ticks of half a second.
TICK = 1
BEAT = 2
LOOK = 10
SLOW = 20
WALLET = 60

Timer = Callable[[], Awaitable[None] | None]


class LifecycleHooks(Struct, frozen=True):
    """What one part does. Each step runs for all parts, in the order of `parts`, before the next step begins."""

    load: Callable[[Store], None] | None = None  # read its rows
    restored: Callable[[], Statements] | None = (
        None  # only on an older copy: rows to commit before it is used
    )
    resume: Callable[[], None] | None = None  # go on with what was under way
    timers: Mapping[int, Timer] = {}  # by period


def parts(node: Node, *, is_restored: bool) -> tuple[LifecycleHooks, ...]:
    """The order protects funds. A part has a second entry only for a step that has to wait."""
    chain, channels, htlcs, sending = node.chain, node.channels, node.htlcs, node.sending
    board, announcer, offers, recovery = node.switchboard, node.announcer, node.offers, node.recovery
    towers, interceptor = node.towers, node.interceptor
    look, check_wallet = _spawning(node, chain.look, "look"), _spawning(node, chain.check_wallet, "wallet")
    return (
        # before the chain, which tells the wallet what we have published
        LifecycleHooks(lambda store: node.wallets.load(store, chain.tip, is_older=is_restored)),
        LifecycleHooks(node.books.load),
        LifecycleHooks(node.allowance.load),
        # invoices and payments are known before any HTLC is decided
        LifecycleHooks(node.receiving.load, timers={TICK: node.receiving.on_tick}),
        LifecycleHooks(sending.load, timers={TICK: sending.on_tick}),
        LifecycleHooks(node.mission_control.load),
        # before the channels, which ask it whose session a frontend may still hold
        LifecycleHooks(resume=board.resume, timers={TICK: board.on_tick, BEAT: board.beat}),
        # before everything that reads channels
        LifecycleHooks(
            channels.load,
            channels.restored,
            lambda: channels.resume(chain.height, board.is_held, chain.take_undone()),
        ),
        LifecycleHooks(node.checkpoints.load, node.checkpoints.restored),
        # preimages that we have go upstream before anything else is decided
        LifecycleHooks(htlcs.load, resume=htlcs.resume, timers={TICK: htlcs.on_tick}),
        LifecycleHooks(node.receiving.load_unsettled, resume=node.receiving.resume),
        LifecycleHooks(chain.load, resume=chain.resume, timers={LOOK: look, WALLET: check_wallet}),
        LifecycleHooks(timers={LOOK: chain.sweeper.retry, BEAT: chain.sweeper.shared_anchors.on_tick}),
        # after the chain, which watches its public channels
        LifecycleHooks(node.graph_service.load, timers={SLOW: node.graph_service.retry_unverified}),
        LifecycleHooks(node.dialler.load, timers={TICK: node.dialler.on_tick}),
        LifecycleHooks(
            announcer.load,
            resume=lambda: announcer.resume(channels.by_id.values()),
            timers={SLOW: announcer.on_tick},
        ),
        LifecycleHooks(interceptor.load, resume=interceptor.hold_again, timers={TICK: interceptor.on_tick}),
        LifecycleHooks(node.lsp.load, resume=node.lsp.resume, timers={TICK: node.lsp.on_tick}),
        # undecided HTLCs, once the announcer knows the short channel ids and the LSP its orders
        LifecycleHooks(resume=channels.resume_htlcs),
        # our own payments go on last, when the channels have reported on their HTLCs
        LifecycleHooks(restored=sending.restored, resume=sending.resume),
        # after the stored HTLCs are decided: it refuses only new ones
        LifecycleHooks(resume=node.maintenance.resume, timers={TICK: node.maintenance.on_tick}),
        LifecycleHooks(timers={BEAT: node.shared_limits.beat}),
        LifecycleHooks(timers={BEAT: node.gossip.on_tick}),
        LifecycleHooks(timers={LOOK: node.bootstrap.on_tick}),
        LifecycleHooks(timers={BEAT: node.messenger.on_tick}),
        LifecycleHooks(offers.load, offers.restored, timers={BEAT: offers.on_tick}),
        LifecycleHooks(node.openings.external.load, timers={TICK: node.openings.on_tick}),
        LifecycleHooks(node.acceptor.load, timers={TICK: node.acceptor.on_tick}),
        LifecycleHooks(timers={TICK: node.splicer.on_tick}),
        LifecycleHooks(recovery.peer_storage.load, timers={TICK: recovery.peer_storage.on_tick}),
        LifecycleHooks(
            recovery.backups.load, recovery.backups.restored, timers={TICK: recovery.backups.on_tick}
        ),
        LifecycleHooks(node.revocation_pruner.load, timers={TICK: node.revocation_pruner.on_tick}),
        LifecycleHooks(
            towers.load, towers.restored, towers.resume, {TICK: towers.on_tick, BEAT: towers.beat}
        ),
        LifecycleHooks(node.migration.load),
        LifecycleHooks(partial(chain.fundings.load, is_older=is_restored)),
        LifecycleHooks(timers={TICK: lambda: chain.stress.on_tick(chain.height)}),
        LifecycleHooks(timers={BEAT: chain.health.on_tick}),
        LifecycleHooks(timers={SLOW: chain.contributions.on_tick}),
        LifecycleHooks(timers={LOOK: partial(chain.unbroadcast.on_tick, node.openings.external)}),
        *_observers(node),
    )


def _observers(node: Node) -> tuple[LifecycleHooks, ...]:
    """The parts that measure and time the others."""
    uptime = node.uptime
    return (
        LifecycleHooks(timers={BEAT: node.revocation_audit.on_tick}),
        LifecycleHooks(node.segments.load, timers={BEAT: node.segments.on_tick}),
        LifecycleHooks(
            timers={BEAT: lambda: node.graph_ages.sample(node.runtime.monotonic(), node.graph.sequence)}
        ),
        LifecycleHooks(timers={BEAT: lambda: node.awaiting_hello.on_tick(node.runtime.monotonic())}),
        LifecycleHooks(timers={BEAT: node.traffic.on_beat}),
        LifecycleHooks(uptime.load, None, uptime.resume, {BEAT: uptime.on_beat, SLOW: uptime.on_tick}),
        LifecycleHooks(timers={SLOW: node.waits.on_tick}),
    )


def timers(of: Iterable[LifecycleHooks]) -> list[tuple[int, Timer]]:
    """In the order of a tick: the shortest period first, and coroutines last, so that they delay no other timer."""
    found = [each for part in of for each in part.timers.items()]
    return sorted(found, key=lambda each: (iscoroutinefunction(each[1]), each[0]))


def _spawning(node: Node, work: Callable[[], Coroutine[None, None, None]], name: str) -> Timer:
    """For work that waits for bitcoind, which must not hold up the tick."""

    def spawn() -> None:
        node.runtime.spawn(work(), name)

    return spawn
