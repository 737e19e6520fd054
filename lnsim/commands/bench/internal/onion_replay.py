"""Benchmark: the CPU time that onion replay protection adds to a forward."""

import random
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from statistics import median
from time import process_time

from lnsim.commands.bench import forwards
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.process.loop import new_runtime
from node.backend.relay.replay_log import ReplayLog
from node.backend.store.journal import Journal
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.tables import META
from node.crypto.sphinx import ONION_LENGTH
from node.payment.htlc import HtlcKey
from node.payment.relay import DecodedOnion, IncomingHtlc
from node.wire.bolt4 import HopPayload
from node.wire.ids import ChannelId

HEIGHT = 900_000
EXPIRIES = 500  # different ones among the onions: each is another page of the database
ONIONS_A_BLOCK = 200
FILLED = EXPIRIES * ONIONS_A_BLOCK  # after so many the log has levelled off, at half of them
ROUNDS = 7
ONIONS_A_ROUND = ONIONS_A_BLOCK  # so every round pays for one block's expiries


async def run(plan: BenchmarkPlan) -> Figures:
    """For each number of payments in flight: a forward's CPU time with replay protection, over the same without.

    The difference is smaller than the noise between two clusters, so it is measured by itself: transactions on SQLite with
    and without onions, in turns, user and system time, the expiry of old entries included. Each has as many onions as the
    cluster of `forwards` put into one transaction on average. That cluster gives the cost of the whole forward.
    """
    return await beside(plan, await forwards.run(plan))


async def beside(plan: BenchmarkPlan, of_forwards: Figures) -> Figures:
    figures = {}
    for in_flight, whole in of_forwards.items():
        batch = max(1, round(1 / whole["fsyncs"]))
        added_ms = await _added_ms(
            plan.scratch(f"onions-{in_flight}"), batch, min(plan.past_forwards, FILLED)
        )
        forward_ms = whole["backend_cpu_ms"]
        ratio = forward_ms / (forward_ms - added_ms)
        figures[in_flight] = {"forward_cpu_ms": forward_ms, "added_cpu_ms": added_ms, "ratio": ratio}
    return figures


async def _added_ms(directory: Path, batch: int, filled: int) -> float:
    store, runtime = SqliteStore(directory / "onions.sqlite"), new_runtime()
    journal = Journal(runtime, store)
    log, onions = ReplayLog(journal), _onions()
    committing = runtime.spawn(journal.run(), "journal")

    async def spent_s(size: int, transactions: int, *, screens: bool) -> float:
        batches = [[next(onions) for _ in range(size)] for _ in range(transactions)]
        began_s = process_time()
        for each in batches:
            for htlc, opened, height in each if screens else ():
                log.screen(htlc, opened, height)
                if htlc.key.htlc_id % ONIONS_A_BLOCK == 0:
                    log.expire(height)
            journal.write(META.put, "something", b"else")
            await journal.stored()
        return process_time() - began_s

    try:
        await spent_s(ONIONS_A_BLOCK, filled // ONIONS_A_BLOCK, screens=True)
        transactions = max(1, ONIONS_A_ROUND // batch)
        added_s = [
            await spent_s(batch, transactions, screens=True)
            - await spent_s(batch, transactions, screens=False)
            for _ in range(ROUNDS)
        ]
    finally:
        committing.cancel()
        store.close()
    return median(added_s) / (batch * transactions) * 1_000


def _onions() -> Iterator[tuple[IncomingHtlc, DecodedOnion, int]]:
    """Onions, each with its arrival height. The replay log reads only an onion's HMAC and expiry."""
    draw = random.Random(0)
    for number in count():
        height = HEIGHT + number // ONIONS_A_BLOCK
        expiry_height = height + draw.randrange(EXPIRIES)
        htlc = IncomingHtlc(
            key=HtlcKey(ChannelId(bytes(32)), False, number),
            amount_msat=forwards.AMOUNT_MSAT,
            payment_hash=bytes(32),
            cltv_expiry=expiry_height,
            onion=draw.randbytes(32).rjust(ONION_LENGTH),
        )
        yield htlc, DecodedOnion(HopPayload(outgoing_cltv_value=expiry_height), b"", bytes(32)), height
