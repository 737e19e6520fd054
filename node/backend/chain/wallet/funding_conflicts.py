"""Detects that a block has double-spent a funding of ours, or one of its unconfirmed ancestors.

The funding's other inputs are free at once, and its channels end once the conflict is irrevocable. Neither wallet can be
asked: it may never have seen the funding, or the parent of a deposit. So the ancestors are stored while the mempool has
them, and what they spend is watched once it lacks the funding. A conflict is not stored; each start finds it again.
"""

from contextlib import suppress

from msgspec import msgpack

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fundings import WalletFunder, outpoint_text
from node.backend.chain.wallet.unconfirmed import outputs_of
from node.backend.chain.watch.chain_watcher import ChainWatcher
from node.backend.chain.watch.watches import Key
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.channel import events as ev
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wallet.tracker import NO_TXID

KEY = "funding_ancestors"
FUNDING_INPUT = b"funding input"
MAX_ANCESTORS = 64  # no mempool takes a larger cluster
REORG_BLOCKS = 12  # below the height at which a channel began to wait for its funding

Spends = dict[Outpoint, bytes]  # the txid that has to spend each for the funding to confirm

log = logs.get("funding")


class FundingConflictDetector:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        watcher: ChainWatcher,
        wallets: WalletSelector,
        fundings: WalletFunder,
        publisher: TxPublisher,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._client = client
        self._watcher = watcher
        self._wallets = wallets
        self._fundings = fundings
        self._publisher = publisher
        # all by the funding's txid
        self._ancestors: dict[bytes, Spends] = {}
        self._watched: dict[bytes, dict[Key, bytes]] = {}
        self._conflicts: dict[bytes, dict[Key, int]] = {}  # the height of each
        self._is_due = self._is_running = False

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self._ancestors = msgpack.decode(data, type=dict[bytes, Spends])

    @property
    def heights(self) -> dict[bytes, int]:
        """By txid of each conflicted funding: the block of its first conflict."""
        return {txid: min(each.values()) for txid, each in self._conflicts.items()}

    def is_conflicted(self, record: ChannelRecord | None) -> bool:
        funding = None if record is None else record.channel.funding
        return funding is not None and funding.txid in self._conflicts

    def check_no_conflict(self, tx: ChainTransaction) -> None:
        """Raise Refused if this externally signed transaction would double-spend a funding of ours."""
        inputs = {each.outpoint for each in tx.inputs}
        withheld = self._fundings.withheld.values()
        for raw in (*self._fundings.unpublished, *withheld, *self._publisher.unconfirmed_fundings()):
            funding = parse_transaction(raw)
            spends = _spends(funding) | self._ancestors.get(funding.txid, {})
            for outpoint in sorted(each for each in inputs if spends.get(each, tx.txid) != tx.txid):
                raise Refused(
                    f"{outpoint_text(outpoint)} is needed by a funding transaction, {funding.txid[::-1].hex()}, whose "
                    "channel would never open; spend another UTXO"
                )

    def look(self) -> None:
        """Check the unconfirmed fundings. Called at startup, at new blocks, and for a new funding."""
        self._is_due = True
        if not self._is_running:
            self._is_running = True
            self._runtime.spawn(self._run(), "funding conflicts")

    async def _run(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                self._prune()
                for raw in self._publisher.unconfirmed_fundings():
                    try:
                        await self._follow(parse_transaction(raw))
                    except (Refused, MalformedMessage) as error:  # again with the next block
                        log.debug("not_seen", error=str(error))
                for txid in list(self._conflicts):
                    await self._resolve(txid)
        finally:
            self._is_running = False

    async def _follow(self, funding: ChainTransaction) -> None:
        is_in_mempool = await self._client.mempool_entry(funding.txid) is not None
        if is_in_mempool and funding.txid in self._ancestors:
            return
        if not is_in_mempool and await self._is_confirmed(funding):
            return
        await self.note_ancestors(funding)
        if not is_in_mempool:
            self._watch(funding)

    async def _is_confirmed(self, tx: ChainTransaction) -> bool:
        """Whether an output of it is in the UTXO set. False too if blocks have spent them all."""
        return any(await self._client.unspent(outputs_of([tx])))

    async def note_ancestors(self, funding: ChainTransaction) -> None:
        """Store the outpoints that the funding's unconfirmed ancestors spend. Raises Refused."""
        found, waiting, seen = Spends(), [funding], set[bytes]()
        for tx in waiting:
            unspent = await self._client.unspent([each.outpoint for each in tx.inputs])
            for spend, is_unspent in zip(tx.inputs, unspent, strict=True):
                if is_unspent or spend.txid in seen or len(seen) == MAX_ANCESTORS:
                    continue
                seen.add(spend.txid)
                if (parent := await self._transaction(spend.txid)) and not await self._is_confirmed(parent):
                    waiting.append(parent)
                    found |= _spends(parent)
        before = self._ancestors.get(funding.txid, {})
        self._ancestors[funding.txid] = before | found
        if not found.keys() <= before.keys():
            self._save()

    async def _transaction(self, txid: bytes) -> ChainTransaction | None:
        raw = await self._client.raw_transaction(txid)
        raw = raw or (await self._wallets.current.raw_wallet_transactions([txid])).get(txid)
        return None if raw is None else parse_transaction(raw)

    def _save(self) -> None:
        stored = {txid: spends for txid, spends in self._ancestors.items() if spends}
        self._journal.write(META.put, KEY, msgpack.encode(stored))

    def _records(self, funding: ChainTransaction) -> list[ChannelRecord]:
        return self._channels.funded_by(funding.txid)

    def _watch(self, funding: ChainTransaction) -> None:
        channel = next((each.channel for each in self._records(funding)), None)
        if channel is None or channel.funding is None:
            return
        watched = self._watched.setdefault(funding.txid, {})
        since_height = channel.funding.first_height - REORG_BLOCKS
        for outpoint, spender in (_spends(funding) | self._ancestors.get(funding.txid, {})).items():
            if (key := (FUNDING_INPUT, channel.channel_id, funding.txid, outpoint)) not in watched:
                watched[key] = spender
                self._watcher.watch_spent(key, *outpoint, since_height=since_height, mempool=False)

    def input_spent(self, key: Key, txid: bytes, spender: bytes, height: int) -> None:
        """Handle a confirmed spend of an input of the funding `txid`, or of one of its ancestors."""
        if self._watched.get(txid, {}).get(key, spender) == spender or not self._publisher.is_funding(txid):
            return
        if self._channels.funded_by(spender) == self._channels.funded_by(txid) != []:
            return  # another RBF attempt of the same open
        if txid not in self._conflicts:
            log.error("funding_double_spent", txid=txid[::-1].hex(), conflict=spender[::-1].hex())
            self._publisher.set_conflicted(txid, is_conflicted=True)
            self._fundings.conflicted(self._publisher.transaction(txid))
        self._conflicts.setdefault(txid, {})[key] = height
        self.look()

    def input_unspent(self, key: Key, txid: bytes) -> None:
        """Undo a conflict after a reorg."""
        conflicts = self._conflicts.get(txid, {})
        if conflicts.pop(key, None) is not None and not conflicts:
            del self._conflicts[txid]
            if self._publisher.is_funding(txid):
                self._fundings.awaits_mempool(self._publisher.transaction(txid))
                self._publisher.set_conflicted(txid, is_conflicted=False)

    async def _resolve(self, txid: bytes) -> None:
        if txid in self._conflicts:
            # with its descendants; a wallet that knows of the conflict refuses, and has freed the inputs itself
            with suppress(Refused):
                await self._wallets.current.abandon(txid)
        height = self.heights.get(txid)
        is_irrevocable = height is not None and self._watcher.tip.height - height + 1 >= IRREVOCABLE_BLOCKS
        if is_irrevocable and self._publisher.is_funding(txid):
            funding = parse_transaction(self._publisher.transaction(txid))
            self._channels.apply_all(self._records(funding), ev.FundingConflictConfirmed())
            self._prune()

    def _prune(self) -> None:
        unpublished = {parse_transaction(each).txid for each in self._fundings.unpublished}
        for txid in [each for each in self._ancestors if each not in unpublished and self._is_over(each)]:
            self._conflicts.pop(txid, None)
            for key in self._watched.pop(txid, ()):
                self._watcher.forget(key)
            if self._ancestors.pop(txid):
                self._save()

    def _is_over(self, txid: bytes) -> bool:
        if not self._publisher.is_funding(txid):
            return True
        is_conflicted = txid in self._conflicts
        return is_conflicted and not self._channels.funded_by(txid)


def _spends(tx: ChainTransaction) -> Spends:
    """Nothing for a coinbase: they all have the same input, so the next block would seem to double-spend it."""
    return {txin.outpoint: tx.txid for txin in tx.inputs if txin.txid != NO_TXID}
