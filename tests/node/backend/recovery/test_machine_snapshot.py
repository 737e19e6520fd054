"""A machine that is put back to an older state, watermark and all, does not know it: nothing tells its database from the
newest. So after every start no commitment is published before its peer has shown where the channel stands, or had the
time to.
"""

import asyncio
import shutil

import pytest
from backend_bench import Bench
from channel_updates import update

from node.backend.features import FEATURES
from node.channel import events as ev
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.model import ChannelLifecycle
from node.crypto.hashes import sha256
from node.link import messages as lm
from node.wire import bolt1, bolt2, codec


class Machine:
    """A channel with Alice and one with Bob, an HTLC of ours in Alice's; then a snapshot, and life goes on."""

    def __init__(self, bench, alice, bob, snapshot):
        self.bench, self.alice, self.bob, self.snapshot = bench, alice, bob, snapshot

    async def put_back(self):
        await self.bench.backend.stop()
        await self.bench.drop()
        shutil.rmtree(self.bench.directory)
        shutil.copytree(self.snapshot, self.bench.directory)
        await self.bench.start()  # no complaint, no option

    def channel(self, peer):
        return self.bench.record(peer).channel

    async def mine(self, blocks):
        self.bench.chain.mine(blocks)
        await self.bench.until(lambda: self.bench.backend.chain.height == self.bench.chain.chain.height)
        await self.bench.settle()

    def published(self):
        return "commitment" in self.bench.backend.chain.publisher.waiting.values()


@pytest.fixture
async def machine(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    alice, bob = bench.peer("alice"), bench.peer("bob")
    frontend = bench.frontend()
    for peer in (alice, bob):
        await bench.connect(peer, frontend)
        await bench.open_to(peer, 1_000_000, push_msat=100_000_000)
    add = ev.Add(99, 5_000_000, sha256(b"held"), chain.chain.height + 30, bytes(1366))
    bench.backend.channels.apply(bench.record(alice), add)
    await bench.settle()
    await bench.backend.stop()
    await bench.drop()
    shutil.copytree(bench.directory, tmp_path / "snapshot")
    await bench.start()
    yield Machine(bench, alice, bob, tmp_path / "snapshot")
    assert not bench.runtime.failures
    await bench.drop()


async def live_on(machine):
    """The HTLC is failed, others come and go: what the snapshot holds is revoked."""
    bench, alice = machine.bench, machine.alice
    await bench.connect(alice, bench.frontend())
    await bench.settle()
    alice.do(alice.half, ev.Fail(0, b"no" * 146))
    await bench.settle()
    await update(bench, alice)


async def test_what_was_revoked_since_the_snapshot_is_not_published(machine):  # bolt5.failing.outdated
    await live_on(machine)
    machine.bench.chain.mine(40)  # the HTLC that the snapshot still has in flight has timed out
    await machine.put_back()
    assert machine.channel(machine.alice).local_commit.number < machine.alice.channel.remote_commit.number
    await machine.mine(1)
    assert not machine.published()

    await machine.bench.connect(machine.alice, machine.bench.frontend())
    await machine.mine(DOUBT_BLOCKS)
    assert machine.channel(machine.alice).phase is ChannelLifecycle.DATA_LOSS
    assert not machine.published()
    assert any(isinstance(m, bolt1.Error) and b"please close" in m.data for m in machine.alice.heard)


async def test_one_peers_proof_counts_for_those_who_stay_away(machine):
    """Bob knows that we are late, and waits for us to publish."""
    await live_on(machine)
    await machine.put_back()
    await machine.bench.connect(machine.alice, machine.bench.frontend())
    await machine.bench.settle()
    assert machine.channel(machine.bob).restart.is_old_copy
    await machine.mine(DOUBT_BLOCKS)
    closing = asyncio.ensure_future(
        machine.bench.backend.commands.forceclose(channel_id=machine.channel(machine.bob).channel_id.hex())
    )
    await machine.bench.until(closing.done)
    assert machine.channel(machine.bob).phase is ChannelLifecycle.DATA_LOSS
    assert not machine.published()


@pytest.mark.parametrize("says", ["an error", "a lie"])
async def test_no_peer_can_talk_us_into_publishing_at_once(machine, says):
    """Alice sees by our channel_reestablish that we are late, and says anything but the truth."""
    await live_on(machine)
    await machine.put_back()
    bench, channel_id = machine.bench, machine.channel(machine.alice).channel_id
    frontend = bench.frontend()
    number = await bench.handshake(machine.alice, frontend)
    frontend.tell(lm.SessionReady(number, codec.encode(bolt1.Init(b"", FEATURES.to_bytes())), "x"))
    lie = bolt2.ChannelReestablish(channel_id, 9, 8, b"\1" * 32, machine.alice.node_id)
    frontend.message(number, codec.encode(bolt1.Error(channel_id, b"bye") if says == "an error" else lie))
    await bench.settle()
    assert machine.channel(machine.alice).phase is ChannelLifecycle.NORMAL
    assert not machine.published()


async def test_a_peer_that_stays_away_can_not_keep_an_htlc_from_timing_out(machine):
    """After an ordinary restart: the close comes a little later, and before the HTLC upstream is lost."""
    await machine.mine(40)
    assert machine.channel(machine.alice).phase is ChannelLifecycle.FORCE_CLOSED
    assert machine.published()


async def test_restarts_do_not_add_up_until_an_htlc_is_lost(machine):
    """An hour and a half apart, all night, and its peer stays away."""
    await machine.mine(25)
    for _ in range(4):
        await machine.bench.drop()
        await machine.bench.start()
        await machine.mine(DOUBT_BLOCKS // 2)
    assert machine.channel(machine.alice).phase is ChannelLifecycle.FORCE_CLOSED


async def test_a_close_that_is_asked_for_at_once_waits_for_the_peer(machine):
    bench = machine.bench
    channel_id = machine.channel(machine.alice).channel_id.hex()
    closing = asyncio.ensure_future(bench.backend.commands.forceclose(channel_id=channel_id))
    await bench.until(closing.done)
    assert closing.result() == {"channel_id": channel_id}
    assert not machine.published()
    await bench.connect(machine.alice, bench.frontend())
    await bench.settle()
    assert machine.channel(machine.alice).phase is ChannelLifecycle.FORCE_CLOSED
    assert machine.published()
