"""The reference of the public Python API. Signatures, fields and descriptions come from the code."""

import inspect
import re
import typing

from markup import page, table
from msgspec import Struct

import lnsim
from lnsim import client, testing
from lnsim.run.payment_runner import Outcome
from lnsim.run.script import User
from node.client import events, results, states
from node.client.calls import TypedCalls
from node.rpc import errors
from node.schema.api import CALLS as DECLARED

HEAD = """
| Import | Use | Needs |
|---|---|---|
| [`lnsim.client`](#client) | Control a running node | the base install |
| [`lnsim.run`](#run-a-scenario) | Run a scenario | `lnsim[sim]` |
| [`lnsim_cluster`, `lnsim.testing`](#test-an-application) | Test an application against a regtest cluster | `lnsim[sim]` |
| [`lnsim.run.script.User`](#user) | Write a workload | `lnsim[sim]` |

The names on this page are typed (`py.typed`) and keep working in later releases. **Everything else in `lnsim`, `node`,
`lndapi` and `tor` is internal,** and may change in any release.

[Develop an application](../applications.md) is the guide. The examples run as they are: [receive a payment](../../examples/receive_payment.py),
[run a scenario](../../examples/run_scenario.py), [test a shop](../../examples/test_shop.py) and [test one that is made for LND](../../examples/test_lnd_shop.py).
"""
CLIENT = """
```python
from lnsim.client import Client, InvoiceEvent

node = Client.from_config("/etc/lnnode/backend.yaml")  # or Client("HOST:PORT", "password")
with node.events("invoice") as events:
    print(node.invoice(21_000, "tea").bolt11)
    for event in events:
        if isinstance(event, InvoiceEvent) and event.paid:
            print(event.description, event.received_msat)
```
"""
CALLS = """
Both clients have a method for every call of the [HTTP API](api.md), which explains the arguments. `open` and `close` are about channels,
and `stop` stops the node. `acceptor`, `intercept` and `messages` return a generator, and their signatures show the type of one line.

A call returns a frozen object if its class is under [Results](#results). Any other returns the answer as a `TypedDict`, whose keys mypy checks:
`node.fees()["default"]["ppm"]`. Nested arguments are dicts, or for mypy `ChannelOptions`, `ChannelRequest`, `RouteHintHop`, `RouteConstraints`,
`RouteHop` and `ImportedPair` of `lnsim.client`.
"""
EVENTS = """
`events` returns an `EventStream` for `with` and `for`, or an `AsyncEventStream` for `async with` and `async for`. The
subscription is in place inside the `with` block, so start what you wait for there. Each entry is an `Event`, the union of
the classes below. Ignore those that you do not know: later releases add more.

When the backend stops, the stream raises `Unreachable`, and does not reconnect. Subscribe again, then catch up with
`invoices(state="settled", after=N)`, where N is the last `paid_number`; `payments` and `forwards` take the last `number`.
A stream that has timed out is closed too.
"""
ERRORS = """
A failed call raises an `ApiError`. Its `code` is a string that equals a member of [`ErrorCode`](error-codes.md), or
`unreachable`, or a code of a later release. The client never repeats a call by itself.
"""
RUN = """
```python
import lnsim

result = lnsim.run("scenario.yaml", world=True, seed=1, overrides={"duration_s": 5})
assert result.holds, result.command
print(result.metrics["payments.settled"])
```
"""
FIXTURE = """
Installing lnsim gives pytest the fixture `lnsim_cluster`: a new `Cluster` for each test that asks for it. It needs no
Docker and no bitcoind, and leaves no process or file behind. Without the `sim` extra, only those tests fail.

```python
@pytest.mark.lnsim_cluster(peers=1)  # optional: the arguments of Cluster
def test_checkout(lnsim_cluster):
    invoice = lnsim_cluster.node.invoice(50_000, "tea")
    assert lnsim_cluster.peers[0].pay(invoice.bolt11).settled
```

To share one cluster between tests, write `with Cluster() as cluster: yield cluster` in a session fixture. All methods block;
in an asynchronous test, use `asyncio.to_thread` where the application must go on meanwhile, as for a hold invoice.
"""
WORKLOAD = """
A [`python` workload](../simulate/tutorial.md#write-a-workload-in-python) defines `async def user(me: User)`.

```python
from lnsim.run.script import User
```
"""


def python_api() -> str:
    return page("Python API", HEAD, *_client(), *_run(), *_testing(), *_workload())


