"""A channel on an express: payments that its node never sees, and a node that goes on with it afterwards."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.peers.worker.worker import WORKER, PeerWorker
from lnsim.process.api_client import CallFailed
from lnsim.process.waiting import wait_until
from node.runtime.runtime import SystemRuntime

SLOTS = 6  # that the hub has for HTLCs of each channel
CAPACITY_SAT, PUSHED_MSAT, AMOUNT_MSAT = 1_000_000, 800_000_000, 1_000_000
PEERS = ("payer", "payee")
TIMEOUT_S = 20.0


def fail(task, error):
    raise AssertionError(task) from error


class Network:
    """A payer and a payee with a channel each, and the node between them."""

    def __init__(self, worker: PeerWorker, hub: dict, invoices: dict[str, str]) -> None:
        self.worker, self.hub, self.invoices = worker, hub, invoices

    async def call(self, name: str, call: str, **arguments):
        return await self.worker.call(name, call, arguments)

    async def set_out(self) -> None:
        hub = {"node_id": self.hub["node_id"], "address": self.hub["listen"]}
        await asyncio.gather(*(self.call(name, "begin_express", **hub) for name in PEERS))

    async def come_back(self) -> None:
        await asyncio.gather(*(self.call(name, "end_express") for name in PEERS))
        await wait_until(partial(all_usable, self.worker), TIMEOUT_S, "usable")

    async def pay(self, count: int, in_flight: int, payer: str = "payer") -> dict:
        (payee,) = set(PEERS) - {payer}
        left, ended = iter(range(count)), []

        async def user() -> None:
            for _ in left:
                paid = await self.call(payer, "send", bolt11=self.invoices[payee], amount_msat=AMOUNT_MSAT)
                ended.append(paid)

        await asyncio.gather(*(user() for _ in range(in_flight)))
        reasons = Counter(each["reason"] for each in ended if each["status"] != "settled")
        fee_msat = sum(each["fee_msat"] for each in ended)
        return {
            "settled": count - reasons.total(),
            "failed": reasons.total(),
            "fee_msat": fee_msat,
            "reasons": reasons,
        }

    async def balances_msat(self) -> dict[str, tuple[int, int]]:
        """What either end of each channel says: its own and the other's."""
        own = {name: (await self.call(name, "channels"))[0] for name in PEERS}
        other = {each["channel_id"]: each for each in await self.call("hub", "channels")}
        for channel in own.values():
            seen = other[channel["channel_id"]]
            assert (channel["local_msat"], channel["remote_msat"]) == (
                seen["remote_msat"],
                seen["local_msat"],
            )
        return {name: (channel["local_msat"], channel["remote_msat"]) for name, channel in own.items()}


async def all_usable(worker: PeerWorker) -> bool:
    found = [channel for name in (*PEERS, "hub") for channel in await worker.call(name, "channels", {})]
    return len(found) == 2 * len(PEERS) and all(channel["usable"] for channel in found)


async def hinted(worker: PeerWorker, name: str) -> str:
    """An invoice that shows the way."""
    bolt11 = ""

    async def shows_the_way() -> bool:
        nonlocal bolt11
        bolt11 = (await worker.call(name, "invoice", {"amount_msat": None}))["bolt11"]
        return bool((await worker.call(name, "decode", {"bolt11": bolt11}))["route_hints"])

    await wait_until(shows_the_way, TIMEOUT_S, "the hub's terms")
    return bolt11


@pytest.fixture
async def network(tmp_path):
    chain = EmbeddedBitcoind(lambda: 1_700_000_000)
    worker = PeerWorker(lambda _: SystemRuntime(fail), lambda _: (chain.client(""), chain.hints()))
    nodes = {}
    for name in ("hub", *PEERS):
        config = {"listen": "127.0.0.1:0", "backend": {"data_dir": str(tmp_path / name), "alias": name}}
        if name == "hub":
            config["backend"]["channels"] = {"max_accepted_htlcs": SLOTS}
        nodes[name] = await worker.call(WORKER, "start_node", {"name": name, "config": config})
    hub = nodes["hub"]
    for name, push_msat in zip(PEERS, (0, PUSHED_MSAT), strict=True):
        await worker.call(name, "connect", {"node_id": hub["node_id"], "address": hub["listen"]})
        channel = {"funding_sat": CAPACITY_SAT, "push_msat": push_msat, "announce": False}
        await worker.call(name, "open", {"node_id": hub["node_id"], **channel})
    chain.mine(6)
    await wait_until(partial(all_usable, worker), TIMEOUT_S, "usable")
    invoices = {name: await hinted(worker, name) for name in PEERS}
    for payer, payee in zip(PEERS, reversed(PEERS), strict=True):
        payments = {"bolt11": invoices[payee], "amount_msat": AMOUNT_MSAT, "count": 20}
        await worker.call(payer, "prepare", payments)
    yield Network(worker, hub, invoices)
    await worker.stop()


async def test_both_nodes_keep_the_balances_after_the_fast_path(network, monkeypatch):
    monkeypatch.setattr("lnsim.peers.worker.lean_channel.CHECKED_EVERY", 1)
    await network.pay(count=3, in_flight=3)
    await network.set_out()
    paid = await network.pay(count=60, in_flight=2 * SLOTS)
    assert (paid["settled"], paid["failed"]) == (60, 0)
    both = await asyncio.gather(*(network.pay(count=30, in_flight=4, payer=name) for name in PEERS))
    assert [(paid["settled"], paid["failed"]) for paid in both] == [(30, 0), (30, 0)]
    await network.come_back()
    balances_msat = await network.balances_msat()
    earned_msat = 63 * AMOUNT_MSAT - both[1]["fee_msat"]
    assert balances_msat["payee"][0] == CAPACITY_SAT * 1_000 - PUSHED_MSAT + earned_msat
    assert (await network.pay(count=5, in_flight=2))["settled"] == 5
    assert (await network.call("payee", "getinfo"))["alias"] == "payee"


async def test_an_unprepared_htlc_is_failed_back(network):
    await network.set_out()
    payee = (await network.call("payee", "getinfo"))["node_id"]
    keysend = {"node_id": payee, "amount_msat": AMOUNT_MSAT, "timeout_s": 5.0}
    assert (await network.call("hub", "keysend", **keysend))["status"] == "failed"
    assert (await network.pay(count=5, in_flight=5))["settled"] == 5
    await network.come_back()


async def test_a_node_under_test_that_ends_the_connection_ends_no_load(network):
    await network.set_out()
    payer = (await network.call("payer", "getinfo"))["node_id"]
    await network.call("hub", "disconnect", node_id=payer)
    paid = await network.pay(count=2, in_flight=1)
    assert paid["failed"] == 2
    assert "the node under test closed the connection" in paid["reasons"]
    with pytest.raises(CallFailed, match="the node under test closed the connection"):
        await network.call("payer", "end_express")
