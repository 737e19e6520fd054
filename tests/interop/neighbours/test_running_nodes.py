"""`lnsim run sim.json`: real nodes that were started here pay each other, and their own lists equal our counts."""

import asyncio
import csv
import json
import shutil
import subprocess
import sys
import zipfile
from collections import Counter
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path

import aiohttp
import pytest
from neighbour import Neighbour, needs
from ports import free_port
from programs import find, ours
from scenes import GRAPH_S, OPEN_S, open_channel
from waiting import until

from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.eclair import PASSWORD
from lnsim.peers.foreign.lnd import Lnd
from lnsim.peers.foreign.running.core_lightning import CoreLightningClient
from lnsim.scenario.model import NodeSpec

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(1_800)]

ROOT = Path(__file__).parents[3]
MACAROON = "data/chain/bitcoin/regtest/admin.macaroon"
CLN_FILES = {"ca_cert": "ca.pem", "client_cert": "client.pem", "client_key": "client-key.pem"}


class LndWithMacaroons(Lnd):
    async def command(self):
        return [each for each in await super().command() if each != "--no-macaroons"]

    def _session(self) -> aiohttp.ClientSession:
        session, macaroon = super()._session(), self.directory / MACAROON
        if macaroon.exists():
            session.headers["Grpc-Metadata-macaroon"] = macaroon.read_bytes().hex()
        return session


def grpc_plugin() -> list[str]:
    """The settings that load Core Lightning's gRPC plugin, which a build without Rust lacks."""
    if path := shutil.which("cln-grpc"):
        return [f"plugin={path}"]
    options = subprocess.run(
        [find("lightningd"), "--help"], capture_output=True, text=True, check=False
    ).stdout
    if "--grpc-port" not in options:
        pytest.skip("lightningd has no gRPC plugin, and cln-grpc is not in PATH")
    return []


@pytest.fixture
def installed_lnsim(tmp_path):
    """The command of a virtualenv that has only the wheel and its extra `sim`."""
    source, venv = tmp_path / "source", tmp_path / "venv"
    source.mkdir()
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    for name in ("node", "lndapi", "lnsim", "tor"):
        shutil.copytree(
            ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__", "node_modules")
        )
    build = "from setuptools.build_meta import build_wheel; build_wheel('dist')"
    subprocess.run([sys.executable, "-c", build], cwd=source, check=True, capture_output=True)
    (wheel,) = (source / "dist").iterdir()
    subprocess.run([ours("uv"), "venv", "-q", "--python", sys.executable, venv], check=True)
    install = [ours("uv"), "pip", "install", "-q", "--python", venv, "-c", ROOT / "constraints.txt"]
    subprocess.run([*install, f"lnsim[sim] @ {wheel.as_uri()}"], check=True)
    return str(venv / "bin" / "lnsim")


async def run(program, directory, *arguments) -> tuple[dict, list[dict]]:
    """The result, and the payment log."""
    argv = [program, "run", *arguments, "--json", "--payments", "payments.csv", "--report", "out"]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*argv, cwd=directory, stdout=pipe, stderr=pipe)
    said, complained = await process.communicate()
    assert process.returncode == 0, (said.decode()[-3000:], complained.decode()[-3000:])
    return json.loads(said), list(csv.DictReader((directory / "payments.csv").read_text().splitlines()))


async def join(chain, line) -> None:
    """A balanced public channel from each node to the next, known to all."""
    for opener, acceptor in pairwise(line):
        await opener.connect(acceptor.node_id, acceptor.host, acceptor.port)
        await until(lambda: opener.connected(acceptor.node_id), OPEN_S, "connected")  # noqa: B023 - awaited here
        await opener.open_channel(acceptor.node_id, 2_000_000, 1_000_000_000)
    await chain.mempool(len(line) - 1)
    await chain.mine(6, *line)

    async def known() -> bool:
        return all([await node.graph_size() == 2 * (len(line) - 1) for node in line])

    await until(known, GRAPH_S, "every node knows every channel")


def activity(source, destination, amount_msat, count):
    return {
        "source": source,
        "destination": destination,
        "interval_secs": 1,
        "amount_msat": amount_msat,
        "count": count,
    }


async def assert_lists_equal(nodes, result, log, seen) -> None:
    """Asked over other APIs than the run used. `seen` gets the hashes that were compared."""
    total = 0
    for node in nodes:
        new = [
            each for each in await node.sent() if each.status == "settled" and each.payment_hash not in seen
        ]
        seen |= {each.payment_hash for each in new}
        logged = [line for line in log if (line["payer"], line["outcome"]) == (node.name, "settled")]
        assert Counter((int(line["amount_msat"]), int(line["fee_msat"])) for line in logged) == Counter(
            (each.amount_msat, each.fee_msat) for each in new
        ), node.name
        total += len(new)
    assert result["metrics"]["payments.settled"] == total > 0
    assert result["metrics"]["payments.unknown"] == 0
    print(
        f"{total} settled, {result['metrics']['payments.failed']:.0f} failed; {result['invariants'][0]['value']}"
    )


