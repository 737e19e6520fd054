"""Ride The Lightning as it is, in a browser: an operator logs in, sees the channels, opens one, pays and is paid.

`RTL` names a checkout of it, with its packages installed (`npm install --omit=dev`): it is in no registry.
"""

import json
import os
import shutil
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer
from browser import browser, program
from other_servers import server
from ports import free_port

from lnsim.chain.model import DEPTH
from lnsim.process.waiting import wait_until

RTL = os.environ.get("RTL", "")
PASSWORD = "tea at noon"
SHOWN_S = 30.0

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(
        not (Path(RTL) / "rtl.js").exists(), reason="RTL is missing: name its checkout in RTL"
    ),
    pytest.mark.skipif(program() is None, reason="chromium is missing: tests/interop/install.sh"),
]


@pytest_asyncio.fixture(loop_scope="module")
async def explorer():
    """RTL asks a block explorer for feerates, and a public one if its own does not answer."""

    async def feerates(_):
        return web.json_response({"fastestFee": 3, "halfHourFee": 2, "hourFee": 1, "minimumFee": 1})

    app = web.Application()
    app.router.add_get("/api/v1/fees/recommended", feerates)
    async with TestServer(app) as served:
        yield f"http://127.0.0.1:{served.port}"


@pytest_asyncio.fixture(loop_scope="module")
async def console(stage, explorer, tmp_path):
    """Its page, logged in."""
    port = free_port()
    settings = {
        "userPersona": "OPERATOR",
        "themeMode": "DAY",
        "themeColor": "TEAL",
        "lnServerUrl": stage.rest,
        "blockExplorerUrl": explorer,
    }
    settings |= {"channelBackupPath": str(tmp_path / "backup"), "logLevel": "ERROR", "fiatConversion": False}
    node = {"index": 1, "lnNode": "hub", "lnImplementation": "LND", "settings": settings}
    node["authentication"] = {"macaroonPath": str(stage.macaroons)}
    config = {
        "multiPass": PASSWORD,
        "host": "127.0.0.1",
        "port": str(port),
        "defaultNodeIndex": 1,
        "nodes": [node],
    }
    config |= {"SSO": {"rtlSSO": 0}, "dbDirectoryPath": str(tmp_path)}
    (tmp_path / "RTL-Config.json").write_text(json.dumps(config))
    url = f"http://127.0.0.1:{port}"
    argv = [shutil.which("node"), "rtl"]
    async with (
        server(argv, Path(RTL), tmp_path / "rtl.log", {"RTL_CONFIG_PATH": str(tmp_path)}, url, "/"),
        browser(tmp_path / "profile") as page,
    ):
        await page.do("Page.navigate", url=f"{url}/rtl/login")
        await write(page, "input[type=password]", PASSWORD)
        await click(page, "Login")
        await until(page, "document.body.innerText.includes('Your node is up and running')")
        yield page


async def until(page, script):
    async def is_so():
        return await page.value(script)

    await wait_until(is_so, SHOWN_S, script)


async def click(page, text, within="body"):
    """What says exactly this, the innermost of all that is seen."""
    found = (
        f"[...document.querySelectorAll('{within} button, {within} a, {within} span')]"
        f".filter(e => e.offsetParent && !e.disabled && e.innerText.trim() === {json.dumps(text)}).pop()"
    )
    await until(page, f"!!{found}")
    await page.value(f"{found}.click()")


async def write(page, place, text):
    found = f"[...document.querySelectorAll({json.dumps(place)})].filter(e => e.offsetParent)[0]"
    await until(page, f"!!{found}")
    await page.value(f"{found}.focus()")
    await page.do("Input.insertText", text=text)


async def test_an_operator_opens_a_channel_and_pays(stage, console):
    before = len(await stage.alice.call("channels"))
    await click(console, "Lightning")
    await click(console, "Peers/Channels")
    await until(console, f"document.querySelectorAll('mat-row, tr.mat-mdc-row').length >= {before}")
    await click(console, "Open Channel")
    await write(console, "mat-dialog-container input", "alice")
    await click(console, "alice", "mat-option")
    await write(console, "mat-dialog-container input[type=number]", "600000")
    await click(console, "Open Channel", "mat-dialog-container")

    async def opened():
        return len(await stage.alice.call("channels")) == before + 1

    await wait_until(opened, SHOWN_S, "the channel that RTL opened")
    await stage.cluster.mine(DEPTH)

    asked = await stage.alice.call("invoice", amount_msat=4_321_000, description="tea")
    await click(console, "Transactions")
    await click(console, "Send Payment")
    await write(console, "mat-dialog-container textarea", asked["bolt11"])
    await until(console, "document.body.innerText.includes('Memo: tea')")
    await click(console, "Send Payment", "mat-dialog-container")

    async def paid():
        return (await stage.alice.call("received", payment_hash=asked["payment_hash"]))["paid"]

    await wait_until(paid, SHOWN_S, "the payment that RTL made")


async def test_an_invoice_is_shown_as_paid_without_a_reload(stage, console, tmp_path):
    await click(console, "Lightning")
    await click(console, "Transactions")
    await click(console, "Invoices")
    await click(console, "Create Invoice")
    await write(console, "mat-dialog-container input[name=memo]", "a teapot")
    await write(console, "mat-dialog-container input[name=invoiceValue]", "765")
    await click(console, "Create Invoice", "mat-dialog-container")
    shown = r"document.body.innerText.match(/lnbcrt\w{100,}/)?.[0]"
    await until(console, shown)
    paid = await stage.alice.call("pay", bolt11=await console.value(shown), timeout_s=30)
    assert paid["status"] == "settled"
    await until(console, r"/Amount Settled\s+765/.test(document.body.innerText)")
    assert "ERROR" not in (tmp_path / "rtl.log").read_text()
