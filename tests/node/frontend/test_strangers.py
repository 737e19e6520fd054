"""Strangers pay first: what they may cost the backend, who gets the last place at the door, how queries are served."""

import asyncio
from itertools import repeat

import pytest
from lone_parts import lone_connection, lone_frontend
from msgspec.structs import replace
from noise_client import Site

from lnsim.scenario.graph_generator import REGTEST
from node.config.addresses import split_address
from node.frontend import frontend as frontend_module
from node.frontend import query_replies as answering
from node.frontend.admission import GossipReplyLimiter
from node.frontend.pending_handshakes import PendingHandshakes
from node.frontend.query_replies import MAX_QUEUED, SLICE_BYTES, QueryReplyQueue
from node.frontend.strangers import BURST, DEAR_COST, SITE_BURST, StrangerRateLimiter
from node.link.messages import LimitShares, PeerHasChannels, SessionEnded
from node.wire import bolt1, bolt2, bolt7
from node.wire.bolt2 import OpenChannel
from node.wire.bolt4 import OnionMessage
from node.wire.codec import encode

SENSELESS = encode(bolt2.Shutdown(bytes(32), b""))


async def test_a_stranger_that_talks_on_and_on_loses_its_session(site: Site) -> None:
    await site.open()
    client, ready = await site.peer("mallory")
    client.send(*[SENSELESS] * 5_000)
    assert await site.backend.ended(ready.session) == "flood"
    assert len(await site.backend.messages(ready.session, 1)) <= BURST


@pytest.mark.parametrize("kind", [40_001, 65_535], ids=["odd", "the last odd one"])
async def test_what_means_nothing_to_us_is_no_free_talk_either(site: Site, kind: int) -> None:
    """To ignore a message takes a little time, and there may be millions."""
    await site.open()
    client, ready = await site.peer("mallory")
    client.send(*[kind.to_bytes(2, "big")] * 5_000)
    assert await site.backend.ended(ready.session) == "flood"


PADDING = encode(bolt1.Ping(65_535, bytes(1_400)))


@pytest.mark.parametrize("has_channels", [False, True])
@pytest.mark.parametrize("padding", [PADDING, b"\x75\x31" + bytes(1_400)], ids=["ping", "unknown odd"])
async def test_a_peer_that_pads_every_message_keeps_its_session(
    site: Site, has_channels: bool, padding: bytes
) -> None:
    await site.open()
    client, ready = await (site.friend if has_channels else site.peer)("ann")
    client.send(*[SENSELESS, padding] * 100)
    assert len(await site.backend.messages(ready.session, 100)) == 100
    await client.pinged()


async def test_a_strangers_flood_of_padding_is_read_slowly(site: Site) -> None:
    frontend = await site.open(limits_exempt=())
    client, ready = await site.peer("mallory")
    connection = frontend.connections[ready.session]
    client.send(*[encode(bolt1.Ping(65_535, b""))] * 400, SENSELESS)
    await site.backend.messages(ready.session, 1)
    assert (connection.unread, connection.ended) == (True, False)


async def test_a_strangers_channel_open_gets_through(site: Site) -> None:
    await site.open()
    client, ready = await site.peer("ann")
    client.send(*[SENSELESS] * 20)
    assert len(await site.backend.messages(ready.session, 20)) == 20


async def test_a_peer_with_channels_has_credit_instead(site: Site) -> None:
    frontend = await site.open()
    client, ready = await site.peer("ann")
    site.backend.send(PeerHasChannels(ready.session))
    connection = frontend.connections[ready.session]
    await client.pinged()
    assert not connection.is_stranger
    client.send(*[SENSELESS] * 500)
    assert len(await site.backend.messages(ready.session, 500)) == 500


async def test_onion_messages_beyond_the_budget_are_lost_and_nothing_else(site: Site) -> None:
    await site.open()
    client, ready = await site.peer("ann")
    client.send(*[encode(OnionMessage(b"\x02" + bytes(range(32)), b"onion"))] * 1_000)
    await client.pinged()
    assert len(await site.backend.messages(ready.session, 1)) <= BURST


