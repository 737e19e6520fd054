"""Gathers the fee planner's input from the closing channels, the mempool and the wallets."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.publisher import CLAIM, Publisher
from node.backend.chain.sweep.bids import Bid, Bids, Due
from node.backend.chain.sweep.requests import Stuck, commitment_of, htlc_of
from node.backend.chain.wallet.fee_coins import EVICTED, MAX_DOUBTED_WEIGHT, FeeCoins
from node.backend.channels.channels import Record
from node.bitcoin.transaction import parse
from node.channel.onchain.claims import Claim
from node.channel.onchain.fee_inputs import Utxo
from node.channel.opening import output_script
from node.errors import Refused
from node.wallet.planner.model import Commitment, Exposure, Htlc, Pending, Request, Situation

R = TypeVar("R", bound=Request)


class Demand(Struct, frozen=True, kw_only=True):
    """What needs the wallet in one round of the sweeper, or may later."""

    height: int
    estimates: Mapping[int, int]
    stuck: Sequence[Stuck]  # each with an anchor
    dues: Sequence[Due]
    later: Sequence[Claim]  # HTLC transactions that no block may hold yet
    exposures: Sequence[Exposure]
    reserve_sat: int

    def targets(self) -> dict[Outpoint, Stuck | Due]:
        """By the outpoint of the planner's request."""
        found: dict[Outpoint, Stuck | Due] = {due.claim.outpoint: due for due in self.dues}
        return found | {each.anchor.outpoint: each for each in self.stuck if each.anchor}


