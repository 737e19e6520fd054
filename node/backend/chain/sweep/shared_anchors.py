"""Finds what the mempool has at the shared anchor of each unconfirmed zero-fee commitment.

Anyone can spend that anchor. A version 3 commitment has one child at most, which ours has to replace, whichever
output it spends (sibling eviction). If the mempool has another spend of the funding, our commitment and its child
replace that together (package RBF).
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.sweep.requests import UnconfirmedCommitment
from node.backend.chain.sweep.sweep_txs import SweepTxTracker
from node.backend.chain.wallet.fee_coins import FeeUtxoSource, MempoolCache
from node.bitcoin.transaction import TRUC_VERSION, parse
from node.wallet.planner.model import ReplaceableTx

MAX_CHILDREN = 25  # of a conflicting transaction, that are looked up for its feerate
CARRIED = "another's transaction spends its anchor or its funding, and pays for it"


class SharedAnchorState(Struct, frozen=True):
    is_in_mempool: bool
    our_child: bytes | None = None  # txid
    rival: ReplaceableTx | None = None
    is_other_commitment: bool = False  # the rival is one, which the channel has yet to hear of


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
        """The state of each shared anchor. `spenders` are those of the anchors. Raises Refused."""
        shared = {each.anchor.outpoint: each for each in commitments if each.anchor and each.is_truc}
        fundings = [parse(each.tx).inputs[0].outpoint for each in shared.values()]
        closes = await self._client.mempool_spenders(fundings) if shared else []
        found = {}
        for (anchor, commitment), close in zip(shared.items(), closes, strict=True):
            state = found[anchor] = await self._state(anchor, commitment, close, spenders[anchor])
            if state.our_child is None:
                self._sweeps.forget(anchor)
            if state.rival is not None:
                self._sweeps.obstacles.setdefault(anchor, CARRIED)
        return found

    async def splices(
        self, commitments: Sequence[UnconfirmedCommitment]
    ) -> dict[Outpoint, SharedAnchorState]:
        """By keyed anchor: the splice that keeps its commitment out of the mempool. Raises Refused."""
        spliced = [each for each in commitments if not each.is_truc and each.record.channel.splicing.inactive]
        fundings = [parse(each.tx).inputs[0].outpoint for each in spliced]
        spenders = await self._client.mempool_spenders(fundings) if spliced else []
        return {
            each.anchor.outpoint: await self._conflict(name)
            for each, name in zip(spliced, spenders, strict=True)
            if each.anchor and name and any(name == txid for txid, _ in each.record.channel.funding_outpoints)
        }

    async def _state(
        self, anchor: Outpoint, commitment: UnconfirmedCommitment, close: bytes | None, child: bytes | None
    ) -> SharedAnchorState:
        if child is None and close != anchor[0]:
            return await self._conflict(close) if close else SharedAnchorState(is_in_mempool=False)
        child = child or next(iter(await self._children(anchor[0], commitment.tx)), None)
        if child is None or await self._is_ours(anchor, commitment, child):
            return SharedAnchorState(is_in_mempool=True, our_child=child)
        return SharedAnchorState(is_in_mempool=True, rival=await self._rival(child))

    async def _children(self, name: bytes, tx: bytes) -> list[bytes]:
        outpoints = [(name, index) for index in range(len(parse(tx).outputs))]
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

    async def _rival(self, name: bytes) -> ReplaceableTx:
        return replace(await self._mempool.pending(name, ()), is_rival=True)

    async def _conflict(self, name: bytes) -> SharedAnchorState:
        """Another commitment or a splice, at the feerate of its best child if that is higher than its own."""
        found, tx = await self._rival(name), await self._client.raw_transaction(name)
        children = await self._children(name, tx) if tx else []
        entries = [await self._mempool.entry(each) for each in children[:MAX_CHILDREN]]
        rates = (each.package_per_kw for each in entries if each)
        return SharedAnchorState(
            is_in_mempool=False,
            rival=replace(found, feerate_per_kw=max(found.feerate_per_kw, *rates, 0)),
            is_other_commitment=self._client.is_trusted
            and tx is not None
            and parse(tx).version == TRUC_VERSION,
        )
