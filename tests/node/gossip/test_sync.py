"""Two graphs converge through asker and answerer; a hostile answerer costs little and gets nowhere."""

import random
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from lnsim.scenario.graph_generator import REGTEST, generate
from node.gossip import queries, sync
from node.gossip import raw as gossip
from node.gossip.graph import ChannelAdded, NetworkGraph
from node.gossip.sync import (
    GossipSync,
    ReplyReceived,
    SendQuery,
    StartQueries,
    SyncAbandoned,
    SyncFinished,
    SyncPhase,
    SyncTick,
    step,
)
from node.gossip.validation import GossipVerdict, check
from node.wire import codec
from node.wire.bolt7 import (
    EncodedArray,
    GossipTimestampFilter,
    QueryChannelRange,
    QueryShortChannelIds,
    ReplyChannelRange,
    ReplyShortChannelIdsEnd,
)

NOW_S = 1_770_076_800
EVERYTHING = 0xFFFF_FFFF


def filled(deltas):
    graph = NetworkGraph(REGTEST)
    for delta in deltas:
        graph.apply(delta)
    return graph


def take(graph, raw, capacities):
    """What a frontend and its backend do with gossip, the chain being always right."""
    verdict = check(graph, raw, NOW_S)
    assert verdict in (GossipVerdict.ACCEPTED, GossipVerdict.DUPLICATE)
    match gossip.check_size(raw):
        case gossip.CHANNEL_ANNOUNCEMENT:
            graph.add_channel(raw, capacities[gossip.channel_fields(raw).short_channel_id])
        case gossip.CHANNEL_UPDATE:
            graph.add_update(raw)
        case _:
            graph.add_node(raw)


def run(asker, answerer, graph, capacities):
    """Pass messages, encoded, until the sync ends; returns how many queries it took."""
    state, effects = step(asker, StartQueries(), graph, NOW_S)
    queue, sent = list(effects), 0
    while queue:
        effect = queue.pop(0)
        if not isinstance(effect, SendQuery):
            assert effect == SyncFinished()
            break
        sent += 1
        message = codec.decode(codec.encode(effect.message))
        match message:
            case QueryChannelRange():
                replies = map(codec.encode, queries.answer_range(answerer, message))
            case QueryShortChannelIds():
                replies = queries.answer_ids(answerer, message)
            case GossipTimestampFilter():
                continue
        for raw in replies:
            if codec.message_type(raw) <= gossip.CHANNEL_UPDATE:
                take(graph, raw, capacities)
            else:
                state, effects = step(state, ReplyReceived(codec.decode(raw)), graph, NOW_S)
                queue += effects
    assert state.phase is SyncPhase.DONE
    return sent


# bolt7.queries.range, bolt7.queries.ids
@settings(max_examples=15, deadline=None)
@given(
    rng=st.randoms(use_true_random=False),
    per_reply=st.integers(1, 40),
    per_query=st.integers(1, 40),
    extended=st.booleans(),
)
def test_two_graphs_converge_whatever_the_chunking(rng: random.Random, per_reply, per_query, extended):
    deltas = list(generate(11, channels=30, nodes=12))
    answerer = filled(deltas)
    ours = [d for d in deltas if isinstance(d, ChannelAdded) and rng.random() < 0.5]
    if extended:  # without timestamps, only whole channels can be found missing
        ours += [d for d in deltas if not isinstance(d, ChannelAdded) and rng.random() < 0.5]
    else:
        ids = [gossip.channel_fields(d.announcement).short_channel_id for d in ours]
        ours += [
            d
            for d in deltas
            if hasattr(d, "update") and gossip.update_fields(d.update).short_channel_id in ids
        ]
    graph = filled(ours)
    capacities = {i: c.capacity_sat for i, c in answerer.channels.items()}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(queries, "MAX_EXTENDED_IDS_PER_REPLY", per_reply)
        patch.setattr(queries, "MAX_IDS_PER_REPLY", per_reply)
        patch.setattr(sync, "IDS_PER_QUERY", per_query)
        asker = GossipSync(chain_hash=REGTEST, extended=extended)
        run(asker, answerer, graph, capacities)
        assert graph.channels == answerer.channels
        again = run(asker, answerer, graph, capacities)
    assert again == 2  # the range and the filter: nothing was left to ask for


@pytest.mark.parametrize(("timestamps", "patience_s"), [(False, 10), (True, 60)])
def test_a_peer_like_ldk_gets_a_filter_soon_after_it_ignores_a_query(timestamps, patience_s):
    theirs, ours = filled(generate(11, channels=3, nodes=3)), NetworkGraph(REGTEST)
    state, (query,) = step(GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), ours, NOW_S)
    (reply,) = queries.answer_range(theirs, query.message)
    reply = reply if timestamps else replace(reply, timestamps=None)
    state, (query,) = step(state, ReplyReceived(reply), ours, NOW_S)
    assert isinstance(query.message, QueryShortChannelIds)
    assert step(state, SyncTick(), ours, NOW_S + patience_s - 1)[1] == ()
    _, effects = step(state, SyncTick(), ours, NOW_S + patience_s)
    assert effects[0] == SendQuery(GossipTimestampFilter(REGTEST, 0, EVERYTHING))


