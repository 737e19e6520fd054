"""The guide's rpcwhitelist is all that a tower needs of bitcoind."""

import hmac
import re
from pathlib import Path

import pytest
from guarded import guarded
from ledgers import CoreLedger
from town import elapse

from lnsim.peers.foreign.driver import find
from lnsim.stages.world.loop import run
from node.config.tower import TowerBitcoindConfig, TowerConfig
from node.doctor import tower as doctor_tower
from node.tower.bitcoind import RPC_CALLS

GUIDE = (Path(__file__).parents[3] / "docs" / "operate" / "watchtowers.md").read_text()
LINES = re.findall(r"^rpcwhitelist.*$", GUIDE, re.MULTILINE)


def test_a_tower_punishes_a_breach_with_the_guides_calls_alone():
    assert ["rpcwhitelistdefault=0", f"rpcwhitelist=lntower:{','.join(RPC_CALLS)}"] == LINES
    called = set()

    async def story():
        async with guarded() as scene:
            rpc = scene.towers[0].tower.lookout._client.rpc
            post = rpc._post

            def recording(body, methods):
                called.update(methods)
                return post(body, methods)

            rpc._post = recording
            revoked = scene.commitment()
            await scene.pay(300_000)
            await scene.backed_up()
            scene.alice.kill()
            scene.confirm(revoked)
            await elapse(1.5)
            await scene.mine(2)

    run(story())
    assert {"sendrawtransaction"} <= called <= set(RPC_CALLS)


async def test_bitcoin_core_restricts_the_guides_user_and_doctor_warns_of_another(tmp_path):
    program = find("bitcoind") or pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
    login = f"-rpcauth=lntower:salt${hmac.new(b'salt', b'secret', 'sha256').hexdigest()}"
    core = CoreLedger(program, tmp_path / "core", login, *(f"-{line}" for line in LINES))
    try:
        for user, password, warnings in (("lntower", "secret", 0), ("u", "p", 1)):
            bitcoind = TowerBitcoindConfig(url=f"http://127.0.0.1:{core._port}", user=user, password=password)
            texts = [finding.text async for finding in doctor_tower.chain(TowerConfig(bitcoind=bitcoind))]
            assert "answers, at block" in texts[0]
            assert sum("does not need" in text for text in texts) == warnings
    finally:
        core.end()
