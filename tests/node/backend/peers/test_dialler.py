"""The order in which a peer's known addresses are dialled."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from node.backend.peers.dialler import ANSWERED_PAUSE_S, MAX_AT_ONCE, MAX_LOOKED_AT, Dialler
from node.backend.peers.peer import TrackedPeer
from node.channel.model import ChannelLifecycle
from node.errors import Refused
from node.link.messages import PROXIES, DialPolicy
from node.wire.addresses import encode_address
from node.wire.bolt7 import NodeAnnouncement
from node.wire.codec import encode

PEER = b"\x02" + b"p" * 32
ONION = "2gzyxa5ihm7nsggfxnu52rck2vv4rvmdlkiu3zzui5du4xyclen53wid.onion"
ANNOUNCED = (("1.2.3.4", 1), ("2001:db8::1", 2), (ONION, 3), ("node.example", 4))
V4, V6, TOR, NAME = "1.2.3.4:1", "[2001:db8::1]:2", f"{ONION}:3", "node.example:4"
SOCKS = "127.0.0.1:9050"


def open_record(*, has_htlc=False):
    offered = {0: "an HTLC"} if has_htlc else {}
    return SimpleNamespace(
        channel=SimpleNamespace(phase=ChannelLifecycle.NORMAL, offered=offered, received={})
    )


class World:
    """A peer with a channel, nobody connected; dials fail and are written down."""

    def __init__(self, reaches: tuple[str, ...], dialling: DialPolicy) -> None:
        self.now_s = 0.0
        self.dialled: list[str] = []
        self.links = {"f1": SimpleNamespace(capabilities=reaches)}
        self.dialling = dialling
        self.held = self.answers = False
        self.tasks: list[asyncio.Task[None]] = []
        self.random = random.Random(1)
        announcement = NodeAnnouncement(
            bytes(64),
            b"",
            1,
            PEER,
            bytes(3),
            bytes(32),
            b"".join(encode_address(*each) for each in ANNOUNCED),
        )
        graph = SimpleNamespace(nodes={PEER: SimpleNamespace(announcement=encode(announcement))})
        self.channels = SimpleNamespace(by_peer={PEER: {b"c" * 32: open_record()}}, gone={})
        handshakes = SimpleNamespace(initiator=lambda _: None)
        journal = SimpleNamespace(write=lambda *_: None)
        self.dialler = Dialler(self, journal, self, self.channels, handshakes, graph, lambda: True)  # type: ignore[arg-type]  # fakes

    def is_held(self, node_id: bytes) -> bool:
        return self.held

    def refuses_peer(self, node_id: bytes) -> bool:
        return False

    # runtime

    def monotonic(self) -> float:
        return self.now_s

    def spawn(self, work, name):
        self.tasks.append(asyncio.create_task(work))

    # switchboard

    def session_of(self, node_id):
        return None

    def peer(self, node_id):
        return TrackedPeer(node_id)

    async def connect(self, node_id, address, initiator):
        self.dialled.append(address)
        if not self.answers:
            raise Refused("nobody there")

    async def ticks(self, count: int) -> list[str]:
        for _ in range(count):
            self.now_s += 1_000
            self.dialler.on_tick()  # makes its plan
            self.now_s += 1_000
            self.dialler.on_tick()
            await asyncio.gather(*self.tasks)
        return self.dialled


@pytest.mark.parametrize(
    ("reaches", "dialling", "order"),
    [
        (("ipv4", "ipv6"), DialPolicy(), [V4, V6, NAME]),  # an older frontend
        (("ipv4", "ipv6", "dns", "onion", PROXIES), DialPolicy(), [V4, V6, NAME]),
        (("ipv4", "dns", "onion", PROXIES), DialPolicy(SOCKS), [V4, NAME, TOR]),
        (
            ("ipv4", "ipv6", "dns", "onion", PROXIES),
            DialPolicy(SOCKS, ipv4="proxy", ipv6="proxy", dns="proxy"),
            [TOR, V4, V6, NAME],
        ),
        (("ipv4", "ipv6", "dns", "onion", PROXIES), DialPolicy(SOCKS, ipv4="never", dns="never"), [V6, TOR]),
    ],
)
async def test_only_reachable_addresses_are_dialled_direct_ones_first(reaches, dialling, order):
    world = World(reaches, dialling)
    assert world.dialler.addresses(PEER) == order
    dialled = await world.ticks(len(order))
    assert (dialled * 2)[: len(order)] == order


async def test_where_it_was_found_before_comes_first():
    world = World(("ipv4", "ipv6"), DialPolicy())
    world.dialler._addresses[PEER] = "5.6.7.8:9"
    assert world.dialler.addresses(PEER) == ["5.6.7.8:9", V4, V6, NAME]


async def test_an_onion_address_that_worked_does_not_overtake_the_direct_ones():
    world = World(("ipv4", "onion", PROXIES), DialPolicy(SOCKS))
    world.dialler.know(PEER, TOR)
    assert world.dialler.addresses(PEER) == [V4, TOR]
    assert world.dialler.address_of(PEER) == TOR


async def test_after_a_session_however_short_the_order_begins_anew():
    world = World(("ipv4", "onion", PROXIES), DialPolicy(SOCKS))
    world.answers = True
    assert set(await world.ticks(3)) == {V4}


async def test_the_status_tells_why_the_last_dial_failed():
    world = World(("ipv4",), DialPolicy())
    dialled = await world.ticks(1)
    assert world.dialler.failure(PEER) == f"{dialled[-1]}: nobody there"


async def test_a_peer_can_be_reached_by_name_alone_and_the_last_reason_is_told():
    world = World(("ipv4", "ipv6"), DialPolicy())
    with pytest.raises(Refused, match=f"{NAME}: nobody there"):
        await world.dialler.reach(PEER)
    assert world.dialled == [V4, V6, NAME]
    with pytest.raises(Refused, match="no address of this peer is known"):
        await world.dialler.reach(b"\x03" * 33)


async def test_without_a_reachable_address_one_is_dialled_for_the_error():
    world = World(("onion", PROXIES), DialPolicy())
    assert world.dialler.addresses(PEER) == [V4]


async def test_a_peer_whose_session_is_held_is_not_dialled_until_that_is_over():
    world = World(("ipv4",), DialPolicy())
    world.held = True
    assert await world.ticks(2) == []
    world.held = False
    assert await world.ticks(1) == [V4]


async def test_a_peer_that_answered_again_is_not_left_alone_for_long():
    """Its first session may end at once, before anybody has looked."""
    world = World(("ipv4",), DialPolicy())
    await world.ticks(10)
    world.answers = True
    dials = len(await world.ticks(1))
    world.now_s += 1.5 * ANSWERED_PAUSE_S
    world.dialler.on_tick()
    await asyncio.gather(*world.tasks)
    assert len(world.dialled) == dials + 1


async def test_whom_we_had_dialled_is_dialled_again_at_once():
    world, peer = World(("ipv4",), DialPolicy()), TrackedPeer(PEER)
    world.peer = lambda _node_id: peer
    peer.dials_us = False
    world.dialler.on_tick()
    await asyncio.gather(*world.tasks)
    assert world.dialled == [V4]


async def test_who_dials_nobody_keeps_no_account_of_who_has_left():
    """Node ids cost nothing: a stranger whose channel is pending may come and go under ever new ones."""
    world = World(("ipv4",), DialPolicy())
    world.dialler._enabled = lambda: False
    world.channels.gone |= {b"%033d" % number: None for number in range(3)}
    world.dialler.on_tick()
    assert not world.channels.gone


async def test_of_very_many_peers_who_has_just_gone_comes_first_and_nobody_is_forgotten():
    world = World(("ipv4",), DialPolicy())
    records = world.channels.by_peer.pop(PEER)
    world.channels.by_peer |= {b"%033d" % number: records for number in range(3 * MAX_LOOKED_AT)}
    world.channels.by_peer[PEER] = records
    world.dialler.on_tick()
    world.channels.gone[PEER] = None
    world.dialler.on_tick()
    world.now_s += 1
    world.dialler.on_tick()
    await asyncio.gather(*world.tasks)
    assert world.dialled == [V4]
    assert not world.channels.gone

    assert len(await world.ticks(2)) == 2


def with_silent_peers(count, *, have_htlcs=False):
    """They come before PEER, and each dial of theirs hangs until `world.timeout` is set."""
    world = World(("ipv4",), DialPolicy())
    records, world.timeout = world.channels.by_peer.pop(PEER), asyncio.Event()
    for number in range(count):
        world.channels.by_peer[b"%033d" % number] = {b"c": open_record(has_htlc=have_htlcs)}
        world.dialler.know(b"%033d" % number, f"127.0.0.1:{number + 1}")
    world.channels.by_peer[PEER] = records

    async def connect(node_id, address, initiator):
        world.dialled.append(address)
        await world.timeout.wait()
        raise Refused("no answer")

    world.connect = connect
    return world


@pytest.mark.parametrize("have_htlcs", [False, True])
async def test_silent_peers_keep_nobody_from_being_dialled(have_htlcs):
    world = with_silent_peers(5 * MAX_AT_ONCE, have_htlcs=have_htlcs)
    world.timeout.set()
    assert len({each for each in await world.ticks(6) if each != NAME}) == 5 * MAX_AT_ONCE + 1


@pytest.mark.parametrize("why", ["has an HTLC", "has just disconnected"])
async def test_an_urgent_peer_does_not_wait_for_the_dials_of_silent_ones(why):
    world = with_silent_peers(5 * MAX_AT_ONCE)
    for _ in range(2):
        world.now_s += 1
        world.dialler.on_tick()
    if why == "has an HTLC":
        world.channels.by_peer[PEER] = {b"c": open_record(has_htlc=True)}
    else:
        world.channels.gone[PEER] = None
    world.dialler.on_tick()
    world.timeout.set()
    await asyncio.gather(*world.tasks)
    assert world.dialled[MAX_AT_ONCE:] == [V4]
