"""A wrong system clock prunes no gossip: it must also be stale by the latest block's time."""

from backend_bench import START_S, Bench

from lnsim.scenario.graph_generator import message_of, messages, shape
from node.gossip.graph import ChannelAdded
from node.link import frames

DAY_S = 24 * 3600
CHANNELS = 30


async def block(bench, time_s):
    bench.chain.chain.mine(bench.chain.miner_script, time_s=int(time_s))
    await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
    await bench.settle()


async def test_a_clock_that_jumps_deletes_no_channel(chain, tmp_path, capsys):
    bench = await Bench(tmp_path / "node", chain, assume_channels_valid=True).start()
    frontend = bench.frontend()
    deltas = sorted(
        messages(shape(3, CHANNELS, 8), 3, newest_s=int(START_S)),
        key=lambda delta: not isinstance(delta, ChannelAdded),
    )
    for number, delta in enumerate(deltas):
        frontend.raw(frames.offer(number, 1, message_of(delta)))
        await bench.settle()
    assert len(bench.backend.graph.channels) == CHANNELS

    bench.runtime.time_s += 20 * DAY_S
    await block(bench, START_S)
    assert len(bench.backend.graph.channels) == CHANNELS
    assert "clock_doubted" in capsys.readouterr().out

    await block(bench, START_S + 20 * DAY_S)
    left = bench.backend.graph.channels.values()
    assert not any(channel.update(0) or channel.update(1) for channel in left), (
        "the chain agrees: they are old"
    )
    await bench.drop()
