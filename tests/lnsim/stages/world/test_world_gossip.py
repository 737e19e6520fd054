"""What whole nodes say of themselves, and what becomes of it at others, on virtual time."""

from msgspec.structs import replace
from world_line import elapse, on_a_line, views_id

from node.backend.graph.announcer import REPEAT_NODE_AFTER_S
from node.config.model import FeeConfig
from node.gossip import raw as gossip
from node.gossip.dedupe import ACCEPTED_FOR_S

DEAR = FeeConfig(base_msat=9_000, ppm=5_000)


# bolt7.channel_update.former
def test_changed_fees_are_announced_at_once_and_the_old_ones_honoured_for_ten_minutes():
    async def story(line):
        paid = await line.pay("alice", "carol")
        assert (paid["status"], paid["fee_msat"]) == ("settled", 2_000)
        await line.restart("bob", fees=DEAR)
        await line.connect("alice", "bob")
        await line.connect("carol", "bob")
        await line.until(lambda: {u.fee_base_msat for u in line.updates_of("bob", "alice")} == {9_000}, 2)
        assert (await line.pay("alice", "carol"))["fee_msat"] == 34_000

        bob = line.nodes["bob"].backend.announcer

        def asked_msat():
            """For what alice has just paid, by whoever has not heard of the change."""
            towards_carol_id, from_alice_id = (
                line.updates_of(name, "bob")[0].short_channel_id for name in ("carol", "alice")
            )
            (towards_carol,) = bob.lookup(towards_carol_id, bob.channel_of(from_alice_id))
            assert gossip.update_fields(towards_carol.channel_update).fee_base_msat == 9_000
            return towards_carol.fee_msat(5_000_000)

        assert asked_msat() == 2_000
        await line.restart("bob", fees=DEAR)  # changes nothing about it
        bob = line.nodes["bob"].backend.announcer
        await elapse(590)
        assert asked_msat() == 2_000
        await elapse(10)
        assert asked_msat() == 34_000

    on_a_line(story)


def test_a_restart_without_changes_sends_no_new_gossip():  # bolt7.channel_update.redundant
    async def story(line):
        before = line.updates_of("bob", "alice")
        assert before
        await line.restart("bob")
        await line.connect("alice", "bob")
        await line.connect("carol", "bob")
        await elapse(120)
        assert line.updates_of("bob", "alice") == before

    on_a_line(story)


def test_node_announcements_are_repeated_a_minute_after_a_new_channel():
    """By then everybody has the channel; before, they threw away what its nodes said."""

    async def story(line):
        await line.until(lambda: line.announcement_of("bob", "alice"))
        first = line.announcement_of("bob", "alice")
        await line.until(lambda: line.announcement_of("bob", "alice") != first, 90)

    on_a_line(story)


def test_a_peer_that_forgot_us_gets_our_announcements_on_reconnection():
    async def story(line):
        await elapse(
            REPEAT_NODE_AFTER_S + ACCEPTED_FOR_S + 20
        )  # what was heard a moment ago is known by its hash
        alice, bob = line.nodes["alice"], line.id("bob")
        for graph in (alice.backend.graph, alice.frontend.gossip.graph):
            graph.nodes[bob] = replace(graph.nodes[bob], announcement=None)
        await line["alice"].disconnect(node_id=bob.hex())
        await line.connect("alice", "bob")
        await line.until(lambda: line.announcement_of("bob", "alice"), 30)

    on_a_line(story)


def test_a_channel_is_disabled_before_it_is_closed():
    async def story(line):
        await line["bob"].close(channel_id=(await line["alice"].channels())[0]["channel_id"])
        closing = (await line["alice"].channels())[0]["short_channel_id"]

        def disabled():
            updates = line.updates_of("bob", "carol") + line.updates_of("alice", "carol")
            return [u.channel_flags & gossip.DISABLE for u in updates if views_id(u) == closing]

        await line.until(lambda: disabled() == [gossip.DISABLE] * 2, 2)  # and no block yet
        assert line.graph("carol").spent == {}

    on_a_line(story)
