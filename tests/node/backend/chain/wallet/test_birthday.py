"""A seed whose creation time is known, as from `lnnode init` on a syncing bitcoind or in Kubernetes."""

import pytest
from backend_bench import START_S, Bench, ask

from lnsim.chain.embedded import EmbeddedBitcoind
from node.config.wallet import WalletConfig

DAY_S = 86_400
FIRST_S = int(START_S) - 20 * DAY_S


@pytest.mark.parametrize(("day", "height"), [(-5, 0), (10.5, 10), (40, 20)])
async def test_the_scan_starts_a_day_before_the_birthday(tmp_path, day, height):
    chain = EmbeddedBitcoind(lambda: START_S, blocks=0)
    for number in range(20):  # block 1 on day 0
        chain.chain.mine(chain.miner_script, time_s=FIRST_S + number * DAY_S)
    (tmp_path / "seed").write_text("07" * 32)
    (tmp_path / "seed").chmod(0o600)
    wallet = WalletConfig(kind="builtin", birthday_s=FIRST_S + int(day * DAY_S))
    bench = await Bench(tmp_path, chain, wallet=wallet).start()
    assert (await ask(bench, "walletstatus"))["birthday_height"] == height
    await bench.drop()
    chain.close()
