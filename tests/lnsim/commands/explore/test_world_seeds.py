"""Random faults of a few seeds, each in a world of its own: whatever breaks, no msat is lost."""

import pytest

from lnsim.commands.explore.generate import scenario_of, with_aimed_faults
from lnsim.commands.explore.world import first_violations

pytestmark = pytest.mark.exploration

# A minute of one core; `lnsim explore` takes as many as one likes.
# 14 loses the disk and 43 the wallet; 12 splices, and 5 closes amid splices and dual-funded opens;
# 7 has edge cases under faults. In 18 and 161 a withdrawal holds the wallet during a fee spike. In 33 the tower punishes a breach.
# 21 has zero-fee channels in a fee market. In 131 a deposed leader sees a splice of its successor.
# In 29 peers keep their sessions while the backend restarts.
# In 101 the database is away while a JIT channel opens.
# In 268 channels close while the sweeper plans for idle closes.
SEEDS = (1, *range(3, 8), 9, 12, 14, 18, 21, 29, 33, 43, 101, 131, 161, 268)


@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost(seed):
    assert first_violations(with_aimed_faults(scenario_of(seed), seed), seed) == ()
