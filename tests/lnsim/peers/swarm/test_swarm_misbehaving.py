"""Rude connections end: by the node, or by themselves; and peers beside them notice nothing."""

from contextlib import asynccontextmanager

import pytest
from swarm_site import PATIENCE_S

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.light_peers import SwarmTarget
from lnsim.peers.swarm.misbehaving_peers import ALL_WAYS, BEFORE_INIT
from lnsim.peers.swarm.misbehaviours import MisbehavingPeer, invented_funding
from lnsim.process.waiting import wait_until
from lnsim.scenario.graph_generator import generate
from node.backend.store.identity import CHAIN_HASHES
from node.config.model import BackendConfig, ChannelConfig, StandaloneConfig
from node.crypto.keys import public_key
from node.errors import Refused
from node.link.messages import SessionSettings
from node.standalone import StandaloneNode
from node.wire.bolt2 import OpenChannel
from node.wire.codec import decode

FAST = 10_000.0
STRICT = SessionSettings(handshake_timeout_s=0.2)


@pytest.mark.parametrize(
    "way",
    [
        "garbage",
        "half_handshake",
        "half_request",
        "ping_flood",
        "unknown_channel",
        "open_and_error",
        "tiny_warning",
        "nonsense",
    ],
)
async def test_the_node_disconnects_a_misbehaving_peer(site, way):
    # whoever shakes hands as one should has the time for it, however busy this machine is
    await site.open(generate(7, channels=6, nodes=4), STRICT if way in BEFORE_INIT else SessionSettings())
    good, rude = site.swarm(count=3), site.swarm()
    await good.connect(per_s=FAST)

    running = site.runtime.spawn(_until_cut(rude, way, 10), "rude")
    await site.figures.reach(f"rude.{way}", 5)
    await site.figures.reach("rude.closed", 5)
    running.cancel()

    assert len(site.figures.observed[f"rude.{way}"]) >= 5
    assert site.figures.counts["rude.endured"] == 0
    assert site.figures.counts["swarm.lost"] == 0


async def _until_cut(swarm, way, max_open):
    await swarm.rude(per_s=20, duration_s=60, ways=(way,), max_open=max_open)


@pytest.mark.parametrize("way", ["slow_reader", "oversized_query", "tiny_query", "invented_announcement"])
async def test_tolerated_misbehaviour_ends_at_the_time_limit(site, way):
    """It stops reading from who asks too much, and sends nothing to who does not read."""
    await site.open(generate(7, channels=6, nodes=4))
    good, rude = site.swarm(count=3), site.swarm()
    await good.connect(per_s=FAST)

    await rude.call("rude", {"per_s": 20, "duration_s": 0.4, "ways": [way], "bound_s": 0.1})

    assert site.figures.counts["rude.endured"] >= 3
    assert site.figures.counts[f"rude.{way}"] == 8
    assert site.figures.observed[f"rude.{way}"] == []
    assert site.figures.counts["swarm.lost"] == 0


async def test_open_connections_are_limited(site):
    await site.open(limits=SessionSettings())
    await site.swarm().rude(per_s=100, duration_s=0.1, ways=("half_handshake",), max_open=3)

    assert site.figures.counts["rude.half_handshake"] == 3
    assert site.figures.counts["rude.skipped"] == 7


async def test_an_unreachable_node_counts_as_a_refusal(site):
    frontend = await site.open()
    address = frontend.address
    await frontend.stop()
    swarm = site.swarm(address)
    running = site.runtime.spawn(swarm.rude(per_s=50, duration_s=60, ways=("garbage", "ping_flood")), "rude")
    await site.figures.reach("rude.refused", 4)
    running.cancel()


@asynccontextmanager
async def whole_node(site, directory, channels):
    chain = EmbeddedBitcoind(site.runtime.now, blocks=101)
    backend = BackendConfig(data_dir=str(directory / "node"), channels=channels)
    node = StandaloneNode(
        StandaloneConfig(listen="127.0.0.1:0", backend=backend), site.runtime, chain.client(""), chain.hints()
    )
    await node.start()
    try:
        yield node
    finally:
        await node.stop()
        chain.close()


async def test_a_fake_open_is_a_good_open_channel(tmp_path, site):
    async with whole_node(site, tmp_path, ChannelConfig()) as node:
        swarm = site.swarm(node.listen_address, hub_id=node.node_id.hex())
        running = site.runtime.spawn(_until_cut(swarm, "fake_open", 4), "rude")

        async def all_wait() -> bool:
            return len(await node.commands.channels()) == 4

        await wait_until(all_wait, PATIENCE_S, "four channels that were offered")
        running.cancel()


async def test_fake_fundings_fill_the_pending_slots_of_one_peer(tmp_path, site):
    async with whole_node(site, tmp_path, ChannelConfig()) as node:
        swarm = site.swarm(node.listen_address, hub_id=node.node_id.hex())
        running = site.runtime.spawn(_until_cut(swarm, "invented_funding", 1), "rude")

        async def all_wait() -> bool:
            channels = await node.commands.channels()
            return [channel["phase"] for channel in channels] == ["funding_confirmed"] * 3

        await wait_until(all_wait, PATIENCE_S, "three channels without a coin")
        running.cancel()


async def test_a_fake_open_says_one_thing_and_waits(site):
    node = await site.node()
    running = site.runtime.spawn(_until_cut(site.swarm(node.address), "fake_open", 1), "rude")
    await node.hears()
    assert isinstance(decode(await node.hears()), OpenChannel)
    running.cancel()


async def test_unknown_ways_are_refused(site):
    await site.open()
    with pytest.raises(Refused, match=r"'shouting' is no way to be rude; there are garbage, "):
        await site.swarm().rude(per_s=1, duration_s=1, ways=("garbage", "shouting"))
    assert ALL_WAYS == (
        "garbage",
        "half_handshake",
        "half_request",
        "slow_reader",
        "ping_flood",
        "oversized_query",
        "fake_open",
        "unknown_channel",
        "open_and_error",
        "tiny_warning",
        "nonsense",
        "tiny_query",
        "invented_funding",
        "invented_announcement",
    )


class Cut:
    """A connection that has ended."""

    def send(self, raws): ...


async def test_fake_channel_opens_end_with_the_connection(site):
    peer = MisbehavingPeer(MetricsRecorder(lambda: 0.0))
    peer.lost()
    place = SwarmTarget(public_key(b"\1" * 32), CHAIN_HASHES["regtest"])
    await invented_funding(Cut(), peer, place, site.runtime)
    assert not peer.was_ready
