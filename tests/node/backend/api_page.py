"""docs/reference/api.md, made of the calls as they are: `python tests/node/backend/api_page.py` writes it anew.

What a call answers is asked of a backend that has been through a day: two peers, forwards, payments, a close by force.
"""

import asyncio
import inspect
import json
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[3]
sys.path[:0] = [str(ROOT), str(Path(__file__).parent)]

from backend_bench import START_S, Bench  # noqa: E402 - found by the lines above
from road import Road  # noqa: E402 - as above
from test_money_in import AMOUNT_MSAT, PREIMAGE, pay  # noqa: E402 - as above

from lnsim.chain.embedded import EmbeddedNode  # noqa: E402 - as above
from node.backend.api.commands import READS, TELLS, Commands  # noqa: E402 - as above
from node.channel import events as ev  # noqa: E402 - as above
from node.crypto.hashes import sha256  # noqa: E402 - as above
from node.payment import invoice as bolt11  # noqa: E402 - as above

PAGE = ROOT / "docs" / "reference" / "api.md"
HEAD = """# The API of a backend

HTTP on a Unix socket (`api.sock` in the data directory), or on TCP with a password and TLS: `POST /CALL` with a JSON object
of arguments, a JSON answer. Who may ask what is told apart by password; `lnnode` asks nothing else than this.

```
curl --unix-socket ~/.lnnode/api.sock -X POST http://node/invoice -d '{"amount_msat": 5000000, "description": "tea"}'
curl https://node.example:9741/getinfo -X POST -u :PASSWORD --cacert authority.pem
```

What can't be done answers with status 400 and `{"error": "a sentence that says why"}`; what is missing with 404, and what
was done already, or is under way, with 409. Amounts end in `_msat` or `_sat`, times in `_s`, since 1970.
Ids and hashes are hex, a transaction's as block explorers show it.

*This page is made from the code, and a test holds it to that. Calls in italics change nothing: `api_read_password` opens them.*
"""
KINDS = {bool: "yes or no", int: "number", float: "number", str: "text", type(None): "none"}
NAMES = {"str": "text", "int": "number", "float": "number", "bool": "yes or no", "list[str]": "list of texts"}
TITLES = {
    "ClusterCalls": "The node and its cluster", "ChannelCalls": "Peers and channels", "PaymentCalls": "Payments",
    "RouteCalls": "Ways that payments take", "FeeCalls": "Fees for forwards", "BookCalls": "What came to pass",
    "WalletCalls": "The wallet, and the node's word", "CoinCalls": "The wallet's coins", "LookupCalls": "One thing, by its name",
    "ForwardCalls": "Deciding about forwards",
}  # fmt: skip
SHOWN_BY = {  # their answers are shown by another call, or depend on what there is
    *(
        "stop",
        "drain",
        "undrain",
        "recover",
        "backup",
        "events",
        "rebalance",
        "sendtoroute",
        "open",
        "openmany",
    ),
    *("graphnode", "graphchannel", "payment", "intercept", "answerforward"),
}


async def answers(directory: Path) -> dict[str, object]:
    """By call, what this backend says."""
    chain = EmbeddedNode(lambda: START_S, blocks=130)
    bench = await Bench(directory / "node", chain).start()
    road = await Road(bench).build()
    backend, bob = bench.backend, road.bob.node_id.hex()
    for secret, answer in ((b"a" * 32, True), (b"b" * 32, False)):
        done = (
            (lambda number: ev.Fulfill(number, b"a" * 32))
            if answer
            else (lambda number: ev.Fail(number, bytes(292)))
        )
        road.bob.answers[sha256(secret)] = done
        await road.forward(secret)
    made = await road.ask("invoice", amount_msat=AMOUNT_MSAT, description="tea", preimage=PREIMAGE.hex())
    await pay(bench, road.alice, bolt11.decode(made["bolt11"]).payment_secret)
    paid = {"payment_hash": made["payment_hash"]}
    address = (await road.ask("newaddress"))["address"]
    signed = await road.ask("signmessage", text="hello")
    held = await road.ask("invoice", amount_msat=1, hold=True)
    channel = (await road.ask("channels"))[1]["channel_id"]
    asked = {
        "invoice": {"amount_msat": 1}, "settle": {"preimage": PREIMAGE.hex()}, "cancel": {"payment_hash": held["payment_hash"]},
        "received": paid, "decode": {"bolt11": made["bolt11"]}, "connect": {"node_id": bob, "address": "192.0.2.1:9735"},
        "keysend": {"node_id": bob, "amount_msat": 5_000, "timeout_s": 0.0}, "withdraw": {"address": address, "amount_sat": 20_000},
        "signmessage": {"text": "hello"}, "verifymessage": {"text": "hello", **signed}, "note": {"text": "an upgrade"},
        "setfees": {"ppm": 250}, "routes": {"node_id": bob, "amount_msat": 5_000}, "htlcs": {},
        "buildroute": {"node_ids": [bob], "amount_msat": 5_000},
    }  # fmt: skip
    found = {}
    for name in calls():
        skipped = name in SHOWN_BY or name in (
            "connect",
            "disconnect",
            "close",
            "forceclose",
            "bump",
            "pay",
            "closes",
            "onion_address",
        )
        if not skipped:
            found[name] = await road.ask(name, **asked.get(name, {}))
    found["pay"] = found["keysend"]
    found["payment"] = await road.ask("payment", payment_hash=found["pay"]["payment_hash"])
    found["forceclose"] = await road.ask("forceclose", channel_id=channel)
    found["closes"] = await road.ask("closes")
    assert not backend.runtime.failures
    await bench.drop()
    chain.close()
    return found


def calls() -> list[str]:
    return [name for kind in Commands.__bases__ for name in vars(kind) if not name.startswith("_")]


def form(value: object) -> str:
    """What an answer is made of, without its values."""
    if isinstance(value, list):
        return f"[{form(value[0])}, …]" if value else "[…]"
    if isinstance(value, dict):
        return (
            "{"
            + ", ".join(
                f"{name}: {form(each)}" if isinstance(each, dict | list) else name
                for name, each in value.items()
            )
            + "}"
        )
    return KINDS[type(value)]


def argument(parameter: inspect.Parameter) -> str:
    kind = " or ".join(
        NAMES.get(each, each)
        for each in str(inspect.formatannotation(parameter.annotation)).split(" | ")
        if each != "None"
    )
    if parameter.default is parameter.empty:
        return f"**{parameter.name}** ({kind})"
    default = "" if parameter.default in (None, "") else f", {json.dumps(parameter.default)}"
    return f"{parameter.name} ({kind}{default})"


def described(name: str, found: dict[str, object]) -> str:
    method = getattr(Commands, name)
    about = inspect.getdoc(method)
    assert about, f"{name} has no description"
    title = f"*{name}*" if name in READS else name
    given = [argument(each) for each in list(inspect.signature(method).parameters.values())[1:]]
    lines = [f"### {title}", "", about]
    if name in TELLS:
        lines.append("`api_onion_password` opens it.")
    if given:
        lines += ["", f"Takes {', '.join(given)}."]
    if found.get(name):
        lines += ["", f"Answers `{form(found[name])}`"]
    return "\n".join(lines)


async def page() -> str:
    with tempfile.TemporaryDirectory() as directory:
        found = await answers(Path(directory))
    parts = [HEAD]
    for kind in Commands.__bases__:
        parts.append(f"## {TITLES[kind.__name__]}\n")
        parts += [described(name, found) + "\n" for name in vars(kind) if not name.startswith("_")]
    return "\n".join(parts)


if __name__ == "__main__":
    PAGE.write_text(asyncio.run(page()))