def test_newer_updates_are_asked_for_only_where_they_differ(pen):
    scid = 600_000 << 40
    one, two = pen.ordered("a", "b")
    ours, theirs = NetworkGraph(REGTEST), NetworkGraph(REGTEST)
    for graph in (ours, theirs):
        graph.add_channel(pen.channel(scid, "a", "b"), 10**6)
        graph.add_update(pen.update(scid, one, 0, timestamp=NOW_S - 100))
        graph.add_update(pen.update(scid, two, 1, timestamp=NOW_S - 100))
    theirs.add_update(pen.update(scid, one, 0, timestamp=NOW_S - 50))
    theirs.add_update(pen.update(scid, two, 1, timestamp=NOW_S - 50, ppm=7))
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=True), StartQueries(), ours, NOW_S)
    reply = next(queries.answer_range(theirs, QueryChannelRange(REGTEST, 0, EVERYTHING, 3)))
    _, (send,) = step(state, ReplyReceived(reply), ours, NOW_S)
    assert queries.decode_flags(send.message.query_flags) == [queries.WANT_UPDATE_2]
    # no checksums: the time alone tells
    _, (send,) = step(state, ReplyReceived(replace(reply, checksums=None)), ours, NOW_S)
    both = queries.WANT_UPDATE_1 | queries.WANT_UPDATE_2
    assert queries.decode_flags(send.message.query_flags) == [both]
    # a week later the renewal counts too, lest we prune a living channel
    _, (send,) = step(state, ReplyReceived(reply), ours, NOW_S + 8 * 24 * 3600)
    assert queries.decode_flags(send.message.query_flags) == [both]


def test_channels_that_we_would_prune_at_once_are_not_asked_for(pen):
    state, _ = step(
        GossipSync(chain_hash=REGTEST, extended=True), StartQueries(), NetworkGraph(REGTEST), NOW_S
    )
    old, fresh = NOW_S - 15 * 24 * 3600, NOW_S
    times = b"".join(t.to_bytes(4, "big") for t in (old, fresh, fresh, 0, 0, 0))
    reply = ReplyChannelRange(
        REGTEST, 0, EVERYTHING, 1, queries.encode_ids([1, 2, 3]), EncodedArray(0, times)
    )
    _, (send,) = step(state, ReplyReceived(reply), NetworkGraph(REGTEST), NOW_S)
    assert queries.decode_ids(send.message.encoded_short_ids) == (2, 3)


def test_the_filter_starts_before_the_sync_began():  # bolt7.filter.chain
    state, _ = step(
        GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), NetworkGraph(REGTEST), NOW_S
    )
    empty = ReplyChannelRange(REGTEST, 0, EVERYTHING, 1, b"\0")
    _, (send, finished) = step(state, ReplyReceived(empty), NetworkGraph(REGTEST), NOW_S + 50)
    assert send.message.first_timestamp == NOW_S - 600
    assert send.message.first_timestamp + send.message.timestamp_range == EVERYTHING
    assert finished == SyncFinished()


def test_a_resync_sets_no_second_filter():
    graph = NetworkGraph(REGTEST)
    again = GossipSync(chain_hash=REGTEST, extended=False, first_block=700_000, wants_news=False)
    state, (send,) = step(again, StartQueries(), graph, NOW_S)
    assert (send.message.first_blocknum, send.message.number_of_blocks) == (700_000, EVERYTHING - 700_000)
    _, effects = step(state, ReplyReceived(reply(700_000, EVERYTHING - 700_000, 1)), graph, NOW_S)
    assert effects == (SyncFinished(),)
    _, effects = step(state, SyncTick(), graph, NOW_S + 60)
    assert effects == (SyncAbandoned("no reply in time"),)


def test_a_known_channel_without_any_update_is_asked_for_also_where_no_time_is_told(pen):
    scid, graph = 600_000 << 40, NetworkGraph(REGTEST)
    graph.add_channel(pen.channel(scid, "a", "b"), 10**6)
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), graph, NOW_S)
    _, (send,) = step(state, ReplyReceived(reply(complete=1, ids=(scid,))), graph, NOW_S)
    assert queries.decode_ids(send.message.encoded_short_ids) == (scid,)


def reply(first=0, number=EVERYTHING, complete=0, ids=(), **tlvs):
    return ReplyChannelRange(REGTEST, first, number, complete, queries.encode_ids(ids), **tlvs)


