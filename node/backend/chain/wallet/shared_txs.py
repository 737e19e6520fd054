"""Tracks the interactive transactions for which we have signed wallet inputs, until the chain has decided them.

The peer may publish such a transaction at any time, so its inputs stay reserved until it, or a conflict, is buried. If the
peer never does, we make that conflict ourselves, by spending the inputs back to the wallet.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct, msgpack
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.evicted_fundings import spend_back
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.chain.wallet.replaceable_contributions import is_relied_on
from node.backend.channels.channels import ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, META_OF_KEY, RowReader
from node.channel import events as ev
from node.channel.fundings import is_withdrawn
from node.channel.interactive.model import SharedTransaction
from node.channel.model import ENDED
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.feebump.fee_inputs import CandidateUtxo
from node.runtime import logs
from node.waits.wait_table import RECLAIM_BLOCKS, RECLAIM_FROM_PEER_BLOCKS
from node.wire.ids import ChannelId

KEY = "shared_transactions"
SHARE_PREFIX = "wallet_share:"
BURIED_BLOCKS = 6

log = logs.get("funding")


class SignedSharedTx(Struct, frozen=True):
    tx: SharedTransaction
    since_height: int
    is_for_peer: bool = False  # we contribute to the peer's open
    # Inputs that were seen in the UTXO set. Once one is missing from it, a block has decided the transaction.
    confirmed: frozenset[Outpoint] = frozenset()
    decided_height: int = 0

    @property
    def channel_id(self) -> ChannelId:
        return self.tx.parameters.channel_id


class WalletShare(Struct, frozen=True):
    """Our part of a shared transaction, for the history. No wallet can tell it from the transaction."""

    fee_sat: int
    scripts: tuple[bytes, ...]  # that we paid, without change


def encode_signed(signed: dict[bytes, SignedSharedTx]) -> bytes:
    """With sorted inputs, because the order of a set differs between processes, and a simulation's trace must not."""
    return msgpack.encode(
        {txid: replace(row, confirmed=sorted(row.confirmed)) for txid, row in signed.items()}
    )


def wallet_shares(txids: Iterable[bytes], store: RowReader) -> dict[bytes, WalletShare]:
    return {
        txid: msgpack.decode(value, type=WalletShare)
        for txid in txids
        for _, value in META_OF_KEY.read(store, SHARE_PREFIX + txid.hex())
    }


