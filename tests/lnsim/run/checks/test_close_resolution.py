"""Blocks after a close by force: until nothing is left that any of them would take."""

from itertools import pairwise

import pytest

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed
from lnsim.run.checks.claim_reorgs import ClaimReorger
from lnsim.run.checks.close_resolution import AT_ONCE, LEAP, RELAYED_PER_KW, TOO_SMALL, mine_until_resolved
from lnsim.stages.world.loop import run

FULL_PER_KW = 500
CHANNEL = "aa" * 32


class Chain:
    """Takes what bids enough."""

    def __init__(self):
        self.blocks = 0
        self.least_per_kw = FULL_PER_KW

    async def mine(self, blocks):
        self.blocks += blocks
        return self.blocks

    async def fill_blocks(self, feerate_per_kw):
        self.least_per_kw = feerate_per_kw


class Node:
    """It has a claim whose value allows for no more than this bid, and `in_the_way` is what another bids for the same."""

    def __init__(self, chain, feerate_per_kw, in_the_way=None):
        self.chain, self.feerate_per_kw = chain, feerate_per_kw
        self.best_per_kw = in_the_way or feerate_per_kw

    async def call(self, name):
        is_left = self.best_per_kw is None or self.best_per_kw < self.chain.least_per_kw
        state = TOO_SMALL if self.feerate_per_kw is None else "waits for a block"
        claim = {
            "what": "to_local",
            "state": state,
            "feerate_per_kw": self.feerate_per_kw,
            "deadline_height": 40,
        }
        close = {"channel_id": CHANNEL, "commitment": "local", "depth": self.chain.blocks, "claims": [claim]}
        return {
            "getinfo": {"block_height": self.chain.blocks},
            "channels": [{"channel_id": CHANNEL, "usable": False}] if is_left else [],
            "closes": {"closes": [close] if is_left else []},
            "htlcs": {"htlcs": []},
        }[name]


@pytest.mark.parametrize(("feerate_per_kw", "least_per_kw"), [(None, FULL_PER_KW), (456, RELAYED_PER_KW)])
def test_a_claim_too_small_for_the_feerate_confirms_once_blocks_are_empty(feerate_per_kw, least_per_kw):
    """An HTLC of 529 sat: with all of it for the fee it waits for as long as blocks are full."""
    chain = Chain()
    run(mine_until_resolved({"a": Node(chain, feerate_per_kw)}, chain, {CHANNEL}, FULL_PER_KW))
    assert chain.least_per_kw == least_per_kw
    assert chain.blocks < 150


def test_a_pinned_claim_is_resolved_once_blocks_are_empty():
    chain = Chain()
    run(mine_until_resolved({"a": Node(chain, 562, in_the_way=280)}, chain, {CHANNEL}, FULL_PER_KW))
    assert chain.least_per_kw == RELAYED_PER_KW


def test_an_unclaimed_output_is_reported():
    chain = Chain()
    with pytest.raises(CallFailed, match="not settled"):
        run(mine_until_resolved({"a": Node(chain, 100)}, chain, {CHANNEL}, FULL_PER_KW))


class Waiting:
    """Its sweep is due at block 100; an HTLC of another channel may expire before."""

    def __init__(self, chain, expiry):
        self.chain, self.expiry, self.heights = chain, expiry, set()

    async def call(self, name):
        height = self.chain.blocks
        self.heights.add(height)
        state = "waits for block 100" if height < 99 else "waits for a block"
        close = {"channel_id": CHANNEL, "depth": height, "claims": [{"state": state}]}
        htlc = {"channel_id": "bb" * 32, "blocks_left": self.expiry - height, "waits_for": "the peer"}
        return {
            "getinfo": {"block_height": height},
            "channels": [],
            "closes": {"closes": [close] if height < 110 else []},
            "htlcs": {"htlcs": [htlc] if height < self.expiry else []},
        }[name]


@pytest.mark.parametrize(("expiry", "careful"), [(0, range(99, 110)), (70, range(30, 70))])
def test_blocks_come_in_leaps_only_while_nothing_is_due(expiry, careful):
    chain = Chain()
    node = Waiting(chain, expiry)
    run(mine_until_resolved({"a": node}, chain, {CHANNEL}))
    steps = {before: after - before for before, after in pairwise(sorted(node.heights))}
    assert max(steps.values()) == LEAP
    assert all(step == AT_ONCE for height, step in steps.items() if height + step - AT_ONCE in careful)


class Reorganised(Chain):
    reorgs = 0

    async def height(self):
        return self.blocks

    async def reorg(self, depth, *, empty):
        self.reorgs += 1
        return await self.mine(1)


class Unaware:
    """Its claim confirms in the first blocks that it sees, and no reorg changes its mind."""

    def __init__(self, chain, deadline_height):
        self.chain, self.deadline_height = chain, deadline_height

    async def call(self, name):
        height = self.chain.blocks
        claim = {"state": "waits for a block", "outpoint": "cc:0", "txid": "dd"}
        claims = [] if height else [claim | {"deadline_height": self.deadline_height}]
        close = {"channel_id": CHANNEL, "depth": 1 + height, "claims": claims}
        return {
            "getinfo": {"block_height": height},
            "channels": [],
            "closes": {"closes": [close] if height < 100 else []},
            "htlcs": {"htlcs": []},
        }[name]


def bury_with_reorg(chain, node):
    run(
        mine_until_resolved(
            {"a": node}, chain, {CHANNEL}, reorgs=ClaimReorger(chain, 1, MetricsRecorder(lambda: 0.0))
        )
    )


def test_a_node_that_overlooks_the_reorg_of_its_claim_is_noticed():
    chain = Reorganised()
    with pytest.raises(CallFailed, match=r"a reorg took back are open again \(cc:0\)"):
        bury_with_reorg(chain, Unaware(chain, None))


@pytest.mark.parametrize(("deadline_height", "reorgs"), [(18, 0), (19, 1)])
def test_no_claim_is_taken_back_near_a_deadline(deadline_height, reorgs):
    chain = Reorganised()
    bury_with_reorg(chain, Unaware(chain, deadline_height))
    assert chain.reorgs == reorgs
