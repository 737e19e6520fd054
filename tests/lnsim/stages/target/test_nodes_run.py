"""A run among running nodes: what it refuses before any payment, and how it holds its counts against their lists."""

import asyncio
import json
import secrets
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from ports import free_port

from lnsim.commands.run.execute import RunModeOptions, execute
from lnsim.commands.run.invocation import reproduce, shown
from lnsim.commands.run.show import QuietDisplay
from lnsim.scenario.load import load
from lnsim.scenario.running import check_simulated
from node.errors import Refused


class EclairApi:
    """As much of it as a keysend needs. Real nodes cannot be put on mainnet, or made to lie."""

    def __init__(self, network="regtest", features=("keysend",), outcome="sent", lists=True, node_id=None):
        self.info = {"nodeId": node_id or "02" + secrets.token_hex(32), "alias": "", "network": network}
        self.info |= {"version": "0.14", "features": {"activated": dict.fromkeys(features, "optional")}}
        self.outcome, self.lists, self.sent = outcome, lists, []
        self.orders, self.restarting_calls = {}, 0

    async def answer(self, request):
        if request.headers["Authorization"] != "Basic OnNlc2FtZQ==":
            return web.Response(status=401)
        match request.match_info["call"]:
            case "getinfo":
                return web.json_response(self.info)
            case "sendtonode":
                self.sent.append(secrets.token_hex(32))
                self.orders[self.sent[-1]] = await request.post()
                self.restarting_calls = int(self.outcome == "lost")
                return web.json_response(self.sent[-1], status=500 if self.outcome == "lost" else 200)
            case "getsentinfo":
                status = {
                    "type": self.outcome,
                    "feesPaid": 3,
                    "failures": [{"failureMessage": "route not found"}],
                }
                return web.json_response([{"paymentHash": (await request.post())["id"], "status": status}])
        if self.restarting_calls:
            self.restarting_calls -= 1
            return web.Response(status=503)
        orders = {"an earlier one": {"nodeId": "", "amountMsat": 1}} | (self.orders if self.lists else {})
        sent = [
            {"paymentHash": payment_hash, "recipientNodeId": order["nodeId"], "fees": 3}
            | {"recipientAmount": int(order["amountMsat"])}
            for payment_hash, order in orders.items()
        ]
        return web.json_response({"sent": sent})


def scenario_of(nodes, **changes):
    paying = {"run": "payments", "payers": "ann", "payees": "ben", "rate_per_s": 50, "keysend": 1, "count": 3}
    paying |= {"arrivals": "interval", **changes}
    text = json.dumps({"duration_s": 0.1, "topology": {"nodes": nodes}, "workloads": [paying]})
    return load(Path("mine.yaml"), text=text)


async def run(ann, ben, payer=None, **fields):
    async with AsyncExitStack() as servers:
        nodes = {}
        for name, api in (("ann", ann), ("ben", ben)):
            app = web.Application()
            app.router.add_post("/{call}", api.answer)
            server = await servers.enter_async_context(TestServer(app))
            nodes[name] = {
                "implementation": "eclair",
                "address": str(server.make_url("")),
                "password": "sesame",
            }
        nodes["ben"] |= fields
        scenario = (
            scenario_of(nodes | {"again": {"id": payer}}, payers="again") if payer else scenario_of(nodes)
        )
        return await asyncio.to_thread(execute, scenario, 1, RunModeOptions(), "", QuietDisplay())


async def test_our_counts_are_held_against_the_payers_list():
    result = await run(EclairApi(), EclairApi())
    assert (result.holds, result.mode, result.metrics["payments.settled"]) == (True, "nodes", 3)
    assert result.invariants[0].value == "ann 3"


@pytest.mark.parametrize(
    ("ann", "words"), [({"lists": False}, "lacks 3"), ({"outcome": "failed"}, "has settled 3 that failed")]
)
async def test_a_list_that_disagrees_fails_the_run(monkeypatch, ann, words):
    monkeypatch.setattr("lnsim.stages.target.nodes.LISTING_S", 0.01)
    result = await run(EclairApi(**ann), EclairApi())
    assert not result.holds
    assert words in result.invariants[0].value


async def test_a_payer_may_be_named_by_its_public_key_if_it_has_an_api():
    ann = EclairApi()
    assert (await run(ann, EclairApi(), ann.info["nodeId"])).invariants[0].value == "ann 3"
    with pytest.raises(Refused, match="can only be paid"):
        await run(ann, EclairApi(), "03" + "cd" * 32)


