"""Broadcasts through several bitcoinds, and combines their answers into one.

The answer is that of the one in use, whose mempool the caller reads next; if it gives none, the next one's. A rejection
is final only if all that were asked reject: otherwise the transaction may confirm.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext, suppress
from functools import partial

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, BroadcastDisputed, ChainUnavailable
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.monitor import BitcoindMonitor
from node.backend.chain.bitcoind.source import ANSWER_S, MonitoredBitcoind
from node.bitcoin.block import parse_transaction
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

SECOND_OPINION_S = 1.0  # that a rejection waits for the others
MAX_QUEUED = 1_000  # for one that is not in use; it gets the rest from its peers, or when it takes over
MAX_REJECTED_KEPT = 100

Answer = Refused | None  # None: accepted
Delivery = Callable[[MonitoredBitcoind, BitcoindClient], Awaitable[None]]

log = logs.get("bitcoind")


def outcome(answers: Sequence[Answer]) -> Answer:
    """Combine the answers of all that were asked. That of the bitcoind in use comes first."""
    given = [each for each in answers if each is None or isinstance(each, BitcoindRpcError)]
    if not given:
        return answers[0]
    if given[0] is None or (len(given) == len(answers) and None not in given):
        return given[0]
    return BroadcastDisputed(given[0])


class MultiBroadcaster:
    def __init__(self, runtime: Runtime, monitor: BitcoindMonitor) -> None:
        self._runtime = runtime
        self._monitor = monitor
        self._in_order = [asyncio.Lock() for _ in monitor.sources]  # a child must not overtake its parent
        self._queued = [0 for _ in monitor.sources]
        self._rejected: dict[tuple[int, bytes], bytes] = {}  # by source and txid, the oldest first
        self._tasks: dict[asyncio.Task[None], None] = {}

    async def transaction(self, tx: bytes, *, is_child: bool) -> bytes:
        await self._to_all(partial(self._send, tx, is_child=is_child))
        return parse_transaction(tx).txid

    async def package(self, txs: Sequence[bytes]) -> None:
        await self._to_all(lambda _, client: client.submit_package(txs))

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _send(
        self, tx: bytes, source: MonitoredBitcoind, client: BitcoindClient, *, is_child: bool
    ) -> None:
        """Send a transaction.

        A child is first tried in a package with the parents that this bitcoind rejected.
        """
        parsed = parse_transaction(tx)
        spent = dict.fromkeys((source.index, each.txid) for each in parsed.inputs if is_child)
        if parents := [self._rejected[key] for key in spent if key in self._rejected]:
            with suppress(BitcoindRpcError):  # the child alone gets the answer that counts
                await client.submit_package([*parents, tx])
        self._rejected.pop((source.index, parsed.txid), None)
        try:
            await client.send_raw_transaction(tx, is_child=is_child)
        except BitcoindRpcError:
            self._rejected[source.index, parsed.txid] = tx
            if len(self._rejected) > MAX_REJECTED_KEPT:
                del self._rejected[next(iter(self._rejected))]
            raise

    async def _to_all(self, delivery: Delivery) -> None:
        """Raises BitcoindRpcError, BroadcastDisputed, ChainUnavailable."""
        targets, answers = self._targets(), dict[int, Answer]()
        tasks = [self._spawn(each, delivery, answers, is_queued=each is not targets[0]) for each in targets]
        await asyncio.wait(tasks[:1], timeout=ANSWER_S)
        while (left := [each for each in tasks if not each.done()]) and not any(
            map(_is_given, answers.values())
        ):
            await asyncio.wait(left, return_when=asyncio.FIRST_COMPLETED)
        is_accepted = answers.get(targets[0].index, False) is None
        # bitcoind's wallet is the first one's, and has to know its change before the next transaction is funded
        awaited = [
            task for each, task in zip(targets, tasks, strict=True) if each.is_trusted or not is_accepted
        ]
        if awaited:
            await asyncio.wait(awaited, timeout=SECOND_OPINION_S)
        silence = ChainUnavailable("bitcoind did not answer")
        if (error := outcome([answers.get(each.index, silence) for each in targets])) is not None:
            if isinstance(error, BroadcastDisputed):
                log.warning("broadcast_disputed", error=str(error.rejection))
            raise error

    def _targets(self) -> list[MonitoredBitcoind]:
        """The bitcoinds to broadcast to, including lagging or forked ones: their peers may be the miners."""
        pool, sources = self._monitor.pool, self._monitor.sources
        up = [each for each in sources if pool.members[each.index].is_up]
        targets = up or [each for each in sources if pool.members[each.index].standing == "away"]
        if not targets:
            raise ChainUnavailable("no bitcoind can be used")
        first, *others = sorted(targets, key=lambda each: each.index != pool.in_use)
        return [first, *(each for each in others if self._queued[each.index] < MAX_QUEUED)]

    def _spawn(
        self, source: MonitoredBitcoind, delivery: Delivery, answers: dict[int, Answer], *, is_queued: bool
    ) -> asyncio.Task[None]:
        async def deliver() -> None:
            try:
                async with self._in_order[source.index] if is_queued else nullcontext():
                    await source.ask(partial(delivery, source))
                answers[source.index] = None
            except Refused as error:
                answers[source.index] = error
            finally:
                self._queued[source.index] -= 1

        self._queued[source.index] += 1
        task = self._runtime.spawn(deliver(), "broadcast")
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task


def _is_given(answer: Answer) -> bool:
    return answer is None or isinstance(answer, BitcoindRpcError)
