"""Each verdict, and that whatever order messages come in, a valid one is never shut out by another."""

import pytest

from lnsim.scenario.graph_generator import REGTEST
from node.bitcoin.scripts import funding_script, p2wsh
from node.gossip import raw as gossip
from node.gossip.graph import NetworkGraph
from node.gossip.validation import (
    MAX_ASSUMED_CHANNELS,
    AnnouncedOutput,
    GossipVerdict,
    admit,
    assumed_funding,
    check,
)
from node.pathfinding.topology import RoutingGraph

SCID = 600_000 << 40 | 1 << 16
CAPACITY_SAT = 2_000_000
OTHER_CHAIN = bytes(32)
DAY_S = 24 * 3600
TOR, IPV4 = b"\x04" + bytes(37), b"\x01" + bytes(6)
HOSTNAME = b"\x05\x01a\x26\x07"


@pytest.fixture
def known(pen):
    graph = NetworkGraph(REGTEST)
    graph.add_channel(pen.channel(SCID, "a", "b"), CAPACITY_SAT)
    return graph


@pytest.fixture
def sides(pen):
    """Who sends in direction 0 and who in 1."""
    return pen.ordered("a", "b")


def test_everything_generated_is_accepted(deltas, pen):
    graph = NetworkGraph(REGTEST)
    for delta in deltas:
        raw = getattr(delta, "update", None) or delta.announcement
        assert check(graph, raw, pen.now_s) is GossipVerdict.ACCEPTED
        graph.apply(delta)
        assert check(graph, raw, pen.now_s) is GossipVerdict.DUPLICATE


@pytest.mark.parametrize("forger", range(4))
def test_a_channel_needs_all_four_signatures(pen, forger):  # bolt7.channel_announcement.signatures
    raw = pen.channel(SCID, "a", "b", forger=forger)
    assert check(NetworkGraph(REGTEST), raw, pen.now_s) is GossipVerdict.INVALID_SIGNATURE


def test_a_changed_byte_anywhere_is_never_accepted(pen):
    raw = pen.channel(SCID, "a", "b", features=b"\x01")
    for at in range(2, len(raw), 7):
        changed = raw[:at] + bytes((raw[at] ^ 1,)) + raw[at + 1 :]
        assert check(NetworkGraph(REGTEST), changed, pen.now_s) is not GossipVerdict.ACCEPTED


def test_malformed_channel_announcements(pen):  # bolt7.channel_announcement.chain
    graph = NetworkGraph(REGTEST)
    raw = pen.channel(SCID, "a", "b")
    swapped = raw[:300] + raw[333:366] + raw[300:333] + raw[366:]
    assert check(graph, swapped, pen.now_s) is GossipVerdict.MALFORMED
    twice = raw[:333] + raw[300:333] + raw[366:]
    assert check(graph, twice, pen.now_s) is GossipVerdict.MALFORMED
    assert check(graph, raw[:-1], pen.now_s) is GossipVerdict.MALFORMED
    assert check(graph, b"", pen.now_s) is GossipVerdict.MALFORMED
    assert check(graph, b"\x00\x12" + raw, pen.now_s) is GossipVerdict.MALFORMED
    assert check(graph, pen.channel(5, "a", "b"), pen.now_s) is GossipVerdict.MALFORMED
    assert (
        check(graph, pen.channel(SCID, "a", "b", chain=OTHER_CHAIN), pen.now_s) is GossipVerdict.WRONG_CHAIN
    )
    long = pen.channel(SCID, "a", "b", features=bytes(1000))
    assert check(graph, long, pen.now_s) is GossipVerdict.UNSUITABLE


def test_malformed_updates(pen, known, sides):
    def verdict(**fields):
        return check(known, pen.update(SCID, sides[0], 0, **fields), pen.now_s)

    assert verdict() is GossipVerdict.ACCEPTED
    assert verdict(extra=b"later fields") is GossipVerdict.ACCEPTED
    assert verdict(extra=bytes(600)) is GossipVerdict.UNSUITABLE
    assert verdict(timestamp=0) is GossipVerdict.MALFORMED
    assert verdict(chain=OTHER_CHAIN) is GossipVerdict.WRONG_CHAIN  # bolt7.channel_update.chain
    assert verdict(message_flags=3) is GossipVerdict.PRIVATE  # bolt7.channel_update.private_relay
    assert verdict(timestamp=pen.now_s + 2 * DAY_S) is GossipVerdict.TOO_FAR_IN_FUTURE
    assert verdict(timestamp=pen.now_s - 15 * DAY_S) is GossipVerdict.STALE
    other_side = pen.update(SCID, sides[0], 1)
    assert (
        check(known, other_side, pen.now_s) is GossipVerdict.INVALID_SIGNATURE
    )  # bolt7.channel_update.signature
    # bolt7.channel_update.unknown
    assert check(known, pen.update(SCID + 1, sides[0], 0), pen.now_s) is GossipVerdict.UNKNOWN_CHANNEL


