"""Whoever changes what is stored is told here what that asks for."""

import re
from itertools import chain

from forms import STORED, forms
from kept import RELEASES, kept

from node.backend.store.migrations import MIGRATIONS
from node.backend.store.store import SCHEMA_VERSION
from node.backend.store.tables import TABLES

NEWEST = kept(RELEASES[-1])
LET_GO: frozenset[str] = frozenset()  # fields that the newest release stored, and nobody needs any more
ONLY_ADD_ROWS = {"_list_rebalances"}  # steps of MIGRATIONS that rewrite nothing
RAISE = """
What is stored is no longer what release {release} stores, but its number is the same, so that release would open it and
misread it. Raise SCHEMA_VERSION in node/backend/store/store.py (once between two releases is enough), and say in MIGRATIONS in
node/backend/store/migrations.py what becomes of older databases: () where their rows mean the same as before.
{changes}"""
MOVED = """
Rows of release {release} can't be read any more, or mean something else. A new field needs a default, and where places
are stored instead of names it comes last. Another name is another field. If it has to be so, a step in MIGRATIONS rewrites
the rows; what nobody needs any more is named in LET_GO.
{changes}"""


def places(lines):
    """Every field by its path, and all that it lies in."""
    paths = [line.partition(": ")[0].split(".") for line in lines]
    return {".".join(path[:length]) for path in paths for length in range(1, len(path) + 1)}


def unreadable(then, now):
    """What rows of before hold and nobody reads now, and fields that have to be there, which they lack."""
    before, after = places(then), places(now)
    plain = {re.sub("[!?]", "", place) for place in after}
    gone = [p for p in before - LET_GO if "." in p and re.sub("[!?]", "", p) not in plain]
    needed = [p for p in after - before if p.endswith("!") and p.rpartition(".")[0] in before]
    return sorted(gone) + sorted(needed)


def test_a_stored_form_changes_only_with_a_new_schema():
    then, now = NEWEST.forms, forms()
    changes = [f"- {line}" for line in then if line not in now]
    changes += [f"+ {line}" for line in now if line not in then]
    is_new = NEWEST.manifest["schema"] < SCHEMA_VERSION
    assert not changes or is_new, RAISE.format(release=RELEASES[-1], changes="\n".join(changes))


def test_rows_of_the_release_before_keep_their_meaning():
    changes = unreadable(NEWEST.forms, forms())
    steps = chain.from_iterable(MIGRATIONS[n] for n in range(NEWEST.manifest["schema"], SCHEMA_VERSION))
    rewrites = [step for step in steps if callable(step) and step.__name__ not in ONLY_ADD_ROWS]
    assert not changes or rewrites, MOVED.format(release=RELEASES[-1], changes="\n".join(changes))


def test_changes_of_a_stored_form_are_detected():
    local, remote, old, new = then = [
        "t.view!.0:local!: int",
        "t.view!.1:remote: int",
        "t.state!.'a'",
        "t.state!.'b'",
    ]
    harmless = ["t.view!.2:more: int", "t.state!.'c'", "t.other: int", "t.new.inner!: int"]
    assert unreadable(then, [*then, *harmless]) == []
    moved = [local, "t.view!.1:more: int", "t.view!.2:remote: int", old, new]
    assert unreadable(then, moved) == ["t.view!.1:remote"]
    assert unreadable(then, [local, remote, new]) == [old]
    assert unreadable(then, [*then, "t.other!.inner: int"]) == ["t.other!"]


def test_every_schema_has_its_way_forward():
    assert set(MIGRATIONS) == set(range(1, SCHEMA_VERSION))


def test_every_table_with_values_in_it_is_looked_at():
    assert {name for name, table in TABLES.items() if "data" in table.columns} == {
        path for path in STORED if not path.startswith("meta")
    }
