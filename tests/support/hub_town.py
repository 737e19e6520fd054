"""A hub with the built-in wallet between a payer and a shop, in virtual time."""

from contextlib import closing

from town import Town, elapse

from lnsim.stages.world.loop import run

NAMES = ("hub", "payer", "shop")


def in_a_hub_town(story, settings=()):
    """Returns what `story(town, hub)` returns. `settings` are by name. The channels are unannounced and balanced."""

    async def whole():
        with closing(Town(NAMES, 1)) as town:
            town.chain.endow(dict.fromkeys(NAMES[1:], (4, 50_000_000)))
            hub = town["hub"]
            hub.settings = {"wallet": {"kind": "builtin"}}
            for name, sections in dict(settings).items():
                town[name].settings |= sections
            await town.start()
            addresses = [(await hub.ask("newaddress"))["address"] for _ in range(10)]
            await town["payer"].ask("withdrawmany", outputs=dict.fromkeys(addresses, 3_000_000))
            town.mine(1)
            await elapse(2)
            for name, sat in (("payer", 600_000), ("shop", 800_000)):
                await town[name].ask("connect", node_id=hub.node_id, address=hub.address)
                await town[name].ask(
                    "open", node_id=hub.node_id, funding_sat=sat, push_msat=sat * 500, announce=False
                )
            town.mine(6)
            await elapse(15)
            assert [each["usable"] for each in await hub.ask("channels")] == [True, True]
            return await story(town, hub)

    return run(whole())
