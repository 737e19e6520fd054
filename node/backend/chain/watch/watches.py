"""The state machine of confirmation and spend watches. It does no IO.

A confirmation is reported once it has the requested depth. A spend is reported when it is seen, and again
when it confirms. A reorg or an eviction is reported too, and the watch then waits again. A watch can start
from a state that was reported earlier.

`Watches` is changed in place: there is a watch for each public channel, and a copy for each change would cost time in
proportion to all of them.
"""

from collections.abc import Iterable
from typing import TypeVar, assert_never

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import BlockId, Outpoint
from node.backend.chain.watch.block_follower import ConnectedBlock, DisconnectedBlock, SkippedBlock
from node.bitcoin.block import Block, ChainTransaction

Key = str | bytes | int | tuple["Key", ...]  # the caller's name for a watch


class ConfirmWatch(Struct, frozen=True, gc=False):
    """Waits for a transaction, named by its id or by a script that it pays."""

    key: Key
    min_depth: int
    txid: bytes | None = None
    script: bytes | None = None
    found: "TxLocation | None" = None  # but not as deep as asked
    told_height: int | None = None


class SpendWatch(Struct, frozen=True, gc=False):
    key: Key
    outpoint: Outpoint
    mempool: bool = True  # whether an unconfirmed spend is of interest
    spender: ChainTransaction | None = None
    height: int | None = None  # of the spender's block
    patient: bool = False  # an unconfirmed spend may be reported late if its ZMQ notification is lost
    needs_spender: bool = True  # else it is enough to know that the output has left the UTXO set


class TxLocation(Struct, frozen=True, gc=False):
    height: int
    tx_index: int
    tx: ChainTransaction


class RegisterWatches(Struct, frozen=True):
    watches: tuple[ConfirmWatch | SpendWatch, ...]


class RemoveWatch(Struct, frozen=True):
    key: Key


class TransactionSeen(Struct, frozen=True):
    """A transaction was seen in the mempool."""

    tx: ChainTransaction


class SpendsEvicted(Struct, frozen=True):
    """Neither the mempool nor a block holds a spend of these any more."""

    outpoints: frozenset[Outpoint]


class PastBlockScanned(Struct, frozen=True):
    """A past block, read for watches that were registered after it."""

    height: int
    block: Block
    keys: frozenset[Key]


class OutputsGone(Struct, frozen=True):
    """The UTXO set lacks the outputs of these watches, which need no spender."""

    keys: tuple[Key, ...]


WatchInput = (
    RegisterWatches
    | RemoveWatch
    | TransactionSeen
    | SpendsEvicted
    | PastBlockScanned
    | OutputsGone
    | ConnectedBlock
    | SkippedBlock
    | DisconnectedBlock
)


class TxConfirmed(Struct, frozen=True):
    key: Key
    height: int
    tx_index: int
    tx: bytes
    txid: bytes


class TxReorged(Struct, frozen=True):
    """A reorg undid a reported confirmation."""

    key: Key


class OutpointSpent(Struct, frozen=True):
    """A watched output is spent. `height` is None while the spend is unconfirmed, also after a reorg.

    For a watch that needs no spender, `tx` and `txid` may be empty; `height` is then where the spend was noticed.
    """

    key: Key
    tx: bytes
    txid: bytes
    height: int | None


class OutpointUnspent(Struct, frozen=True):
    """A reported spend is gone. The transaction may come back."""

    key: Key


class NewTip(Struct, frozen=True):
    """The tip has changed. Reported before the block's other events.

    `time_s` is None after a disconnected block, and for a block that could not be read.
    """

    height: int
    hash: bytes
    time_s: int | None


WatchNotification = TxConfirmed | TxReorged | OutpointSpent | OutpointUnspent | NewTip


