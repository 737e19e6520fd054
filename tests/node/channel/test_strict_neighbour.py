"""The independent BOLT checker follows two channel state machines, and objects only to violations."""

import os

import pytest
from channel_machine import Channels
from channel_pair import ANCHORS, FEATURES, STATIC, ZERO_FEE, End, Pair, codec, fx
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, invariant
from msgspec.structs import replace

from lnsim.conformance.listener import ConformanceChecker, ForwardChecker, ForwardingPolicy
from node.link import frames
from node.link.messages import CloseSession, Hello
from node.wire import bolt2


class Talkative(End):
    """What she says is heard at once, whether it arrives or not."""

    def __init__(self, forwards) -> None:
        super().__init__("alice")
        self.complaints: list[str] = []
        self.neighbour = ConformanceChecker(self.complaints.append, forwards)
        self.connection = ("f1", 0)
        self.heard = 0

    def connect(self, peer):
        self.connection, self.heard = ("f1", self.connection[1] + 1), 0
        self.neighbour.established(self.connection, peer)

    def hear(self, raw):
        self.heard += 1
        self.neighbour.heard(self.connection, self.heard, raw)

    def take(self, effects):
        for effect in effects:
            if isinstance(effect, fx.SendMessage):
                self.neighbour.said(self.connection, codec.encode(effect.message))
        super().take(effects)


class Overheard(Pair):
    def __init__(self, forwards=None) -> None:
        super().__init__(Talkative(forwards), features=replace(FEATURES, zero_fee=True))
        self.alice.connect(self.bob.node_id)

    def deliver(self, sender):
        if sender is self.bob:
            self.alice.hear(sender.outbox[0])
        return super().deliver(sender)

    def reconnect(self):
        self.alice.connect(self.bob.node_id)
        super().reconnect()


@pytest.fixture(params=[ANCHORS, STATIC, ZERO_FEE], ids=["anchors", "static_remotekey", "zero_fee"])
def pair(request):
    pair = Overheard().ready(request.param)
    yield pair
    assert pair.alice.complaints == []


def test_payments_both_ways_and_a_new_fee_rate(pair):
    for sender in pair.ends:
        for seed, amount_msat in enumerate((400_000, 10_000_999, 2_000_000)):
            htlc_id = pair.add(sender, amount_msat, seed)
            pair.settle()
            pair.fulfill(pair.other(sender), htlc_id, seed)
    pair.settle()
    assert pair.alice.neighbour.checked >= 12


def test_update_fee_in_a_zero_fee_channel_is_a_violation():
    pair = Overheard().ready(ZERO_FEE)
    pair.alice.take((fx.SendMessage(bolt2.UpdateFee(pair.alice.channel.channel_id, 253)),))
    assert ["update_fee in a zero-fee channel" in each for each in pair.alice.complaints] == [True]


@pytest.mark.parametrize("is_closed", [True, False])
def test_what_comes_late_in_a_session_that_the_node_has_closed_breaks_no_rule(is_closed):
    pair = Overheard().ready()
    pair.disconnect()
    pair.reconnect()
    (frontend_id, number), late = pair.alice.connection, pair.bob.outbox[0]  # his channel_reestablish
    link = pair.alice.neighbour.link()
    link.heard(frames.control(Hello(1, 1, frontend_id, "")))
    if is_closed:
        link.said(frames.control(CloseSession(number, "replaced")))
    pair.disconnect()
    pair.reconnect()
    pair.settle()
    pair.add(pair.alice)
    pair.settle()
    link.heard(frames.peer(number, 1, late))
    assert ["next_commitment_number 1" in each for each in pair.alice.complaints] == (
        [] if is_closed else [True]
    )


@pytest.mark.parametrize(
    ("amount_msat", "has_ended", "then", "is_wrong"),
    [
        (100_000, True, (), False),
        (100_000, False, (), True),
        (10_000_000, True, (), True),
        (10_000_000, True, ("restart",), False),
        (10_000_000, False, ("restart",), True),
        (10_000_000, True, ("ack", "restart"), True),
        (10_000_000, True, ("restart", "ack"), True),
    ],
)
def test_a_paid_forward_may_fail_only_in_an_ended_channel_as_dust_or_never_stored(
    amount_msat, has_ended, then, is_wrong
):
    forwards = ForwardChecker(ForwardingPolicy(0, 0, 0), lambda _: has_ended)
    upstream, downstream = Overheard(forwards).ready(), Overheard(forwards).ready()
    came = upstream.add(upstream.bob, amount_msat)
    upstream.settle()
    went = downstream.add(downstream.alice, amount_msat)
    downstream.settle()
    downstream.fulfill(downstream.bob, went)
    downstream.deliver(downstream.bob)
    node = downstream.alice
    for event in then:
        if event == "ack":
            node.neighbour.acknowledged(node.connection, node.heard)
        else:
            node.neighbour.welcomed(2)
    upstream.fail(upstream.alice, came)
    assert ["its forward was paid" in each for each in upstream.alice.complaints] == (
        [True] if is_wrong else []
    )


class Channelled(Channels):
    """The whole of what two channels can live through, with him beside them."""

    @initialize(
        channel_type=st.sampled_from([ANCHORS, STATIC, ZERO_FEE]), push_msat=st.sampled_from([0, 400_000_000])
    )
    def open(self, channel_type, push_msat):
        self.push_msat = push_msat
        self.pair = Overheard().ready(channel_type, push_msat=push_msat)
        for end in self.pair.ends:
            end.log.clear()
        self.pair.auto_sign = False

    @invariant()
    def nothing_is_objected_to(self):
        if hasattr(self, "pair"):
            assert self.pair.alice.complaints == []


TestChannelled = Channelled.TestCase
TestChannelled.settings = settings(
    max_examples=int(os.environ.get("CHANNEL_EXAMPLES", "40")),
    stateful_step_count=60,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)


@pytest.mark.parametrize(("code", "is_wrong"), [(0xC018, False), (0xC005, True), (None, True)])
def test_a_blinded_htlc_fails_with_invalid_onion_blinding_alone(code, is_wrong):
    pair = Overheard().ready()
    htlc_id = pair.add(pair.bob)
    added = replace(codec.decode(pair.bob.outbox[0]), path_key=pair.bob.node_id)
    pair.bob.outbox[0] = codec.encode(added)
    pair.settle()
    if code is None:
        failure = bolt2.UpdateFailHtlc(added.channel_id, htlc_id, b"why")
    else:
        failure = bolt2.UpdateFailMalformedHtlc(added.channel_id, htlc_id, bytes(32), code)
    pair.alice.neighbour.said(pair.alice.connection, codec.encode(failure))
    assert ["invalid_onion_blinding" in each for each in pair.alice.complaints] == [True] * is_wrong
