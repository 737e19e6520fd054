"""The tables of offers, refunds and LSP orders on PostgreSQL, where Bob and Carol keep them."""

from databases import PostgresPlace
from lsp_line import AMOUNT_MSAT, FEE_MSAT, LspLine

from lnsim.stages.world.loop import run

TEA = {"amount_msat": 100_000_000, "description": "tea"}  # more than Bob's channel reserve


class PostgresLine(LspLine):
    def __init__(self, postgres):
        super().__init__()
        self.places = {name: PostgresPlace(postgres.database()) for name in ("bob", "carol")}

    async def start(self, name, **changes):
        if name in self.places:
            (self.world.directory / name).mkdir(exist_ok=True)
            changes["opened"] = lambda _: self.places[name].open()
        await super().start(name, **changes)


def test_offers_refunds_and_orders_outlive_a_restart(postgres):
    async def story():
        line = PostgresLine(postgres)
        await line.build()
        alice, bob = line["alice"], line["bob"]
        offer, ended = await bob.createoffer(**TEA), await bob.createoffer(**TEA, expiry_s=600)
        await bob.disableoffer(offer_id=ended["offer_id"])
        assert (await alice.payoffer(offer=offer["bolt12"]))["status"] == "settled"
        first, second = [await bob.createrefund(amount_msat=1_000_000, description="cold") for _ in range(2)]
        assert (await alice.claimrefund(refund=first["bolt12"]))["paid"]
        jit = await line.jit_invoice()

        await line.leave("carol")
        await line.restart("bob", **line.settings)
        await line.wallet("carol")
        await line.connect("alice", "bob")
        bob = line["bob"]
        await line.until(lambda: bob._ways_in() and alice._ways_in())

        assert (await alice.payoffer(offer=offer["bolt12"]))["status"] == "settled"
        listed = await bob.offers()
        assert [(each["state"], each["payments"]) for each in listed] == [("disabled", 0), ("active", 2)]
        assert await bob.offers(before=listed[0]["number"]) == listed[1:]
        assert [each["state"] for each in await bob.refunds()] == ["open", "paid"]
        assert (await alice.claimrefund(refund=second["bolt12"]))["paid"]
        assert await line.states() == ["waiting"]
        assert (await line.paying(jit))["status"] == "settled"
        received = await line["carol"].received(payment_hash=jit["payment_hash"])
        assert received["received_msat"] == AMOUNT_MSAT - FEE_MSAT

        await line.restart("bob", **line.settings)
        assert await line.states() == ["paid"]
        await line.stop()

    run(story())
