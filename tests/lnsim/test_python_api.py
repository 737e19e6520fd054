"""`lnsim.run`, the test cluster, and what the public modules import."""

import hashlib
import json
import subprocess
import sys
import threading
import tomllib
from pathlib import Path

import psutil
import pytest

import lnsim
from lnsim import client as ln
from lnsim.testing import Cluster

ROOT = Path(__file__).parents[2]
WITHOUT_EXTRAS = "import sys; sys.modules.update(dict.fromkeys(['pbk', 'plotly', 'psutil', 'multiprocess', 'hdrh', 'stem']))"
APPLICATION = """
def test_our_modules_are_not_rewritten():
    from node.rpc import errors
    assert type(errors.__loader__).__name__ == "SourceFileLoader"

def test_paying(lnsim_cluster):
    pass
"""
SCENARIO = {
    "duration_s": 2,
    "topology": {"peers": {"shops": {"count": 2, "channels": {}}}},
    "workloads": [{"run": "payments", "payers": ["shops"], "payees": ["shops"], "rate_per_s": 3}],
}


def python(code: str) -> str:
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return done.stdout


@pytest.mark.parametrize(
    "imports",
    [
        "from lnsim import run; from lnsim.run.script import User",
        "from lnsim.run.script import User; from lnsim import run",
    ],
)
def test_run_is_a_function_and_a_package_in_either_order(imports):
    python(f"{imports}; import lnsim; assert callable(run) and run is lnsim.run and run.script.User is User")


def test_the_client_needs_no_extra_and_run_names_the_missing_one():
    code = f"""{WITHOUT_EXTRAS}
import lnsim.client
try:
    lnsim.run("any")
except lnsim.Refused as error:
    print(error)
"""
    assert "pip install 'lnsim[sim]'" in python(code)


def test_the_pytest_plugin_loads_next_to_nothing():
    code = "import sys, pytest; before = set(sys.modules); import lnsim.pytest_plugin; print(*set(sys.modules) - before)"
    loaded = [name for name in python(code).split() if name.partition(".")[0] not in sys.stdlib_module_names]
    assert set(loaded) == {"lnsim", "lnsim.imports", "lnsim.pytest_plugin", "lnsim.run"}


def test_without_the_extra_only_tests_that_use_the_fixture_fail(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)  # `make test` sets -qq, which hides the counts
    installed = tmp_path / "lnsim_plugin-0.dist-info"
    installed.mkdir()
    (plugin,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"][
        "pytest11"
    ].items()
    (installed / "METADATA").write_text("Name: lnsim_plugin\nVersion: 0\n")
    (installed / "entry_points.txt").write_text("[pytest11]\n" + " = ".join(plugin))
    (installed / "RECORD").write_text("node/__init__.py,,\n")
    (tmp_path / "node").symlink_to(ROOT / "node")
    (tmp_path / "test_app.py").write_text(APPLICATION)
    options = ["-q", "-W", "error", "-p", "no:asyncio", str(tmp_path / "test_app.py")]
    said = python(
        f"{WITHOUT_EXTRAS}; sys.path.append({str(tmp_path)!r}); import pytest; pytest.main({options})"
    )
    assert "1 passed, 1 error" in said
    assert "pip install 'lnsim[sim]'" in said


async def test_a_file_and_a_mapping_give_the_same_run_also_inside_an_event_loop(tmp_path, capsys):
    file = tmp_path / "shops.yaml"
    file.write_text(json.dumps(SCENARIO))
    expect = {"expect": ["payments.settled > 1000"]}
    filed = lnsim.run(file, world=True, seed=0, overrides=expect, report=tmp_path / "report")
    given = lnsim.run(SCENARIO | {"seed": 0}, world=True)
    assert isinstance(filed, lnsim.RunResult)
    assert filed.metrics["payments.settled"] == given.metrics["payments.settled"] > 0
    assert (filed.holds, given.holds, given.seed) == (False, True, 0)
    assert filed.command == f"lnsim run {file} --world '--set=expect=[payments.settled > 1000]' --seed 0"
    assert (tmp_path / "report" / "result.json").exists()
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    ("scenario", "says"),
    [
        ("no_such_name", "neither a scenario file nor a name"),
        (SCENARIO | {"duration_s": -1}, "duration_s"),
        (SCENARIO | {"duration_s": object()}, "use only numbers"),
    ],
)
def test_an_invalid_scenario_is_refused(scenario, says):
    with pytest.raises(lnsim.Refused, match=says):
        lnsim.run(scenario)


def test_a_cluster_refuses_bad_arguments_and_use_before_its_start():
    with pytest.raises(lnsim.Refused, match="frontends"):
        Cluster(frontends=99)
    with pytest.raises(lnsim.Refused, match="within `with`"):
        Cluster().mine()


@pytest.mark.e2e
def test_an_application_is_served_by_a_cluster_beside_another():
    children, threads = psutil.Process().children(), set(threading.enumerate())
    with Cluster(peers=2, frontends=1, settings={"alias": "shop"}) as cluster:
        with Cluster(peers=0, frontends=0) as other:
            assert other.node.getinfo().node_id == other.node_id != cluster.node_id
            with pytest.raises(ln.InvalidArgument, match="not a running frontend"):
                other.kill_frontend()
        node, (alice, bob) = cluster.node, cluster.peers
        assert node.getinfo().alias == "shop"

        before_sat = node.wallet().confirmed_sat
        cluster.fund(node.newaddress().address, 12_345)
        assert cluster.mine(2) == bob.getinfo().block_height
        assert node.wallet().confirmed_sat == before_sat + 12_345

        assert alice.pay(bob.invoice(7_000).bolt11).settled
        assert [each.out_msat for each in node.forwards()] == [7_000]
        sent = alice.keysend(cluster.node_id, 6_000)
        assert node.received(sent.payment_hash).keysend
        assert node.decode(node.invoice(None, description_hash="ab" * 32).bolt11).amount_msat is None
        paid = bob.invoice(8_000).bolt11
        assert node.pay(paid).settled
        with pytest.raises(ln.AlreadyExists):
            node.pay(paid)
        with pytest.raises(ln.NotFound):
            alice.payment("00" * 32)

        held = node.invoice(9_000, hold=True, payment_hash=hashlib.sha256(bytes(32)).hexdigest())
        with node.events("invoice", timeout_s=60) as events:
            alice.call("startpayment", bolt11=held.bolt11)
            assert next(each for each in events if each.state == "held").held_msat == 9_000
        assert cluster.kill_frontend() == "f1"
        cluster.wait_ready()
        assert node.settle("00" * 32).paid

        node.open(bob.node_id, 200_000)
        with pytest.raises(TimeoutError, match="is not usable"):
            cluster.wait_ready(timeout_s=0)
        cluster.mine(6)
        cluster.wait_ready()
        assert [each.usable for each in bob.channels()] == [True, True]
    assert not cluster.config.parent.exists()
    assert set(psutil.Process().children()) <= set(children)
    assert [each for each in set(threading.enumerate()) - threads if each.name == "lnsim cluster"] == []
