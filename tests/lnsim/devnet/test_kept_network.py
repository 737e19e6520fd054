"""One kept network, which the tests change and return to a snapshot."""

import base64
import json
import os
import pty
import re
import signal
import ssl
import subprocess
from contextlib import closing
from urllib.parse import parse_qs, urlsplit

import aiohttp
import psutil
import pytest
import zmq
from browser import browser, program
from kept_network import LNSIM, Application, Network, are_gone
from missing import missing
from waiting import block_until, until

from lnsim import Refused
from lnsim.client import Unreachable
from lnsim.devnet.directory import copy_files
from lnsim.devnet.process_tree import frozen
from lnsim.testing import Cluster

pytestmark = pytest.mark.e2e

TOPOLOGY = """
topology:
  cluster: {frontends: 1}
  peers:
    shop: {count: 1, channels: {capacity_sat: 800000, balance: 0.25}}
"""


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    place = tmp_path_factory.mktemp("kept")
    (place / "network.yaml").write_text(TOPOLOGY)
    with closing(Network(place / "a network")) as network:
        network.up(place / "network.yaml", "--web")
        network.net("pay shop1 hub 7k")
        network.wait_idle()
        network.net("snapshot save first")
        yield network


@pytest.fixture(scope="module")
def application(started):
    return Application(started.path / ".env")


@pytest.fixture
def network(started, application):
    """Whatever a test did, the application's settings still work."""
    yield started
    assert (started.path / ".env").read_text() == application.text
    assert (
        application.node("SHOP1")
        .pay(application.lnd("HUB", "/v1/invoices", value="10")["payment_request"])
        .settled
    )
    started.wait_idle()


def test_the_connection_files_agree_and_are_private(network, application):
    nodes = json.loads((network.path / "connections.json").read_text())
    assert {
        f"{name}_{key}".upper(): value for name, fields in nodes.items() for key, value in fields.items()
    } == application.env
    assert (
        json.loads(network.net("connect hub --json"))
        == json.loads((network.path / "connections/hub.json").read_text())
        == nodes["hub"]
    )
    assert (
        Application(network.path / "connections/shop1.env").env["NODE_ID"]
        == application.node("SHOP1").getinfo().node_id
    )
    for path in (".env", "connections.json", "connections/hub.env", "network.json", "bin/hub/lnnode"):
        assert (network.path / path).stat().st_mode & 0o077 == 0
    uri = urlsplit(nodes["hub"]["lndconnect"])
    given = {key: base64.urlsafe_b64decode(value + "==") for key, (value,) in parse_qs(uri.query).items()}
    assert uri.netloc == nodes["hub"]["lnd_grpc"]
    assert given["macaroon"].hex() == nodes["hub"]["lnd_macaroon_hex"]
    assert given["cert"] == ssl.PEM_cert_to_DER_cert(
        base64.b64decode(nodes["hub"]["lnd_cert_base64"]).decode()
    )
    *code, text = network.net("connect --qr").splitlines()
    assert (len(code) > 40, text) == (True, nodes["hub"]["lndconnect_rest"])


def test_blocks_coins_and_fees(network, application):
    hub = application.node("HUB")
    height = hub.getinfo().block_height
    assert json.loads(network.net("mine 3 --json"))["height"] == hub.getinfo().block_height == height + 3
    before_sat = hub.call("wallet")["confirmed_sat"]
    network.net(f"fund {hub.call('newaddress')['address']} 0.01btc")
    assert hub.call("wallet")["confirmed_sat"] == before_sat + 1_000_000
    network.net("feerate 12")
    assert network.status()["chain"]["sat_per_vbyte"] == 12
    network.net("feerate 1")
    with zmq.Context() as context, context.socket(zmq.SUB) as blocks:
        blocks.subscribe(b"rawblock")
        blocks.connect(application.env["CHAIN_ZMQ_BLOCK"])
        network.net("automine 0.5s")
        assert blocks.poll(60_000)
    network.net("automine off")


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("pay nobody hub 1k", "there are: hub, shop1"),
        ("pay hub shop1", "amount: is missing"),
        ("fund bc1qw508d6qejxtdg4y5r3zarvary0c5xw7kv8f3t4 1k", "neither a regtest address"),
        ("open hub hub", "with itself"),
        ("close hub ffff", "no open channel"),
        ("add f1", "another node or a process"),
        ("add ../x", "letters, digits"),
        ("start shop1", "running already"),
        ("automine often", "not a duration"),
        ("snapshot save ../x", "letters, digits"),
        ("snapshot save first", "--replace"),
        ("snapshot restore second", "there are: first"),
        ("logs ../network", "there is no log"),
        ("run reorg dept=3", "depth"),
        ("run force_close group=nobody", "shop1"),
        ("run wallet_fault", "lnsim run --world"),
        ("cancel 99", "not running"),
    ],
)
def test_a_wrong_command_names_the_remedy(started, line, says):
    assert says in started.net(line, status=2)


