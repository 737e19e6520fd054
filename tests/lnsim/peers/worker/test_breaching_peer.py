"""A thief publishes only what the node can punish him for."""

import pytest

from lnsim.peers.worker.breaching_peer import SavedCommitment, gain_sat
from node.channel.model import LocalCommit


@pytest.mark.parametrize(("newest", "gained_sat"), [(5, 0), (6, 0), (7, 800)])
def test_a_revocation_may_still_be_on_its_way(newest, gained_sat):
    """The node was killed, say, before it had that of number 5: to it this state is then as good as number 6."""
    kept = SavedCommitment(5, 900_000, b"")
    assert gain_sat(kept, LocalCommit(newest, b"", 253, 100_000, 900_000, b"", b"")) == gained_sat