def test_one_address_is_one_stranger_however_many_sessions_it_has() -> None:
    strangers = StrangerRateLimiter(0.0, lambda _: False)
    for port in range(20):
        allowance = strangers.allowance(0.0)
        for _ in range(int(SITE_BURST) // 20):
            assert strangers.spend(allowance, f"192.0.2.1:{port}", SENSELESS, 0.0)
    assert not strangers.may_resume("192.0.2.1:99", 0.0)
    assert strangers.may_resume("192.0.2.2:99", 0.0)
    assert strangers.may_resume("192.0.2.1:99", 1.0)


def test_a_flood_of_others_keeps_nobody_from_being_read() -> None:
    """Least of all who comes by tor, or through a proxy, and shares an address with many."""
    strangers = StrangerRateLimiter(0.0, lambda address: address.startswith("127."))
    for host in range(250):
        allowance = strangers.allowance(0.0)
        while strangers.spend(allowance, f"198.51.100.{host}:1", SENSELESS, 0.0):
            pass
    assert strangers.may_resume("127.0.0.1:1", 0.0)
    assert strangers.may_resume("192.0.2.1:1", 0.0)


def test_a_large_message_counts_as_several() -> None:
    strangers = StrangerRateLimiter(0.0, lambda _: False)
    allowance = strangers.allowance(0.0)
    assert strangers.spend(allowance, "192.0.2.1:1", bytes(65_000), 0.0)
    assert not strangers.spend(allowance, "192.0.2.1:1", bytes(65_000), 0.0)


async def test_a_stranger_may_return_our_peer_storage_but_not_store_its_own(site: Site) -> None:
    await site.open()
    client, ready = await site.peer("ann")
    kept = encode(bolt1.PeerStorageRetrieval(bytes(65_531)))
    client.send(kept, *[encode(bolt1.PeerStorage(bytes(65_531)))] * 5, SENSELESS)
    assert [frame.raw for frame in await site.backend.messages(ready.session, 2)] == [kept, SENSELESS]


def test_what_costs_the_backend_keys_and_signatures_costs_a_stranger_more() -> None:
    strangers = StrangerRateLimiter(0.0, lambda _: False)
    offer = OpenChannel.number.to_bytes(2, "big") + bytes(300)
    allowance = strangers.allowance(0.0)
    offers = sum(strangers.spend(allowance, "192.0.2.1:1", offer, 0.0) for _ in range(int(BURST)))
    assert offers == BURST // DEAR_COST


def test_the_busiest_subnet_loses_its_oldest_handshake() -> None:
    shaking: PendingHandshakes[str] = PendingHandshakes()
    shaking.enter("honest", "192.0.2.1:5")
    for number in range(3):
        shaking.enter(f"mallory {number}", f"198.51.100.{number}:5")
    shaking.enter("mallory's other", "[2001:db8:1:2::3]:5")
    assert shaking.eviction_candidate() == "mallory 0"
    for number in range(3):
        shaking.leave(f"mallory {number}", f"198.51.100.{number}:5")
    shaking.leave("honest", "192.0.2.1:5")
    assert shaking.eviction_candidate() == "mallory's other"
    shaking.leave("mallory's other", "[2001:db8:1:2::3]:5")
    assert shaking.eviction_candidate() is None


async def test_idle_sockets_keep_nobody_out(site: Site) -> None:
    """Half-open connections take every place for a handshake; who comes then gets one of theirs."""
    frontend = await site.open()
    site.backend.send(LimitShares(1, 4, 1_000, 1e9, 1e9))
    _, host, port = split_address(frontend.address)
    idle = [await asyncio.open_connection(host, port) for _ in range(4)]
    client, _ = await site.peer("ann")
    await client.pinged()
    assert await idle[0][0].read() == b"", "the one that had waited for longest made room"
    assert frontend.endings.handshakes == {"crowded_out": 1}
    for _, writer in idle:
        writer.close()


class Asker:
    """Reads as the test says."""

    def __init__(self, name: str, *, is_stranger: bool = True) -> None:
        self.node_id, self.is_stranger = name.encode(), is_stranger
        self.starved, self.writable = False, True
        self.got: list[bytes] = []
        self.slices = 0

    def write(self, messages: list[bytes]) -> None:
        self.got += messages
        self.slices += 1


class Clock:
    now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s


@pytest.fixture
def served() -> QueryReplyQueue:
    return QueryReplyQueue(Clock(), GossipReplyLimiter(0.0))


async def turns(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_a_long_answer_goes_out_in_slices_and_others_have_their_turn(served) -> None:
    greedy, modest = Asker("greedy"), Asker("modest")
    served.add(greedy, repeat(bytes(1_000), 1_000))
    served.add(modest, repeat(b"one", 1))
    await turns(3)
    assert modest.got == [b"one"]
    assert len(greedy.got) <= 3 * (SLICE_BYTES // 1_000 + 1)
    await turns(50)
    assert len(greedy.got) == 1_000


async def test_peers_with_channels_are_served_first(served) -> None:
    stranger, known = Asker("stranger"), Asker("known", is_stranger=False)
    served.add(stranger, repeat(bytes(SLICE_BYTES), 5))
    served.add(known, repeat(bytes(SLICE_BYTES), 5))
    await turns(6)
    assert (len(known.got), len(stranger.got)) == (5, 0)


async def test_a_peer_that_does_not_read_holds_only_one_slice(served) -> None:
    asker = Asker("slow")
    asker.writable = False
    served.add(asker, repeat(b"x", 3))
    await turns(3)
    assert not asker.got
    asker.writable = True
    served.resume(asker)
    await turns(3)
    assert len(asker.got) == 3
    assert served.waiting == 0


async def test_queries_are_bounded_for_each_and_over_all(served, monkeypatch) -> None:
    asker = Asker("flood")
    asker.writable = False
    assert [served.add(asker, repeat(b"x", 3)) for _ in range(MAX_QUEUED + 1)][-2:] == [True, False]
    monkeypatch.setattr(answering, "MAX_WAITING", MAX_QUEUED + 1)
    other = Asker("other")
    other.writable = False
    assert [served.add(other, repeat(b"x", 3)) for _ in range(2)] == [True, False]
    served.forget(asker)
    assert served.add(other, repeat(b"x", 3))


async def test_strangers_cannot_fill_the_query_queue_for_peers_with_channels(served) -> None:
    def ask(is_stranger):
        asker = Asker("peer")
        asker.is_stranger, asker.writable = is_stranger, False
        return served.add(asker, repeat(b"x", 3))

    assert not all(ask(is_stranger=True) for _ in range(answering.MAX_WAITING + 1))
    assert ask(is_stranger=False)


async def test_the_whole_graph_is_answered_once_for_all(site: Site, small) -> None:
    """Forty peers that ask for everything cost hardly more than one."""
    site.backend.knows(small)
    frontend = await site.open()
    asked = encode(bolt7.QueryChannelRange(REGTEST, 0, 0xFFFF_FFFF, 3))
    answers = []
    for name in ("ann", "bob"):
        client, _ = await site.peer(name)
        client.send(asked)
        answers.append(await client.of_type(bolt7.ReplyChannelRange.number))
    assert answers[0] == answers[1]
    assert len(frontend.gossip._ranges._made) == 1


async def test_a_warning_from_a_stranger_is_worth_no_line_of_log_each(site: Site) -> None:
    await site.open()
    client, ready = await site.peer("mallory")
    client.send(*[encode(bolt1.Warning(bytes(32), b"!"))] * 3_000)
    assert await site.backend.ended(ready.session) == "flood"


async def test_memory_for_strangers_that_do_not_read_is_bounded_over_all(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(frontend_module, "MAX_UNREAD_BYTES", 300_000)
    site.backend.limits = replace(site.backend.limits, max_write_buffer_bytes=1 << 30)
    frontend = await site.open()
    loud = encode(bolt1.Error(bytes(32), bytes(60_000)))
    deaf = []
    for name in ("ann", "bob", "cid"):
        client, ready = await site.peer(name)
        client.transport.pause_reading()
        site.backend.message(ready.session, *[loud] * 400)  # more than the kernel's buffers hold
        deaf.append(ready.session)
    causes = await site.backend.heard.until(
        lambda: [each.cause for each in site.backend.heard.of(SessionEnded) if each.session in deaf]
    )
    assert set(causes) == {"slow reader"}
    assert sum(each.unread_bytes for each in frontend.connections.values()) <= 300_000


class NoMemory:
    def encrypt(self, messages: list[bytes]) -> bytes:
        raise MemoryError


async def test_a_session_that_lost_messages_for_want_of_memory_does_not_go_on() -> None:
    frontend, _ = lone_frontend()
    connection, socket = lone_connection(frontend)
    await asyncio.sleep(0)
    connection._transport = NoMemory()
    connection.send([b"\x00\x85 update_fulfill_htlc"])
    await asyncio.sleep(0)
    assert connection.ended
    assert socket.aborted


async def test_gossip_of_unknown_channels_is_no_flood(site: Site) -> None:
    await site.open()
    client, ready = await site.peer("ann")
    unknown = bolt7.ChannelUpdate(bytes(64), REGTEST, 1 << 40, 1, 1, 0, 40, 1, 1, 1, 1)
    client.send(*[encode(unknown)] * 500)
    few = len(await site.backend.messages(ready.session, int(BURST / 2) - 1))
    client.send(*[SENSELESS] * 20)
    heard = await site.backend.messages(ready.session, few + 20)
    assert heard[-1].raw == SENSELESS
    await client.pinged()