class Survey:
    """One snapshot of the mempool and the wallets. Any broadcast makes it outdated."""

    def __init__(
        self, client: ChainClient, publisher: Publisher, bids: Bids, coins: FeeCoins, demand: Demand
    ) -> None:
        self._client = client
        self._publisher = publisher
        self._bids = bids
        self._coins = coins
        self._demand = demand
        self._mempool = coins.mempool()
        self._children: dict[Outpoint, bytes] = {}  # txids, by anchor
        self._inputs: dict[bytes, list[Utxo]] = {}  # the wallet's, in our sweeps
        self._withdrawals: dict[bytes, list[Utxo]] = {}
        self._free: list[Utxo] = []
        self._reserved: frozenset[Outpoint] = frozenset()
        self.spends: dict[Outpoint, frozenset[Outpoint]] = {}  # of each child, by its anchor

    async def look(
        self, reserved: frozenset[Outpoint], known: Mapping[Outpoint, frozenset[Outpoint]]
    ) -> None:
        """`reserved`: UTXOs that fundings need. `known`: `spends` so far, for where bitcoind does not say."""
        self._reserved, demand = reserved, self._demand
        anchors = [each.anchor.outpoint for each in demand.stuck if each.anchor]
        try:  # only we can spend our anchor while the commitment is unconfirmed
            spenders = await self._client.mempool_spenders(anchors) if anchors else []
        except Refused:
            spenders = [bid.txid if (bid := self._bids.get(each)) else None for each in anchors]
        self._children = {each: name for each, name in zip(anchors, spenders, strict=True) if name}
        for anchor, name in self._children.items():
            is_known = anchor in known and self._bids.is_ours(anchor, name)
            self.spends[anchor] = known[anchor] if is_known else await self._spends(name)
            await self._link(name, self.spends[anchor] - {anchor})
        claimed = {due.claim.outpoint for due in demand.dues}
        for due in demand.dues:
            ours = due.spender if self._bids.is_ours(due.claim.outpoint, due.spender) else None
            if ours and ours not in self._inputs:
                await self._link(ours, await self._spends(ours) - claimed)
        taken = reserved.union(self._publisher.claim_coins, *self.spends.values())
        self._free = await self._coins.listed(self._mempool, taken)

    async def _spends(self, name: bytes) -> frozenset[Outpoint]:
        tx = self._publisher.claim(name)
        with suppress(Refused):
            tx = tx or await self._client.raw_transaction(name)
        return frozenset(each.outpoint for each in parse(tx).inputs) if tx else frozenset()

    async def _link(self, name: bytes, outpoints: Collection[Outpoint]) -> None:
        self._inputs[name] = await self._coins.inputs_of(sorted(outpoints), self._mempool)
        self._mempool.link(name, self._inputs[name])

    async def look_for_withdrawals(self) -> bool:
        """Whether there are any that a fee bump could replace."""
        with suppress(Refused):
            self._withdrawals = await self._coins.withdrawals(self._mempool, self._is_needed)
        for name, inputs in self._withdrawals.items():
            self._mempool.link(name, inputs)
        return bool(self._withdrawals)

    def _is_needed(self, outpoint: Outpoint) -> bool:
        return outpoint in self._reserved or any(
            map(self._publisher.is_funding, self._publisher.spenders_of(outpoint))
        )

    async def situation(self) -> Situation:
        demand, mempool = self._demand, self._mempool
        # a child of a sweep would raise the price of its replacements, which only a deadline justifies
        sweeps = frozenset(name for name, why in self._publisher.waiting.items() if why == CLAIM)
        sweeps -= self._inputs.keys()
        commitments = [await self._commitment(each) for each in demand.stuck]
        pendings: dict[bytes, Pending] = {}
        htlcs = [htlc for due in demand.dues if (htlc := await self._htlc(due, pendings))]
        return Situation(
            height=demand.height,
            estimates=demand.estimates,
            coins=[mempool.coin(each) for each in self._free],
            commitments=[each if each.stakes else replace(each, avoided=sweeps) for each in commitments],
            htlcs=[
                *(each if each.deadline_height else replace(each, avoided=sweeps) for each in htlcs),
                *(replace(htlc_of(each), locktime=each.from_height - 1) for each in demand.later),
            ],
            exposures=demand.exposures,
            reserve_sat=demand.reserve_sat,
            withdrawals=[
                Pending(txid=name, inputs=tuple(map(mempool.coin, inputs)))
                if name == EVICTED
                else await mempool.pending(name, inputs)
                for name, inputs in self._withdrawals.items()
            ],
        )

    async def _commitment(self, stuck: Stuck) -> Commitment:
        found = replace(commitment_of(stuck), funding=await self._funding(stuck.record))
        anchor, pending = found.outpoint, None
        if (name := self._children.get(anchor)) is not None:
            pending = await self._ours(anchor, name)
            if pending.weight and not pending.is_doubted:
                together = (found.fee_sat + pending.fee_sat) * 1_000 // (found.weight + pending.weight)
                pending = replace(pending, feerate_per_kw=min(pending.feerate_per_kw, together))
                self._bids.adopt(anchor, Bid(name, pending.feerate_per_kw))
        elif found.feerate_per_kw > self._bids.last(anchor, 0)[0]:
            self._bids.offered(anchor, found.feerate_per_kw)
        return self._with_history(replace(found, pending=pending), stuck.record)

    async def _funding(self, record: Record) -> Utxo | None:
        """The funding output while it is in the mempool."""
        channel = record.channel
        if (funding := channel.funding) is None or funding.height:
            return None
        if (entry := await self._mempool.entry(funding.txid)) is None:
            return None
        size = entry.ancestor_weight
        if not self._client.is_trusted:
            size = min(size, MAX_DOUBTED_WEIGHT)
        outpoint = funding.txid, funding.output_index
        return Utxo(outpoint, channel.funding_sat, output_script(channel), size, entry.ancestor_fee_sat)

    async def _htlc(self, due: Due, pendings: dict[bytes, Pending]) -> Htlc | None:
        outpoint, name, pending = due.claim.outpoint, due.spender, None
        if name is not None and self._bids.is_ours(outpoint, name):
            pending = pendings[name] = pendings.get(name) or await self._ours(outpoint, name)
        elif name is not None and not self._bids.yields(due):
            pending = replace(await self._mempool.pending(name, ()), is_rival=True)
        elif name is not None and self._client.is_trusted:  # a fallback may have made it up
            return None
        found = replace(htlc_of(due.claim), pending=pending, is_rejected=outpoint in self._bids.rejected)
        return self._with_history(found, due.record)

    async def _ours(self, outpoint: Outpoint, name: bytes) -> Pending:
        pending = await self._mempool.pending(name, self._inputs.get(name, ()))
        if pending.weight and not pending.is_doubted:
            return pending
        known = self._bids.get(outpoint)  # an overstated feerate would end all bumping
        return replace(pending, feerate_per_kw=known.feerate_per_kw if known and known.txid == name else 0)

    def _with_history(self, request: R, record: Record) -> R:
        last_per_kw, is_passed_over = self._bids.last(request.outpoint, self._demand.height)
        wished = self._bids.wished(record)
        return replace(request, wished_per_kw=wished, last_per_kw=last_per_kw, is_passed_over=is_passed_over)
