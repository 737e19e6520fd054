"""The context of one RPC call: the chain, the wallets and the node's options."""

from msgspec import Struct

from lnsim.chain.chain import RegtestChain
from lnsim.chain.rpc.errors import (
    WALLET_NOT_FOUND,
    WALLET_NOT_SPECIFIED,
    WALLET_UNLOCK_NEEDED,
    RpcMethodError,
)
from lnsim.chain.wallet import EmbeddedWallet
from lnsim.chain.wallets import WalletRegistry


class RpcContext(Struct, frozen=True):
    """`wallet_name` comes from the path `/wallet/NAME`; None means the only wallet loaded."""

    chain: RegtestChain
    wallets: WalletRegistry
    started_s: float
    zmq_addresses: tuple[str, ...] = ()
    wallet_name: str | None = None
    txindex: bool = True
    blockfilterindex: bool = False
    disablewallet: bool = False

    @property
    def wallet(self) -> EmbeddedWallet:
        loaded = self.wallets.loaded
        if self.wallet_name is not None:
            if self.wallet_name not in loaded:
                raise RpcMethodError(WALLET_NOT_FOUND, "Requested wallet does not exist or is not loaded")
            return loaded[self.wallet_name]
        if not loaded:
            text = (
                "No wallet is loaded. Load a wallet using loadwallet or create a new one with createwallet."
            )
            raise RpcMethodError(WALLET_NOT_FOUND, text)
        if len(loaded) > 1:
            text = "Multiple wallets are loaded. Please select which wallet to use by requesting the RPC through the /wallet/<walletname> URI path."
            raise RpcMethodError(WALLET_NOT_SPECIFIED, text)
        return next(iter(loaded.values()))

    @property
    def signing_wallet(self) -> EmbeddedWallet:
        if self.wallet.needs_passphrase:
            text = "Error: Please enter the wallet passphrase with walletpassphrase first."
            raise RpcMethodError(WALLET_UNLOCK_NEEDED, text)
        return self.wallet
