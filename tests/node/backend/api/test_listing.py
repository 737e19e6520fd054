"""A long answer holds up nobody: it is made a little at a time."""

import asyncio
import json

import msgspec
import pytest

from node.backend.api.chunked import CHUNK_SIZE, collect, encode_json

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
