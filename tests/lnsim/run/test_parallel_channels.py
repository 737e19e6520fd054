"""Two nodes may have several channels: in both directions, public and private, with the hub and between peers."""

import lnsim


def test_parallel_channels_are_built_over_one_connection():
    pairs = [("anna", "hub"), ("hub", "anna"), ("hub", "anna"), ("anna", "cleo"), ("cleo", "anna")]
    channels = [{"of": pair, "announce": number != 2} for number, pair in enumerate(pairs)]
    topology = {"peers": {"anna": {"count": 1}, "cleo": {"count": 1}}, "channels": channels}
    # With a connection for each channel, this seed lost them all.
    result = lnsim.run({"duration_s": 0.5, "topology": topology}, world=True, seed=7)
    assert result.holds, result.complaints
