"""The accounts of nodes that an earlier release left add up, whatever that release did not record."""

import pytest
from comeback import Return
from in_process_cli import channels_sat, exported, total, wallet_sat
from kept import DISTINCT, kept

from lnsim.stages.world.loop import run

pytestmark = pytest.mark.exploration


async def check_profit(ask, rows, release):
    """It has what that release recorded, and says that uptime and capital were not recorded."""
    report = await ask("profit", since_s=0)
    figures = report["total"]
    assert figures["earned_msat"] == 1_000 * total(rows, what="forwards")
    assert figures["open_fee_msat"] == 1_000 * total(rows, "fee_sat", "open")
    assert figures["close_fee_msat"] == 1_000 * sum(
        total(rows, "fee_sat", what) for what in ("close", "cpfp", "sweep")
    )
    assert not any(report["unattributed"].values())
    assert (report["recorded_since_s"] is None) == (release == "0.5.0")  # which records them


@pytest.mark.parametrize("release", DISTINCT)
def test_the_csv_reconciles(release):
    async def go_on():
        town = await kept(release).town(seed=2)
        try:
            back = Return(town)
            await back.start(None)
            await back.decide()
            await back.bury()
            before = await exported(back.alice.ask)
            await check_profit(back.alice.ask, before, release)
            await back.pay()
            town.mine(1)

            async def is_mined():
                return (await back.alice.ask("getinfo"))["block_height"] == town.chain.node.chain.height

            await town.until(is_mined, "Alice has the block")
            rows = await exported(back.alice.ask)
            assert total(rows, "wallet_sat") == await wallet_sat(back.alice.ask)
            assert total(rows, "channels_sat") == await channels_sat(back.alice.ask)
            assert total(rows, what="adjustment") == total(before, what="adjustment"), (
                "new business is itemized"
            )
        finally:
            town.close()

    run(go_on())
