"""Measures the length of every container and table in a node, by name, to detect leaks."""

from collections import Counter, deque
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from operator import attrgetter
from typing import Any

from lnsim.scenario.metrics import DAILY_TOTALS, LARGE_CACHES, WALLET_HISTORY
from node.backend.backend import Backend
from node.backend.store.tables import TABLES

OURS = "node."  # modules whose objects are looked into
CONTAINERS = (dict, set, list, deque)
# History that stays in memory, by the metric that reports it.
KEPT = {
    WALLET_HISTORY: (
        "UtxoTracker.known", "UtxoTracker._mined", "UtxoTracker._spenders",
        "AddressPool.paths", "AddressPool._scripts", "AddressPool._paid",
    ),
    DAILY_TOTALS: ("DailyTotals._days",),
    LARGE_CACHES: ("ScoreTable._rows", "ScidLookup._txids"),
}  # fmt: skip
SCALARS = frozenset({bytes, int, str, float, bool, type(None)})


def sizes(backend: Backend) -> Counter[str]:
    """Container lengths by `Class.attribute`, summed over instances, and row counts by `table NAME`."""
    found: Counter[str] = Counter()
    for name, value in attributes_within(backend):
        if isinstance(value, CONTAINERS):
            found[name] += len(value)
    for name in TABLES:
        ((count,),) = backend.store.rows(f"SELECT COUNT(*) FROM {name}")  # noqa: S608 - names of tables, all ours
        assert isinstance(count, int)
        found[f"table {name}"] = count
    return found


def entries(process: object) -> Counter[str]:
    """As `sizes`, without tables, and with containers within containers. A deque with a `maxlen` cannot leak."""
    found: Counter[str] = Counter()
    for name, value in attributes_within(process):
        if isinstance(value, CONTAINERS) and getattr(value, "maxlen", None) is None:
            found[name] += _length(value)
    return found


def _length(container: Any) -> int:
    return len(container) + sum(_length(each) for each in members(container) if isinstance(each, CONTAINERS))


def attributes_within(process: object) -> Iterator[tuple[str, Any]]:
    """`Class.attribute` and its value, of every object of the node that can be reached from this one."""
    seen, left = {id(process)}, [process]
    while left:
        thing = left.pop()
        for name, value in _attributes(thing):
            yield f"{type(thing).__name__}.{name}", value
            if type(value) in SCALARS:
                continue
            for each in members(value):
                if (
                    type(each) not in SCALARS
                    and type(each).__module__.startswith(OURS)
                    and id(each) not in seen
                ):
                    seen.add(id(each))
                    left.append(each)


def place(process: object, path: str) -> Any:
    """Read a dotted attribute path, which may be private."""
    return attrgetter(path)(process)


def _attributes(thing: Any) -> Iterator[tuple[str, Any]]:
    yield from getattr(thing, "__dict__", {}).items()
    for kind in type(thing).__mro__:
        names = kind.__dict__.get("__slots__", ())
        for name in (names,) if isinstance(names, str) else names:
            if hasattr(thing, name):
                yield name, getattr(thing, name)


def members(value: Any) -> Iterator[Any]:
    """The keys and values of a mapping, the items of another container, or else the value itself."""
    if isinstance(value, Mapping):
        yield from value.keys()
        yield from value.values()
    elif isinstance(value, list | tuple | deque | AbstractSet):
        yield from value
    else:
        yield value
