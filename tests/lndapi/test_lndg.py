"""LNDg with its background jobs: it records the node's traffic, sets fees, rebalances, opens and closes.

`LNDG` names a checkout of it, with its requirements installed into a virtualenv `.venv` there.
"""

import asyncio
import contextlib
import os
import shutil
import sqlite3
from pathlib import Path

import pytest
import pytest_asyncio
from lnd_ring import Ring
from other_servers import server
from ports import free_port

from lnsim.chain.model import DEPTH
from lnsim.process.api_client import CallFailed
from lnsim.process.waiting import wait_until

LNDG = Path(os.environ.get("LNDG", "")).absolute()
PYTHON = LNDG / ".venv" / "bin" / "python"
JOB_S = 90.0  # its jobs rest for 20 or 30 s between runs
SUCCEEDED = 2  # of payments and rebalances
NO_BALANCE = 6  # LND's FailureDetail.INSUFFICIENT_BALANCE

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(
        not ((LNDG / "rebalancer.py").exists() and PYTHON.exists()),
        reason="LNDg is missing: name its checkout in LNDG, with its requirements in .venv there",
    ),
]


class Lndg:
    """Its REST API."""

    def __init__(self, session):
        self.session = session

    async def post(self, path, **fields):
        async with self.session.post(f"/api/{path}/", json=fields) as response:
            answer = await response.json()
        assert response.status == 200, answer
        assert "error" not in answer, answer
        return answer

    async def rows(self, table, count=1, **wanted):
        """Waits until its jobs have recorded so many rows with these values."""
        found = []

        async def recorded():
            async with self.session.get(f"/api/{table}/") as response:
                found[:] = [row for row in (await response.json())["results"] if row | wanted == row]
            return len(found) >= count

        await wait_until(recorded, JOB_S, f"{table} with {wanted} in LNDg", pause_s=2.0)
        return found


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring(tmp_path_factory):
    async with Ring(tmp_path_factory.mktemp("lnd")) as ring:
        yield ring


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def lndg(ring):
    """In a copy, since it writes its settings and database beside its code."""
    place, address = ring.directory / "lndg", f"127.0.0.1:{free_port()}"
    shutil.copytree(LNDG, place, ignore=shutil.ignore_patterns(".git", ".venv", "data"))
    process = await asyncio.create_subprocess_exec(
        *(PYTHON, "initialize.py", "--force", "--nologinrequired", "--adminpw=unused", "--network=regtest"),
        *(f"--rpcserver={ring.rpc}", f"--lnddir={ring.certificate.parent}"),
        cwd=place,
    )
    assert await process.wait() == 0
    with contextlib.closing(sqlite3.connect(place / "data" / "db.sqlite3")) as database, database:
        # It would ask a public block explorer for the fee of a close.
        database.execute("INSERT INTO gui_localsettings VALUES ('GUI-NetLinks', ?)", [f"http://{address}"])
    argv = [str(PYTHON), "-u", "controller.py", "runserver", "--noreload", address]
    async with server(argv, place, ring.directory / "lndg.log", {}, f"http://{address}", "/api/") as session:
        lndg = Lndg(session)
        await lndg.rows("channels", 2, is_active=True)
        yield lndg


async def test_it_records_payments_invoices_and_forwards(ring, lndg):
    from_alice, to_bob = await ring.channel(ring.alice), await ring.channel(ring.bob)
    made = await lndg.post("createinvoice", value=7_000)
    asked = await ring.bob.call("invoice", amount_msat=400_000_000)  # more than alice has with bob
    for bolt11 in (made["data"], asked["bolt11"]):
        assert (await ring.alice.call("pay", bolt11=bolt11, timeout_s=30))["status"] == "settled"
    await ring.cluster.api.call("keysend", node_id=ring.bob.node_id, amount_msat=3_000_000)

    await lndg.rows("invoices", amt_paid=7_000, state=1, chan_in=from_alice["chan_id"])
    await lndg.rows("payments", value=3_000, status=SUCCEEDED, chan_out=to_bob["chan_id"])
    await lndg.rows("forwards", chan_id_in=from_alice["chan_id"], chan_id_out=to_bob["chan_id"])


async def test_it_sets_a_fee(ring, lndg):
    channel = await ring.channel(ring.bob)
    await lndg.post("chanpolicy", chan_id=channel["chan_id"], base_fee=7, fee_rate=77)
    fees = (await ring.get("/v1/fees"))["channel_fees"]
    (fee,) = (each for each in fees if each["chan_id"] == channel["chan_id"])
    assert (fee["base_fee_msat"], fee["fee_per_mil"]) == ("7", "77")


async def test_it_records_a_forward_that_fails(ring, lndg):
    source = await ring.channel(ring.bob)
    too_much_sat = int((await ring.channel(ring.alice))["local_balance"]) + 1
    await ring.cluster.api.call("keysend", node_id=ring.bob.node_id, amount_msat=200_000_000)
    asked = await ring.alice.call("invoice", amount_msat=too_much_sat * 1_000)
    (leaving,) = await ring.bob.call("channels", node_id=ring.cluster.node_id)
    with contextlib.suppress(CallFailed):
        await ring.bob.call(
            "pay", bolt11=asked["bolt11"], out_channel=leaving["channel_id"], max_parts=1, timeout_s=1
        )
    await lndg.rows(
        "failedhtlcs", chan_id_in=source["chan_id"], amount=too_much_sat, failure_detail=NO_BALANCE
    )


async def test_it_rebalances(ring, lndg):
    source, target = await ring.channel(ring.alice), await ring.channel(ring.bob)
    await lndg.post(
        "rebalancer",
        value=40_000,
        fee_limit=200,
        duration=1,
        manual=True,
        outgoing_chan_ids=f"[{source['chan_id']}]",
        last_hop_pubkey=ring.bob.node_id,
    )
    (done,) = await lndg.rows("rebalancer", status=SUCCEEDED)
    await ring.until_balance(ring.bob, int(target["local_balance"]) + 40_000)
    (paid,) = await lndg.rows("payments", chan_out=source["chan_id"], rebal_chan=target["chan_id"])
    assert paid["fee"] == done["fees_paid"] > 0


async def test_it_opens_and_closes_a_channel(ring, lndg):
    old = await ring.channel(ring.alice)
    await lndg.post("openchannel", peer_pubkey=ring.alice.node_id, local_amt=600_000, sat_per_byte=3)
    await lndg.post("closechannel", chan_id=old["chan_id"], target_fee=2)
    await ring.cluster.mine(DEPTH)
    await lndg.rows("channels", capacity=600_000, is_active=True)
    await lndg.rows("closures", chan_id=old["chan_id"], close_type=0)


@pytest.mark.parametrize(
    "page",
    ["/", "/balances", "/peers", "/closures", "/addresses/", "/channels/", "/income", "/pending_htlcs"],
)
async def test_its_pages_show_no_error(lndg, page):
    async with lndg.session.get(page) as response:
        assert response.status == 200
        assert "Error Code:" not in await response.text()


@pytest.mark.parametrize("path", ["getinfo", "node_info", "balances", "pendingchannels"])
async def test_its_dashboard_gets_its_data(lndg, path):
    async with lndg.session.get(f"/api/{path}/") as response:
        assert response.status == 200
        assert "error" not in await response.json()
