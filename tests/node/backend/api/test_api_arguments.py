"""Whatever a user types, the answer is the call's or a refusal that names what was wrong: never an internal error."""

import asyncio

import msgspec
import pytest
from backend_bench import Bench
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from node.backend.api.server import ApiServer
from node.schema.api import CALLS

NODE_ID = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"
NUMBERS = st.sampled_from([0, 1, -1, 546, 20_000, 2**31, 2**32, 2**63 - 1, 2**63, 2**64, 2**70, -(2**63)])
TEXTS = st.sampled_from(["", "zz", NODE_ID, "00" * 32, "ff" * 33, "127.0.0.1:1", "unix:", ":1", "x" * 700, "ä", "\0", "anchors", "lnbcrt1"])  # fmt: skip
HOPS = st.lists(st.fixed_dictionaries({"node_id": TEXTS, "short_channel_id": st.sampled_from(["", "1x1x1", "9x9", "99999999x0x0"]), "amount_msat": NUMBERS, "cltv_expiry": NUMBERS}), max_size=3)  # fmt: skip
VALUES = {"RouteHop": HOPS, "int": NUMBERS, "float": st.one_of(NUMBERS, st.sampled_from([0.0, -1.5, 1e308])), "str": TEXTS, "bool": st.booleans()}  # fmt: skip
CHANNEL = st.fixed_dictionaries(
    {"node_id": TEXTS, "funding_sat": NUMBERS}, optional={"push_msat": NUMBERS, "nobody": TEXTS}
)
VALUES["ChannelRequest"] = st.lists(CHANNEL, max_size=3)
PAIR = st.fixed_dictionaries(
    {"source": TEXTS, "target": TEXTS}, optional={"failure_msat": NUMBERS, "failure_s": NUMBERS}
)
VALUES["ImportedPair"] = st.lists(PAIR, max_size=3)
VALUES["RouteConstraints"] = st.fixed_dictionaries(
    {},
    optional={"last_hop": TEXTS, "excluded_nodes": st.lists(TEXTS, max_size=2), "max_expiry_delta": NUMBERS},
)
VALUES["Literal"] = st.sampled_from(["frontend", "standby", "tor", "", "backend"])
LEFT_OUT = {"stop"}


def arguments(name: str):
    required, optional = {}, {}
    for key, parameter in CALLS[name].signature.parameters.items():
        kinds = [kind for kind in VALUES if kind in str(parameter.annotation)]
        values = st.one_of(*(VALUES[kind] for kind in kinds), st.none() if "None" in str(parameter.annotation) else st.nothing())  # fmt: skip
        (required if parameter.default is parameter.empty else optional)[key] = values
    return st.fixed_dictionaries(required, optional=optional)


@pytest.fixture(scope="module")
def api(chain, tmp_path_factory):
    with asyncio.Runner() as runner:
        bench = runner.run(Bench(tmp_path_factory.mktemp("node"), chain).start())

        async def prepare():
            alice = bench.peer("alice")
            await bench.connect(alice, bench.frontend())
            await bench.open_from(alice)
            return alice

        alice = runner.run(prepare())
        yield runner.run, bench, ApiServer(bench.backend.commands, ""), alice
        runner.run(bench.drop())


@pytest.mark.parametrize("name", [name for name in CALLS if name not in LEFT_OUT])
@settings(max_examples=40, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_every_value_gets_an_answer_or_a_named_refusal(api, name, data):
    run, bench, api_, alice = api
    given_ = data.draw(arguments(name))
    if "node_id" in given_ and data.draw(st.booleans()):
        given_["node_id"] = alice.node_id.hex()
    if "channel_id" in given_ and name == "channels":
        given_["channel_id"] = bench.record(alice).channel.channel_id.hex()
    sent = []

    async def ask():
        body = msgspec.json.encode(given_)
        scope = {"type": "http", "method": "POST", "path": f"/{name}", "headers": [], "query_string": b""}

        requests = iter([{"type": "http.request", "body": body, "more_body": False}])

        async def receive():
            return next(requests, None) or await asyncio.Event().wait()

        async def send(message):
            sent.append(message)

        asking = asyncio.ensure_future(api_.application(scope, receive, send))
        await bench.settle()
        waits = not asking.done()  # for a peer, or for its own deadline
        if waits:
            asking.cancel()
        await asyncio.gather(asking, return_exceptions=waits)
        assert not bench.runtime.failures, bench.runtime.failures
        return waits

    if not run(ask()):
        answer = msgspec.json.decode(sent[1]["body"])
        assert sent[0]["status"] in (200, 400, 404, 409), (given_, answer)
        if sent[0]["status"] == 400:
            assert answer["error"]
