"""The funding outputs of public channels: looked up once, stored, and watched until the graph drops the channel.

A short_channel_id names a place in a block, and 50,000 channels are spread over tens of thousands of blocks. With the
stored txid a restart only asks the UTXO set.
"""

from collections.abc import Callable
from itertools import groupby

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError
from node.backend.chain.channel_lookup import ScidLookup
from node.backend.chain.watch.chain_watcher import ChainWatcher
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import PUBLIC_FUNDINGS, PublicFundingRow
from node.bitcoin import transaction
from node.bitcoin.splice_outputs import splice_outputs
from node.errors import Refused
from node.gossip.raw import block_height
from node.gossip.validation import AnnouncedOutput
from node.runtime import logs
from node.runtime.runtime import Runtime

PUBLIC = b"public"  # the first part of a watch's key
MAX_CANDIDATES = 2_000  # looked up and not yet accepted: twice what the graph looks up at a time

log = logs.get("chain")


class PublicFundingWatcher:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        lookup: ScidLookup,
        watcher: ChainWatcher,
        absent: Callable[[int], None],
    ) -> None:
        """`absent` is called for a channel whose block has no such transaction, or whose splice is announced."""
        self._runtime = runtime
        self._journal = journal
        self._lookup = lookup
        self._watcher = watcher
        self._absent = absent
        self._stored: dict[int, bytes] = {}  # txids loaded from the database and not watched yet
        self._candidates: dict[int, bytes] = {}
        self._watched: dict[int, bytes] = {}  # txids
        self._unknown = set[int]()  # to be looked up
        self._spliced: dict[int, bytes] = {}  # the txid of the spend, where that may be a splice
        self._is_looking = False

    def load(self, store: Store) -> None:
        self._stored = dict(PUBLIC_FUNDINGS.all.read(store))

    def drop_unused(self) -> None:
        """Delete the stored txids that the graph did not ask to watch. Call it once that is loaded."""
        for short_channel_id in self._stored:
            self._journal.write(PUBLIC_FUNDINGS.delete, short_channel_id)
        self._stored = {}

    async def funding_output(self, short_channel_id: int) -> AnnouncedOutput | None:
        """Look up the output. Raises ChainUnavailable or BitcoindRpcError if that cannot be known now."""
        height = self._watcher.tip.height
        found = await self._lookup.lookup_channel(short_channel_id, or_spent=False, known_height=height)
        if found is None:
            return None
        self._candidates[short_channel_id] = found.txid
        if len(self._candidates) > MAX_CANDIDATES:
            del self._candidates[next(iter(self._candidates))]
        depth = self._watcher.tip.height - block_height(short_channel_id) + 1
        return AnnouncedOutput(found.script, found.sat, depth)

    def watch(self, short_channel_id: int) -> None:
        """Watch the channel's funding output for a spend, including one made while we were down."""
        if (txid := self._stored.pop(short_channel_id, None)) is not None:
            self._watch(short_channel_id, txid)
        elif (txid := self._candidates.pop(short_channel_id, None)) is not None:
            self._keep(short_channel_id, txid)
        elif short_channel_id not in self._watched:
            self._unknown.add(short_channel_id)
            self.look_up()

    def funding_txid(self, short_channel_id: int) -> bytes | None:
        """None until it is looked up, and for channels that are assumed valid."""
        return self._watched.get(short_channel_id)

    def short_channel_id(self, txid: bytes, output_index: int) -> int | None:
        same = (each for each, known in self._watched.items() if known == txid)
        return next((each for each in same if each & 0xFFFF == output_index), None)

    def note_spend(self, short_channel_id: int, tx: bytes) -> bool:
        """Return whether the channel may go on in an output of `tx`, which is empty if unknown or reorged."""
        self._spliced.pop(short_channel_id, None)
        if not tx or not splice_outputs(tx):
            return False
        self._spliced[short_channel_id] = transaction.txid_of(tx)
        return True

    def forget(self, short_channel_id: int) -> None:
        self._spliced.pop(short_channel_id, None)
        self._unknown.discard(short_channel_id)
        if short_channel_id in self._watched:
            del self._watched[short_channel_id]
            self._watcher.forget((PUBLIC, short_channel_id))
            self._journal.write(PUBLIC_FUNDINGS.delete, short_channel_id)

    def look_up(self) -> None:
        """Look up channels without a stored txid: our own new ones, and those from an earlier release."""
        if self._unknown and not self._is_looking:
            self._is_looking = True
            self._runtime.spawn(self._look_up(), "watch")

    async def _look_up(self) -> None:
        """Look up one block at a time, so new announcements do not queue behind them.

        A failed lookup is retried at the next block.
        """
        tried = set[int]()
        try:
            while left := sorted(self._unknown - tried):
                tried.update(left)
                for height, in_block in groupby(left, key=block_height):
                    await self._look_up_block(height, list(in_block))
        except Refused as error:
            log.warning("not_looked_up", error=str(error))
        finally:
            self._is_looking = False

    async def _look_up_block(self, height: int, short_channel_ids: list[int]) -> None:
        try:
            txids = await self._lookup.funding_txids(height, short_channel_ids)
        except BitcoindRpcError as error:  # of this block alone
            log.warning("not_looked_up", error=str(error))
            return
        for short_channel_id, txid in txids.items():
            if short_channel_id not in self._unknown:  # forgotten or watched meanwhile
                continue
            if txid is None:
                self._unknown.remove(short_channel_id)
                self._absent(short_channel_id)
            else:
                self._keep(short_channel_id, txid)

    def _keep(self, short_channel_id: int, txid: bytes) -> None:
        self._unknown.discard(short_channel_id)
        self._journal.write(PUBLIC_FUNDINGS.put, *PublicFundingRow(short_channel_id, txid))
        self._watch(short_channel_id, txid)

    def _watch(self, short_channel_id: int, txid: bytes) -> None:
        self._watched[short_channel_id] = txid
        for former in [each for each, spender in self._spliced.items() if spender == txid]:
            del self._spliced[former]
            self._absent(former)  # or routes would count its capacity twice
        self._watcher.watch_gone((PUBLIC, short_channel_id), txid, short_channel_id & 0xFFFF)
