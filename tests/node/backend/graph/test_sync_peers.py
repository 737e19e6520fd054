"""Gossip sync peers are rotated, and replaced when they disconnect."""

import random

from backend_bench import Bench

from node.backend.graph.incoming import SMALL_GRAPH
from node.backend.graph.sync_peers import AGAIN_EVERY_S, ANOTHER_EVERY_S, SYNC_PEERS, GossipSyncPeers
from node.backend.link.session import Session, SessionState
from node.link import frames
from node.link.messages import StartGossipSync
from node.wire.features import Feature, Features

TELLS = Features.of(optional=(Feature.GOSSIP_QUERIES,))


class StillRuntime:
    def __init__(self) -> None:
        self.random = random.Random(1)
        self.now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s


def sessions(count: int, features: Features = TELLS) -> list[Session]:
    made = [Session(None, number, "", 0.0, 1) for number in range(count)]
    for session in made:
        session.state, session.features = SessionState.READY, features
    return made


def test_strangers_who_come_first_keep_no_peer_with_channels_from_being_asked() -> None:
    sources = GossipSyncPeers(StillRuntime())
    assert [sources.wants(each, has_channels=False) for each in sessions(100)].count(True) == SYNC_PEERS
    assert [sources.wants(each, has_channels=True) for each in sessions(100)].count(True) == SYNC_PEERS


def test_whoever_leaves_is_replaced_by_one_with_channels_where_there_is_one() -> None:
    sources = GossipSyncPeers(StillRuntime())
    strangers, friends = sessions(SYNC_PEERS + 3), sessions(SYNC_PEERS + 1)
    asked = [each for each in strangers if sources.wants(each, has_channels=False)]
    asked += [each for each in friends if sources.wants(each, has_channels=True)]
    assert sources.another() is None
    for each in asked[: SYNC_PEERS + 1]:
        each.state = SessionState.ENDED
    assert sources.another() is friends[-1]
    assert sources.another() is None


def test_now_and_then_somebody_else_is_asked_as_well() -> None:
    """All who were asked may be one and the same, and keep something from us."""
    sources = GossipSyncPeers(runtime := StillRuntime())
    here = sessions(SYNC_PEERS + 2)
    for each in here:
        sources.wants(each, has_channels=False)
    found = []
    for _ in range(8):
        runtime.now_s += ANOTHER_EVERY_S / 2
        found.append(sources.another())
    assert {each for each in found if each} == set(here[-2:])


def test_a_sole_sync_peer_is_queried_again() -> None:
    """What it learned before it began to pass things on, it tells only then."""
    sources = GossipSyncPeers(runtime := StillRuntime())
    (alone,) = sessions(1)
    assert sources.wants(alone, has_channels=True)
    found = []
    for _ in range(5):
        runtime.now_s += AGAIN_EVERY_S / 2
        found.append(sources.another())
    assert found == [None, alone, None, alone, None]


def test_a_peer_without_gossip_queries_is_not_queried() -> None:
    (mute,) = sessions(1, Features())
    sources = GossipSyncPeers(StillRuntime())
    assert not sources.wants(mute, has_channels=True)
    assert sources.another() is None


class Seen:
    """A session that notes how often somebody looks whether it is there."""

    features = TELLS
    looks = 0

    @property
    def state(self) -> SessionState:
        Seen.looks += 1
        return SessionState.READY


def test_who_comes_costs_no_look_at_everybody_who_is_here() -> None:
    sources = GossipSyncPeers(StillRuntime())
    for _ in range(1_000):
        sources.wants(Seen(), has_channels=False)
    assert Seen.looks <= 1_000 * SYNC_PEERS


class Frontend:
    """Hears whom to ask."""

    def __init__(self) -> None:
        self.asked: list[int] = []

    def write(self, frame: bytes) -> None:
        ((_, body),) = frames.FrameReader().receive(frame)
        message = frames.decode_to_frontend(body)
        assert isinstance(message, StartGossipSync)
        self.asked.append(message.session)


async def test_a_node_whose_sources_have_left_listens_to_others(chain, tmp_path) -> None:
    bench = await Bench(tmp_path / "node", chain).start()
    gossip, frontend = bench.backend.gossip, Frontend()
    bench.backend.graph.channels = dict.fromkeys(range(SMALL_GRAPH))
    here = sessions(SYNC_PEERS + 2)
    for session in here:
        session.link = frontend
        assert gossip.peer_ready(session, has_channels=False) == (session in here[:SYNC_PEERS])
    for session in here[:SYNC_PEERS]:
        session.state = SessionState.ENDED
    for _ in range(3):
        gossip.on_tick()
    assert sorted(frontend.asked) == [SYNC_PEERS, SYNC_PEERS + 1]
    bench.backend.graph.channels = {}
    await bench.drop()
