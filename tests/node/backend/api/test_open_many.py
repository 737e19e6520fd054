"""Several channels by one transaction: all or none, and no coin in an output that nobody has signed for."""

import asyncio

import pytest
from backend_bench import Bench, ask
from msgspec.structs import replace

from node.channel import effects as fx
from node.channel.model import ChannelLifecycle
from node.errors import Refused
from node.schema.opening import ChannelRequest
from node.wire import bolt2

NAMES = ("alice", "bob", "carol")
SAT = 300_000


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    frontend = made.frontend()
    for name in NAMES:
        await made.connect(made.peer(name), frontend)
    await made.settle()
    yield made
    assert not made.runtime.failures
    await made.drop()


def begin(bench):
    channels = [ChannelRequest(peer.node_id.hex(), SAT, 1_000) for peer in bench.peers]
    return asyncio.ensure_future(bench.backend.commands.openmany(channels=channels))


async def refused(bench, opening) -> str:
    """Why; and nothing is left of it, neither here nor on the chain."""
    before = len(list(bench.chain.chain.mempool))
    await bench.until(opening.done)
    with pytest.raises(Refused) as why:
        opening.result()
    await bench.settle()
    assert not bench.backend.channels.by_id
    assert len(list(bench.chain.chain.mempool)) == before
    assert not await bench.chain.client("").locked()
    return str(why.value)


async def test_two_channels_at_once_leave_what_closes_need(bench):
    async def balance() -> int:
        for _ in range(9):  # turns of the loop, until the answer is here
            await asyncio.sleep(0)
        return 3 * SAT // 2

    bench.backend.client.wallet_balance = balance
    asked = (ask(bench, "open", node_id=peer.node_id.hex(), funding_sat=SAT) for peer in bench.peers[:2])
    ended = await asyncio.gather(*asked, return_exceptions=True)
    assert [isinstance(each, Refused) for each in ended] == [False, True]
    assert "go into other channels now" in str(ended[1])


async def test_three_channels_and_one_transaction(bench):
    before = len(list(bench.chain.chain.mempool))
    opening = begin(bench)
    await bench.until(opening.done)
    made = opening.result()
    funding = list(bench.chain.chain.mempool)[before:]
    assert [entry.tx.txid[::-1].hex() for entry in funding] == [made["funding_txid"]]
    assert [output.sat for output in funding[0].tx.outputs].count(SAT) == len(NAMES)
    assert len(set(made["channel_ids"])) == len(NAMES)
    for peer in bench.peers:
        await bench._confirm(peer)


async def test_one_peer_that_signs_badly_costs_nothing(bench):
    """Its output would be lost to us: whatever the others signed must not be published."""
    bob = bench.peers[1]
    take = bob.take

    def badly(half, effects):
        wrong = [
            fx.SendMessage(replace(e.message, signature=bytes(64)))
            if isinstance(e, fx.SendMessage) and isinstance(e.message, bolt2.FundingSigned)
            else e
            for e in effects
        ]
        take(half, tuple(wrong))

    bob.take = badly
    assert "none was opened" in await refused(bench, begin(bench))


async def test_one_peer_that_goes_away_ends_it_for_all(bench):
    carol = bench.peers[2]
    carol.accepts = False
    opening = begin(bench)
    await bench.settle()
    assert not opening.done()
    bench.backend.switchboard.end_session(carol.node_id, "gone")
    assert carol.node_id.hex() in await refused(bench, opening)


async def test_killed_before_the_last_signature_nothing_was_published(bench):
    carol = bench.peers[2]
    take = carol.take
    carol.take = lambda half, effects: take(
        half,
        tuple(
            e
            for e in effects
            if not (isinstance(e, fx.SendMessage) and isinstance(e.message, bolt2.FundingSigned))
        ),
    )
    before = len(list(bench.chain.chain.mempool))
    begin(bench)
    await bench.settle()
    await bench.drop()
    await bench.start()
    await bench.settle()
    assert not bench.backend.channels.by_id
    assert len(list(bench.chain.chain.mempool)) == before
    assert not await bench.chain.client("").locked()


async def test_more_than_the_wallet_has_is_refused_before_anybody_is_asked(bench):
    channels = [ChannelRequest(peer.node_id.hex(), 10**12) for peer in bench.peers]
    with pytest.raises(Refused, match="anchor reserve"):
        await bench.backend.commands.openmany(channels=channels)
    assert not any(
        peer.heard for peer in bench.peers if any(isinstance(m, bolt2.OpenChannel) for m in peer.heard)
    )


async def test_one_peer_that_signs_twice_closes_no_channel_of_others(bench):
    """The second signature comes while the first one's news is on its way to the disk."""
    carol = bench.peers[2]
    take = carol.take

    def twice(half, effects):
        signed = [
            e for e in effects if isinstance(e, fx.SendMessage) and isinstance(e.message, bolt2.FundingSigned)
        ]
        take(half, (*effects, *signed))

    carol.take = twice
    opening = begin(bench)
    await bench.until(opening.done)
    await bench.settle()
    phases = [bench.record(peer).channel.phase for peer in bench.peers]
    assert phases[:2] == [ChannelLifecycle.FUNDING_CONFIRMED] * 2