class Watches:
    """Mutable, and changed by `step` alone."""

    def __init__(self, tip: BlockId) -> None:
        self.tip = tip
        self.confirms: dict[Key, ConfirmWatch] = {}
        self.spends: dict[Key, SpendWatch] = {}
        self.by_txid: dict[bytes, set[Key]] = {}
        self.by_script: dict[bytes, set[Key]] = {}
        self.by_outpoint: dict[Outpoint, set[Key]] = {}
        self.shallow = set[Key]()  # found, but not as deep as asked
        # spend watches that the mempool is asked about; dictionaries, for an order that is the same in every run
        self.urgent: dict[Key, None] = {}
        self.patient: dict[Key, None] = {}

    def waits(self, key: Key) -> bool:
        """Whether the watch's confirmation or spend is not yet in a block that we have seen."""
        confirm, spend = self.confirms.get(key), self.spends.get(key)
        if confirm is not None:
            return confirm.found is None and confirm.told_height is None
        return spend is not None and spend.height is None


def step(watches: Watches, event: WatchInput) -> tuple[Watches, tuple[WatchNotification, ...]]:
    """Advance by one event, in place; total for every event. Only a reorg looks at all watches."""
    news: list[WatchNotification] = []
    match event:
        case RegisterWatches(new):
            for watch in new:
                _register(watches, watch)
        case RemoveWatch(key):
            _forget(watches, key)
        case TransactionSeen(tx):
            news = _match_spends(watches, tx, None, None)
        case SpendsEvicted(outpoints):
            news = _evict(watches, outpoints)
        case PastBlockScanned(height, block, keys):
            news = _match_block(watches, height, block, keys)
        case OutputsGone(missing):
            news = _mark_spent(watches, missing)
        case ConnectedBlock(height, block):
            watches.tip = event.id
            news = [NewTip(height, block.hash, block.time_s), *_match_block(watches, height, block, None)]
        case SkippedBlock(tip):
            watches.tip = tip
            news = [NewTip(tip.height, tip.hash, None), *_settle(watches)]
        case DisconnectedBlock(height, _, tip):
            watches.tip = tip
            news = [NewTip(tip.height, tip.hash, None), *_undo(watches, height)]
        case _:
            assert_never(event)
    return watches, tuple(news)


def _register(watches: Watches, watch: ConfirmWatch | SpendWatch) -> None:
    _forget(watches, watch.key)
    if isinstance(watch, SpendWatch):
        _put_spend(watches, watch)
        watches.by_outpoint.setdefault(watch.outpoint, set()).add(watch.key)
        return
    watches.confirms[watch.key] = watch
    for index, name in ((watches.by_txid, watch.txid), (watches.by_script, watch.script)):
        if name is not None:
            index.setdefault(name, set()).add(watch.key)


def _forget(watches: Watches, key: Key) -> None:
    if (confirm := watches.confirms.pop(key, None)) is not None:
        _drop(watches.by_txid, confirm.txid, key)
        _drop(watches.by_script, confirm.script, key)
        watches.shallow.discard(key)
    if (spend := watches.spends.pop(key, None)) is not None:
        _drop(watches.by_outpoint, spend.outpoint, key)
        watches.urgent.pop(key, None)
        watches.patient.pop(key, None)


def _put_spend(watches: Watches, watch: SpendWatch) -> None:
    watches.spends[watch.key] = watch
    watches.urgent.pop(watch.key, None)
    watches.patient.pop(watch.key, None)
    if watch.mempool and watch.height is None:
        # a known spender may leave the mempool, or be replaced
        (watches.patient if watch.patient and watch.spender is None else watches.urgent)[watch.key] = None


