"""Finds what the mempool has in the way of each unconfirmed commitment and its CPFP child.

If it has another spend of the funding, our commitment and its child replace that together (package RBF).

Anyone can spend the shared anchor of a zero-fee commitment. A version 3 commitment has one child at most, which ours has
to replace, whichever output it spends (sibling eviction).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.feebump.sweep_txs import SweepTxTracker
from node.backend.chain.wallet.fee_coins import FeeUtxoSource, MempoolCache
from node.bitcoin.transaction import parse
from node.errors import Refused
from node.feebump.planner.model import ReplaceableTx
from node.feebump.requests import UnconfirmedCommitment
from node.runtime.runtime import Runtime

MAX_CHILDREN = 25  # of a conflicting transaction, that are looked up for its feerate
CARRIED = "another's transaction spends its anchor or its funding, and pays for it"


class SharedAnchorState(Struct, frozen=True):
    is_in_mempool: bool
    our_child: bytes | None = None  # txid
    rival: ReplaceableTx | None = None
    is_other_commitment: bool = False  # the rival is one, which the channel has yet to hear of


class SharedAnchorPoller:
    """Asks for a round when a shared anchor's spender changes. No watch reports that, so a peer could cycle our child out."""

    def __init__(
        self, runtime: Runtime, client: ChainClient, sweeps: SweepTxTracker, on_change: Callable[[], None]
    ) -> None:
        self._runtime = runtime
        self._client = client
        self._sweeps = sweeps
        self._on_change = on_change
        self._spenders: dict[Outpoint, bytes | None] = {}  # by anchor, at the last poll
        self._is_polling = False

    def watch(self, commitments: Iterable[UnconfirmedCommitment]) -> None:
        """From now on, poll the shared anchors of those that have a deadline."""
        anchors = (tx.anchor.outpoint for tx in commitments if tx.anchor and tx.is_truc and tx.stakes)
        self._spenders = {anchor: self._spenders.get(anchor) for anchor in anchors}

    def on_tick(self) -> None:
        if self._spenders and not self._is_polling:
            self._is_polling = True
            self._runtime.spawn(self._poll(list(self._spenders)), "shared anchors")

    async def _poll(self, anchors: Sequence[Outpoint]) -> None:
        try:
            spenders = await self._client.mempool_spenders(anchors)
        except Refused:  # the sweeper's retries go on
            return
        finally:
            self._is_polling = False
        for anchor, spender in zip(anchors, spenders, strict=True):
            if anchor not in self._spenders:
                continue
            child = self._sweeps.get(anchor)
            if spender != (child.txid if child else self._spenders[anchor]):
                self._on_change()
            self._spenders[anchor] = spender


class SharedAnchorLookup:
    def __init__(
        self, client: ChainClient, sweeps: SweepTxTracker, coins: FeeUtxoSource, mempool: MempoolCache
    ) -> None:
        self._client = client
        self._sweeps = sweeps
        self._coins = coins
        self._mempool = mempool

    async def states(
        self, commitments: Sequence[UnconfirmedCommitment], spenders: Mapping[Outpoint, bytes | None]
    ) -> dict[Outpoint, SharedAnchorState]:
        """By anchor: the state of each that is shared or has a conflict. `spenders` are the anchors'. Raises Refused."""
        childless = {
            tx.anchor.outpoint: tx
            for tx in commitments
            if tx.anchor and (tx.is_truc or not spenders[tx.anchor.outpoint])
        }
        fundings = [parse(commitment.tx).inputs[0].outpoint for commitment in childless.values()]
        closes = await self._client.mempool_spenders(fundings) if childless else []
        states = {}
        for (anchor, commitment), close in zip(childless.items(), closes, strict=True):
            if (state := await self._state(anchor, commitment, close, spenders[anchor])) is None:
                continue
            states[anchor] = state
            if state.our_child is None:
                self._sweeps.forget(anchor)
            if state.rival is not None:
                self._sweeps.delay_reasons.setdefault(anchor, CARRIED)
        return states

    async def _state(
        self, anchor: Outpoint, commitment: UnconfirmedCommitment, close: bytes | None, child: bytes | None
    ) -> SharedAnchorState | None:
        if child is None and close is not None and close != anchor[0]:
            return await self._conflict(close, commitment)
        if not commitment.is_truc:
            return None
        if child is None and close is None:
            return SharedAnchorState(is_in_mempool=False)
        child = child or next(iter(await self._children(anchor[0], commitment.tx)), None)
        if child is None or await self._is_ours(anchor, commitment, child):
            return SharedAnchorState(is_in_mempool=True, our_child=child)
        return SharedAnchorState(is_in_mempool=True, rival=await self._rival(child))

    async def _children(self, txid: bytes, tx: bytes) -> list[bytes]:
        outpoints = [(txid, index) for index in range(len(parse(tx).outputs))]
        return list(dict.fromkeys(filter(None, await self._client.mempool_spenders(outpoints))))

    async def _is_ours(self, anchor: Outpoint, commitment: UnconfirmedCommitment, child: bytes) -> bool:
        """After a restart, only the inputs that need our keys tell."""
        if self._sweeps.is_ours(anchor, child):
            return True
        if (tx := await self._client.raw_transaction(child)) is None:
            return False
        own = commitment.balance
        if own is not None and any(each.outpoint == own.outpoint for each in parse(tx).inputs):
            return True
        return await self._coins.is_ours(tx)

    async def _rival(self, txid: bytes) -> ReplaceableTx:
        return replace(await self._mempool.pending(txid, ()), is_rival=True)

    async def _conflict(
        self, spender_txid: bytes, commitment: UnconfirmedCommitment
    ) -> SharedAnchorState | None:
        """Another commitment or a splice, at the feerate of its best child if that is higher than its own."""
        channel = commitment.record.channel
        is_known = any(spender_txid == txid for txid, _ in channel.funding_outpoints)
        is_known |= (
            commitment.is_replacement and channel.spent is not None and channel.spent.txid == spender_txid
        )
        if not (is_known or commitment.is_truc or self._client.is_trusted):  # a fallback may have made it up
            return None
        rival, tx = await self._rival(spender_txid), await self._client.raw_transaction(spender_txid)
        children = await self._children(spender_txid, tx) if tx else []
        entries = [await self._mempool.entry(child) for child in children[:MAX_CHILDREN]]
        feerates_per_kw = (entry.package_per_kw for entry in entries if entry)
        return SharedAnchorState(
            is_in_mempool=False,
            rival=replace(rival, feerate_per_kw=max(rival.feerate_per_kw, *feerates_per_kw, 0)),
            is_other_commitment=self._client.is_trusted and tx is not None and not is_known,
        )