def test_a_process_that_ends_is_reported_and_the_rest_goes_on(network, application):
    application.node("HUB").stop()
    block_until(lambda: "backend ended with status 0; `lnsim net start backend`" in network.net("logs"))
    assert [process["name"] for process in network.status()["processes"] if not process["is_up"]] == [
        "backend"
    ]
    assert application.node("SHOP1").getinfo().alias == "shop1"
    network.net("start backend")
    network.wait_idle()
    network.net("kill shop1")
    with pytest.raises(Unreachable):
        application.node("SHOP1").getinfo()
    assert network.channels()["hub-shop1"]["state"] == "offline"
    assert "peer_up" in network.net("logs shop1")
    network.net("kill chain")
    assert "needs the chain" in network.net("start shop1", status=2)
    network.net("start chain")
    network.net("start shop1")
    network.wait_idle()


def test_a_shell_has_the_nodes_command_line(network, application):
    printed = subprocess.check_output(
        [LNSIM, "net", "shell", "shop1", "--dir", network.path],
        input=b"lnnode info",
        stderr=subprocess.DEVNULL,
    )
    assert application.env["SHOP1_NODE_ID"] in printed.decode()


def test_faults_and_workloads_are_jobs(network, application):
    assert json.loads(network.net("run rpc_errors share=0 for_s=10ms --wait --json"))["state"] == "done"
    counts = json.loads(
        network.net("run payments payers=shop1 payees=hub rate_per_s=20 count=3 --wait --json")
    )["counts"]
    assert counts["payments.settled"] == 3
    network.wait_idle()
    height = network.status()["chain"]["height"]
    network.net("run reorg depth=2 --wait")
    assert network.status()["chain"]["height"] == height + 1

    spike = json.loads(network.net("run fee_spike feerate_per_kw=2500 for_s=1h --json"))["job"]
    block_until(lambda: network.status()["chain"]["sat_per_vbyte"] == 10)
    network.net(f"cancel {spike}")
    assert network.status()["chain"]["sat_per_vbyte"] == 1

    absence = json.loads(network.net("run peer_offline group=shop1 for_s=1h --json"))["job"]
    block_until(lambda: not application.node("HUB").channels()[0].usable)
    network.net(f"cancel {absence}")
    block_until(lambda: network.channels()["hub-shop1"]["state"] == "usable")
    assert [job["state"] for job in network.status()["jobs"][-4:]] == [
        "done",
        "done",
        "cancelled",
        "cancelled",
    ]


def test_a_job_accounts_for_the_payments_that_a_restart_breaks_off(network, tmp_path):
    workloads = [
        {
            "run": "payments",
            "payers": ["hub"],
            "payees": ["shop1"],
            "rate_per_s": 10,
            "arrivals": "interval",
            "amount_msat": [1_000, 9_000],
        },
        {"run": "restart", "what": "backend", "start_s": 0.3},
    ]
    (file := tmp_path / "faults.yaml").write_text(json.dumps({"duration_s": 1, "workloads": workloads}))
    counts = json.loads(network.net(f"run {file} --wait --json"))["counts"]
    ended = sum(counts.get(f"payments.{end}", 0) for end in ("settled", "failed", "unknown"))
    assert ended == counts["payments.attempted"] > 0, counts
    network.wait_idle()


def test_a_restore_undoes_a_new_node_and_a_force_close(network, application):
    network.net("add carol")
    network.net("open carol shop1 300k --push 50k")
    assert "CAROL_API=" in (network.path / ".env").read_text()
    carol = Application(network.path / ".env").node("CAROL")
    block_until(lambda: [all(edge["updates"]) for edge in carol.call("graph")["channels"]] == [True, True])
    assert json.loads(network.net("pay carol hub 2k --json"))["fee_msat"] > 0
    network.net("close carol shop1")
    network.net("close hub shop1 --force")
    block_until(lambda: network.channels()["hub-shop1"]["state"] == "force closed")
    network.net("snapshot restore first")
    network.wait_idle()
    assert {name: channel["balances_msat"] for name, channel in network.channels().items()} == {
        "hub-shop1": [207_000_000, 593_000_000]
    }
    assert not (network.path / "connections/carol.env").exists()


