"""Onion messages between whole nodes, in world mode."""

import pytest
from msgspec.structs import replace
from world_line import NAMES, elapse, on_a_line

from node.backend.peers import message_paths, messenger
from node.config.limits import LimitsConfig
from node.config.model import FrontendConfig
from node.crypto.keys import public_key
from node.errors import ErrorCode, Refused
from node.frontend.connection import PauseReason, PeerConnection
from node.frontend.frontend import Frontend
from node.frontend.onion_message_limiter import MAX_AHEAD_BYTES
from node.link.messages import ONIONS
from node.payment.blinded_path import make_path
from node.payment.onion_messages import build_message, path_over
from node.wire.blinding import EncryptedData, sciddir
from node.wire.bolt4 import OnionMessage

ASK, ANSWER = 65, 67
KEY = b"\7" * 32
LIMITS = LimitsConfig()


def of(line, name):
    return line.nodes[name].backend.messenger


def inbox(line, name, number=ASK):
    got = []
    of(line, name).listen(number, got.append)
    return got


def answers(line, name):
    mine = of(line, name)
    mine.listen(ASK, lambda got: mine.reply(got.reply_path, ANSWER, got.content.upper()))


async def announced(line, names=NAMES):
    def knows(one, other):
        return line.id(other) in line.graph(one).nodes and line.announcement_of(other, one)

    await line.until(lambda: all(knows(one, other) for one in names for other in NAMES))


def post(line, sender, receiver, message, count=1):
    """As a peer that heeds no limit."""
    backend = line.nodes[sender].backend
    for _ in range(count):
        backend.switchboard.session_of(line.id(receiver)).post(backend.journal, message)


def via(line, *names):
    return build_message(KEY, path_over(KEY, [line.id(name) for name in names]), ASK, b"")


def test_a_question_is_routed_and_answered_and_nothing_is_stored():
    # bolt4.messages.reply

    async def story(line):
        await announced(line)
        await elapse(70)  # announcements are repeated once
        answers(line, "carol")
        got, alice = inbox(line, "alice", ANSWER), of(line, "alice")
        commits = [node.backend.store.commits for node in line.nodes.values()]

        await alice.send(line.id("carol"), ASK, b"hello", reply_path=alice.paths_to_us(b"mine")[0])
        await line.until(lambda: got)
        await elapse(2)

        assert [(each.content, each.path_id) for each in got] == [(b"HELLO", b"mine")]
        assert of(line, "bob").handled["relayed"] == 2
        assert [node.backend.store.commits for node in line.nodes.values()] == commits

    on_a_line(story)


def test_paths_may_start_and_end_at_ourselves_and_name_channels():
    async def story(line):
        await announced(line)
        bob, ids = of(line, "bob"), {name: line.id(name) for name in NAMES}
        at_bob, at_carol = inbox(line, "bob"), inbox(line, "carol")
        (channel,) = [
            c for c in line.graph("bob").channels.values() if ids["carol"] in (c.node_id_1, c.node_id_2)
        ]
        scid = channel.short_channel_id
        by_channel = make_path(
            KEY, [(ids["bob"], EncryptedData(short_channel_id=scid)), (ids["carol"], EncryptedData())]
        )
        by_channel = replace(by_channel, first_node_id=sciddir(scid, int(channel.node_id_2 == ids["bob"])))

        bob.reply(by_channel, ASK, b"from the introduction node")
        await of(line, "alice").send(by_channel, ASK, b"through it")
        await bob.send(ids["bob"], ASK, b"by id")
        bob.reply(path_over(KEY, [ids["bob"]] * 3), ASK, b"by dummy hops")
        assert at_bob == [], "never within the call"
        await line.until(lambda: len(at_bob) == len(at_carol) == 2)

        bob.reply(path_over(KEY, [ids["bob"]] * 19), ASK, b"")
        bob.reply(path_over(KEY, [ids["carol"]] * 21), ASK, b"")
        bob.reply(replace(by_channel, first_node_id=sciddir(1, 0)), ASK, b"")
        bob.reply(replace(by_channel, first_path_key=ids["alice"]), ASK, b"")
        bob.reply(replace(path_over(KEY, [ids["carol"]]), first_path_key=b"\2" + bytes(32)), ASK, b"")
        await line.until(lambda: bob.dropped["no_reply_route"] == 5)
        assert len(at_bob) == len(at_carol) == 2

    on_a_line(story)


