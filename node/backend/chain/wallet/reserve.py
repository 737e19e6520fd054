"""The anchor reserve: wallet funds kept to fee-bump commitments and HTLC transactions."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import islice

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint, WalletCoin
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fee_coins import MempoolCache
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.channels.channels import ChannelRegistry
from node.channel.model import Channel
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import Refused
from node.feebump.claim_fees import TARGETS
from node.feebump.planner.pool import payable_sat
from node.runtime import logs
from node.wallet.selection import MIN_RESERVE_UTXO_SAT, reserve_surcharge_sat, reserve_utxos

SAT_PER_CHANNEL = 10_000  # a child and a claim at 25 sat a virtual byte
FEERATE_PER_KW = 6_250  # those 25 sat: the least at which the reserve has to be able to pay
MAX_SAT = 100_000  # channels seldom close together, and swept funds pay for the next

log = logs.get("reserve")


def reserve_for_channels(channels: int) -> int:
    return min(MAX_SAT, SAT_PER_CHANNEL * channels)


def wanted_sat(channels: ChannelRegistry, more: int = 0) -> int:
    """The anchor reserve for the current channels plus `more`."""
    return reserve_for((record.channel for record in channels.by_id.values()), more)


def reserve_for(channels: Iterable[Channel], more: int = 0) -> int:
    """It reads only as many channels as reach MAX_SAT."""
    needy = (1 for channel in channels if channel.form.needs_fee_input)
    return reserve_for_channels(more + sum(islice(needy, MAX_SAT // SAT_PER_CHANNEL + 1)))


class AnchorReserve:
    """Computes and checks the reserve. If the wallet is spent from outside the node, an alarm reports it."""

    _htlcs_sat: Callable[[], int]
    _on_look: Callable[[], Awaitable[None]]

    def __init__(self, channels: ChannelRegistry, client: ChainClient, wallets: WalletSelector) -> None:
        self._client = client
        self._channels = channels
        self._wallets = wallets
        self.wallet_sat: int | None = None  # when it was last asked
        self.unusable_sat = 0  # of that: what unconfirmed ancestors would take, and UTXOs not worth their fee
        # confirmed UTXOs that can pay for a fee bump; None while no reserve is needed
        self.utxos: int | None = None
        self.spending = asyncio.Lock()  # held between checking the free balance and spending it
        self.promised_sat = 0  # to channels that are being opened: the wallet still has it
        self.contributed: Mapping[Outpoint, int] = {}  # inputs of interactive transactions

    def set_handlers(self, htlcs_sat: Callable[[], int], on_look: Callable[[], Awaitable[None]]) -> None:
        self._htlcs_sat, self._on_look = htlcs_sat, on_look

    @property
    def _wallet(self) -> OnChainWallet:
        return self._wallets.current

    def wanted_sat(self, more: int = 0) -> int:
        """The anchor reserve for the current channels plus `more`, or what their HTLCs count on if that is more."""
        return max(wanted_sat(self._channels, more), self._htlcs_sat())

    def others_sat(self) -> int:
        """The anchor reserve with one anchor channel less."""
        return wanted_sat(self._channels, -1)

    def wanted_utxos(self) -> int:
        return reserve_utxos(self.wanted_sat())

    async def balance_sat(self) -> int:
        """The wallet's balance without what no fee bump can use: dust, and inputs of interactive transactions."""
        wallet = self._wallet
        sat = await wallet.wallet_balance() - sum((await wallet.dust_coins(MIN_FEERATE_PER_KW)).values())
        for outpoint, input_sat in self.contributed.items():
            sat -= input_sat if await self._client.txout(*outpoint) else 0
        return max(0, sat)

    async def surcharge_sat(self, more: int = 0, spent: Collection[Outpoint] = ()) -> int:
        """What small UTXOs, except those about to be `spent`, add to the reserve with `more` channels. Raises Refused."""
        if not (reserve_sat := self.wanted_sat(more)):
            return 0
        small = {
            coin.outpoint: coin.output.sat
            for coin in await self._wallet.wallet_coins()
            if coin.is_trusted and coin.output.sat < MIN_RESERVE_UTXO_SAT and coin.outpoint not in spent
        }
        if not small:
            return 0
        dust = await self._wallet.dust_coins(MIN_FEERATE_PER_KW)  # is not in the balance
        amounts_sat = (sat for outpoint, sat in small.items() if outpoint not in dust)
        return reserve_surcharge_sat(amounts_sat, reserve_sat, await self._feerate_per_kw())

    async def _feerate_per_kw(self) -> int:
        """At which the reserve has to be able to pay."""
        return max(FEERATE_PER_KW, await self._client.fee_estimate(TARGETS[0]) or 0)

    async def look(self) -> None:
        try:
            self.wallet_sat = await self.balance_sat()
            coins = await self._wallet.wallet_coins() if self.wanted_sat() else None
            large = (each.output for each in coins or () if each.output.sat >= MIN_RESERVE_UTXO_SAT)
            self.utxos = None if coins is None else sum(each.confirmations > 0 for each in large)
            self.unusable_sat = await self._unusable_sat(coins) if coins else 0
        except Refused as error:
            log.debug("not_seen", error=str(error))
        await self._on_look()

    async def _unusable_sat(self, coins: Sequence[WalletCoin]) -> int:
        dust = await self._wallet.dust_coins(MIN_FEERATE_PER_KW)
        counted = [each for each in coins if each.is_trusted and each.outpoint not in dust]
        feerate_per_kw = await self._feerate_per_kw()
        utxos = await MempoolCache(self._client).listed(counted)
        return sum(each.output.sat for each in counted) - payable_sat(utxos, feerate_per_kw)

    @asynccontextmanager
    async def promise(
        self, funding_sat: int, channels: int = 1, *, field: str = "funding_sat"
    ) -> AsyncIterator[None]:
        """Set funds aside while channels are opened. Raises Refused if that cuts into the reserve."""
        async with self.spending:
            wallet_sat, kept_sat = await self.balance_sat(), self.wanted_sat(channels)
            free_sat = wallet_sat - self.promised_sat - kept_sat
            if funding_sat > free_sat:
                others = f", {self.promised_sat} go into other channels now" if self.promised_sat else ""
                raise Refused(
                    f"{field}: {funding_sat} is too much: the wallet has {wallet_sat} sat{others}, and {kept_sat} sat "
                    f"are the anchor reserve; at most {max(0, free_sat)} sat, less the fee, can go into a channel"
                )
            self.promised_sat += funding_sat
        try:
            yield
        finally:
            self.promised_sat -= funding_sat
