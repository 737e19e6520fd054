"""The invoices of a node with too many channels to rank them all."""

from hub_town import in_a_hub_town
from large_hub import SETTINGS, grow
from town import elapse

from node.backend.channels import inbound_channels


def test_hints_follow_a_channel_that_opens_leaves_and_returns(monkeypatch):
    monkeypatch.setattr(inbound_channels, "MAX_RANKED", 4)
    monkeypatch.setattr(inbound_channels, "SHORTLISTED", 3)
    monkeypatch.setattr(inbound_channels, "LOOKED_AT_ONCE", 1)

    async def story(town, hub):
        def hinted():
            return [hop.node_id.hex() for (hop,) in hub.backend.announcer.route_hints(1_000)]

        await grow(town, 20)
        payer, shop = town["payer"], town["shop"]
        assert hinted()[0] == shop.node_id, "it has the most room"
        await payer.ask("open", node_id=hub.node_id, funding_sat=5_000_000, announce=False)
        town.mine(3)
        await elapse(2)
        assert hinted()[0] == payer.node_id
        await payer.stop()
        await elapse(1)
        assert hinted()[0] == shop.node_id
        await payer.start()
        await elapse(15)
        assert hinted()[0] == payer.node_id

    in_a_hub_town(story, SETTINGS)
