"""Detection of a bitcoind that was restored from an older copy and has no peers."""

import pytest
from backend_bench import Bench
from road import Road

from lnsim.chain.rpc.protocol import call
from node.chain.sync_health import MAX_BEHIND
from node.errors import Refused


async def behind(road) -> list[dict]:
    return [each for each in await road.ask("alarms") if "regain the height" in each["text"]]


@pytest.mark.parametrize("lost", [2, MAX_BEHIND + 4])
async def test_every_start_raises_an_alarm_until_bitcoind_has_caught_up(chain, tmp_path, lost):
    bench = await Bench(tmp_path / "node", chain).start()
    road = await Road(bench).build()
    await road.mine(lost + 1)
    height, session = road.height, chain.session()
    await bench.drop()
    first_lost = call(session, "getblockhash", [height - lost + 1])
    call(session, "invalidateblock", [first_lost])
    for _ in range(2):
        await bench.start()
        await bench.settle()
        (alarm,) = await behind(road)
        assert alarm["urgent"]
        assert f"at block {height - lost}, not {height}" in alarm["text"]
        if lost > MAX_BEHIND:
            with pytest.raises(Refused, match=f"lacks {lost} blocks"):
                bench.backend.chain.health.check_htlcs()
        await bench.drop()
    await bench.start()
    await road.mine(lost - 1)
    assert await behind(road)
    await road.mine(1)
    assert not await behind(road)
    bench.backend.chain.health.check_htlcs()
    await bench.drop()
