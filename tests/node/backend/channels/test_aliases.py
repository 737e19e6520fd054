"""Channels that only their alias may name: BOLT 2, option_scid_alias."""

import pytest
from backend_bench import Bench
from msgspec.structs import replace

from node.wire.bolt7 import ChannelUpdate
from node.wire.features import ChannelType


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


@pytest.mark.parametrize("hidden", [False, True], ids=["an ordinary one", "hidden by its type"])
async def test_who_knows_the_alias_may_forward_and_the_real_id_may_be_hidden(bench, hidden):
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice, type=ChannelType(anchors=True, scid_alias=hidden))
    channel, lookup = bench.record(alice).channel, bench.backend.announcer.lookup
    # bolt2.channel_ready.alias_known
    assert [each.channel_id for each in lookup(channel.alias, channel.channel_id)] == [channel.channel_id]
    assert (
        bool(lookup(channel.short_channel_id, channel.channel_id)) is not hidden
    )  # bolt2.channel_ready.alias_only


async def test_no_invoice_gives_a_hidden_channel_away(bench):
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice, type=ChannelType(anchors=True, scid_alias=True))
    record, announcer = bench.record(alice), bench.backend.announcer
    announcer.learn_peer_policy(record, next(m for m in alice.heard if isinstance(m, ChannelUpdate)))

    ((hop,),) = announcer.route_hints()
    assert hop.short_channel_id == record.channel.ready.remote_alias
    ready = replace(record.channel.ready, remote_alias=None)  # a peer that has told us none
    record.channel = replace(record.channel, ready=ready)
    assert announcer.route_hints() == ()  # bolt2.channel_ready.alias_in_invoice
