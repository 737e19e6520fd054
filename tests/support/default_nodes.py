"""A few nodes with default settings in virtual time, and the steps of tests about their payments."""

import asyncio
from collections import Counter

from town import Town, elapse

from lnsim.stages.world.loop import run

SAT = 1_000
GOSSIP_S = 5  # by then every node knows every public channel


class Network(Town):
    async def open(self, *channels):
        """Each is (opener, peer, capacity in sat, further arguments of `open`)."""
        for opener, peer, sat, options in channels:
            await self[opener].ask("connect", node_id=self[peer].node_id, address=self[peer].address)
            await self[opener].ask("open", node_id=self[peer].node_id, funding_sat=sat, **options)
        await elapse(1)
        self.mine(6)
        await self.until_usable()
        await elapse(GOSSIP_S)

    async def until_usable(self):
        async with asyncio.timeout(200):
            while not all(
                record.channel.is_usable
                for node in self.citizens.values()
                for record in node.backend.channels.by_id.values()
            ):
                await elapse(0.2)

    async def invoice(self, payee, sat=1_000, **options):
        return (await self[payee].ask("invoice", amount_msat=sat * SAT, **options))["bolt11"]

    async def pay(self, payer, invoice, **options):
        """ "settled", or the failure code and its reason."""
        paid = await self[payer].ask("pay", bolt11=invoice, **options)
        return paid["status"] if paid["status"] == "settled" else f"{paid['failure_code']}: {paid['reason']}"

    async def pay_at_once(self, payer, invoices):
        return Counter(await asyncio.gather(*(self.pay(payer, invoice) for invoice in invoices)))

    def let_time_pass_for(self, name, seconds):
        """Make the absences that a node has noted older, without running the world for so long."""
        for record in self[name].backend.channels.by_id.values():
            if record.offline_since_s is not None:
                record.offline_since_s -= seconds


def public(opener, peer, sat=1_000_000, **options):
    return opener, peer, sat, options


def private(opener, peer, sat=1_000_000, **options):
    return opener, peer, sat, {"announce": False, **options}


def with_channels(*channels, **settings):
    """Make a test of `async def story(network)`. `settings`: sections of a node's configuration, by its name."""
    names = tuple(dict.fromkeys(name for channel in channels for name in channel[:2]))

    async def play(story):
        network = Network(names, seed=1)
        try:
            network.chain.endow(dict.fromkeys(names, (8, 10_000_000)))
            for name, sections in settings.items():
                network[name].settings = sections
            await network.start()
            await network.open(*channels)
            await story(network)
        finally:
            network.close()

    def decorate(story):
        def test():
            run(play(story))

        test.__name__, test.__doc__ = story.__name__, story.__doc__
        return test

    return decorate