def test_bad_messages_are_counted_and_cost_no_session():
    async def story(line):
        bob, board = of(line, "bob"), line.nodes["bob"].backend.switchboard
        session = board.session_of(line.id("alice"))
        await line.start("dave")
        for message in (
            via(line, "bob", "dave"),
            via(line, "bob"),
            via(line, *["bob"] * 6),
            OnionMessage(line.id("bob"), b"junk"),
        ):
            post(line, "alice", "bob", message)

        await line.until(lambda: bob.dropped.total() == 4)

        assert +bob.dropped == {"no_next_peer": 1, "unwanted": 1, "invalid": 2}
        assert board.session_of(line.id("alice")) is session

    on_a_line(story)


def test_a_reply_may_turn_back_and_bouncing_leaves_room_for_other_messages():
    async def story(line):
        bob, carol, got = of(line, "bob"), of(line, "carol"), inbox(line, "bob")
        of(line, "alice").reply(path_over(KEY, [line.id(name) for name in ("bob", "carol", "bob")]), ASK, b"")
        await line.until(lambda: got)

        post(line, "alice", "bob", via(line, *["bob", "carol"] * 150))  # it counts as 2 at each hop
        await elapse(10)
        assert (bob.dropped + carol.dropped, bob.handled["relayed"] < 15) == ({"echo": 1}, True)

        got, before = inbox(line, "carol"), carol.handled["relayed"]
        post(line, "alice", "bob", via(line, *["bob", "carol"] * 6), 20)
        await elapse(1)
        post(line, "alice", "bob", via(line, "bob", "carol"), 20)
        await elapse(1)
        assert carol.handled["relayed"] - before <= LIMITS.onion_messages_per_s_per_peer
        assert (len(got), set(bob.dropped + carol.dropped)) == (20, {"echo"})

    on_a_line(story)


@pytest.mark.parametrize("is_old", [False, True], ids=["at the frontend", "behind an old frontend"])
def test_a_flood_is_cut_to_the_limit_and_payments_go_on(is_old):
    async def story(line):
        got, node = inbox(line, "carol"), line.nodes["bob"]
        if is_old:  # it forwards and takes onion messages like any other
            (link,) = node.backend.switchboard.links.values()
            link.capabilities = tuple(each for each in link.capabilities if each != ONIONS)
            node.frontend.uplink.onion_message = PeerConnection.forward
            node.frontend.onions.budget.per_s = node.frontend.onions.budget.peers.per_s = 1e6
        session = node.backend.switchboard.session_of(line.id("alice"))
        before = session.receive_window.sequence

        post(line, "alice", "bob", via(line, "bob", "carol"), 1_000)
        # Carol's limit is Bob's, and what waited for one of his commits reaches her at once.
        counts = (
            node.frontend.onions.dropped,
            of(line, "bob").dropped,
            line.nodes["carol"].frontend.onions.dropped,
        )
        await line.until(lambda: len(got) + sum(each.total() for each in counts) == 1_000)

        assert 20 <= len(got) <= 5 * LIMITS.onion_messages_per_s_per_peer
        assert counts[is_old]["peer_rate"] > 800
        assert session.receive_window.sequence - before < 10 or is_old, "no credit was used"
        assert (await line.pay("alice", "carol"))["status"] == "settled"

    on_a_line(story)