def test_channels_may_come_in_any_order_in_ranges_that_overlap():
    """Core Lightning splits what it learned in this order where it splits: the next range begins with the next id."""
    graph = NetworkGraph(REGTEST)
    named = [[900 << 40, 7 << 40], [800 << 40 | 2, 800 << 40 | 1], [850 << 40, 7 << 40, 1 << 40]]
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=True), StartQueries(), graph, NOW_S)
    first, left = 0, EVERYTHING
    for ids, following in pairwise([*named, None]):
        number = left if following is None else ((following[0] >> 40) - first) % 2**32
        fresh = EncodedArray(0, NOW_S.to_bytes(4, "big") * 2 * len(ids))
        message = reply(first, number, following is None, ids, timestamps=fresh)
        state, effects = step(state, ReplyReceived(message), graph, NOW_S)
        first, left = (first + number) % 2**32, (left - number) % 2**32
    (send,) = effects
    assert queries.decode_ids(send.message.encoded_short_ids) == tuple(
        sorted({i for ids in named for i in ids})
    )
    assert queries.decode_flags(send.message.query_flags) == [queries.WANT_ALL] * 6


@pytest.mark.parametrize(
    "message",
    [
        reply(ids=(1,), timestamps=EncodedArray(0, bytes(16))),
        reply(ids=(1,), checksums=bytes(16)),
        ReplyChannelRange(REGTEST, 0, EVERYTHING, 1, b"\x01compressed"),
        ReplyChannelRange(REGTEST, 0, EVERYTHING, 1, b"\0odd"),
    ],
)
def test_an_invalid_reply_ends_the_sync_and_still_sets_the_filter(message):
    graph = NetworkGraph(REGTEST)
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=True), StartQueries(), graph, NOW_S)
    assert_given_up(*step(state, ReplyReceived(message), graph, NOW_S))


def assert_given_up(state, effects, reason=""):
    everything, abandon = effects
    assert everything == SendQuery(GossipTimestampFilter(REGTEST, 0, EVERYTHING))
    assert isinstance(abandon, SyncAbandoned)
    assert reason in abandon.reason
    assert state.phase is SyncPhase.FAILED


def test_replies_that_never_end_are_cut_off():
    graph = NetworkGraph(REGTEST)
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), graph, NOW_S)
    for _ in range(sync.MAX_REPLIES):
        state, effects = step(state, ReplyReceived(reply()), graph, NOW_S)
        assert effects == ()
    assert_given_up(*step(state, ReplyReceived(reply()), graph, NOW_S), "never ends")


def test_more_channels_than_there_can_be_are_refused():
    graph = NetworkGraph(REGTEST)
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), graph, NOW_S)
    for start in range(0, sync.MAX_IDS, 5_000):
        state, _ = step(state, ReplyReceived(reply(ids=range(start, start + 5_000))), graph, NOW_S)
    assert len(state.wanted_ids) == sync.MAX_IDS * queries.ID_SIZE
    assert_given_up(*step(state, ReplyReceived(reply(ids=(sync.MAX_IDS,))), graph, NOW_S), "names more")


@pytest.mark.parametrize(
    "message",
    [
        ReplyShortChannelIdsEnd(REGTEST, 1),
        ReplyChannelRange(bytes(32), 0, EVERYTHING, 1, b"\0"),
    ],
)
def test_unsolicited_and_foreign_replies_change_nothing(message):
    state, _ = step(
        GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), NetworkGraph(REGTEST), NOW_S
    )
    assert step(state, ReplyReceived(message), NetworkGraph(REGTEST), NOW_S) == (state, ())


def test_one_query_is_in_flight_at_a_time():  # bolt7.queries.one
    graph = NetworkGraph(REGTEST)
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), graph, NOW_S)
    assert step(state, StartQueries(), graph, NOW_S) == (state, ())
    state, (second,) = step(state, ReplyReceived(reply(complete=1, ids=range(2_500))), graph, NOW_S)
    assert len(queries.decode_ids(second.message.encoded_short_ids)) == sync.IDS_PER_QUERY
    assert second.message.query_flags is None
    sizes = []
    for _ in range(3):
        state, effects = step(state, ReplyReceived(ReplyShortChannelIdsEnd(REGTEST, 1)), graph, NOW_S)
        sizes.append(len(effects))
    assert sizes == [1, 1, 2]
    assert state.phase is SyncPhase.DONE
    assert step(state, ReplyReceived(ReplyShortChannelIdsEnd(REGTEST, 1)), graph, NOW_S) == (state, ())


@pytest.mark.parametrize("replied", [False, True])
def test_a_sync_that_times_out_falls_back_to_a_filter(replied):
    graph = NetworkGraph(REGTEST)
    state, _ = step(GossipSync(chain_hash=REGTEST, extended=False), StartQueries(), graph, NOW_S)
    if replied:
        state, _ = step(state, ReplyReceived(reply(complete=1, ids=(1,))), graph, NOW_S)
    assert step(state, SyncTick(), graph, NOW_S + (9 if replied else 59)) == (state, ())
    state, effects = step(state, SyncTick(), graph, NOW_S + 60)
    assert_given_up(state, effects, "no reply in time")
    assert step(state, SyncTick(), graph, NOW_S + 600) == (state, ())
