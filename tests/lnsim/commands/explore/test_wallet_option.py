"""`--wallet` gives every seed the same kind of wallet."""

import pytest

from lnsim.commands.explore.search import search
from lnsim.scenario.check import check
from lnsim.scenario.network import wallet_kind


@pytest.mark.parametrize("kind", ["builtin", "bitcoind"])
def test_every_seed_has_the_wallet_and_is_valid(kind):
    for tried in search(None, iter(range(100)), 1, None, lambda *_: (), kind):
        check(tried.scenario)
        assert wallet_kind(tried.scenario) == kind
