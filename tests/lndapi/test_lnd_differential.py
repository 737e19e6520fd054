"""One story, told to a real LND and to lnd-api: every field of every answer agrees, or story_differences.py says why not.

A chapter is story/chapter_NAME.py (run one with `-k NAME`), with `async def tell(story)`.
`UNORDERED` may name more lists to sort, and `WHOLE` lists and maps that count as one field.
With LND_STORY_RECORDS=DIRECTORY, both records are kept there, and LND's is reused until its chapter changes.
"""

import ast
import asyncio
import hashlib
import importlib
import inspect
import json
import os
import shutil
from fnmatch import fnmatchcase
from itertools import chain
from pathlib import Path

import pytest
from story import story_network
from story.story_client import declared
from story.story_compare import compare
from story.story_differences import BY_CHANCE, DELIBERATE

from lndapi.table import CALLS

CHAPTERS = {
    path.stem.removeprefix("chapter_"): importlib.import_module(f"story.{path.stem}")
    for path in sorted(Path(__file__).with_name("story").glob("chapter_*.py"))
}
MISSING = [program for program in ("lnd", "bitcoind") if not shutil.which(program)]


def version(chapter) -> str:
    """Changes with whatever may change the answers."""
    code = ast.parse(inspect.getsource(chapter) + inspect.getsource(story_network)).body
    lines = [line for line in map(ast.unparse, code) if not line.startswith(("UNORDERED", "WHOLE"))]
    return hashlib.sha256("".join(lines).encode()).hexdigest()


async def told(chapter, subject, directory, path):
    if (
        subject == "lnd"
        and path.exists()
        and (record := json.loads(path.read_text()))["version"] == version(chapter)
    ):
        return record
    async with story_network.Story(directory / subject, subject) as story:
        await chapter.tell(story)
    record = {"version": version(chapter), "steps": story.steps, "names": story.names}
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(record, indent=1))
    return record


def is_among(places, chapter_name, difference):
    return any(fnmatchcase(f"{chapter_name}/{difference.place}", place) for place in places)


@pytest.mark.e2e
@pytest.mark.neighbours
@pytest.mark.timeout(900)
@pytest.mark.skipif(bool(MISSING), reason=f"NOT COMPARED WITH LND: {' and '.join(MISSING)} not in PATH")
@pytest.mark.parametrize("name", CHAPTERS)
async def test_we_answer_as_lnd_does(name, tmp_path):
    chapter, kept = CHAPTERS[name], Path(os.environ.get("LND_STORY_RECORDS", tmp_path))
    telling = (told(chapter, each, tmp_path, kept / f"{name}.{each}.json") for each in ("lnd", "ours"))
    records = await asyncio.gather(*telling, return_exceptions=True)
    for record in records:
        if isinstance(record, BaseException):
            raise record
    found = compare(*records, getattr(chapter, "UNORDERED", ()), getattr(chapter, "WHOLE", ()))
    found = [each for each in found if not is_among(BY_CHANCE, name, each)]
    unexplained = [each for each in found if not is_among(chain(*DELIBERATE.values()), name, each)]
    print(
        f"{name}: {len(records[0]['steps'])} steps, {len(found)} fields differ, {len(unexplained)} unexplained"
    )
    if unexplained:
        pytest.fail("\n".join(map(str, unexplained)), pytrace=False)


def test_the_comparison_makes_every_served_call():
    """A chapter names its calls in `story.step(label, call)` and `story.stream(call)`, or in a table for them."""
    trees = [ast.parse(inspect.getsource(chapter)) for chapter in CHAPTERS.values()]
    texts = {node.value for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Constant)}
    names = {name for call in CALLS for name in (call.name, f"{call.service.partition('.')[2]}.{call.name}")}
    made = {declared(name).full_name for name in names & texts}
    assert [call.uri for call in CALLS if f"{call.service}.{call.name}" not in made] == []


def test_the_comparison_sees_what_matters_and_nothing_else():
    def record(node, second, txid, fee, peers):
        answer = {"owner": node, "creation_date": second, "txid": txid, "fee": fee, "peers": peers}
        return {"steps": {"pay": answer}, "names": {node: "<me>"}}

    lnd = record("02" * 33, "1800000000", "ab" * 32, "1", [{"pub_key": "a"}, {"pub_key": "b"}])
    same = record("03" * 33, "1800000007", "cd" * 32, "1", [{"pub_key": "b"}, {"pub_key": "a"}])
    other = record("03" * 33, "1800000007000", "", "2", [{"pub_key": "a"}])
    assert list(compare(lnd, same)) == []
    assert [each.place for each in compare(lnd, other)] == [
        "pay: creation_date",
        "pay: txid",
        "pay: fee",
        "pay: peers.1",
    ]