def _match_block(
    watches: Watches, height: int, block: Block, only: frozenset[Key] | None
) -> list[WatchNotification]:
    news: list[WatchNotification] = []
    for tx_index, tx in enumerate(block.transactions):
        keys = set(watches.by_txid.get(tx.txid, ()))
        if watches.by_script:
            for output in tx.outputs:
                keys.update(watches.by_script.get(output.script, ()))
        for key in _filter_keys(keys, only):
            if watches.waits(key):  # of two that pay one script, the first
                watches.confirms[key] = replace(watches.confirms[key], found=TxLocation(height, tx_index, tx))
                watches.shallow.add(key)
        news += _match_spends(watches, tx, height, only)
    return news + _settle(watches)


def _match_spends(
    watches: Watches, tx: ChainTransaction, height: int | None, only: frozenset[Key] | None
) -> list[WatchNotification]:
    news: list[WatchNotification] = []
    for i in tx.inputs:
        for key in _filter_keys(watches.by_outpoint.get((i.txid, i.vout)), only):
            watch = watches.spends[key]
            unconfirmed_news = watch.mempool and (watch.spender is None or watch.spender.txid != tx.txid)
            if watch.height is None and (height is not None or unconfirmed_news):
                _put_spend(watches, replace(watch, spender=tx, height=height))
                news.append(OutpointSpent(key, tx.raw, tx.txid, height))
    return news


def _mark_spent(watches: Watches, keys: Iterable[Key]) -> list[WatchNotification]:
    waiting = [key for key in keys if key in watches.spends and watches.waits(key)]
    for key in waiting:
        _put_spend(watches, replace(watches.spends[key], height=watches.tip.height))
    return [OutpointSpent(key, b"", b"", watches.tip.height) for key in waiting]


def _evict(watches: Watches, outpoints: frozenset[Outpoint]) -> list[WatchNotification]:
    keys = {key for outpoint in outpoints for key in watches.by_outpoint.get(outpoint, ())}
    gone = [key for key in _filter_keys(keys, None) if watches.waits(key) and watches.spends[key].spender]
    for key in gone:
        _put_spend(watches, replace(watches.spends[key], spender=None))
    return [OutpointUnspent(key) for key in gone]


def _settle(watches: Watches) -> list[WatchNotification]:
    """Report the confirmations that have reached their depth."""
    news: list[WatchNotification] = []
    for key in sorted(watches.shallow, key=repr):
        watch = watches.confirms[key]
        place = watch.found
        if place and watches.tip.height - place.height + 1 >= watch.min_depth:
            watches.confirms[key] = replace(watch, found=None, told_height=place.height)
            watches.shallow.remove(key)
            news.append(TxConfirmed(key, place.height, place.tx_index, place.tx.raw, place.tx.txid))
    return news


def _undo(watches: Watches, height: int) -> list[WatchNotification]:
    """Undo the confirmations and spends of the disconnected block at `height`."""
    news: list[WatchNotification] = []
    for key, confirm in watches.confirms.items():
        at = confirm.told_height if confirm.found is None else confirm.found.height
        if at is not None and at >= height:
            watches.confirms[key] = replace(confirm, found=None, told_height=None)
            watches.shallow.discard(key)
            if confirm.told_height is not None:
                news.append(TxReorged(key))
    for key, spend in watches.spends.items():
        if spend.height is not None and spend.height >= height:
            spender = (
                spend.spender if spend.mempool else None
            )  # assumed back in the mempool until a poll says otherwise
            _put_spend(watches, replace(spend, spender=spender, height=None))
            news.append(
                OutpointSpent(key, spender.raw, spender.txid, None) if spender else OutpointUnspent(key)
            )
    return news


def _filter_keys(keys: set[Key] | None, only: frozenset[Key] | None) -> list[Key]:
    """The keys that `only` allows, in a deterministic order."""
    if not keys:  # as for almost all
        return []
    allowed = keys if only is None else keys & only
    return sorted(allowed, key=repr) if len(allowed) > 1 else list(allowed)


K = TypeVar("K")


def _drop(index: dict[K, set[Key]], name: K | None, key: Key) -> None:
    if name is not None:
        index[name].remove(key)
        if not index[name]:
            del index[name]