@pytest.mark.parametrize(("lists", "counts"), [(True, [3, 3, 0, 0]), (False, [0, 0, 0, 3])])
async def test_a_payment_without_an_answer_is_looked_up_and_else_unknown(monkeypatch, lists, counts):
    monkeypatch.setattr("lnsim.stages.target.nodes.POLL_S", 0.01)
    result = await run(EclairApi(outcome="lost", lists=lists), EclairApi())
    assert result.holds, result.complaints
    names = ("settled", "settled_unseen", "failed", "unknown")
    assert [result.metrics[f"payments.{name}"] for name in names] == counts
    assert not result.metrics.get("payments.p50_s"), "nobody knows when they ended"


@pytest.mark.parametrize(
    ("ben", "fields", "words"),
    [
        ({"network": "mainnet"}, {}, "ben: is on mainnet"),
        ({"network": "bitcoin"}, {}, "ben: is on mainnet"),
        ({"network": "main"}, {}, 'ben: is on "main"'),
        ({"network": ""}, {}, 'ben: is on ""'),
        ({"network": "signet"}, {}, "different networks"),
        ({"features": ()}, {}, "does not accept keysend"),
        ({"node_id": "02" + "ab" * 32}, {}, "the same node as ann"),
        ({}, {"id": "03" + "cd" * 32}, "ben.id: the node at"),
        ({}, {"password": "wrong"}, "refuses: getinfo: HTTP 401"),
        ({}, {"password": "", "password_file": "missing"}, "ben.password_file: .*No such file"),
    ],
)
async def test_nothing_is_paid_unless_every_node_is_right(ben, fields, words):
    ann = EclairApi(node_id="02" + "ab" * 32)
    with pytest.raises(Refused, match=words):
        await run(ann, EclairApi(**ben), **fields)
    assert ann.sent == []


def test_a_node_that_is_down_or_lacks_its_files_is_named(tmp_path):
    address, ben = f"127.0.0.1:{free_port()}", {"id": "02" + "ab" * 32}
    (tmp_path / "file").write_text("text")
    for ann, words in (
        ({"implementation": "lnsim", "address": address}, "ann: .* does not answer"),
        ({"implementation": "cln", "address": f"unix:{tmp_path}/rpc"}, "ann: .* does not answer"),
        (
            {"implementation": "lnd", "address": address, "cert": "none", "macaroon": "x"},
            "ann.cert: .*No such file",
        ),
        (
            {"implementation": "lnd", "address": address, "cert": f"{tmp_path}/file", "macaroon": "x"},
            "not a PEM",
        ),
    ):
        with pytest.raises(Refused, match=words):
            execute(scenario_of({"ann": ann, "ben": ben}), 1, RunModeOptions(), "", QuietDisplay())


ANN = {"implementation": "lnsim", "address": "127.0.0.1:1", "password": "sesame"}


@pytest.mark.parametrize(
    ("ben", "changes", "words"),
    [
        (
            {"implementation": "lnd", "address": "a:1"},
            {},
            "ben.cert: is missing; lnd needs address, cert, macaroon",
        ),
        (ANN | {"macaroon": "x"}, {}, "ben.macaroon: is not used here"),
        ({"address": "a:1"}, {}, "ben.implementation: is missing"),
        ({"adress": "a:1"}, {}, "nodes.ben: .*is it address"),
        ({"id": "Ben"}, {"keysend": 0.5}, "cannot make invoices"),
        (ANN, {"payees": "hub"}, '"hub" is not in topology.nodes'),
        (ANN, {"prepared": True}, "needs nodes that lnsim starts"),
    ],
)
def test_what_running_nodes_cannot_do_is_refused_in_the_file(ben, changes, words):
    with pytest.raises(Refused, match=words):
        scenario_of({"ann": ANN, "ben": ben}, **changes)


def test_a_simulation_is_refused_for_running_nodes():
    with pytest.raises(Refused, match="--world: mine drives nodes"):
        execute(scenario_of({"ann": ANN, "ben": ANN}), 1, RunModeOptions(world=True), "", QuietDisplay())
    with pytest.raises(Refused, match="explore starts its own nodes"):
        check_simulated(scenario_of({"ann": ANN, "ben": ANN}), "explore")


def test_no_password_reaches_a_report():
    settings = ["topology.nodes.ann.password=sesame", "topology.nodes.ann={password: 'sesame, too', id: x}"]
    command = reproduce("run", Path("mine.yaml"), set=settings, chain="http://me:sesame@127.0.0.1:1", seed=0)
    assert "sesame" not in command + shown(scenario_of({"ann": ANN, "ben": ANN}))
    assert command.endswith("id: x}' --chain http://me:...@127.0.0.1:1 --seed 0")
