"""Every bug that `tox -e mutants` plants still has its place, and is one that Python takes."""

from pathlib import Path

import pytest
from bugs import BUGS
from held_out import BUGS as HELD_OUT
from reverts import REVERTS
from training import BUGS as TRAINING
from unseen import UNSEEN, UNSEEN_FUNDINGS

NODE = Path(__file__).parents[2] / "node"


@pytest.mark.parametrize(
    "bug", [*BUGS, *REVERTS, *TRAINING, *HELD_OUT, *UNSEEN, *UNSEEN_FUNDINGS], ids=lambda bug: bug.what
)
def test_every_mutant_applies(bug):
    for path, planted in bug.planted(NODE).items():
        assert planted != path.read_text()
        compile(planted, path, "exec")


def test_the_mutants_are_enough_and_distinct():
    assert len({bug.what for bug in BUGS}) == len(BUGS) >= 40