async def assert_older_calls_work(spec, payee, seen) -> None:
    """Releases of Core Lightning before 26.06 have no xkeysend, and those before 24.11 no xpay."""
    client = CoreLightningClient(spec)
    client._missing |= {"xkeysend", "xpay"}
    try:
        paid = [
            await client.keysend(payee.node_id, 11_000, 30),
            await client.pay(await payee.invoice(12_000), 30),
        ]
        assert [(each.reason, each.fee_msat, each.parts) for each in paid] == [("", 0, 1)] * 2
        seen |= {each.payment_hash for each in paid}
        listed = {entry.payment_hash: (entry.status, entry.amount_msat) for entry in await client.sent()}
        assert [listed[result.payment_hash] for result in paid] == [("settled", 11_000), ("settled", 12_000)]
    finally:
        await client.close()


def polar_export(path, alice, carol, port) -> None:
    """As Polar writes it on another machine."""
    files = {
        "lnd/alice/tls.cert": alice.directory / "tls.cert",
        "lnd/alice/admin.macaroon": alice.directory / MACAROON,
    }
    files |= {f"c-lightning/carol/{name}": carol.directory / "regtest" / name for name in CLN_FILES.values()}
    paths = [f"C:\\polar\\networks\\1\\volumes\\{name}".replace("/", "\\") for name in files]
    lightning = [
        {"name": "alice", "implementation": "LND", "ports": {"grpc": alice._grpc.number}}
        | {"paths": dict(zip(("tlsCert", "adminMacaroon"), paths[:2], strict=True))},
        {"name": "carol", "implementation": "c-lightning", "ports": {"grpc": port}}
        | {"paths": dict(zip(("tlsCert", "tlsClientCert", "tlsClientKey"), paths[2:], strict=True))},
    ]
    with zipfile.ZipFile(path, "w") as zipped:
        zipped.writestr(
            "export.json", json.dumps({"network": {"nodes": {"lightning": lightning}}, "chart": {}})
        )
        for name, file in files.items():
            zipped.write(file, f"volumes/{name}")


@needs("lnd", "core-lightning")
async def test_two_lnds_and_a_core_lightning_pay_each_other_from_a_sim_ln_file(
    chain, installed_lnsim, tmp_path
):
    port, empty, seen = free_port(), tmp_path / "empty", set()
    empty.mkdir()
    async with AsyncExitStack() as stack:
        alice, carol, bob = line = [
            await stack.enter_async_context(each)
            for each in (
                Neighbour(LndWithMacaroons, chain, "alice"),
                Neighbour(
                    CoreLightningDriver,
                    chain,
                    "carol",
                    *grpc_plugin(),
                    f"grpc-port={port}",
                    "allow-deprecated-apis=true",
                ),
                Neighbour(LndWithMacaroons, chain, "bob"),
            )
        ]
        for node in line:
            await node.fund()
        await chain.mine(1, *line)
        await join(chain, line)
        nodes = [
            {"id": node.name, "address": f"https://127.0.0.1:{node._grpc.number}"}
            | {"macaroon": str(node.directory / MACAROON), "cert": str(node.directory / "tls.cert")}
            for node in (alice, bob)
        ]
        certificates = {key: str(carol.directory / "regtest" / name) for key, name in CLN_FILES.items()}
        nodes.append({"id": "carol", "address": f"localhost:{port}", **certificates})
        flows = [
            activity("alice", "bob", [100_000, 200_000], 8),
            activity("bob", "carol", 50_000, 7),
            activity("carol", "alice", 70_000, 6),
            activity("alice", "bob", 5_000_000_000, 2),  # more than any channel holds
            activity("carol", "bob", 5_000_000_000, 1),
        ]
        (empty / "sim.json").write_text(json.dumps({"nodes": nodes, "activity": flows}))
        result, log = await run(installed_lnsim, empty, "sim.json")
        await assert_lists_equal(line, result, log, seen)
        assert [result["metrics"][f"payments.{name}"] for name in ("offered", "settled", "failed")] == [
            24,
            21,
            3,
        ]
        assert sum(each.status == "failed" for each in await alice.sent()) == 2
        assert {"alice.cpu_share.mean", "carol.rss_mb.max"} <= result["metrics"].keys()

        # Invoices, Core Lightning's socket, and a payee that is found by its alias.
        socket = {"implementation": "cln", "address": f"unix:{carol.directory}/regtest/lightning-rpc"}
        changes = [f"workloads[{number}].keysend=0" for number in range(3)]
        for more in ([], [f"topology.nodes.carol={json.dumps(socket)}"]):
            result, log = await run(
                installed_lnsim, empty, "sim.json", *(f"--set={each}" for each in changes + more)
            )
            await assert_lists_equal(line, result, log, seen)
            assert result["metrics"]["payments.settled"] == 21
        for node in (nodes[0], nodes[2]):
            (empty / "one.json").write_text(
                json.dumps({"nodes": [node], "activity": [activity(node["id"], "bob", 9_000, 2)]})
            )
            await assert_lists_equal(line, *await run(installed_lnsim, empty, "one.json"), seen)

        await assert_older_calls_work(NodeSpec(address=f"127.0.0.1:{port}", **certificates), bob, seen)

        polar_export(empty / "mine.polar.zip", alice, carol, port)
        options = "--set", "duration_s=5s", "--set", "workloads[0].rate_per_s=3", "--seed", "1"
        await assert_lists_equal(line, *await run(installed_lnsim, empty, "mine.polar.zip", *options), seen)