def test_a_peer_that_does_not_read_gets_no_queue_of_onion_messages():
    async def story(line):
        frontend = line.nodes["alice"].frontend
        (connection,) = frontend.connections.values()
        for each in line.nodes["bob"].frontend.connections.values():
            each.hold(PauseReason.CREDIT)
        for _ in range(100):
            await of(line, "alice").send(line.id("bob"), ASK, bytes(20_000))
            await elapse(0.01)

        assert frontend.onions.dropped["peer_busy"] > 0
        assert connection.unread_bytes < 3 * MAX_AHEAD_BYTES
        assert not connection.ended

    on_a_line(story)


def test_without_a_route_the_node_is_dialled(monkeypatch):
    # bolt4.messages.strangers
    monkeypatch.setattr(message_paths, "MAX_DIALLED", 1)

    async def story(line):
        await line.start("dave")
        await line.connect("dave", "bob")
        await announced(line, ("dave",))
        dave = line.nodes["dave"].backend
        with pytest.raises(Refused, match="no route for onion messages") as refusal:
            await dave.messenger.send(line.id("carol"), ASK, b"")
        assert refusal.value.error_code is ErrorCode.NO_ROUTE

        got = inbox(line, "dave", ANSWER)
        for count, name in enumerate(("carol", "alice"), 1):
            answers(line, name)
            dave.dialler.know(line.id(name), line.nodes[name].listen_address)
            back = dave.messenger.paths_to_us(b"")[-1]
            await dave.messenger.send(line.id(name), ASK, b"", reply_path=back)
            await line.until(lambda count=count: len(got) == count)
        assert dave.switchboard.session_of(line.id("carol")) is None, "the oldest such connection has ended"

    on_a_line(story)


def test_replies_make_few_connections_and_none_into_a_private_network():
    async def story(line):
        await line.start("dave")
        await line.connect("dave", "bob")
        dave, nobody = line.nodes["dave"].backend, public_key(KEY)
        dave.dialler.know(nobody, line.nodes["carol"].listen_address)  # who fails the handshake
        failed = line.nodes["carol"].frontend.endings.handshakes

        for dials_private_addresses, dials in ((False, 0), (True, message_paths.DIALS_BURST)):
            dave.messenger.ways._dials_private_addresses = dials_private_addresses
            dave.messenger.dropped.clear()
            for _ in range(50):
                dave.messenger.reply(path_over(KEY, [nobody]), ANSWER, b"")
            await line.until(lambda: dave.messenger.dropped["no_reply_route"] == 50)
            assert failed.total() == dials

    on_a_line(story)


def test_a_private_nodes_path_hides_it_and_survives_its_frontend():
    async def story(line):
        await line.start("dave")
        await line.connect("dave", "carol")
        await line["dave"].open(node_id=line.id("carol").hex(), funding_sat=500_000, announce=False)
        line.chain.mine(6)
        await announced(line, (*NAMES, "dave"))
        dave = line.nodes["dave"]
        (path,) = dave.backend.messenger.paths_to_us(b"offer", lasting=True)
        got, before = inbox(line, "dave"), dave.backend.switchboard.session_of(line.id("carol"))

        await dave.frontend.stop()
        config = FrontendConfig(listen="127.0.0.1:0", backend=dave.backend.config.link_address)
        dave.frontend = Frontend(dave.backend.runtime, config, "other", "test")
        await dave.frontend.start()
        await line.until(lambda: dave.backend.switchboard.session_of(line.id("carol")) not in (None, before))
        await elapse(1)
        await of(line, "alice").send(path, ASK, b"")
        await line.until(lambda: got)

        assert path.first_node_id == line.id("carol")
        assert got[0].path_id == b"offer"

    on_a_line(story)


def test_the_backends_queue_is_bounded():
    async def story(line):
        bob, got = of(line, "bob"), inbox(line, "bob")
        session = line.nodes["bob"].backend.switchboard.session_of(line.id("alice"))
        for _ in range(messenger.MAX_WAITING + 7):
            bob.receive(session, b"\2\1")
        await line.until(lambda: bob.dropped["invalid"] == messenger.MAX_WAITING)

        assert (got, bob.dropped["backend_busy"]) == ([], 7)

    on_a_line(story)
