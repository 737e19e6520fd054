"""`cluster`, `drain` and `undrain`, against links that said hello."""

from io import StringIO

import pytest
from link_bench import HELLO, Bench
from rich.console import Console

from node.backend.api.handlers import cluster
from node.backend.graph.graph_ages import GraphLagTracker
from node.errors import Refused
from node.inputs.durations import seconds
from node.link import messages as m
from node.operations.frontend_table import frontends


class FakeNode:
    """The parts of a backend that are asked."""

    def __init__(self, *benches: Bench) -> None:
        self.runtime = benches[0].runtime
        self.graph_ages = GraphLagTracker()
        self.graph = self
        self.sequence = 9
        self.switchboard = self
        self.links = {bench.link.frontend_id: bench.link for bench in benches}


def newer() -> Bench:
    return Bench(m.Hello(1, 1, "f1", "test", capabilities=("ipv4", m.DRAINS)))


def test_a_frontend_that_understands_it_is_asked_to_drain():
    bench = newer()
    seen = cluster.set_drain(FakeNode(bench), "f1", 30.0)
    assert bench.told(m.DrainFrontend) == [m.DrainFrontend(30.0)]
    assert (seen["state"], bench.link.draining) == ("drained", True)

    seen = cluster.set_drain(FakeNode(bench), "f1", None)
    assert bench.told(m.DrainFrontend)[-1] == m.DrainFrontend(None)
    assert seen["state"] == "serving"


def test_an_older_frontend_never_hears_what_it_would_not_know():
    bench = Bench(HELLO)
    with pytest.raises(Refused, match="stop it instead"):
        cluster.set_drain(FakeNode(bench), bench.link.frontend_id, 30.0)
    assert not bench.told(m.DrainFrontend)
    assert not bench.link.draining


def test_a_frontend_that_ends_by_itself_is_not_dialled_through():
    bench = newer()
    bench.tell(m.FrontendStatus(1, 0, 0, 0, 0, 9, draining=True))
    assert bench.link.draining


def test_who_is_not_there_is_named_with_who_is():
    with pytest.raises(Refused, match="connected are: f1"):
        cluster.set_drain(FakeNode(newer()), "f2", 30.0)


def test_times_as_people_write_them():
    assert [seconds(text) for text in ("60s", "5m", "1h", "2.5")] == [60, 300, 3600, 2.5]
    assert [seconds(text) for text in ("10min", "1h30m", "2 days", "1e3")] == [600, 5_400, 172_800, 1_000]
    for text in ("", "s", "-1s", "soon", "nan", "infs"):
        with pytest.raises(Refused, match="is not a duration"):
            seconds(text)


def test_a_frontend_that_is_away_is_listed_with_what_it_holds():
    view = {"backend": {"version": "test"}, "frontends": [], "away": [{"id": "f2", "held": 7}]}
    console = Console(width=120, record=True, file=StringIO())
    console.print(frontends(view))
    assert console.export_text().splitlines()[1].split() == ["f2", "away", "7", "held"]
