"""A long answer holds up nobody: it is made a little at a time."""

import asyncio
import gc
import json

import msgspec
import pytest

from lndapi.backend import BackendClient
from node.backend.api.chunked import CHUNK_SIZE, collect, encode_json
from node.backend.api.server import ApiServer
from node.runtime.http.server import HttpServer

ENTRIES = 10 * CHUNK_SIZE


async def test_others_have_their_turn_while_a_long_list_is_made() -> None:
    made = []
    listing = asyncio.ensure_future(collect(made.append(each) or each for each in range(ENTRIES)))
    seen = []
    while not listing.done():
        await asyncio.sleep(0)
        seen.append(len(made))
    assert listing.result() == list(range(ENTRIES))
    assert max(after - before for before, after in zip([0, *seen], seen, strict=False)) <= CHUNK_SIZE


@pytest.mark.parametrize(
    "value",
    [
        None,
        7,
        "text",
        [],
        {},
        {"channels": [{"id": "1x2x3", "updates": [1, 2]}] * 3, "count": 3},
        [[1], {"a": None}],
    ],
)
async def test_it_is_written_down_as_any_other(value: object) -> None:
    assert json.loads(await encode_json(value)) == json.loads(msgspec.json.encode(value))


async def test_an_answer_that_is_sent_in_pieces_arrives_whole(chain, start_bench, tmp_path, monkeypatch):
    monkeypatch.setattr("node.backend.api.chunked.SENT_AT_ONCE", 1_000)
    monkeypatch.setattr("node.runtime.batched_iteration.MAX_BATCH", 7)
    bench, thresholds = await start_bench(chain), gc.get_threshold()
    for number in range(1, 31):
        bench.backend.books.forwarded(1, 2, number + 1, number, bench.runtime.now())
    server = HttpServer(ApiServer(bench.backend.commands, "").application, f"unix:{tmp_path / 'api'}", None)
    await server.start()
    async with BackendClient(server.address) as client:
        for _ in range(2):  # on one connection
            assert [each["out_msat"] for each in await client("forwards", after=0)] == list(range(1, 31))
    await server.stop()
    assert gc.get_threshold() == thresholds
