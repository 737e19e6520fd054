"""Broadcasts our channels' transactions, and rebroadcasts them until they confirm.

What to broadcast is derived from each channel's view of the chain: its funding while that is unconfirmed, and
a close while no block spends the funding. So a reorg causes a rebroadcast, and a restart sends nothing that
has confirmed. A transaction is dropped once it is too deep for a reorg, or with its channel. The sweeper
decides about sweeps.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum
from itertools import islice

from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    ChainClient,
    ChainUnavailable,
    Outpoint,
    disputes_as_rejections,
)
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.unconfirmed import ancestors, unconfirmed
from node.backend.channels.channels import ChannelRegistry, most_credible
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import PUBLISHES, BroadcastRow
from node.bitcoin.transaction import TRUC_VERSION, parse, txid_of
from node.channel.fundings import fundings
from node.channel.model import Channel, Funding
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wire.ids import ChannelId

TRIED_S = 10.0  # the longest that a caller waits for the first broadcast
AT_ONCE = 8  # concurrent rebroadcasts: a thousand closes leave thousands, and bitcoind has other callers
MAX_PAUSE_BLOCKS = 144  # between broadcasts of a transaction with missing inputs
MAX_CLOSES = 4  # mutual closes kept per channel: a peer can make us sign thousands, and one is enough
MISSING_INPUTS = -25

FUNDING, MUTUAL_CLOSE, CLAIM, COMMITMENT = "funding", "mutual close", "claim", "commitment"
SPLICE = "splice"

log = logs.get("publish")


class BroadcastAction(Enum):
    SEND = "send"
    KEEP = "keep"  # a reorg may require broadcasting it again
    DROP = "drop"


def broadcast_action(txid: bytes, spends: frozenset[Outpoint], ch: Channel | None) -> BroadcastAction:
    """Whether to send, keep or drop a channel's funding transaction, a splice, or a close."""
    if ch is None or ch.funding is None:
        return BroadcastAction.DROP
    known = fundings(ch)
    if (made := next((each for each in known if each.info.txid == txid), None)) is not None:
        height = made.info.height
        if not (height or made.index or ch.splicing.index) and made.outpoint != ch.funding.outpoint:
            # an RBF attempt of an open: the channel publishes it again if it has to
            return BroadcastAction.DROP
        is_conflicted = made.splice is not None and (
            made.splice.is_double_spent or made.splice.conflict_height
        )
        if not height and (is_conflicted or _is_replaced(made, known)):
            return BroadcastAction.KEEP
    else:
        height = ch.spent.height if ch.spent is not None else 0
        if not height and ch.funding.outpoint not in spends:  # it closes a funding that has lost, for now
            return BroadcastAction.KEEP
    if not height:
        return BroadcastAction.SEND
    return BroadcastAction.DROP if ch.height >= height + IRREVOCABLE_BLOCKS else BroadcastAction.KEEP


def _is_replaced(made: Funding, known: Iterable[Funding]) -> bool:
    """Whether a rival has confirmed, or pays more and still can."""

    def feerate_per_kw(funding: Funding) -> int:
        splice = funding.splice
        can_confirm = splice is not None and splice.can_be_published
        return splice.shared.parameters.feerate_per_kw if splice and can_confirm else 0

    return any(
        each.index == made.index and (each.info.height or feerate_per_kw(each) > feerate_per_kw(made))
        for each in known
    )


class _PendingTx:
    __slots__ = (
        "blocks",
        "is_conflicted",
        "left_sat",
        "next_try",
        "pause",
        "spends",
        "tx",
        "txid",
        "why",
    )

    def __init__(self, tx: bytes, why: str) -> None:
        parsed = parse(tx)
        self.tx = tx
        self.why = why
        self.spends = frozenset(each.outpoint for each in parsed.inputs)
        self.txid = txid_of(tx)
        self.left_sat = sum(output.sat for output in parsed.outputs)  # after the fee
        self.blocks = 0  # seen so far
        self.next_try = 0
        self.pause = 1
        self.is_conflicted = False  # a funding that a block has double-spent