def test_an_update_is_compared_with_the_one_known(pen, known, sides):  # bolt7.channel_update.novelty
    first = pen.update(SCID, sides[0], 0)
    known.add_update(first)
    resigned = first[:2] + bytes(64) + first[66:]
    assert check(known, resigned, pen.now_s) is GossipVerdict.DUPLICATE
    assert check(known, pen.update(SCID, sides[0], 0, ppm=5), pen.now_s) is GossipVerdict.STALE
    older = pen.update(SCID, sides[0], 0, timestamp=pen.now_s - 1)
    assert check(known, older, pen.now_s) is GossipVerdict.STALE
    newer = pen.update(SCID, sides[0], 0, timestamp=pen.now_s + 1)
    assert check(known, newer, pen.now_s) is GossipVerdict.ACCEPTED
    assert check(known, pen.update(SCID, sides[1], 1), pen.now_s) is GossipVerdict.ACCEPTED


def test_only_a_disabling_update_of_a_spent_channel_counts(pen, known, sides):  # bolt7.channel_update.spent
    known.mark_spent(SCID, 700_000)
    assert check(known, pen.update(SCID, sides[0], 0), pen.now_s) is GossipVerdict.SPENT
    assert check(known, pen.update(SCID, sides[0], 0, disabled=True), pen.now_s) is GossipVerdict.ACCEPTED


def test_a_newer_announcement_of_a_known_node_passes(pen, known):  # bolt7.node_announcement.novelty
    known.add_node(pen.announce("a"))
    assert check(known, pen.announce("a"), pen.now_s) is GossipVerdict.DUPLICATE
    assert check(known, pen.announce("a", extra=b"x"), pen.now_s) is GossipVerdict.STALE
    assert check(known, pen.announce("a", timestamp=pen.now_s - 1), pen.now_s) is GossipVerdict.STALE
    assert check(known, pen.announce("a", timestamp=pen.now_s + 1), pen.now_s) is GossipVerdict.ACCEPTED


# bolt7.node_announcement.signed, bolt7.node_announcement.novelty
def test_malformed_node_announcements(pen, known):
    def verdict(**fields):
        return check(known, pen.announce("a", **fields), pen.now_s)

    assert verdict(timestamp=0) is GossipVerdict.MALFORMED
    assert verdict(timestamp=pen.now_s + 2 * DAY_S) is GossipVerdict.TOO_FAR_IN_FUTURE
    assert verdict(timestamp=5) is GossipVerdict.ACCEPTED
    assert verdict(signer="b") is GossipVerdict.INVALID_SIGNATURE
    assert verdict(extra=bytes(3000)) is GossipVerdict.UNSUITABLE
    assert check(known, pen.announce("stranger"), pen.now_s) is GossipVerdict.UNKNOWN_CHANNEL


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (IPV4 + TOR, GossipVerdict.ACCEPTED),
        (IPV4 + b"\x63what comes is unknown", GossipVerdict.ACCEPTED),
        (IPV4[:-1], GossipVerdict.MALFORMED),  # bolt7.node_announcement.cut_address
        (IPV4 + TOR[:-1], GossipVerdict.MALFORMED),
        (HOSTNAME, GossipVerdict.ACCEPTED),
        (HOSTNAME[:-1], GossipVerdict.MALFORMED),
        (b"\x05", GossipVerdict.MALFORMED),
        (HOSTNAME + HOSTNAME, GossipVerdict.UNSUITABLE),  # bolt7.node_announcement.host_names
    ],
)
def test_addresses_are_walked(pen, known, addresses, expected):
    assert check(known, pen.announce("a", addresses=addresses), pen.now_s) is expected


