"""The interface to the chain, implemented over bitcoind's RPC, and the types that it returns."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Literal, Protocol

from msgspec import Struct

from node.errors import Refused

Outpoint = tuple[bytes, int]
AddressType = Literal["bech32", "bech32m", "p2sh-segwit"]  # bitcoind's names: P2WPKH, P2TR, nested P2WPKH


class ChainUnavailable(Refused):
    """bitcoind did not answer. A command that was sent may or may not have taken effect."""


class CredentialsRefused(ChainUnavailable):
    """bitcoind rejected our credentials."""


class BitcoindRpcError(Refused):
    """bitcoind returned an error, with this code."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.is_disputed = False  # another bitcoind may have accepted it


class BroadcastDisputed(ChainUnavailable):
    """One of several bitcoinds rejects a transaction that another has accepted, or may have. It may confirm."""

    def __init__(self, rejection: BitcoindRpcError) -> None:
        super().__init__(f"one bitcoind rejects it ({rejection}), and another may have relayed it")
        self.rejection = rejection
        rejection.is_disputed = True


@contextmanager
def disputes_as_rejections() -> Iterator[None]:
    """Treat a disputed broadcast as rejected. A fallback's false acceptance must not stop fee bumping."""
    try:
        yield
    except BroadcastDisputed as error:
        raise error.rejection from None


class BlockId(Struct, frozen=True):
    height: int
    hash: bytes


class ChainState(Struct, frozen=True):
    """bitcoind's sync state."""

    tip: BlockId
    headers: int  # height up to which it knows headers
    time_s: int  # of the last block, as its miner said
    downloading: bool  # by its own estimate far from the tip
    pruned_below: int | None = None  # blocks below this height are gone; None: it keeps all
    work: int = 0  # the chainwork that it claims
    signet_challenge: str = ""  # in hex; empty on other networks, and before Bitcoin Core 29


class UnspentOutput(Struct, frozen=True):
    sat: int
    script: bytes
    confirmations: int  # 0: in the mempool


class WalletTxSummary(Struct, frozen=True):
    """A transaction that changed the wallet."""

    txid: bytes
    sat: int  # by so much, fees included; below zero where it left
    fee_sat: int  # that we paid
    addresses: tuple[str, ...]  # that were paid by it, ours or others'
    time_s: int
    confirmations: int  # below zero: another one took its place
    block: BlockId | None = None
    is_replaced: bool = False  # by a transaction in a block or in the mempool; or abandoned


class WalletCoin(Struct, frozen=True):
    outpoint: Outpoint
    address: str
    output: UnspentOutput
    is_trusted: bool = True  # confirmed, or made by the wallet alone: nobody else can replace it


class TxOwnership(Struct, frozen=True):
    """Which parts of a transaction are the wallet's."""

    tx: bytes
    our_inputs: dict[int, int]  # the amount of each, by position
    our_outputs: frozenset[int]


class WalletAccount(Struct, frozen=True, kw_only=True):
    """The keys from which the wallet makes addresses of one type."""

    address_type: AddressType
    xpub: str
    fingerprint: str  # of the master key, in hex
    path: str
    receive_keys: int = 0  # handed out so far
    change_keys: int = 0


class WalletDescriptor(Struct, frozen=True):
    """A public output descriptor (BIP 380)."""

    text: str
    is_change: bool
    next_index: int  # addresses below it are handed out


class WalletStatus(Struct, frozen=True):
    is_locked: bool  # it signs nothing before it is given its passphrase
    has_private_keys: bool