def test_a_cluster_starts_from_a_snapshot_beside_its_network(network, application):
    before = application.node("HUB").channels()
    with Cluster(snapshot=network.path / "snapshots/first") as cluster:
        shop = cluster.peer("shop1")
        assert cluster.node_id == application.env["HUB_NODE_ID"]
        assert cluster.api != application.env["HUB_API"]
        assert cluster.node.channels()[0].local_msat == 207_000_000
        shop.stop()
        cluster.stop_backend(kill=True)
        cluster.mine()
        cluster.start_backend()
        shop.start()
        with shop.events("invoice", timeout_s=60) as events:
            assert cluster.node.pay(shop.invoice(4_000).bolt11).settled
            assert next(event for event in events if event.paid).received_msat == 4_000
    assert not cluster.config.exists()
    assert application.node("HUB").channels() == before


def test_a_copy_runs_beside_its_original_and_without_the_fee_spike(network, application, tmp_path):
    spike = json.loads(network.net("run fee_spike feerate_per_kw=2500 for_s=1h --json"))["job"]
    block_until(lambda: network.status()["chain"]["sat_per_vbyte"] == 10)
    with closing(Network(tmp_path / "copy")) as copy:
        with frozen(network.directory.read_running().sessions, network.directory.path):
            copy_files(network.path, copy.path)
        network.net(f"cancel {spike}")
        network.net("pay shop1 hub 1k")  # the copy's state is revoked now
        before = network.wait_idle()
        assert "ports of its own" in copy.up("--no-lnd")
        assert copy.wait_idle()["chain"]["sat_per_vbyte"] == 1
        shop, hub_id = Application(copy.path / ".env").node("SHOP1"), application.env["HUB_NODE_ID"]
        shop.call(
            "connect", node_id=hub_id, address=application.env["HUB_ADDRESS"]
        )  # only stored, as it is connected
        shop.call("disconnect", node_id=hub_id)
        copy.wait_idle()
        copy.net("pay shop1 hub 2k")
    assert network.wait_idle() == before


def test_a_second_start_is_refused(network):
    done = subprocess.run([LNSIM, "up", "--dir", network.path], capture_output=True, text=True, check=False)
    assert (done.returncode, "is running already" in done.stderr) == (2, True)


async def test_only_the_page_with_its_token_sends_commands(started):
    url, token = started.details["web"].split("#")
    allowed = {"Authorization": f"Bearer {token}"}
    requests = [
        ({}, {"command": "mine"}, 401),
        ({"Authorization": "Bearer wrong"}, {"command": "mine"}, 401),
        (allowed | {"Origin": "http://localhost:1"}, {"command": "mine"}, 403),
        (allowed | {"Host": "rebound.invalid"}, {"command": "mine"}, 403),
        (allowed, {"command": "run", "file": "network.yaml"}, 403),
        (allowed, {"command": "status"}, 200),
    ]
    async with aiohttp.ClientSession() as http:
        for headers, body, status in requests:
            async with http.post(f"{url}command", json=body, headers=headers) as answer:
                assert answer.status == status, headers
        async with http.post(
            f"{url}command",
            json={"command": "run", "line": "python file=a.py payers=[shop1]"},
            headers=allowed,
        ) as answer:
            assert "files are run by" in (await answer.json())["error"]


async def test_the_page_draws_the_network_and_its_buttons_change_it(network, application, tmp_path):
    if program() is None:
        missing("chromium is not installed; run `make peers`")
    async with browser(tmp_path) as page:

        async def shows(selector: str, text: str) -> None:
            script = (
                f"[...document.querySelectorAll({selector!r})].some(e => e.textContent.includes({text!r}))"
            )
            await until(lambda: page.value(script), what=f"{selector} has {text}", poll_s=0.2)

        async def click(selector: str, text: str) -> None:
            await shows(selector, text)
            await page.value(
                f"[...document.querySelectorAll({selector!r})].find(e => e.textContent.includes({text!r})).click()"
            )

        async def submit(tool: str, **fields: str) -> None:
            await click("nav button", tool)
            for name, value in fields.items():
                await page.value(f"document.querySelector('dialog [name={name}]').value = {value!r}")
            await click("#submit", "")

        await page.do("Page.navigate", url=network.details["web"])
        hub_sat = application.node("HUB").channels()[0].local_msat // 1_000
        await shows(".channel", f"{hub_sat:,}")
        await click("nav button", "Mine a block")
        await shows("#notice", "mined to block")
        await shows("#chain", f"Block {application.node('HUB').getinfo().block_height}")

        await submit("Pay", target="<img src=x>")
        await shows("#output", "<img src=x>")
        await click("#dismiss", "Close")
        await page.value(
            "new MutationObserver(() => (window.seen ||= payments.textContent)).observe(payments, {childList: true}); 0"
        )
        await submit("Pay", node="hub", target="shop1", amount="1234")
        await shows(".channel", f"{hub_sat - 1_234:,}")
        assert await until(lambda: page.value("window.seen")) == "1,234 sat"
        await shows("#events", "hub paid shop1")
        chain = "[['a', 'c'], ['c', 'b'], ['b', 'd']]"
        places = await page.value(
            f"import('./graph.js').then(m => Object.fromEntries(m.layout([...'abcd'], {chain})))"
        )
        assert "".join(sorted(places, key=lambda name: places[name]["x"])) in ("acbd", "dbca")

        await click("#selection button", "Connect")
        await shows("#output dd", application.env["HUB_LND_MACAROON_HEX"])
        assert await page.value("document.querySelector('#output img').decode().then(() => true)")
        await click("#dismiss", "Close")

        await page.value("document.querySelector('.node[data-id=shop1]').focus()")
        await page.press("Enter")
        await click("[data-process=shop1] button", "Kill")
        await shows(".node.down", "shop1 (down)")
        await click("[data-process=shop1] button", "Start")
        await shows("#notice", "shop1 is running")
        await submit("Fault or workload", line="reorg depth=1")
        await shows("#jobs", "reorg depth=1: done")
        assert page.trouble == []


