"""The wallets of one chain, by name."""

from collections.abc import Mapping
from hashlib import sha256

from lnsim.chain.chain import RegtestChain
from lnsim.chain.model import BlockAdded, BlockRemoved, Event, TransactionAdded
from lnsim.chain.wallet import FORGET_DEPTH, EmbeddedWallet

MAX_WALLETS = 10_000


class WalletRegistry:
    """Creates, loads and unloads wallets, and passes them the chain's events."""

    def __init__(self, chain: RegtestChain, seed: bytes) -> None:
        self.loaded: dict[str, EmbeddedWallet] = {}
        self.load_on_startup: set[str] = set()
        self.broadcasts = True  # Core's -walletbroadcast
        self._known: dict[str, EmbeddedWallet] = {}
        self._chain = chain
        self._seed = seed
        chain.subscribe(self._receive)

    def create(self, name: str) -> EmbeddedWallet:
        """Create a wallet. Its keys are derived from the registry's seed and its name."""
        if name in self._known or len(self._known) >= MAX_WALLETS:
            raise KeyError(name)
        wallet = EmbeddedWallet(name, self._chain, sha256(self._seed + name.encode()).digest())
        self._known[name] = self.loaded[name] = wallet
        return wallet

    def load(self, name: str) -> EmbeddedWallet:
        """Load a wallet created before; raises KeyError for an unknown name."""
        wallet = self.loaded[name] = self._known[name]
        if self.broadcasts:
            wallet.resubmit()
        for entry in self._chain.mempool:
            wallet.see(entry.tx)
        return wallet

    @property
    def known(self) -> Mapping[str, EmbeddedWallet]:
        """All wallets, loaded or not."""
        return self._known

    def exists(self, name: str) -> bool:
        return name in self._known

    def names(self) -> list[str]:
        return list(self._known)

    def unload(self, name: str) -> None:
        self.loaded.pop(name).close()

    def rebroadcast(self) -> None:
        """Rebroadcast unconfirmed transactions, as Core's wallets do about once a day."""
        for wallet in self.loaded.values() if self.broadcasts else ():
            wallet.resubmit()

    def restart(self) -> None:
        for name in list(self.loaded):
            self.unload(name)
        for name in self._known:
            if name in self.load_on_startup:
                self.load(name)

    def _receive(self, event: Event) -> None:
        match event:
            case TransactionAdded(tx):
                for wallet in self.loaded.values():
                    wallet.see(tx)
            case BlockRemoved(block):
                for wallet in self._known.values():
                    wallet.history.unmark_conflicts(block.height)
            case BlockAdded(block, transactions):
                for wallet in self._known.values():  # an unloaded one would rescan when it is loaded
                    wallet.see(transactions[0])
                    for tx in transactions[1:]:
                        wallet.history.mark_conflicts(tx, block.height)
                        wallet.see(tx)
                self._forget(block.height - FORGET_DEPTH)
            case _:
                pass

    def _forget(self, height: int) -> None:
        if height > 0:
            for tx in self._chain.ledger.transactions(self._chain.ledger.at(height))[1:]:
                for wallet in self._known.values():
                    wallet.forget(tx)
