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


class Part(Struct, frozen=True):
    """What one part does. Each step runs for all parts, in the order of `parts`, before the next step begins."""

    load: Callable[[Store], None] | None = None  # read its rows
    restored: Callable[[], Statements] | None = (
        None  # only on an older copy: rows to commit before it is used
    )
    resume: Callable[[], None] | None = None  # go on with what was under way
    timers: Mapping[int, Timer] = {}  # by period


def parts(node: Node, *, is_restored: bool) -> tuple[Part, ...]:
    """The order protects funds. Only `channels` and `sending` have a second entry, for a step that has to wait."""
    chain, channels, htlcs, sending = node.chain, node.channels, node.htlcs, node.sending
    board, announcer, offers, recovery = node.switchboard, node.announcer, node.offers, node.recovery
    look, check_wallet = _spawning(node, chain.look, "look"), _spawning(node, chain.check_wallet, "wallet")
    return (
        # before the chain, which tells the wallet what we have published
        Part(lambda store: node.wallets.load(store, chain.tip, is_older=is_restored)),
        Part(node.books.load),
        Part(node.allowance.load),
        # invoices and payments are known before any HTLC is decided
        Part(node.receiving.load, timers={TICK: node.receiving.sweep}),
        Part(sending.load, timers={TICK: sending.sweep}),
        Part(node.learned.load),
        # before the channels, which ask it whose session a frontend may still hold
        Part(resume=board.resume, timers={TICK: board.sweep, BEAT: board.beat}),
        # before everything that reads channels
        Part(
            channels.load,
            channels.restored,
            lambda: channels.resume(chain.height, board.is_held, chain.take_undone()),
        ),
        Part(node.checkpoints.load, node.checkpoints.restored),
        # preimages that we have go upstream before anything else is decided
        Part(htlcs.load, resume=htlcs.resume, timers={TICK: htlcs.sweep}),
        Part(chain.load, resume=chain.resume, timers={LOOK: look, WALLET: check_wallet}),
        Part(timers={LOOK: chain.sweeper.retry}),
        # after the chain, which watches its public channels
        Part(node.keeper.load),
        Part(node.dialler.load, timers={TICK: node.dialler.sweep}),
        Part(
            announcer.load,
            resume=lambda: announcer.resume(channels.by_id.values()),
            timers={SLOW: announcer.sweep},
        ),
        Part(node.intercepting.load, timers={TICK: node.intercepting.sweep}),
        Part(node.lsp.load, resume=node.lsp.resume, timers={TICK: node.lsp.sweep}),
        # undecided HTLCs, once the announcer knows the short channel ids and the LSP its orders
        Part(resume=channels.resume_htlcs),
        # our own payments go on last, when the channels have reported on their HTLCs
        Part(restored=sending.restored, resume=sending.resume),
        Part(timers={BEAT: node.shared_limits.beat}),
        Part(timers={BEAT: node.gossip.sweep}),
        Part(timers={BEAT: node.messenger.sweep}),
        Part(offers.load, offers.restored, timers={BEAT: offers.sweep}),
        Part(node.openings.external.load, timers={TICK: node.openings.sweep}),
        Part(recovery.depot.load, timers={TICK: recovery.depot.sweep}),
        Part(recovery.backups.load, recovery.backups.restored, timers={TICK: recovery.backups.sweep}),
        Part(node.past.load, timers={TICK: node.past.sweep}),
        Part(node.migration.load),
        Part(partial(chain.fundings.load, is_older=is_restored)),
        Part(timers={TICK: lambda: chain.stress.sweep(chain.height)}),
        Part(timers={BEAT: chain.outlook.sweep}),
        Part(timers={BEAT: lambda: node.graph_ages.sample(node.runtime.monotonic(), node.graph.sequence)}),
        Part(timers={BEAT: lambda: node.callers.sweep(node.runtime.monotonic())}),
        Part(timers={SLOW: node.waits.sweep}),
    )


def timers(of: Iterable[Part]) -> list[tuple[int, Timer]]:
    """In the order of a tick: the shortest period first, and coroutines last, so that they delay no other timer."""
    found = [each for part in of for each in part.timers.items()]
    return sorted(found, key=lambda each: (iscoroutinefunction(each[1]), each[0]))


def _spawning(node: Node, work: Callable[[], Coroutine[None, None, None]], name: str) -> Timer:
    """For work that waits for bitcoind, which must not hold up the tick."""

    def spawn() -> None:
        node.runtime.spawn(work(), name)

    return spawn