def _client() -> list[str]:
    base = client.Client.__bases__[0]
    made = [
        (f"`Client{_signature(base.__init__).removesuffix(' -> None')}`", inspect.getdoc(base.__init__)),
        (f"`Client.from_config{_signature(client.Client.from_config)}`", inspect.getdoc(base.from_config)),
    ]
    typed = {name: getattr(TypedCalls, name).declared for name in DECLARED if name != "events"}
    return [
        "## Client",
        CLIENT,
        table(("Class", "Description"), _described([client.Client, client.AsyncClient])),
        table(("Member", "Description"), [*made, *_members(vars(client.Client), "node")]),
        "### Typed calls",
        CALLS,
        table(
            ("Call", "Description"),
            ((usage, about.partition("\n\n")[0]) for usage, about in _members(typed, "node")),
        ),
        "### Results",
        "Results are frozen. Fields that a later release adds are ignored.",
        _structs(_classes(results)),
        "### States",
        'States are string enums: `InvoiceState.OPEN == "open"`. A state that a later release adds equals its string.',
        table(
            ("Class", "Description", "Values"),
            ((*_described([each])[0], ", ".join(f"`{v}`" for v in each)) for each in _classes(states)),
        ),
        "### Events",
        EVENTS,
        _structs(_classes(events)),
        "### Errors",
        ERRORS,
        table(("Class", "Meaning"), _described(_classes(errors))),
    ]


def _run() -> list[str]:
    call = type(lnsim.run).__call__
    signature = _signature(call).replace("'", "")
    return [
        "## Run a scenario",
        RUN,
        f"`lnsim.run{signature}`",
        inspect.getdoc(call),
        _structs([lnsim.RunResult, lnsim.Check]),
        "The [scenario reference](../simulate/scenario-reference.md) lists the keys of `metrics`.",
    ]


def _testing() -> list[str]:
    start = testing.Cluster.__init__
    return [
        "## Test an application",
        FIXTURE,
        "### Cluster",
        f"`lnsim.testing.Cluster{_signature(start).removesuffix(' -> None')}`",
        inspect.getdoc(testing.Cluster),
        inspect.getdoc(start),
        table(("Method", "Description"), _members(vars(testing.Cluster), "cluster")),
        "### SimulatedPeer",
        inspect.getdoc(testing.SimulatedPeer),
        table(("Member", "Description"), _members(vars(testing.SimulatedPeer), "peer")),
        "### ExternalPeer",
        inspect.getdoc(testing.ExternalPeer),
        "### LndEndpoint",
        _structs([testing.LndEndpoint]),
    ]


def _workload() -> list[str]:
    return [
        "## User",
        WORKLOAD,
        inspect.getdoc(User),
        table(("Member", "Description"), _members(vars(User), "me")),
        "### Outcome",
        inspect.getdoc(Outcome),
        table(
            ("Field", "Type"), ((f"`{name}`", _type(kind)) for name, kind in Outcome.__annotations__.items())
        ),
    ]


def _classes(module) -> list[type]:
    found = [
        each
        for each in vars(module).values()
        if isinstance(each, type) and each.__module__ == module.__name__ and not each.__name__.startswith("_")
    ]
    assert {each.__name__ for each in found} <= set(vars(client)), "export it in node/client/__init__.py"
    return found


def _described(classes) -> list[tuple[str, str]]:
    return [(f"`{each.__name__}`", inspect.getdoc(each)) for each in classes]


def _structs(classes) -> str:
    def fields(kind) -> str:
        private = [base for base in kind.__bases__ if base.__name__.startswith("_")]
        names = [name for each in (kind, *private) for name in each.__annotations__]
        own = {name: typing.get_type_hints(kind)[name] for name in names}
        own |= {
            n: typing.get_type_hints(p.fget)["return"]
            for n, p in vars(kind).items()
            if isinstance(p, property)
        }
        inherited = [
            f"those of `{base.__name__}`" for base in kind.__bases__ if base not in (Struct, *private)
        ]
        return ", ".join([*inherited, *(f"`{name}: {_type(each)}`" for name, each in own.items())])

    return table(
        ("Class", "Description", "Fields"),
        ((*row, fields(each)) for row, each in zip(_described(classes), classes, strict=True)),
    )


def _members(members, owner: str) -> list[tuple[str, str]]:
    def usage(name: str, member) -> str:
        if isinstance(member, property):
            return f"{owner}.{name}"
        if isinstance(member, classmethod):
            return f"{owner.title()}.{name}{_signature(member.__func__).replace('cls, ', '')}"
        return f"{'await ' * inspect.iscoroutinefunction(member)}{owner}.{name}{_signature(member)}"

    return [
        (f"`{usage(name, each)}`", inspect.getdoc(each)) for name, each in members.items() if name[0] != "_"
    ]


def _signature(function) -> str:
    return _unqualified(re.sub(r"\(self(, )?", "(", str(inspect.signature(function))))


def _type(kind) -> str:
    return _unqualified(inspect.formatannotation(kind))


def _unqualified(text: str) -> str:
    return re.sub(r"\b([a-z_]+\.)+(?=[A-Z])", "", text)
