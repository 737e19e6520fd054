"""Two nodes may have several channels: in both directions, public and private, with the hub and between peers."""

from collections import Counter

import lnsim
from lnsim.commands.explore.generate import scenario_of
from lnsim.scenario.network import edges


def test_parallel_channels_are_built_over_one_connection():
    pairs = [("anna", "hub"), ("hub", "anna"), ("hub", "anna"), ("anna", "cleo"), ("cleo", "anna")]
    channels = [{"of": pair, "announce": number != 2} for number, pair in enumerate(pairs)]
    topology = {"peers": {"anna": {"count": 1}, "cleo": {"count": 1}}, "channels": channels}
    # With a connection for each channel, this seed lost them all.
    result = lnsim.run({"duration_s": 0.5, "topology": topology}, world=True, seed=7)
    assert result.holds, result.complaints


def test_explore_draws_parallel_channels():
    drawn = edges(scenario_of(46).topology)
    by_pair = Counter(frozenset((edge.opener, edge.acceptor)) for edge in drawn)
    assert by_pair.keys() == {frozenset(("near1", "hub")), frozenset(("near1", "far1"))}
    assert min(by_pair.values()) > 1
    assert {"hub", "near1", "far1"} == {edge.opener for edge in drawn}
