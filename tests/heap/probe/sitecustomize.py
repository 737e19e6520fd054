"""Loaded into every process of measure.py's run. In the backend, it shrinks the caches and samples the heap."""

import asyncio
import ctypes
import ctypes.util
import functools
import gc
import json
import os
import sys
import time
import tracemalloc
from pathlib import Path

CACHE_ENTRIES = 32
SAMPLE_EVERY_S = 5.0


class Mallinfo(ctypes.Structure):
    """glibc's `struct mallinfo2`."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "top")
    )  # fmt: skip


def shrink_caches() -> None:
    """A bounded cache is then full within seconds. One without a bound stays as it is, and shows as growth."""
    lru_cache = functools.lru_cache

    def small_lru_cache(maxsize=128, typed=False):
        return lru_cache(min(maxsize, CACHE_ENTRIES) if isinstance(maxsize, int) else maxsize, typed)

    functools.lru_cache = small_lru_cache
    from node.backend.graph import graph_ages, graph_service
    from node.backend.payments import sending

    limits = {graph_service: "MAX_LOGGED", graph_ages: "MAX_SAMPLES", sending: "MAX_ENDED_KEPT"}
    for module, name in limits.items():
        setattr(module, name, min(getattr(module, name), CACHE_ENTRIES))  # fails if the limit is renamed


def bytes_within(roots) -> int:
    seen, pending, total = set(), list(roots), 0
    while pending:
        value = pending.pop()
        if id(value) not in seen and not isinstance(value, type):
            seen.add(id(value))
            total += (sys.getsizeof(value) + 8 + 15) // 16 * 16  # as malloc rounds it
            fields = getattr(value, "__struct_fields__", None)  # the collector may not see into a Struct
            pending += (
                gc.get_referents(value) if fields is None else [getattr(value, name) for name in fields]
            )
    return total


async def sample(backend, path: Path) -> None:
    from lnsim.scenario.metrics import WALLET_HISTORY
    from lnsim.stages.world.checks.sizes import KEPT, attributes_within, entries

    libc, sqlite = ctypes.CDLL(None), ctypes.CDLL(ctypes.util.find_library("sqlite3"))
    libc.mallinfo2.restype, sqlite.sqlite3_memory_used.restype = Mallinfo, ctypes.c_int64
    while True:
        await asyncio.sleep(SAMPLE_EVERY_S)
        gc.collect()
        heap = libc.mallinfo2()
        sqlite_bytes = sqlite.sqlite3_memory_used()
        wallet_bytes = bytes_within(
            value for name, value in attributes_within(backend) if name in KEPT[WALLET_HISTORY]
        )
        sizes = {
            "bytes: SQLite": sqlite_bytes,
            "bytes: wallet history": wallet_bytes,
            "bytes: all else": heap.uordblks + heap.hblkhd - sqlite_bytes - wallet_bytes,
        }
        if tracemalloc.is_tracing():
            sizes = traced_bytes()  # its own tables distort the others
        append(path, json.dumps([time.monotonic(), sizes | entries(backend)]))
        del sizes


def traced_bytes() -> dict[str, int]:
    """By the source line that allocated them."""
    lines = tracemalloc.take_snapshot().statistics("lineno")
    return {f"allocated at {line.traceback[0]}": line.size for line in lines}


def append(path: Path, line: str) -> None:
    with path.open("a") as file:
        file.write(line + "\n")


def install(path: Path) -> None:
    shrink_caches()
    from node.backend.backend import Backend

    start = Backend.start

    async def start_and_sample(backend, *arguments, **options):
        await start(backend, *arguments, **options)
        if os.environ["HEAP_TRACE"]:
            tracemalloc.start()
        backend.heap_sampler = asyncio.create_task(sample(backend, path))

    Backend.start = start_and_sample


if sys.orig_argv[2:3] == ["backend"]:
    install(Path(os.environ["HEAP_SAMPLES"]))
