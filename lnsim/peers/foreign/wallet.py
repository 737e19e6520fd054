"""For nodes that have no wallet: their coins are in one of the chain's, which has their name."""

from lnsim.chain.model import COIN
from lnsim.peers.foreign.driver import Driver

BALANCES = ("trusted", "untrusted_pending", "immature")  # of getbalances: together, all that is not spent


class ChainWallet(Driver):
    """A driver of such a node."""

    @property
    def wallet_url(self) -> str:
        return f"http://{self.bitcoin.host}:{self.bitcoin.port}/wallet/{self.name}"

    async def open_wallet(self) -> None:
        """Before the node starts for the first time."""
        await self.bitcoin.wallet(None).call("createwallet", self.name)

    async def new_address(self) -> str:
        return str(await self.bitcoin.wallet(self.name).call("getnewaddress", "", "bech32"))

    async def wallet_sat(self) -> int:
        mine = (await self.bitcoin.wallet(self.name).call("getbalances"))["mine"]
        return sum(round(mine[kind] * COIN) for kind in BALANCES)
