"""The interface of the on-chain wallet, implemented by the built-in one and by bitcoind's."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from node.backend.chain.bitcoind.chain_client import (
    AddressType,
    FundedTransaction,
    Outpoint,
    TxOwnership,
    UnspentOutput,
    WalletAccount,
    WalletCoin,
    WalletDescriptor,
    WalletStatus,
    WalletTxSummary,
)
from node.bitcoin.psbt_editor import KeyOrigin
from node.bitcoin.transaction import TxOut
from node.bitcoin.wallet_transaction import WalletTransaction


class OnChainWallet(Protocol):
    """Hashes are in internal order, feerates in sat per 1000 weight. Every method may raise ChainUnavailable."""

    async def fund(
        self,
        script: bytes,
        amount_sat: int,
        feerate_per_kw: int,
        more: Sequence[TxOut] = (),
        coins: Sequence[Outpoint] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        """A signed transaction paying `script` and `more`, its coins locked, all segwit. Raises Refused (no funds).

        `coins`: these and no others, instead of those that the wallet chooses.
        """
        ...

    async def draft_payment(
        self,
        output: TxOut,
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        locktime: int,
        more: Sequence[TxOut] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        """A signed payment, neither locked nor sent.

        `coins` is as for `fund`; `less_fee` takes the fee from the amount.
        """
        ...

    async def quote_payment(
        self,
        outputs: Sequence[TxOut],
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        min_confirmations: int,
        change_address: str,
    ) -> FundedTransaction:
        """As `draft_payment`, but unsigned, and without using up a change key."""
        ...

    async def sign(self, tx: bytes, previous: Mapping[Outpoint, UnspentOutput]) -> bytes:
        """Sign the wallet's inputs; `previous` are outputs that the chain may not know."""
        ...

    async def locked(self) -> frozenset[Outpoint]:
        """The wallet's locked UTXOs, whether we or its user locked them."""
        ...

    async def lock_coins(self, outpoints: Iterable[Outpoint]) -> None:
        """Exclude these UTXOs from coin selection until the wallet restarts.

        Raises Refused, and locks none.
        """
        ...

    async def unlock_coins(self, outpoints: Iterable[Outpoint]) -> list[Outpoint]:
        """Unlock those that are locked. Returns those that it cannot: spent, or not the wallet's."""
        ...

    async def unconfirmed_txids(self) -> list[bytes]:
        """The wallet's transactions that are neither confirmed, nor conflicted by a block, nor abandoned."""
        ...

    async def wallet_transaction(self, txid: bytes) -> bytes: ...

    async def wallet_transactions(self) -> list[WalletTransaction]:
        """All transactions that count towards the balance, confirmed or not."""
        ...

    async def abandon(self, txid: bytes) -> None:
        """Have the wallet count its inputs as unspent. Raises Refused where it is in the mempool or a block."""
        ...

    async def sign_message(self, address: str, message: bytes) -> str | None:
        """A "Bitcoin Signed Message"; None unless the wallet has the address's key. Raises Refused."""
        ...

    async def key_origin(self, script: bytes, network: str) -> KeyOrigin | None:
        """None unless the script is of one key that the wallet has derived."""
        ...

    async def is_mine(self, address: str) -> bool: ...

    async def wallet_status(self) -> WalletStatus: ...

    async def new_address(self, address_type: AddressType = "bech32", *, change: bool = False) -> str: ...

    async def receive_addresses(self) -> dict[str, bool]:
        """The receive addresses that were issued, and whether each has been paid."""
        ...

    async def wallet_accounts(self) -> list[WalletAccount]: ...

    async def raw_wallet_transactions(self, txids: Iterable[bytes]) -> dict[bytes, bytes]:
        """The raw transactions of those txids that the wallet knows."""
        ...

    async def wallet_details(self, txs: Sequence[bytes], network: str) -> list[TxOwnership]:
        """Which inputs and outputs of these transactions are the wallet's. They need not be known to it."""
        ...

    async def new_script(self) -> bytes: ...

    async def script_of(self, address: str) -> bytes:
        """The address's script. Raises Refused if it is not an address of this network."""
        ...

    async def unconfirmed_balance(self) -> int:
        """Unconfirmed deposits from others, in sat."""
        ...

    async def wallet_balance(self) -> int:
        """Satoshi that can be spent now."""
        ...

    async def wallet_history(self, outputs: int) -> list[WalletTxSummary]:
        """The latest transactions, with at most this many outputs in all, the newest first."""
        ...

    async def wallet_coins(self) -> list[WalletCoin]:
        """The spendable UTXOs, including unconfirmed ones."""
        ...

    async def send(self, tx: bytes, *, is_child: bool = False) -> bytes:
        """Broadcast it, and again until it confirms if it spends from the wallet. The txid.

        Raises Refused; ChainUnavailable alone means that it may have been sent. `is_child`: it pays for a parent too.
        """
        ...

    async def immature_balance(self) -> int:
        """Satoshi in coinbase outputs that cannot be spent yet."""
        ...

    async def dust_coins(self, feerate_per_kw: int) -> dict[Outpoint, int]:
        """The UTXOs in the balance that coin selection leaves alone at this feerate, with their amounts."""
        ...

    async def descriptors(self) -> list[WalletDescriptor]: ...
