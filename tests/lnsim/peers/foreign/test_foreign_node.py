"""A foreign node behind the calls of our API: what became of payments whose end nobody was told."""

from types import SimpleNamespace

import pytest

from lnsim.peers.foreign.driver import PaymentFailed, SentPayment, SettledPayment
from lnsim.peers.foreign.external_nodes import KINDS
from lnsim.peers.foreign.node import ExternalNodeAdapter
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.scenario.model import IMPLEMENTATIONS, OURS

DESTINATION = "02" * 33
FUNDING, CHANNEL_ID = f"{'12' * 31}07:1", f"07{'12' * 30}13"
NAMES = ("payment_hash", "status", "fee_msat")


class Mortal:
    """As much of a driver as keysends need; `ends` are those of its payments, in order."""

    node_id, host, port = "03" * 33, "127.0.0.1", 9735

    def __init__(self, *ends, remembers=(), offered=0):
        self.ends, self.remembers, self.offered = list(ends), remembers, offered

    async def keysend(self, node_id, amount_msat):
        end = self.ends.pop(0)
        if isinstance(end, Exception):
            raise end
        return end

    async def sent(self):
        return self.remembers

    async def channels(self):
        return [SimpleNamespace(offered=self.offered)]


def begun(driver) -> ExternalNodeAdapter:
    node = ExternalNodeAdapter("lnds1")
    node.begin(driver)
    return node


async def pay(node, amount_msat=1_000):
    return await node.call("keysend", node_id=DESTINATION, amount_msat=amount_msat)


async def test_every_payment_has_an_end():
    node = begun(
        Mortal(SettledPayment("aa", "bb", 3), PaymentFailed("no route", []), CallFailed("no such thing"))
    )
    ends = [await pay(node) for _ in range(3)]
    assert [(end["status"], end.get("reason")) for end in ends] == [
        ("settled", None),
        ("failed", "no route"),
        ("failed", "no such thing"),
    ]


@pytest.mark.parametrize(("offered", "last"), [(1, "pending"), (0, "failed")])
async def test_payments_cut_off_by_a_crash_are_looked_up_after_the_restart(offered, last):
    gone = CallUnanswered("lnds1 is gone")
    remembers = [
        SentPayment("aa", DESTINATION, 1_000, "settled", 3),
        SentPayment("cc", DESTINATION, 2_000, "settled", 5),
        SentPayment("dd", DESTINATION, 3_000, "pending"),
    ]
    node = begun(
        Mortal(SettledPayment("aa", "bb", 3), gone, gone, gone, remembers=remembers, offered=offered)
    )
    await pay(node)
    for amount_msat in (1_000, 2_000, 3_000):
        with pytest.raises(CallUnanswered):
            await pay(node, amount_msat)
    told = await node.call("payments", count=10)
    assert [tuple(payment[name] for name in NAMES) for payment in reversed(told)] == [
        ("aa", "settled", 3),
        ("", "failed", 0),  # it never got as far as to be sent
        ("cc", "settled", 5),
        ("", last, 0),  # pending as long as an HTLC is out
    ]


class Opener:
    """As much of a driver as one channel needs; `said` is how it tells of a new one."""

    node_id, host, port = "03" * 33, "127.0.0.1", 9735
    kinds = ("anchors",)

    def __init__(self, said):
        self.said, self.closed = said, []

    async def open_channel(self, *_, **__):
        return self.said

    async def channels(self):
        return [SimpleNamespace(channel_id="its own name", funding=FUNDING)]

    async def close(self, channel_id):
        self.closed.append(channel_id)


@pytest.mark.parametrize(
    "said", [FUNDING, CHANNEL_ID, f"created channel {CHANNEL_ID} with fundingTxId={'ab' * 32} and fees=1 sat"]
)
async def test_a_channel_is_closed_by_the_name_that_it_was_opened_with(said):
    """LND names the funding, Core Lightning and LDK the channel, Eclair makes a sentence of it."""
    driver = Opener(said)
    node = begun(driver)
    opened = await node.call("open", node_id=DESTINATION, funding_sat=100_000)
    assert opened == {"channel_id": CHANNEL_ID}
    await node.call("close", **opened)
    assert driver.closed == ["its own name"]
    with pytest.raises(CallFailed, match="no such channel: ff"):
        await node.call("close", channel_id="ff" * 32)


async def test_unsupported_calls_are_refused():
    with pytest.raises(CallFailed, match="this node is not ours"):
        await begun(Mortal()).call("cheat")
    with pytest.raises(CallUnanswered, match="not up yet"):
        await ExternalNodeAdapter("lnds1").call("channels")


def test_whatever_a_scenario_may_name_has_a_driver():
    assert {OURS, *KINDS} == set(IMPLEMENTATIONS)