class SharedTxTracker:
    def __init__(
        self,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        fundings: WalletFunder,
        publisher: TxPublisher,
    ) -> None:
        self._journal = journal
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._fundings = fundings
        self._publisher = publisher
        self.signed: dict[bytes, SignedSharedTx] = {}  # by txid

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self.signed = msgpack.decode(data, type=dict[bytes, SignedSharedTx])

    def unburied(self, height: int) -> list[SharedTransaction]:
        return [
            row.tx
            for row in self.signed.values()
            if not row.decided_height or height - row.decided_height + 1 < BURIED_BLOCKS
        ]

    def reserved(self, height: int) -> dict[Outpoint, int]:
        """The inputs that no funding or withdrawal may spend, with their amounts."""
        return {each.outpoint: each.spent.sat for tx in self.unburied(height) for each in tx.local_inputs}

    @property
    def contested(self) -> frozenset[Outpoint]:
        """Our outputs of transactions that a signed replacement may yet void."""
        open_rows = [(txid, row) for txid, row in self.signed.items() if not row.decided_height]
        channel_ids = [row.channel_id for _, row in open_rows]
        return frozenset(
            (txid, index)
            for txid, row in open_rows
            if channel_ids.count(row.channel_id) > 1
            for index, each in enumerate(row.tx.outputs)
            if each.is_local
        )

    def add(self, tx: SharedTransaction, height: int, *, is_for_peer: bool) -> bool:
        """Track a transaction. False if it belongs to another channel."""
        if tx.txid not in self.signed:
            self._put(tx.txid, SignedSharedTx(tx, height, is_for_peer))
            share = WalletShare(tx.local_fee_sat, (tx.parameters.funding_script,))
            self._journal.write(META.put, SHARE_PREFIX + tx.txid.hex(), msgpack.encode(share))
        return self.signed[tx.txid].channel_id == tx.parameters.channel_id

    def discard(self, txid: bytes, channel_id: ChannelId) -> None:
        """Forget a transaction whose signatures never left."""
        if txid in self.signed and self.signed[txid].channel_id == channel_id:
            self._put(txid, None)
            self._journal.write(META.delete, SHARE_PREFIX + txid.hex())

    def _put(self, txid: bytes, row: SignedSharedTx | None) -> None:
        if row is None:
            del self.signed[txid]
        else:
            self.signed[txid] = row
        self._journal.write(META.put, KEY, encode_signed(self.signed))

    async def follow(self, txid: bytes, height: int) -> None:
        """Compare a transaction with the UTXO set. Raises Refused."""
        if (row := self.signed.get(txid)) is None or not self._client.is_trusted:
            return
        inputs = [each.outpoint for each in row.tx.inputs]
        funding = txid, row.tx.funding_index
        *unspent, is_mined = await self._client.unspent([*inputs, funding])
        present = frozenset(each for each, is_there in zip(inputs, unspent, strict=True) if is_there)
        known = frozenset(
            e for e in inputs if is_mined or any(e in each.confirmed for each in self.signed.values())
        )
        is_decided = is_mined or not known <= present
        decided_height = (
            (row.decided_height or await self._winners_height(inputs, height)) if is_decided else 0
        )
        if self.signed.get(txid) is not row:
            return
        after = replace(row, confirmed=known | present, decided_height=decided_height)
        if is_decided and height - after.decided_height + 1 >= BURIED_BLOCKS:
            self._fundings.forget_published(txid)
            owner = self._channels.by_id.get(row.channel_id)
            if not is_mined and owner is not None and owner.channel.splicing.attempt is not None:
                self._channels.apply_all([owner], ev.SpliceAttemptDoubleSpent(txid))
                if txid not in self.signed:  # the channel has dropped the attempt
                    return
        if is_decided and height - after.decided_height + 1 >= IRREVOCABLE_BLOCKS:
            self._put(txid, None)
            if not is_mined and (record := self._channels.at(funding)) is not None:
                self._channels.apply(record, ev.SharedTxDoubleSpent(txid))
        elif after != row:
            self._put(txid, after)

    async def _winners_height(self, inputs: Collection[Outpoint], height: int) -> int:
        """The block of the attempt that has spent these inputs. For a foreign spend, the tip is a safe guess."""
        for txid, row in list(self.signed.items()):
            is_rival = any(each.outpoint in inputs for each in row.tx.inputs)
            if is_rival and (
                found := await self._client.txout(txid, row.tx.funding_index, with_mempool=False)
            ):
                return min(height, (await self._client.best_block()).height - found.confirmations + 1)
        return height

    def overdue(self, height: int) -> list[ChannelId]:
        """The channels whose shared transactions are so late that we take our inputs back."""
        by_channel: dict[ChannelId, list[SignedSharedTx]] = {}
        for row in self.signed.values():
            if not row.decided_height:
                by_channel.setdefault(row.channel_id, []).append(row)
        return [channel_id for channel_id, rows in by_channel.items() if self._is_overdue(rows, height)]

    def _is_overdue(self, rows: Collection[SignedSharedTx], height: int) -> bool:
        first = min(rows, key=lambda row: row.since_height)
        record = self._channels.by_id.get(first.channel_id)
        if any(is_relied_on(row.tx, self._channels) for row in rows):
            return False
        if record is not None and all(is_withdrawn(record.channel, row.tx.txid) for row in rows):
            return True
        is_open = record is not None and record.channel.phase not in ENDED
        if (
            is_open
            and not first.is_for_peer
            and any(row.tx.txid in self._publisher.waiting and not row.tx.remote_inputs for row in rows)
        ):
            return False  # it is complete, and the peer has no part in it: the operator can bump it
        return height - first.since_height >= (
            RECLAIM_FROM_PEER_BLOCKS if first.is_for_peer else RECLAIM_BLOCKS
        )

    async def reclaim(self, channel_id: ChannelId, feerate_per_kw: int) -> None:
        """Double-spend a channel's shared transactions, unless the mempool spends our inputs. Raises Refused."""
        async with self._fundings.exclusive():
            rows = [
                row for row in self.signed.values() if row.channel_id == channel_id and not row.decided_height
            ]
            ours = {
                each.outpoint: CandidateUtxo(each.outpoint, each.spent.sat, each.spent.script)
                for row in rows
                for each in row.tx.local_inputs
                if each.outpoint in row.confirmed
            }
            if (
                not ours
                or not self._client.is_trusted
                or any(await self._client.mempool_spenders(list(ours)))
            ):
                return
            if sent := await spend_back(self._wallets.current, list(ours.values()), feerate_per_kw):
                txid, fee_sat = sent
                log.warning(
                    "contribution_reclaimed",
                    channel=channel_id.hex(),
                    txid=txid[::-1].hex(),
                    fee_sat=fee_sat,
                )