def test_it_resumes_after_a_kill_and_after_a_closed_terminal(network, application):
    hub = application.node("HUB")
    invoice = hub.invoice(3_000, "before the kill")
    network.net("fund shop1 10k --no-mine")
    before, processes = network.wait_idle(), network.processes()
    psutil.Process(
        next(each["pid"] for each in network.status()["processes"] if each["name"] == "shop1")
    ).suspend()
    network.kill(everything=False)
    block_until(lambda: are_gone(processes), what="its processes end with it")

    terminal, theirs = pty.openpty()
    command = ["setsid", "--ctty", LNSIM, "up", "--dir", network.path]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as up:
        os.close(theirs)
        with open(terminal, errors="replace") as screen:  # noqa: PTH123 - a file descriptor
            next(line for line in screen if "Ctrl-C stops the network, and keeps its data" in line)
            assert network.wait_idle() == before
            assert application.node("SHOP1").pay(invoice.bolt11).settled
            os.write(terminal, b"\n")
            next(line for line in screen if "mined block" in line)
            processes = network.processes()
        up.wait(60)
    assert are_gone(processes)
    assert "is not running" in network.net("status", status=2)

    network.net("snapshot save stopped")
    assert network.net("snapshot list").split() == ["first", "stopped"]
    network.up(network.path.with_name("network.yaml"), "--web")
    assert hub.received(invoice.payment_hash).paid
    network.wait_idle()


@pytest.mark.parametrize(
    ("arguments", "says"),
    [({"snapshot": "nowhere"}, "DIR/snapshots/NAME"), ({"snapshot": "nowhere", "peers": 3}, "leave out")],
)
def test_a_snapshot_is_a_clusters_whole_topology(arguments, says):
    with pytest.raises(Refused, match=says):
        Cluster(**arguments)


def test_without_a_directory_a_stopped_node_leaves_the_rest_and_a_killed_one_returns(tmp_path):
    ends = [
        {"pubkey": f"02{number:064x}", "alias": alias, "max_htlc_count": 483, "max_in_flight_msat": 10**9}
        | {
            "min_htlc_size_msat": 1,
            "max_htlc_size_msat": 10**9,
            "cltv_expiry_delta": 80,
            "base_fee": 0,
            "fee_rate_prop": 100,
        }
        for number, alias in enumerate(("anna", "bert"), 1)
    ]
    file = tmp_path / "sim"
    file.write_text(
        json.dumps(
            {"sim_network": [{"scid": 1, "capacity_msat": 10**9, "node_1": ends[0], "node_2": ends[1]}]}
        )
    )
    with subprocess.Popen(
        [LNSIM, "up", file, "--json", "--no-lnd"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
    ) as up:
        try:
            network = Network(tmp_path / json.loads(up.stdout.readline())["dir"])
            hub = Application(network.path / ".env").node("HUB")

            def backend_pid() -> int | None:
                return next(
                    p["is_up"] and p["pid"] for p in network.status()["processes"] if p["name"] == "backend"
                )

            psutil.Process(killed := backend_pid()).kill()
            block_until(lambda: backend_pid() not in (False, killed))
            hub.stop()
            block_until(lambda: re.search("backend ended with status 0", network.net("logs")))
            network.net("start backend")
            network.wait_idle()
            network.net("pay bert hub 1k")
        finally:
            up.send_signal(signal.SIGINT)
    assert (up.returncode, network.path.exists()) == (0, False)