def spec_of(friend) -> dict:
    if friend.name == "eclair":
        address = f"http://127.0.0.1:{friend._commanded.number}"
        return {"implementation": "eclair", "address": address, "password": PASSWORD}
    if friend.name == "core-lightning":
        return {"implementation": "cln", "address": f"unix:{friend.directory}/regtest/lightning-rpc"}
    cert = str(friend.directory / "tls.cert")  # it checks no macaroon, so any file will do
    return {
        "implementation": "lnd",
        "address": f"127.0.0.1:{friend._grpc.number}",
        "cert": cert,
        "macaroon": cert,
    }


async def test_a_neighbour_and_a_node_of_ours_pay_each_other(chain, friend, cluster, tmp_path):
    node = await cluster(frontends=1)
    await open_channel(chain, node, friend, by_us=True)

    async def known() -> bool:
        return await friend.graph_size() == 2

    await until(known, GRAPH_S, "the channel is in its graph")
    nodes = {
        "other": spec_of(friend),
        "mine": {"implementation": "lnsim", "address": f"unix:{node.directory}/api.sock"},
    }
    both = {
        "run": "payments",
        "payers": list(nodes),
        "payees": list(nodes),
        "rate_per_s": 3,
        "arrivals": "fixed",
    }
    too_large = both | {"amount_msat": "0.05 btc", "count": 8}
    weighted = both | {"pairs": "capacity", "amount_msat": "10 sat", "count": 4}
    scenario = {"duration_s": "8s", "topology": {"nodes": nodes}, "workloads": [both, too_large, weighted]}
    (tmp_path / "mine.yaml").write_text(json.dumps(scenario))
    result, log = await run(ours("lnsim"), tmp_path, "mine.yaml", "--seed", "1")
    settled = Counter(line["payer"] for line in log if line["outcome"] == "settled")
    listed = [each for each in await node.payments() if each["status"] == "settled"]
    theirs = [each for each in await friend.sent() if each.status == "settled"]
    assert settled == {"other": len(theirs), "mine": len(listed)}
    assert (settled.total(), result["metrics"]["payments.failed"]) == (28, 8)
    assert "failures.no reason given" not in result["metrics"]
    print({name: count for name, count in result["metrics"].items() if name.startswith("failures.")})


async def test_payments_are_looked_up_after_a_kill_of_their_payer(chain, friend, cluster, tmp_path):
    if friend.name == "eclair":
        pytest.skip("Eclair lists only settled payments, so its others stay unknown")
    node = await cluster(frontends=1)
    await open_channel(chain, node, friend, by_us=True)

    async def known() -> bool:
        return await friend.graph_size() == 2

    async def settled() -> list:
        return [payment for payment in await friend.sent() if payment.status == "settled"]

    await until(known, GRAPH_S, "the channel is in its graph")
    nodes = {
        "other": spec_of(friend),
        "mine": {"implementation": "lnsim", "address": f"unix:{node.directory}/api.sock"},
    }
    paying = {"run": "payments", "payers": "other", "payees": "mine", "rate_per_s": 4, "keysend": 0.5}
    scenario = {"duration_s": "10s", "topology": {"nodes": nodes}, "workloads": [paying]}
    (tmp_path / "mine.yaml").write_text(json.dumps(scenario))
    running = asyncio.create_task(run(ours("lnsim"), tmp_path, "mine.yaml", "--seed", "1"))
    await until(settled, OPEN_S, "the first payment")
    friend.child.kill()
    await friend.start()
    result, _ = await running
    counts = {name.removeprefix("payments."): value for name, value in result["metrics"].items()}
    print({name: counts[name] for name in ("started", "settled", "settled_unseen", "failed", "unknown")})
    sent = await friend.sent()
    # What is in flight at a kill may wait for a reconnection, and so outlast the run.
    assert counts["pending"] == 0
    assert counts["unknown"] < counts["failed"]
    assert (
        counts["settled"]
        <= sum(payment.status == "settled" for payment in sent)
        <= counts["settled"] + counts["unknown"]
    )
