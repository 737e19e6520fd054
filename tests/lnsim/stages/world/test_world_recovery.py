"""A node's disk is gone. It comes back from its seed, and every balance arrives in its wallet, less the fees."""

import shutil

import pytest
from town import DATABASE, Town, elapse

from lnsim.chain.model import COIN
from lnsim.chain.rpc.protocol import call
from lnsim.stages.world.loop import run
from node.backend.recovery.static_backups import FILE

US, PEERS = "us", ("alice", "bob", "carol")
PEERS_KEEP_S = 90.0  # until each has been told of the last change
FEES_SAT = 5_000  # of a commitment that we pay for, and of the claim
LONG_S = 600.0


class Disaster:
    """Channels with three peers, opened by either side, and payments both ways; then the disk is lost."""

    def __init__(self, town: Town) -> None:
        self.town, self.us = town, town[US]

    async def live(self) -> None:
        self.town.chain.endow(dict.fromkeys((US, *PEERS), (10, 10_000_000)))
        await self.town.start()
        await self.open(self.us, self.town["alice"])
        await self.open(self.town["bob"], self.us)

    async def live_on(self) -> None:
        """What an old copy of the database does not know."""
        await self.open(self.town["carol"], self.us)
        for name in PEERS:
            for payer, payee in ((self.us, self.town[name]), (self.town[name], self.us)):
                made = await payee.ask("invoice", amount_msat=30_000_000)
                assert (await payer.ask("pay", bolt11=made["bolt11"]))["status"] == "settled"
        await elapse(PEERS_KEEP_S)

    async def open(self, opener, peer) -> None:
        await opener.ask("connect", node_id=peer.node_id, address=peer.address)
        await opener.ask("open", node_id=peer.node_id, funding_sat=1_000_000, push_msat=400_000_000)
        self.town.mine(6)

        async def usable() -> bool:
            views = await opener.channels_with(peer) + await peer.channels_with(opener)
            return all(view["usable"] for view in views)

        await self.town.until(usable, "the channel is usable")

    def wallet_sat(self) -> int:
        return int(call(self.town.chain.node.session(US), "getbalance", []) * COIN)

    async def lose(self) -> None:
        self.before_sat = self.wallet_sat()
        self.balances_sat = [c["local_msat"] // 1_000 for c in await self.us.ask("channels")]
        self.us.kill()
        seed = (self.us.directory / "seed").read_bytes()
        self.backup = (self.us.directory / FILE).read_bytes()
        shutil.rmtree(self.us.directory)
        self.us.directory.mkdir()
        (self.us.directory / "seed").write_bytes(seed)

    async def get_back(self) -> None:
        """Blocks come, and nobody does anything more."""
        wanted_sat = self.before_sat + sum(self.balances_sat) - FEES_SAT * len(PEERS)

        async def arrived() -> bool:
            self.town.mine(1)
            await elapse(10.0)
            return self.wallet_sat() >= wanted_sat

        await self.town.until(arrived, "every balance is in the wallet", LONG_S)
        assert {each["state"] for each in await self.us.ask("recover")} == {"done"}
        published = [why for why in self.us.backend.chain.publisher.waiting.values() if "claim" not in why]
        assert published == []


async def tell(how: str) -> None:
    town = Town((US, *PEERS), seed=5)
    disaster = Disaster(town)
    us = disaster.us
    try:
        await disaster.live()
        copy = town.world.directory / "copy"
        await us.ask("backup", target=str(copy))
        await disaster.live_on()
        await disaster.lose()
        if how == "the file":
            await us.start()
            file = town.world.directory / "file"
            file.write_bytes(disaster.backup)
            assert len(await us.ask("recover", source=str(file))) == len(PEERS)
        elif how == "the file in its place":
            (us.directory / FILE).write_bytes(disaster.backup)
            await us.start()
        elif how == "an old database":
            copy.rename(us.directory / DATABASE)
            await us.start(accept_older=True)
        else:
            await us.start()
            await us.ask("connect", node_id=town["alice"].node_id, address=town["alice"].address)
        await disaster.get_back()
        assert town.world.complaints == []
    finally:
        town.close()


@pytest.mark.parametrize(
    "how", ["the file", "the file in its place", "an old database", "one peer's address"]
)
def test_every_balance_comes_back_with(how: str) -> None:
    run(tell(how))
