"""What frontends and peers have to hear of the graph, and when it is noticed that they do not."""

from built_world import built

from lnsim.process.waiting import wait_until
from lnsim.stages.world.checks.audit import contradictions
from lnsim.stages.world.loop import run
from node.gossip import raw as gossip


def test_a_frontend_that_misses_a_graph_change_is_detected():
    async def story():
        async with built() as stage:
            hub = stage.hub.backend
            before = list(contradictions(hub))
            for feed in hub.graph_service._feeds.values():
                feed.position -= 1
            after = list(contradictions(hub))
        return before, after

    before, after = run(story())
    assert before == []
    assert after == [f"{name} lacks 1 changes of the graph, and nobody tells it" for name in ("f1", "f2")]


def test_each_backend_restart_changes_its_routing_policy():
    def asked_msat(stage):
        """By the hub, as its peer knows it."""
        peer = stage.groups["payers"].nodes[0].name
        (channel,) = stage._backends()[peer].graph.channels.values()
        update = channel.update(int(channel.node_id_2.hex() == stage.hub_id))
        return gossip.update_fields(update).fee_base_msat

    async def story():
        async with built() as stage:
            before = asked_msat(stage)
            await stage.restart("backend")

            async def is_heard():
                return asked_msat(stage) == before + 1

            await wait_until(is_heard, 10, "the peer knows the new fee")
        return before

    assert run(story()) == 1_000