class TxPublisher:
    # set by the sweeper: whether this channel's commitment may go out without a child now
    may_send_alone: Callable[[ChannelId], Awaitable[bool]]

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._waiting: dict[bytes, _PendingTx] = {}  # by txid
        self._spenders: dict[Outpoint, set[bytes]] = {}  # txids of the pending transactions
        self._due: dict[bytes, None] = {}  # txids, to be tried again in this order
        self._is_trying = False
        self._claimed: frozenset[Outpoint] = frozenset()
        self._first_tries: dict[bytes, asyncio.Task[None]] = {}  # by txid, until it is answered

    def load(self, store: Store) -> None:
        for row in PUBLISHES.all.read(store):
            self._keep(row.txid, _PendingTx(row.tx, row.why))

    def _keep(self, txid: bytes, waiting: _PendingTx) -> None:
        self._waiting[txid] = waiting
        self._wallets.published(waiting.tx, is_funding=waiting.why == FUNDING)
        for outpoint in waiting.spends:
            self._spenders.setdefault(outpoint, set()).add(txid)

    @property
    def waiting(self) -> dict[bytes, str]:
        """The unconfirmed transactions: txid and purpose."""
        return {
            txid: each.why
            for txid, each in self._waiting.items()
            if self._broadcast_action(txid) is BroadcastAction.SEND
        }

    @property
    def claim_coins(self) -> frozenset[Outpoint]:
        """The outpoints that our pending sweeps spend."""
        return frozenset().union(*(each.spends for each in self._waiting.values() if each.why == CLAIM))

    def transaction(self, txid: bytes) -> bytes:
        """The raw transaction of a txid in `waiting`."""
        return self._waiting[txid].tx

    def is_funding(self, txid: bytes) -> bool:
        return txid in self._waiting and self._waiting[txid].why == FUNDING

    def unconfirmed_fundings(self) -> list[bytes]:
        """The funding transactions that may still confirm."""
        fundings = ((txid, each.tx) for txid, each in self._waiting.items() if each.why == FUNDING)
        return [tx for txid, tx in fundings if self._broadcast_action(txid) is BroadcastAction.SEND]

    def set_conflicted(self, txid: bytes, *, is_conflicted: bool) -> None:
        """A conflicted funding is not broadcast and needs no UTXO. It is kept, since a reorg may revive it."""
        waiting = self._waiting[txid]
        if is_conflicted:
            waiting.is_conflicted = True
            self._release(txid, waiting)
        else:
            self._keep(txid, _PendingTx(waiting.tx, waiting.why))

    def claim(self, txid: bytes) -> bytes | None:
        """A pending sweep, possibly from before a restart."""
        waiting = self._waiting.get(txid)
        return waiting.tx if waiting is not None and waiting.why == CLAIM else None

    def claims_of(self, outpoint: Outpoint) -> list[bytes]:
        """The stored sweeps of an output. There are several if the answer to a replacement was lost."""
        return sorted(txid for txid in self._spenders.get(outpoint, ()) if self._waiting[txid].why == CLAIM)

    def spenders_of(self, outpoint: Outpoint) -> frozenset[bytes]:
        """The txids of our fundings, closes and sweeps that spend it, until they are deeply confirmed."""
        return frozenset(self._spenders.get(outpoint, ()))

    def adopt_claim(self, tx: bytes) -> None:
        """Store a sweep of ours that was found in the mempool."""
        self._journal.write(PUBLISHES.add, *BroadcastRow(txid_of(tx), tx, CLAIM))
        self._keep(txid_of(tx), _PendingTx(tx, CLAIM))

    def drop_claims(self, txids: Iterable[bytes]) -> None:
        self._drop(list(txids))

    async def send_claim(self, tx: bytes) -> None:
        """Store a sweep, broadcast it, and drop the sweeps that it replaces. Raises Refused."""
        txid, new = txid_of(tx), _PendingTx(tx, CLAIM)
        is_new = txid not in self._waiting
        self._journal.write(PUBLISHES.add, *BroadcastRow(txid, tx, CLAIM))
        await self._journal.stored()  # with the preimage that it reveals
        self._keep(txid, new)
        try:
            with disputes_as_rejections():  # its own cap is checked; bitcoind's would let a rival outbid it
                await self._client.send_raw_transaction(tx, is_child=True)
        except BitcoindRpcError:
            if is_new:  # sent again later, it could double-spend a UTXO that is used otherwise by then
                self._drop([txid])
            raise
        self.drop_claims(
            other for each in sorted(new.spends) for other in self.claims_of(each) if other != txid
        )

    async def resend_claim(self, txid: bytes) -> bool:
        """Rebroadcast a sweep, and return whether bitcoind accepted it. Raises ChainUnavailable."""
        try:
            with disputes_as_rejections():
                await self._client.send_raw_transaction(self._waiting[txid].tx, is_child=True)
        except BitcoindRpcError as error:
            log.info("claim_evicted", txid=txid[::-1].hex(), error=str(error))
            return False
        return True

    def set_claimable(self, outpoints: frozenset[Outpoint]) -> None:
        """Set the outputs that can be claimed now, and drop the sweeps that spend none of them."""
        self._claimed = outpoints
        claims = [(txid, each) for txid, each in self._waiting.items() if each.why == CLAIM]
        self._drop([txid for txid, each in claims if not each.spends & outpoints])

    def _broadcast_action(self, txid: bytes) -> BroadcastAction:
        waiting = self._waiting[txid]
        if waiting.why == CLAIM:
            return BroadcastAction.SEND if waiting.spends & self._claimed else BroadcastAction.KEEP
        channel = self._channel_of(waiting)
        if waiting.why == COMMITMENT and channel is not None and channel.restart.is_old_copy:
            return (
                BroadcastAction.DROP
            )  # since it was stored, the database has turned out stale: it may be revoked
        return (
            BroadcastAction.KEEP
            if waiting.is_conflicted and channel is not None
            else broadcast_action(txid, waiting.spends, channel)
        )

    def _channel_of(self, waiting: _PendingTx) -> Channel | None:
        """A funding output is an input or an output of all that is published here, except sweeps."""
        records = (*map(self._channels.at, sorted(waiting.spends)), *self._channels.funded_by(waiting.txid))
        record = most_credible(filter(None, records))
        return None if record is None else record.channel

    def _needs_child(self, waiting: _PendingTx) -> bool:
        """Whether it is a zero-fee commitment. The sweeper submits that as a package, and reports a rejection."""
        return waiting.why == COMMITMENT and parse(waiting.tx).version == TRUC_VERSION

    def _has_deadline(self, waiting: _PendingTx) -> bool:
        """Whether the channel has HTLCs, which rules out a backoff.

        A missing input, such as a zero-conf funding, may confirm in any block.
        """
        channel = self._channel_of(waiting)
        return channel is not None and bool(channel.offered or channel.received)

    def publish(self, tx: bytes, why: str) -> None:
        """Broadcast a stored transaction now, and at every block until it confirms."""
        txid, new = txid_of(tx), _PendingTx(tx, why)
        if why == SPLICE and txid in self._waiting:  # `block` sends it again
            return
        self._keep(txid, new)
        if why == MUTUAL_CLOSE and txid in self._drop_surplus(new.spends):
            return
        task = self._first_tries[txid] = self._runtime.spawn(self._try(txid), "publish")
        task.add_done_callback(lambda _: self._first_tries.pop(txid, None))

    def _drop_surplus(self, spends: frozenset[Outpoint]) -> list[bytes]:
        """Keep a channel's MAX_CLOSES mutual closes with the highest fees, the older on a tie.

        Returns the txids of those dropped.
        """
        rivals = [
            txid for txid, each in self._waiting.items() if each.why == MUTUAL_CLOSE and each.spends == spends
        ]
        surplus = sorted(rivals, key=lambda txid: self._waiting[txid].left_sat)[MAX_CLOSES:]
        self._drop(surplus)
        return surplus

    def forget(self, outpoint: Outpoint, channel_id: bytes = b"") -> None:
        """Drop the channel's spends of this funding output. A peer may have named an output that others spend."""
        for txid in sorted(self._spenders.get(outpoint, ())):  # a set's order differs between processes
            channel = self._channel_of(waiting := self._waiting[txid])
            if waiting.why != CLAIM and (channel is None or channel.channel_id == channel_id):
                self._drop([txid])

    def _drop(self, txids: Iterable[bytes]) -> None:
        for txid in txids:
            waiting = self._waiting.pop(txid, None)
            if waiting is None:
                continue
            self._journal.write(PUBLISHES.delete, txid)
            if not waiting.is_conflicted:
                self._release(txid, waiting)

    def _release(self, txid: bytes, waiting: _PendingTx) -> None:
        self._wallets.dropped(txid)
        for outpoint in waiting.spends:
            self._spenders[outpoint].discard(txid)
            if not self._spenders[outpoint]:
                del self._spenders[outpoint]

    async def tried(self, txid: bytes) -> None:
        """Wait for bitcoind's answer to the first broadcast, for at most TRIED_S."""
        task = self._first_tries.get(txid)
        if task is not None:
            await asyncio.wait({task}, timeout=TRIED_S)

    def block(self, *, is_reorg: bool = False) -> None:
        """Rebroadcast what is due. After a reorg that is everything, since missing inputs may be back."""
        needs = {txid: self._broadcast_action(txid) for txid in self._waiting}
        self._drop([txid for txid, each in needs.items() if each is BroadcastAction.DROP])
        for txid, waiting in self._waiting.items():
            if needs[txid] is BroadcastAction.KEEP or waiting.why == CLAIM:  # the sweeper sends those again
                continue
            waiting.blocks += 1
            if is_reorg or waiting.blocks >= waiting.next_try or self._has_deadline(waiting):
                self._due[txid] = None
        if self._due and not self._is_trying:
            self._is_trying = True
            self._runtime.spawn(self._try_due(), "publish")

    async def _try_due(self) -> None:
        try:
            while self._due:
                txids = list(islice(self._due, AT_ONCE))
                for txid in txids:
                    del self._due[txid]
                await asyncio.gather(*map(self._try, txids))
        finally:
            self._is_trying = False

    async def _send(self, waiting: _PendingTx) -> None:
        try:
            with disputes_as_rejections():
                await self._client.send_raw_transaction(waiting.tx)
        except BitcoindRpcError as error:
            if (
                error.code != MISSING_INPUTS
                or waiting.why not in (FUNDING, SPLICE)
                or not await self._send_ancestors(waiting)
            ):
                raise
            with disputes_as_rejections():
                await self._client.send_raw_transaction(waiting.tx)

    async def _send_ancestors(self, waiting: _PendingTx) -> bool:
        """Rebroadcast its unconfirmed ancestors. Returns whether there are any and all were accepted.

        bitcoind's wallet may wait 36 hours to rebroadcast an evicted CPFP child or withdrawal.
        """
        if self._wallets.kind == "builtin":
            return False
        try:
            found = ancestors(await unconfirmed(self._wallets.current), waiting.spends)
            for tx in found:
                await self._client.send_raw_transaction(tx.raw, is_child=True)
        except Refused as error:
            log.debug("not_seen", error=str(error))
            return False
        return bool(found)

    async def _may_send_commitment(self, waiting: _PendingTx) -> bool:
        channel = self._channel_of(waiting)
        if channel is None or not await self.may_send_alone(channel.channel_id):
            return False
        # after the wait, in which the database may have turned out stale
        return (
            waiting.txid in self._waiting and self._broadcast_action(waiting.txid) is not BroadcastAction.DROP
        )

    async def _try(self, txid: bytes) -> None:
        waiting = self._waiting.get(txid)
        if waiting is None or (waiting.why == COMMITMENT and not await self._may_send_commitment(waiting)):
            return
        try:
            await self._send(waiting)
        except BitcoindRpcError as error:
            self._wallets.rejected(txid)
            # both sides may have signed one, and one is enough
            is_expected = waiting.why == MUTUAL_CLOSE or self._needs_child(waiting)
            if waiting.blocks == 0 and not is_expected:
                log.warning("not_published", txid=txid[::-1].hex(), why=waiting.why, error=str(error))
            if error.code == MISSING_INPUTS:
                waiting.next_try = waiting.blocks + waiting.pause
                waiting.pause = min(2 * waiting.pause, MAX_PAUSE_BLOCKS)
        except ChainUnavailable as error:
            log.warning("chain_unavailable", error=str(error))
