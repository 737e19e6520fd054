"""Benchmark: filtered pages of a long history, through the API of a backend process."""

import random
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from statistics import median
from typing import Any

import msgspec
from msgspec.structs import replace

from lnsim.commands.bench import forwards
from lnsim.commands.bench.fixtures.history import write_segments
from lnsim.commands.bench.internal import scale
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.hub import HUB
from lnsim.process.api_client import calls
from lnsim.run.context import RunContext
from lnsim.scenario.workloads import BACKEND
from node.backend.api.formats import format_scid
from node.backend.books.sequence_numbers import PER_S
from node.backend.payments.receiving import InvoiceRecord, invoice_row
from node.backend.payments.sending import payment_row
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.tables import FORWARDED, INVOICES, PAYMENTS, EndedForwardRow, Parameters
from node.errors import Refused
from node.payment import receive, send

PAGE = 100
QUERIES = 5
ROWS_AT_ONCE = 50_000
BUSY_CHANNEL, QUIET_CHANNEL = 700_000 << 40, 800_000 << 40


async def run(plan: BenchmarkPlan) -> Figures:
    """What each filter matches is among the oldest rows or spread thinly, so a scan would read the whole table."""

    async def measure(context: RunContext, found: Figures) -> None:
        cluster, count = forwards.cluster_of(context), plan.past_forwards
        await calls(cluster.api).keysend(
            node_id=context.stage.groups["payee"].nodes[0].node_id, amount_msat=1_000
        )
        await calls(cluster.api).invoice(amount_msat=1_000, description="a cup of tea")
        first_s = int((await calls(cluster.api).invoices())[0]["created_s"]) - 2 * count
        await cluster.supervisor.stop([BACKEND])
        _fill(cluster.directory / HUB / DATABASE, count, first_s)
        await cluster.supervisor.start_again(BACKEND)
        middle = (first_s + count // 2) * PER_S
        pages: dict[str, tuple[str, dict[str, Any]]] = {
            "invoices_settled": ("invoices", {"state": "settled"}),
            "invoices_settled_since": ("invoices", {"state": "settled", "after": middle}),
            "invoices_cancelled": ("invoices", {"state": "cancelled"}),
            "invoices_expired": ("invoices", {"state": "expired"}),
            "invoices_by_date": ("invoices", {"after": middle, "before": middle + 3_600 * PER_S}),
            "payments_settled": ("paymentdetails", {"settled": True}),
            "payments_by_date": ("paymentdetails", {"after": middle, "before": middle + 3_600 * PER_S}),
            "forwards_of_channel": ("forwards", {"out_channels": [format_scid(QUIET_CHANNEL)]}),
        }
        for name, (call, arguments) in pages.items():
            took_s = []
            for _ in range(QUERIES):
                began_s = time.monotonic()
                listed = await cluster.api.call(call, count=PAGE, **arguments)
                took_s.append(time.monotonic() - began_s)
                if len(listed) != PAGE:
                    raise Refused(f"{name}: the page has {len(listed)} entries instead of {PAGE}")
            found[f"{name}_ms"] = median(took_s) * 1_000
        found["slowest_ms"] = max(found.values())

    return await scale.unchecked(plan, "lists", measure)


def _fill(path: Path, count: int, first_s: int) -> None:
    """Copies of the node's own invoice and payment, one of each a second."""
    store = SqliteStore(path)
    try:
        invoice = msgspec.msgpack.decode(INVOICES.all.read(store)[0].data, type=InvoiceRecord)
        payment = msgspec.msgpack.decode(PAYMENTS.all.read(store)[0].data, type=send.OutgoingPayment)
        times = range(first_s, first_s + count)
        for sql, rows in (
            (INVOICES.put, _invoices(invoice, times)),
            (PAYMENTS.put, _payments(payment, times)),
            (FORWARDED.put, _forwards(times)),
        ):
            while part := list(islice(rows, ROWS_AT_ONCE)):
                store.commit([(sql, part)])
        write_segments(store)
    finally:
        store.close()


def _hashes(times: range) -> Iterator[tuple[int, bytes]]:
    """Sorted, since filling is several times faster in the key's order; their times are not."""
    shuffled = random.Random(1).sample(times, len(times))
    return (
        (time_s, (number * ((1 << 256) // len(times))).to_bytes(32)) for number, time_s in enumerate(shuffled)
    )


def _invoices(model: InvoiceRecord, times: range) -> Iterator[Parameters]:
    assert model.state.promise is not None
    for time_s, payment_hash in _hashes(times):
        promise = replace(model.state.promise, expires_at_s=time_s + 1, payment_secret=payment_hash)
        state = replace(model.state, payment_hash=payment_hash, promise=promise)
        row = replace(
            model, payment_hash=payment_hash, state=state, created_s=float(time_s), made=time_s * PER_S
        )
        if time_s - times.start < PAGE:
            yield invoice_row(replace(row, state=replace(state, phase=receive.IncomingPhase.CANCELLED)))
        elif time_s - times.start < 2 * PAGE:
            yield invoice_row(replace(row, is_expired=True))
        else:
            paid = replace(state, preimage=promise.preimage)
            yield invoice_row(replace(row, state=paid, paid=row.made, received_msat=1_000))


def _payments(model: send.OutgoingPayment, times: range) -> Iterator[Parameters]:
    failed = replace(model, phase=send.OutgoingPhase.FAILED, preimage=None)
    for time_s, payment_hash in _hashes(times):
        kind = model if time_s - times.start < PAGE else failed
        yield payment_row(replace(kind, payment_hash=payment_hash, index=time_s * PER_S), time_s * PER_S)


def _forwards(times: range) -> Iterator[Parameters]:
    for time_s in times:
        out_channel = QUIET_CHANNEL if time_s - times.start < PAGE else BUSY_CHANNEL + 1
        yield EndedForwardRow(time_s * PER_S, BUSY_CHANNEL, out_channel, 1_001, 1_000, 20)
