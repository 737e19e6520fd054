"""Checks that bitcoind's wallet can sign and receive, and keeps a sweep address for when it cannot."""

import asyncio
from collections.abc import Collection
from enum import Enum

from msgspec import Struct, msgpack
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainUnavailable, Outpoint
from node.backend.chain.bitcoind.rpc import NO_SUCH_WALLET
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.channels.channels import ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.errors import Refused
from node.runtime import logs

KEY = "wallet_address"
WHICH_WALLET = -19
REPLACED_BLOCKS = 144  # blocks for which the alarm stays after a wallet was replaced

log = logs.get("wallet")


class WalletProblem(Enum):
    """What is wrong, and the remedy."""

    LOCKED = "is locked", "unlock it with `bitcoin-cli walletpassphrase`, for as long as the node runs"
    WATCH_ONLY = "has no private keys", "name a wallet that can sign in bitcoind.wallet"
    NOT_LOADED = "is not loaded", "load or restore it in bitcoind, or correct bitcoind.wallet"
    AMBIGUOUS = "is one of several that are loaded", "name it in bitcoind.wallet"
    FAILING = "does not answer as it should", "see bitcoind's debug.log"


class LastWalletAddress(Struct, frozen=True):
    """A stored address of the wallet: it detects a replaced wallet, and is the fallback for sweeps."""

    address: str
    script: bytes


class WalletHealth:
    def __init__(self, journal: Journal, channels: ChannelRegistry, wallets: WalletSelector) -> None:
        self._journal = journal
        self._channels = channels
        self._wallets = wallets
        self._known: LastWalletAddress | None = None
        self._scripts: dict[Outpoint, bytes] = {}  # a sweep pays to the same one at every bump
        self._gives_addresses = True
        self.looking = asyncio.Lock()
        self._is_other = False  # the wallet does not own the known address
        self.problem: WalletProblem | None = None
        self.replaced_height: int | None = None
        self.generation = 0  # counts the wallets
        self.script = b""
        self._may_be_lost = False
        self._is_stale = True

    def start(self, script: bytes) -> None:
        """`script` is from the wallet; empty if it gave none at startup."""
        self._pay_to(script)
        self._is_stale = not script

    @property
    def _wallet(self) -> OnChainWallet:
        return self._wallets.current

    @property
    def name(self) -> str:
        return self._wallets.name

    def load(self, store: Store) -> None:
        """Load the stored address. Call it after the channels and the wallet are loaded."""
        if self._wallets.kind == "builtin":
            self.use_builtin()
        elif (data := store.meta(KEY)) is not None:
            self._known = msgpack.decode(data, type=LastWalletAddress)
        if not self.script:
            channels = (record.channel for record in reversed(self._channels.by_id.values()))
            # an upfront script is the operator's `close_address`, which need not be the wallet's
            older = (each.shutdown_script for each in channels if not each.local.upfront_shutdown_script)
            self._pay_to(self._known.script if self._known else next(filter(None, older), b""))
            self._update_shutdown_script(may_be_lost=True)  # until the first look

    def use_builtin(self) -> None:
        """Take the address from the built-in wallet, which is always available and never replaced."""
        assert self._wallets.builtin is not None
        script = self._wallets.builtin.change_script()
        self._known = LastWalletAddress(self._wallets.builtin.address(script), script)
        self._scripts.clear()
        self._pay_to(script)
        self._is_stale = self._is_other = False
        self.problem = self.replaced_height = None
        self._gives_addresses = True

    def _pay_to(self, script: bytes) -> None:
        self.script = script
        self._update_shutdown_script(may_be_lost=False)

    def _update_shutdown_script(self, *, may_be_lost: bool) -> None:
        """Offer no shutdown script while the wallet's keys may be lost."""
        self._may_be_lost = may_be_lost
        script = None if may_be_lost else self.script
        self._channels.policy = replace(self._channels.policy, shutdown_script=script)

    async def _is_gone(self) -> bool:
        """Whether a wallet that is not loaded is missing on disk. A named one would be loaded on demand."""
        try:
            return bool(self.name) or not await self._wallets.bitcoind.has_wallets()
        except Refused:
            return True

    async def look(self, height: int) -> None:
        """Check bitcoind's wallet. Nothing changes while bitcoind is unreachable, which has its own alarm."""
        if self._wallets.kind == "bitcoind" and not self.looking.locked():
            async with self.looking:
                await self._look(height)

    async def _look(self, height: int) -> None:
        try:
            problem = await self._ask(height)
        except BitcoindRpcError as error:
            causes = {NO_SUCH_WALLET: WalletProblem.NOT_LOADED, WHICH_WALLET: WalletProblem.AMBIGUOUS}
            problem = causes.get(error.code, WalletProblem.FAILING)
            self._is_stale = True
            is_gone = problem is WalletProblem.NOT_LOADED and await self._is_gone()
            self._update_shutdown_script(may_be_lost=is_gone or self._is_other)
        except Refused:
            return
        if problem is not self.problem:
            if problem is None:
                log.info("wallet_usable", name=self.name)
            else:
                log.error("wallet_unusable", name=self.name, why=problem.value[0], remedy=problem.value[1])
        self.problem, self._gives_addresses = problem, True
        if self.replaced_height is not None and height >= self.replaced_height + REPLACED_BLOCKS:
            self.replaced_height = None

    async def _ask(self, height: int) -> WalletProblem | None:
        status = await self._wallet.wallet_status()
        is_other = self._known is not None and not await self._wallet.is_mine(self._known.address)
        if is_other and not self._is_other:
            log.error("wallet_replaced", name=self.name)
            self.replaced_height, self.generation = height, self.generation + 1
            self._scripts.clear()
        self._is_other = is_other
        if is_other or self._is_stale or self._known is None:
            address = await self._wallet.new_address()
            self._known = LastWalletAddress(address, await self._wallet.script_of(address))
            self._journal.write(META.put, KEY, msgpack.encode(self._known))
            self._pay_to(self._known.script)
            self._is_stale = self._is_other = False
        if not status.has_private_keys:
            return WalletProblem.WATCH_ONLY
        return WalletProblem.LOCKED if status.is_locked else None

    @property
    def address(self) -> str:
        """The last address that the wallet gave; empty before the first."""
        return "" if self._known is None else self._known.address

    def keep(self, outpoints: Collection[Outpoint]) -> None:
        for outpoint in self._scripts.keys() - outpoints:
            del self._scripts[outpoint]

    async def script_for(self, outpoint: Outpoint, *, can_wait: bool) -> bytes:
        """The script to sweep this output to: a new one, or else the wallet's last. Raises Refused.

        With `can_wait`, it refuses if the wallet may be lost, because bitcoind cannot find it or has another.
        """
        if outpoint not in self._scripts and self._gives_addresses:
            try:
                self._scripts[outpoint] = await self._wallet.new_script()
            except (BitcoindRpcError, ChainUnavailable) as error:  # once: each try may take a timeout
                log.warning("no_new_address", name=self.name, error=str(error))
                self._gives_addresses = False
                if isinstance(error, BitcoindRpcError) and error.code == NO_SUCH_WALLET:
                    self._is_stale = True
                    self._update_shutdown_script(may_be_lost=await self._is_gone())
        if not self.script or (can_wait and self._may_be_lost):
            raise Refused(
                f'bitcoind.wallet: "{self.name}" may be lost, and no other gives an address to sweep to'
            )
        return self._scripts.get(outpoint, self.script)