# bolt7.channel_announcement.output, bolt7.channel_announcement.depth
def test_the_funding_output_decides_about_a_channel(pen):
    raw = pen.channel(SCID, "a", "b")
    script = p2wsh(funding_script(pen.node(f"{SCID} 1"), pen.node(f"{SCID} 2")))

    def verdict(funding, graph=None, raw=raw):
        return admit(graph or NetworkGraph(REGTEST), raw, pen.now_s, funding)

    good = AnnouncedOutput(script, CAPACITY_SAT, 6)
    assert verdict(good) is GossipVerdict.ACCEPTED
    assert verdict(None) is GossipVerdict.NOT_ON_CHAIN
    assert verdict(AnnouncedOutput(script[:-1] + b"x", CAPACITY_SAT, 6)) is GossipVerdict.WRONG_FUNDING
    assert verdict(AnnouncedOutput(script, CAPACITY_SAT, 5)) is GossipVerdict.UNCONFIRMED
    assert verdict(good, raw=pen.channel(SCID, "a", "b", chain=OTHER_CHAIN)) is GossipVerdict.WRONG_CHAIN
    graph = NetworkGraph(REGTEST)
    # a refusal is not remembered: the same channel may still come in
    assert verdict(None, graph) is GossipVerdict.NOT_ON_CHAIN
    assert verdict(good, graph) is GossipVerdict.ACCEPTED
    graph.add_channel(raw, CAPACITY_SAT)
    assert verdict(good, graph) is GossipVerdict.DUPLICATE


def test_the_backend_verifies_signatures_again(pen, known, sides):
    """One that was taken over could say anything about anybody, and the others would relay it."""
    funding = assumed_funding(gossip.channel_fields(pen.channel(SCID, "a", "b")), 0)
    for forger in range(4):
        forged = pen.channel(SCID, "a", "b", forger=forger)
        assert admit(NetworkGraph(REGTEST), forged, pen.now_s, funding) is GossipVerdict.INVALID_SIGNATURE
    assert admit(known, pen.update(SCID, sides[1], 0), pen.now_s) is GossipVerdict.INVALID_SIGNATURE
    assert admit(known, pen.announce("a", signer="b"), pen.now_s) is GossipVerdict.INVALID_SIGNATURE


def test_a_channel_can_be_believed_unseen_within_reason(pen):
    raw = pen.channel(SCID, "a", "b")
    fields = gossip.channel_fields(raw)
    graph = NetworkGraph(REGTEST)
    assert admit(graph, raw, pen.now_s, assumed_funding(fields, 0)) is GossipVerdict.ACCEPTED
    assert assumed_funding(fields, MAX_ASSUMED_CHANNELS) is None
    far = gossip.channel_fields(pen.channel(1 << 63, "a", "b"))
    assert assumed_funding(far, 0) is None
    assert assumed_funding(fields._replace(node_id_1=bytes(33)), 0) is None
    graph.add_channel(raw, assumed_funding(fields, 0).amount_sat)
    update = pen.update(SCID, pen.ordered("a", "b")[0], 0, maximum_msat=10**14)
    assert admit(graph, update, pen.now_s) is GossipVerdict.ACCEPTED
    assert graph.add_update(update)
    topology = RoutingGraph(graph)
    one, two = topology.edges_of(SCID)
    assert (topology.capacity_msat[one], topology.capacity_msat[two]) == (10**14, 0), "no better is known"
    topology.update(pen.update(SCID, pen.ordered("a", "b")[1], 1, maximum_msat=10**13))
    assert topology.capacity_msat[two] == 10**13


# bolt7.channel_update.amounts
@pytest.mark.parametrize(
    ("minimum_msat", "maximum_msat", "expected"),
    [
        (1, CAPACITY_SAT * 1000, GossipVerdict.ACCEPTED),
        (1, CAPACITY_SAT * 1000 + 1, GossipVerdict.UNSUITABLE),
        (2, 1, GossipVerdict.UNSUITABLE),
    ],
)
def test_the_amounts_of_an_update_have_to_make_sense(pen, known, minimum_msat, maximum_msat, expected):
    sides = pen.ordered("a", "b")
    raw = pen.update(SCID, sides[0], 0, minimum_msat=minimum_msat, maximum_msat=maximum_msat)
    assert admit(known, raw, pen.now_s) is expected


def test_the_backend_refuses_what_a_frontend_did_not_know_to_be_old(pen, known, sides):
    known.add_update(pen.update(SCID, sides[0], 0))
    known.add_node(pen.announce("a"))
    assert admit(known, pen.update(SCID, sides[0], 0), pen.now_s) is GossipVerdict.DUPLICATE
    assert admit(known, pen.announce("a", timestamp=1), pen.now_s) is GossipVerdict.STALE
    assert admit(known, pen.announce("a", timestamp=pen.now_s + 1), pen.now_s) is GossipVerdict.ACCEPTED


def test_only_rule_violations_count_as_faults():  # bolt7.pruning.stale
    assert {v for v in GossipVerdict if v.is_fault} == {
        GossipVerdict.MALFORMED,
        GossipVerdict.INVALID_SIGNATURE,
    }
