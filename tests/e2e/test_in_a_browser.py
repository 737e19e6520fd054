"""The node's page in a real browser: what happens to the cluster shows at once, and a keyboard is enough."""

import pytest
import pytest_asyncio
from browser import browser, program
from cluster_network import build_network
from missing import missing

from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

CARD = "document.querySelector('[data-id={}]')"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    if program() is None:
        missing("chromium is not installed; run `make peers`")
    made = ManualCluster(
        tmp_path_factory.mktemp("run"), 2, ["alice", "bob"], lambda *_: None, features={"splicing": True}
    )
    made.serve_page()
    try:
        await made.start()
        await build_network(made)
        yield made
    finally:
        await made.stop()


@pytest_asyncio.fixture(loop_scope="module")
async def page(cluster, tmp_path):
    async with browser(tmp_path) as made:
        await made.do("Page.navigate", url=cluster.page.url)
        await shows(made, "location.href + document.readyState", f"{cluster.page.url}complete")
        await shows(made, "document.getElementById('state-text').textContent", "healthy")
        yield made
        assert made.trouble == []


async def shows(page, script, wanted, within_s=20.0):
    async def is_so() -> bool:
        return await page.value(script) == wanted

    await wait_until(is_so, within_s, f"{script} is {wanted}")


async def test_the_cluster_and_its_payments(cluster, page):
    await shows(page, "document.getElementById('alias').textContent", "hub")
    await shows(page, "document.querySelectorAll('#channels tr').length", 3)
    free_sat = (await cluster.api.call("wallet"))["free_sat"]
    await shows(page, "document.querySelector('#wallet div:last-child dd')?.textContent", f"{free_sat:,}")
    await shows(page, "document.querySelectorAll('#stress-section:not([hidden]) dd').length", 4)
    payer, payee = cluster.peers
    paid = await payer.call("keysend", node_id=payee.node_id, amount_msat=123_000_000, timeout_s=20)
    assert paid["status"] == "settled"
    await shows(page, "document.querySelector('#news .settled span:last-child')?.textContent", "123,000 sat")
    await payer.call("keysend", node_id=payee.node_id, amount_msat=17_583, timeout_s=20)
    await shows(page, "document.querySelector('#news .settled span:last-child')?.textContent", "17 sat")
    aliases = "[...document.querySelectorAll('#channels bdi')].map((each) => each.textContent).sort().join()"
    await shows(page, aliases, "alice,bob")
    assert await page.value("document.documentElement.scrollWidth <= innerWidth")
    await cluster.api.call("note", text="<b>an upgrade</b>")
    await shows(page, "document.querySelector('#notes span:last-child')?.textContent", "<b>an upgrade</b>")


async def test_a_page_that_is_opened_later_has_the_history_and_the_profit(cluster, page):
    payer, payee = cluster.peers
    await payer.call("keysend", node_id=payee.node_id, amount_msat=2_000_000, timeout_s=20)
    await cluster.api.call("keysend", node_id=payee.node_id, amount_msat=10**14, timeout_s=1)
    await page.value("window.isOld = true")
    await page.do("Page.reload")
    await shows(page, "!window.isOld && document.querySelector('#news li')?.className", "failed")
    ends = "[...document.querySelector('#news .settled').querySelectorAll('bdi')].map((name) => name.textContent).join()"
    assert await page.value(ends) == "alice,bob"
    assert await page.value("document.getElementById('rate-text').textContent.endsWith('In red: 1 failed')")
    await shows(page, "document.querySelector('.frontend .line')?.getTotalLength() > 0", True)
    total = (await cluster.api.call("profit"))["total"]
    cell = "document.querySelector('#profit .total td:nth-child({})')?.textContent"
    await shows(page, cell.format(7), str(total["forwards_out"]))
    assert await page.value(cell.format(9)) == f"{total['earned_msat'] // 1_000:,}"


async def test_a_channel_is_spliced_and_its_fee_is_bumped(cluster, page):
    button = "document.querySelector('#channels button')"
    await shows(page, f"{button}?.textContent", "Splice")
    await page.value(f"{button}.click(); document.querySelector('#splice input').value = 50000")
    await page.value("document.querySelector('#splice [value=out]').click()")
    await shows(page, f"{button}?.textContent", "Bump fee")
    ((splice,),) = (each["splices"] for each in await cluster.api.call("channels") if each["splices"])
    assert splice["amount_sat"] == -50_000 - splice["fee_sat"]
    note = "document.querySelector('#channels small')"
    assert (
        await page.value(f"{note}.textContent") == f"splicing to {splice['capacity_sat']:,} sat, unconfirmed"
    )
    await page.value(f"{button}.click(); document.querySelector('#question .do').click()")
    await shows(page, f"{note}.title !== '{splice['txid']}'", True)


async def test_a_frontend_that_is_killed_shows_until_it_is_back(cluster, page):
    cluster.supervisor.children["f1"].kill()
    await shows(page, f"{CARD.format('f1')}.classList.contains('away')", True)
    await shows(page, f"{CARD.format('f1')}.classList.contains('serving')", True)


async def test_a_frontend_is_drained_by_keyboard_alone(cluster, page):
    await page.press("Tab")
    assert await page.value("document.activeElement.textContent") == "Drain"
    await page.press("Enter", "\r")
    assert await page.value("document.getElementById('question').open")
    assert await page.value("document.activeElement.textContent") == "No"
    await page.press("Tab")
    await page.press("Enter", "\r")
    await shows(page, f"{CARD.format('f1')}.querySelector('button').textContent", "Undrain")
    states = {each["id"]: each["state"] for each in (await cluster.api.call("cluster"))["frontends"]}
    assert states == {"f1": states["f1"], "f2": "serving"}
    assert states["f1"] in ("draining", "drained")


async def test_an_offer_is_created_shown_and_disabled(cluster, page):
    await shows(page, "document.getElementById('new-offer').hidden", False)
    await page.value(
        "const form = document.getElementById('new-offer');"
        "form.elements.description.value = '<b>tea</b>'; form.elements.sat.value = 21; form.requestSubmit()"
    )
    await shows(page, "document.getElementById('offer').open", True)
    (made,) = await cluster.api.call("offers")
    assert made["amount_msat"] == 21_000
    assert await page.value("document.getElementById('offer-text').textContent") == made["bolt12"]
    assert await page.value("document.getElementById('offer-qr').decode().then(() => true)")
    await page.value("document.getElementById('offer').close()")
    await shows(page, "document.querySelector('#offers bdi')?.textContent", "<b>tea</b>")
    await page.value("document.querySelector('#offers button:last-child').click()")
    await page.value("document.querySelector('#question .do').click()")
    await shows(page, "document.querySelector('#offers td:nth-child(6)').textContent", "disabled")
