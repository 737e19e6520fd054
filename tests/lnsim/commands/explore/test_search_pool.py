"""Seeds in several processes."""

import os
import signal
from contextlib import closing
from functools import partial
from itertools import islice

import psutil
import pytest
from waiting import block_until

from lnsim.commands.explore.generate import scenario_of
from lnsim.commands.explore.search import search
from lnsim.commands.explore.short_runs import short_run

pytestmark = pytest.mark.e2e


def hangs_with_0_and_dies_with_2(scenario, seed):
    if seed == 0:
        signal.pause()
    return os._exit(7) if seed == 2 else ()


def test_a_worker_that_dies_is_a_finding_and_closing_ends_the_others():
    before = set(psutil.Process().children())
    with closing(search(scenario_of(1), iter(range(4)), 2, None, hangs_with_0_and_dies_with_2)) as found:
        told = {tried.seed: tried.complaints for tried in islice(found, 3)}
    assert told == {1: (), 2: ("its process ended with status 7",), 3: ()}
    assert set(psutil.Process().children()) <= before


def short_run_ends_last(marker, violations, scenario, seed):
    """The other worker takes the network of seed 7 only after the first seed's network has ended."""
    if seed == 7 and scenario != short_run(7):
        marker.touch()
    elif scenario == short_run(2):
        block_until(marker.exists)
        return violations
    return ()


@pytest.mark.parametrize("violations", [(), ("lost",)])
def test_a_seed_is_reported_once_when_both_of_its_runs_have_ended(tmp_path, violations):
    run = partial(short_run_ends_last, tmp_path / "marker", violations)
    results = [(result.seed, result.complaints) for result in search(None, iter((2, 7)), 2, None, run)]
    assert sorted(results) == [(2, violations), (7, ())]
