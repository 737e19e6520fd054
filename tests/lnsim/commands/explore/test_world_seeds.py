"""Random faults of a few seeds, each in a world of its own: whatever breaks, no msat is lost."""

import pytest

from lnsim.commands.explore.draw import scenario_of, with_faults
from lnsim.commands.explore.world import what_breaks

pytestmark = pytest.mark.exploration

# A minute of one core; `lnsim explore` takes as many as one likes.
# 0 loses the disk and 43 the wallet; in 5, 7, 12 and 19 HTLCs are claimed on-chain.
# In 18 and 161 a withdrawal holds the wallet during a fee spike.
SEEDS = (0, *range(2, 10), 12, 18, 19, 43, 161)


@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost(seed):
    assert what_breaks(with_faults(scenario_of(seed), seed), seed) == ()
