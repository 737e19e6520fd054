"""Penalty transactions for a breach that happens while the database or the backend is down."""

import pytest
from backend_bench import FastStore
from core_node import ON_BOTH_CHAINS
from force_closes import left, mine, rest, send
from forwards import PREIMAGE, forward
from wallets import ON_BUILTIN

from node.backend.store.store import StoreUnavailable
from node.channel import events as ev
from node.channel.commitments import published
from node.wire.features import ChannelType

pytestmark = [ON_BOTH_CHAINS, ON_BUILTIN]


class DistantStore(FastStore):
    is_unreachable = False

    def rows(self, sql, parameters=()):
        if self.is_unreachable:
            raise StoreUnavailable("the database does not answer")
        return super().rows(sql, parameters)


@pytest.fixture
async def cheated(chain, tmp_path, start_bench):
    """Alice's HTLC was in the commitment that she publishes; a block is about to hold it."""
    (tmp_path / "node").mkdir()
    made = await start_bench(chain, DistantStore(tmp_path / "node" / "db.sqlite"))
    await made.between_two(ChannelType(anchors=True))
    alice, bob = made.peers
    forward(made, PREIMAGE)
    await made.settle()
    revoked = published(alice.channel, alice.half.keys)
    bob.do(bob.half, ev.Fulfill(bob.receives[-1][0], PREIMAGE))
    await made.settle()
    await send(made, revoked)
    return made


async def test_htlcs_are_penalized_after_a_database_outage(cheated) -> None:
    record = cheated.record(cheated.peers[0])
    cheated.backend.store.is_unreachable = True
    await mine(cheated)
    cheated.backend.store.is_unreachable = False
    await mine(cheated)
    assert left(record).count("penalty") == 1  # that of the HTLC: the balance was taken meanwhile
    await mine(cheated, 2)
    assert left(record) == []


async def test_htlcs_are_penalized_after_a_kill_before_the_lookup(cheated) -> None:
    cheated.backend.store.is_unreachable = True
    await mine(cheated)
    await cheated.drop()
    await cheated.start()
    await rest(cheated)
    record = cheated.record(cheated.peers[0])
    assert left(record).count("penalty") == 2
    await mine(cheated, 2)
    assert left(record) == []
