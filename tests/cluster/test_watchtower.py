"""The commands of docs/operate/watchtowers.md: both backends and the database are stopped, and a peer cheats."""

import asyncio
import json
import os
import signal
import sys
from pathlib import Path

import pytest
from deployed import BITCOIND, DATABASE
from guide import Guide
from machine import ROOT
from services import START_S, Database, start_chain
from waiting import until

from lnsim.process.api_client import NodeApiClient

pytestmark = pytest.mark.cluster

DELAY_BLOCKS = 144
CHANNEL_SAT, PAID_SAT, FEE_SAT = 1_000_000, 300_000, 4_870


async def start_cluster(machines, chain, database):
    """As in multi-host.md, with the frontend on the first backend's host."""
    url = f"postgresql://lnnode:{database.password}@{DATABASE}/lnnode?sslmode=require"
    be1, be2 = machines["be1"], machines["be2"]
    be1.run(
        f"export LNNODE_DATABASE='{url}' LNNODE_BITCOIND__PASSWORD={chain.password}\n"
        f"lnnode init --bitcoind-url http://{BITCOIND}:18443 --bitcoind-user lnnode --frontends 1"
    )
    api = NodeApiClient(f"unix:{be1.socket('/var/lib/lnnode/api.sock')}")
    token = (await api.call("token", role="standby", confirm_seed=True))["token"]
    # The embedded chain has one user; tests/node/tower has the whitelist.
    guide = Guide("watchtowers.md", machines, TOWER_PASSWORD=chain.password, lntower="lnnode")
    await asyncio.gather(
        asyncio.to_thread(be2.run, f"lnnode join {token}"),
        asyncio.to_thread(guide.follow, "Add a tower to the cluster"),
    )
    return api


async def test_the_tower_punishes_a_breach_while_both_backends_and_the_database_are_stopped(
    machines, tmp_path
):
    be1, be2 = machines.add("be1", "10.0.0.21"), machines.add("be2", "10.0.0.22")
    tower, services = machines.add("fe1", "10.0.0.11"), machines.add("db", DATABASE, BITCOIND).host
    chain, database = await start_chain(services, BITCOIND, tmp_path), Database(services, DATABASE)
    log = tmp_path / "cheater.log"

    async def mine(blocks):
        await chain.call("generatetoaddress", blocks, await chain.call("getnewaddress"))

    async def said(word):
        async def line():
            assert cheater.poll() is None, log.read_text()
            lines = (json.loads(each) for each in log.read_text().splitlines() if each.startswith('{"step"'))
            return next((each for each in lines if each["step"] == word), None)

        return await until(line, 2 * START_S, f"the peer has {word}")

    try:
        await database.create()
        api = await start_cluster(machines, chain, database)

        async def is_backed_up(states):
            towers = (await api.call("towers"))["towers"]
            return [(each["member"], each["state"], each["backed_up"]) for each in towers] == [
                ("fe1-tower", "ok", states)
            ]

        await until(lambda: is_backed_up(0), START_S, "the backend uses the tower by itself")
        seed = be1.path("/var/lib/lnnode/seed").read_text().strip()
        assert (
            tower.run(f"grep -rls -e {seed} -e {database.password} /etc /var/lib", check=False).stdout == ""
        )
        assert tower.systemd["lnnode-tower"].user == "lnnode-tower"

        await api.call("setconfig", values={"exposure.enforce": False})  # its wallet is empty
        invoice = await api.call("invoice", amount_msat=1_000 * PAID_SAT)
        argv = [sys.executable, Path(__file__).with_name("cheating_peer.py"), tmp_path / "cheater", chain.url]
        argv += [
            chain.password,
            f"{(await api.call('getinfo'))['node_id']}@10.0.0.21:9735",
            CHANNEL_SAT,
            invoice["bolt11"],
        ]
        cheater = services.popen(*argv, log=log, env={**os.environ, "PYTHONPATH": str(ROOT)})
        await said("opened")
        await mine(6)
        revoked = await said("paid")
        await until(lambda: is_backed_up(2), START_S, "the tower has both revoked states")

        for machine in (be2, be1):
            machine.run("systemctl stop lnnode-backend")
        database.stop()
        cheater.send_signal(signal.SIGTERM)
        await chain.call("sendrawtransaction", revoked["tx"])
        await mine(1)
        (penalty,) = await until(lambda: chain.call("getrawmempool"), START_S, "the tower's penalty")
        await mine(DELAY_BLOCKS + 1)

        database.serve()
        be2.run("systemctl start lnnode-backend")
        api = NodeApiClient(f"unix:{be2.socket('/var/lib/lnnode/api.sock')}")

        async def is_paid():
            unit = be2.systemd["lnnode-backend"]
            leads = unit.ready and unit.ready["ready"] == "backend"
            return leads and (await api.call("wallet"))["confirmed_sat"] == revoked["sat"] - FEE_SAT

        await until(is_paid, 2 * START_S, "the penalty is in our wallet")
        history = be2.run("lnnode history --csv").stdout
        assert (penalty in history, ",lost," in history) == (True, False), history
    finally:
        machines.close()
        database.end()
