"""The embedded chain's data types: UTXOs, blocks, events and the rejection error."""

from msgspec import Struct

from node.bitcoin.block import ChainTransaction
from node.errors import Refused

Outpoint = tuple[bytes, int]

COIN = 100_000_000
MAX_MONEY_SAT = 21_000_000 * COIN
COINBASE_MATURITY = 100


class ChainUtxo(Struct, frozen=True):
    """An unspent output; `height` is None while its transaction waits in the mempool."""

    sat: int
    script: bytes
    height: int | None
    coinbase: bool = False


class StoredBlock(Struct, frozen=True):
    """A block of any branch; `order` is the order of arrival, which breaks ties like Core's first seen."""

    hash: bytes
    previous: bytes
    height: int
    time_s: int
    median_time_s: int
    header: bytes
    raw: bytes
    txids: tuple[bytes, ...]
    order: int


class BlockAdded(Struct, frozen=True):
    block: StoredBlock
    transactions: tuple[ChainTransaction, ...]


class BlockRemoved(Struct, frozen=True):
    block: StoredBlock
    transactions: tuple[ChainTransaction, ...]


class TransactionAdded(Struct, frozen=True):
    tx: ChainTransaction
    sequence: int


class TransactionRemoved(Struct, frozen=True):
    """A transaction left the mempool for another reason than a block."""

    tx: ChainTransaction
    sequence: int


class TipChanged(Struct, frozen=True):
    """The tip of the active chain has changed. One event covers all blocks of a reorg."""

    block: StoredBlock


Event = BlockAdded | BlockRemoved | TransactionAdded | TransactionRemoved | TipChanged


class ValidationRejected(Refused):
    """Bitcoin Core would reject this transaction or block. It has Core's reason and detail."""

    def __init__(self, reason: str, detail: str = "", *, wants_fee: bool = False) -> None:
        super().__init__(f"{reason}, {detail}" if detail else reason)
        self.reason = reason
        self.detail = detail
        self.wants_fee = wants_fee  # it may still be accepted in a package


DEPTH = 6  # BOLT 7: confirmations before a channel may be announced


def in_coins(sat: int) -> str:
    """The amount in BTC, as the RPC takes it."""
    return f"{sat / COIN:.8f}"