class MempoolEntry(Struct, frozen=True, kw_only=True):
    """Ancestors and descendants include the transaction itself."""

    fee_sat: int
    weight: int
    descendant_fee_sat: int
    ancestors: int
    ancestor_fee_sat: int
    ancestor_weight: int

    @property
    def feerate_per_kw(self) -> int:
        return self.fee_sat * 1_000 // self.weight

    @property
    def package_per_kw(self) -> int:
        """The feerate that a miner gets for it together with its ancestors."""
        return min(self.feerate_per_kw, self.ancestor_fee_sat * 1_000 // self.ancestor_weight)


class FundedTransaction(Struct, frozen=True):
    """A wallet transaction with its fee, and the index of the output that was asked for."""

    tx: bytes
    output_index: int
    fee_sat: int


class ChainClient(Protocol):
    """Hashes are in internal order, feerates in sat per 1000 weight. Every method raises ChainUnavailable.

    `bitcoind_wallet.wallet_of` gives a client's wallet.
    """

    @property
    def is_trusted(self) -> bool:
        """False while a fallback is in use: what it says of the UTXO set and the mempool may be false."""
        ...

    async def best_block(self) -> BlockId: ...

    async def state(self) -> ChainState: ...

    async def block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        """The active chain's hash at each height; None above its tip."""
        ...

    async def proved_block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        """As `block_hashes`, but a fallback proves old ones too, by every header down to them."""
        ...

    async def block_times(self, heights: Sequence[int]) -> list[int | None]:
        """The timestamp of the active chain's block at each height; None above its tip."""
        ...

    async def block(self, block_hash: bytes) -> bytes | None:
        """A block of any branch, serialized; None if unknown."""
        ...

    async def block_txids(self, block_hash: bytes) -> tuple[bytes, ...] | None: ...

    async def previous_block(self, block_hash: bytes) -> BlockId | None:
        """The parent of a block of any branch; None if unknown."""
        ...

    async def txout(self, txid: bytes, vout: int, *, with_mempool: bool = True) -> UnspentOutput | None: ...

    async def unspent(self, outpoints: Sequence[Outpoint]) -> list[bool]:
        """For each output whether the blocks have it and no block spends it."""
        ...

    async def raw_transaction(self, txid: bytes, block_hash: bytes | None = None) -> bytes | None:
        """From the mempool, the given block, or an index of all transactions; None if not found there."""
        ...

    async def raw_transactions(self, txids: Sequence[bytes]) -> list[bytes | None]:
        """From the mempool or an index of all transactions; None for those not found there."""
        ...

    async def mempool_txids(self, most: int) -> list[bytes] | None:
        """None where it holds more than `most`."""
        ...

    async def blocks_matching(
        self, scripts: Sequence[bytes], first_height: int, last_height: int
    ) -> list[int] | None:
        """Ascending heights of the blocks that may pay or spend any of the scripts (BIP 158); None without filters."""
        ...

    async def mempool_spenders(self, outpoints: Sequence[Outpoint]) -> list[bytes | None]:
        """For each outpoint, the txid of the mempool transaction that spends it."""
        ...

    async def mempool_entry(self, txid: bytes) -> MempoolEntry | None:
        """None where the mempool does not hold it."""
        ...

    async def send_raw_transaction(self, tx: bytes, *, is_child: bool = False) -> bytes:
        """Return the txid. Sending a known transaction again is no error. Raises BitcoindRpcError.

        `is_child`: it pays for a parent too, so bitcoind's cap on the feerate of one transaction is not to apply.
        """
        ...

    async def rejection(self, tx: bytes) -> str | None:
        """Why the mempool would not take it now; None if it would. Nothing is broadcast."""
        ...

    async def submit_package(self, txs: Sequence[bytes]) -> None:
        """Submit parents and, last, the child that pays. Raises BitcoindRpcError with the first reason."""
        ...

    async def notices(self, endpoint: str) -> frozenset[str]:
        """The ZMQ topics at this endpoint, such as pubhashblock and pubrawtx. Raises BitcoindRpcError."""
        ...

    async def mempool_floor(self) -> int:
        """Sat per 1000 weight, rounded up, below which the mempool takes no transaction."""
        ...

    async def version(self) -> int:
        """Bitcoin Core's major version, such as 29."""
        ...

    async def relays_transactions(self) -> bool:
        """Whether it takes unconfirmed transactions from its peers; with -blocksonly it does not."""
        ...

    async def fee_estimate(self, target: int) -> int | None:
        """Sat per 1000 weight to confirm within `target` blocks; None where nothing tells."""
        ...
