"""A backend that starts under a wrong clock goes by the chain, and notices a frontend's wrong clock."""

import pytest
from backend_bench import START_S, Bench

from node.config.model import BitcoindConfig
from node.link.messages import Heartbeat
from node.runtime.diagnosis.clock import BLOCK_TIME_ERROR_S, SteadyClock
from node.runtime.diagnosis.host import HostMonitor

MONTH_S = 31 * 86_400


async def codes(bench) -> list[str]:
    return [alarm["code"] for alarm in await bench.backend.commands.alarms()]


@pytest.mark.parametrize("error_s", [MONTH_S, -MONTH_S])
@pytest.mark.parametrize("max_block_gap_s", [7_200.0, None])
async def test_the_chain_is_believed_where_blocks_come_regularly(tmp_path, chain, error_s, max_block_gap_s):
    system_s = START_S + error_s
    clock = SteadyClock(lambda: system_s, lambda: 0.0)
    bench = Bench(tmp_path, chain, bitcoind=BitcoindConfig(max_block_gap_s=max_block_gap_s))
    await bench.start(host=HostMonitor(clock))
    is_doubted = max_block_gap_s is not None
    assert (abs(clock.now() - START_S) < BLOCK_TIME_ERROR_S) is is_doubted
    assert ("clock_jumped" in await codes(bench)) is is_doubted

    system_s = START_S
    assert (clock.now(), await codes(bench)) == (START_S, ["no_frontend"])
    await bench.drop()


async def test_a_frontends_wrong_clock_has_an_alarm_until_it_is_set(tmp_path, chain):
    bench = await Bench(tmp_path, chain).start()
    frontend = bench.frontend()
    for error_s, raised in ((MONTH_S, ["frontend_clock_wrong"]), (-3_600, ["frontend_clock_wrong"]), (1, [])):
        frontend.tell(Heartbeat(1, time_s=int(START_S) + error_s))
        await bench.settle()
        assert await codes(bench) == raised
    await bench.drop()
