"""Seeds in several processes."""

import os
import signal
from contextlib import closing
from itertools import islice

import psutil
import pytest

from lnsim.commands.explore.generate import scenario_of
from lnsim.commands.explore.search import search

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
