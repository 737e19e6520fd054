"""Who may ask through the page: whoever has its password, by our own page alone, and nothing that takes money from the node."""

import asyncio

import aiohttp
import pytest
from few_commands import FewCommands

from node.backend.api.commands import READS
from node.backend.api.web_page import CONTROLS, WebPage
from node.config.web import WebConfig, check_web
from node.errors import Refused
from node.runtime.http.server import HttpServer
from node.schema.api import CALLS

OURS = {"X-Asked-By": "page"}


@pytest.fixture(params=[False, True])
async def page(request, monkeypatch):
    """`await page(path, headers, password)`: the answer's status and text."""
    monkeypatch.setattr("node.backend.api.server.WRONG_PASSWORD_S", 0.0)
    web = WebConfig(listen="127.0.0.1:0", password="sesame", controls=request.param)
    server = HttpServer(WebPage(FewCommands(), web).application, web.listen)
    await server.start()
    async with aiohttp.ClientSession() as http:

        async def ask(method, path, headers=None, password="sesame"):
            token = {"authorization": aiohttp.encode_basic_auth("me", password)} if password else {}
            url, headers = f"http://{server.address}/{path}", {**(headers or {}), **token}
            async with http.request(method, url, headers=headers, json={"no_such": 1}) as answer:
                return answer.status, await answer.text()

        ask.controls = request.param
        yield ask
    await server.stop()


async def test_what_the_page_may_ask(page):
    statuses = {name: (await page("POST", f"call/{name}", OURS))[0] for name in CALLS}
    opened = {name for name, status in statuses.items() if status != 403}
    assert opened == (READS | CONTROLS if page.controls else READS)


async def test_the_page_splices_only_to_the_wallet_and_at_the_usual_feerate():
    server = HttpServer(WebPage(FewCommands(), WebConfig(splices=True)).application, "127.0.0.1:0")
    await server.start()
    async with aiohttp.ClientSession(headers=OURS) as http:

        async def splice(**arguments):
            url = f"http://{server.address}/call/splice"
            async with http.post(url, json={"channel_id": "00", **arguments}) as answer:
                return await answer.json()

        for given, sat in ((-50_000, -50_000), ("-50k", -50_000), ("+0.01btc", 1_000_000)):
            assert (await splice(amount_sat=given))["amount_sat"] == sat
        for bad in (-(10**18), "--5", "5-"):
            assert (await splice(amount_sat=bad))["code"] == "invalid_argument"
        for more in ({"address": "bc1q"}, {"feerate_per_kw": 100_000}, {"max_fee_sat": 10**6}):
            assert (await splice(amount_sat=-50_000, **more))["code"] == "forbidden"
    await server.stop()


async def test_another_site_can_not_have_a_browser_ask(page):
    assert await page("POST", "call/getinfo") == (403, "asked by another page")


async def test_nothing_is_seen_without_the_password(page):
    for password in ("", "wrong"):
        assert (await page("GET", "", password=password))[0] == 401
        assert (await page("POST", "call/getinfo", OURS, password))[0] == 401
    assert "<title>" in (await page("GET", ""))[1]


async def test_no_place_of_it_is_faster_to_guess_at(page, monkeypatch):
    monkeypatch.setattr("node.backend.api.server.WRONG_PASSWORD_S", 0.05)
    clock = asyncio.get_running_loop().time
    for method, path in (("POST", "call/getinfo"), ("GET", ""), ("GET", "page.js")):
        began_s = clock()
        assert (await page(method, path, OURS, "wrong"))[0] == 401
        assert clock() - began_s >= 0.05, path


@pytest.mark.parametrize(
    ("web", "network"),
    [(WebConfig(listen="127.0.0.1:1"), "mainnet"), (WebConfig(listen="0.0.0.0:1"), "regtest")],
)
def test_only_a_node_without_money_shows_itself_to_everybody(web, network):
    with pytest.raises(Refused, match="could see all balances"):
        check_web(web, network, "backend.yaml")
