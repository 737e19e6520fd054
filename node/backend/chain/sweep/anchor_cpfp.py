"""CPFP for unconfirmed commitments: a child spends our anchor, and pays what the commitment lacks (BOLT 3, anchors).

The fee comes from the wallet and is bounded by what is at stake. Nothing is stored: after a restart the child is found
in the mempool.
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import (
    ChainClient,
    MempoolEntry,
    Outpoint,
    RpcError,
    disputes_as_rejections,
)
from node.backend.chain.sweep.bids import Bid, Bids, is_replacement
from node.backend.chain.sweep.fee_bumper import VERSION
from node.backend.chain.wallet.evicted_fundings import EvictedFundings
from node.backend.chain.wallet.fee_wallet import FeeWallet, Lent, added
from node.backend.channels.channels import Record
from node.backend.store.journal import Journal
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Input, Transaction, parse, txid, weight
from node.channel.commitments import published
from node.channel.model import SAT, Channel, Phase
from node.channel.onchain.claim_fees import (
    BARE_WEIGHT,
    BUDGET_PERCENT,
    fee_sat,
    input_weight,
    is_urgent,
    is_worth_bumping,
    push_feerate_per_kw,
    push_market_per_kw,
)
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import Claim, anchor, claims
from node.channel.onchain.fee_inputs import CHANGE_WEIGHT, P2WPKH_INPUT_WEIGHT, Need, Selection, Utxo, select
from node.channel.opening import output_script
from node.errors import Refused
from node.runtime import logs

CHILD_WEIGHT = BARE_WEIGHT + 279 + P2WPKH_INPUT_WEIGHT + CHANGE_WEIGHT  # with the anchor and one UTXO
HTLC_TX_WEIGHT = 706 + P2WPKH_INPUT_WEIGHT + CHANGE_WEIGHT  # with its fee input
MAX_DOUBTED_WEIGHT = 4_000  # of a funding and its ancestors, which a fallback could make up to raise our fee
# Where only our balance waits, CPFP saves time and nothing else:
CALM_BUDGET_PERCENT, MAX_CALM_FEE_SAT = 5, 10_000

log = logs.get("push")


class Stuck(Struct, frozen=True):
    """A commitment that waits for a block."""

    record: Record
    tx: bytes  # the one that was seen, or else ours
    anchor: Claim | None  # ours
    sat: int  # in HTLCs with a deadline
    deadline_height: int | None
    funding: Utxo | None = None  # while the mempool has it: a miner has to take it too

    @property
    def fee_sat(self) -> int:
        return self.record.channel.funding_sat - sum(output.sat for output in parse(self.tx).outputs)

    @property
    def feerate_per_kw(self) -> int:
        """Without a child."""
        fee, size = self.fee_sat, weight(self.tx)
        if self.funding is None:
            return fee * 1_000 // size
        together = (fee + self.funding.ancestor_fee_sat) * 1_000 // (size + self.funding.ancestor_weight)
        return min(fee * 1_000 // size, together)

    def needs_sat(self, height: int, estimates: Mapping[int, int]) -> int:
        """What others should leave in the wallet for it."""
        if self.deadline_height is None:
            return 0
        market = push_market_per_kw(self.deadline_height, height, estimates)
        return max(0, fee_sat(market, weight(self.tx) + CHILD_WEIGHT) - self.fee_sat)


class Pusher:
    def __init__(
        self, journal: Journal, client: ChainClient, bids: Bids, wallet: FeeWallet, evicted: EvictedFundings
    ) -> None:
        self._journal = journal
        self._client = client
        self._bids = bids
        self._wallet = wallet
        self._evicted = evicted
        self._children: dict[Outpoint, frozenset[Outpoint]] = {}  # what each spends, by its anchor

    @property
    def coins(self) -> frozenset[Outpoint]:
        """What the children that are out spend."""
        return frozenset().union(*self._children.values())

    def keep(self, anchors: frozenset[Outpoint]) -> None:
        self._children = {each: spends for each, spends in self._children.items() if each in anchors}

    async def push(self, stuck: Stuck, height: int, estimates: Mapping[int, int], kept_sat: int) -> None:
        """Raise the package's feerate to what its HTLCs or the operator ask for. Raises Refused.

        `kept_sat`: what other transactions need of the wallet.
        """
        ours, channel = stuck.anchor, stuck.record.channel
        if ours is None:
            return
        bare_weight = weight(stuck.tx) + BARE_WEIGHT + input_weight(ours)
        size = weight(stuck.tx) + CHILD_WEIGHT
        curve = push_feerate_per_kw(stuck.sat, stuck.deadline_height, size, height, estimates)
        wished = self._bids.wished(stuck.record)
        wanted = max(self._bids.paced(ours.outpoint, curve, height, estimates), wished)
        market = min(wanted, push_market_per_kw(stuck.deadline_height, height, estimates))
        # an operator's feerate is paid whatever is at stake
        budget_sat = (
            channel.funding_sat if wished >= wanted else max(fee_sat(wished, size), _budget_sat(stuck))
        )
        stuck = replace(stuck, funding=await self._funding(channel, ours, max(market, wished), budget_sat))
        if stuck.feerate_per_kw >= wanted:  # a child would pay for nothing but itself
            self._bids.offered(ours.outpoint, stuck.feerate_per_kw)
            return
        child, entry = await self._child_in_mempool(stuck, ours)
        known = self._bids.get(ours.outpoint) if child else None
        if known and not is_worth_bumping(known.feerate_per_kw, wanted):  # bolt5.failing.raise_fee
            return
        if not budget_sat or not await self._is_unconfirmed(channel, height):
            return
        kept_sat += fee_sat(market, HTLC_TX_WEIGHT) * (len(channel.offered) + len(channel.received))
        must = wished or is_urgent(stuck.deadline_height, height)

        async def fund(lent: Lent) -> None:
            need = Need(
                weight=bare_weight,
                feerate_per_kw=wanted,  # bolt5.failing.anchor
                max_fee_sat=min(budget_sat, max(lent.sat - kept_sat, lent.sat // 2)),
                paid_sat=stuck.fee_sat + ours.sat,
                replaced_fee_sat=entry.descendant_fee_sat if entry and must else 0,
                needs_change=True,
                change_outputs=lent.change_outputs,
                unconfirmed=(stuck.funding,) if stuck.funding else (),
            )
            chosen = select(need, lent.kept, lent.free)
            is_short = chosen is None or (chosen.feerate_per_kw < market and chosen.fee_sat < budget_sat)
            if is_short and stuck.deadline_height is not None:
                self._wallet.lacks(fee_sat(market, size) - stuck.fee_sat)
            rival = entry if self._client.is_trusted else None  # a made-up one must not hold up the CPFP
            if chosen is not None and _improves(stuck, ours, chosen, rival):
                self._bids.offered(ours.outpoint, chosen.feerate_per_kw)
                await self._broadcast(stuck, ours, chosen)
                self._bids.replaced(entry)

        await self._wallet.spend(child, {ours.outpoint}, fund)

    async def _funding(
        self, channel: Channel, ours: Claim, feerate_per_kw: int, budget_sat: int
    ) -> Utxo | None:
        """The funding output while it is in the mempool. A funding of ours that was evicted is put back first."""
        funding = channel.funding
        if funding is None or funding.height:
            return None
        entry = await self._bids.entry(funding.txid)
        if entry is None and channel.is_opener:
            script = partial(self._wallet.change_script, ours.outpoint)
            try:
                await self._evicted.readmit(funding.txid, script, feerate_per_kw, budget_sat)
            except RpcError as error:  # another bitcoind may have it, and take the commitment's child
                log.warning("not_pushed", txid=funding.txid[::-1].hex(), error=str(error))
            entry = await self._bids.entry(funding.txid)
        if entry is None:
            return None
        size = entry.ancestor_weight
        if not self._client.is_trusted:
            size = min(size, MAX_DOUBTED_WEIGHT)
        outpoint = funding.txid, funding.output_index
        return Utxo(outpoint, channel.funding_sat, output_script(channel), size, entry.ancestor_fee_sat)

    async def _child_in_mempool(self, stuck: Stuck, ours: Claim) -> tuple[bytes | None, MempoolEntry | None]:
        """Only we can spend our anchor while the commitment is unconfirmed."""
        known = self._bids.get(ours.outpoint)
        try:
            (child,) = await self._client.mempool_spenders([ours.outpoint])
        except Refused:
            child = known.txid if known else None
        if child is None:
            self._children.pop(ours.outpoint, None)
            return None, None
        entry = await self._bids.entry(child)
        if entry is not None and self._client.is_trusted and not self._bids.is_ours(ours.outpoint, child):
            feerate = (stuck.fee_sat + entry.fee_sat) * 1_000 // (weight(stuck.tx) + entry.weight)
            with_ancestors = entry.ancestor_fee_sat * 1_000 // entry.ancestor_weight
            self._bids.adopt(ours.outpoint, Bid(child, min(feerate, with_ancestors)))
        return child, entry

    async def _is_unconfirmed(self, channel: Channel, height: int) -> bool:
        """A block that we are yet to process may hold it, and a child would then be accepted for nothing."""
        assert channel.funding is not None, "a commitment spends it"
        if not self._client.is_trusted:  # a fallback proves its height, and not its UTXO set
            return self._bids.tip_height <= height
        with suppress(Refused):
            outpoint = channel.funding.txid, channel.funding.output_index
            return not channel.funding.height or (await self._client.unspent([outpoint]))[0]
        return True

    async def _broadcast(self, stuck: Stuck, ours: Claim, chosen: Selection) -> None:
        record = stuck.record
        inputs, change = added(chosen, await self._wallet.change_script(ours.outpoint))
        inputs.append(Input(*ours.outpoint, REPLACEABLE_SEQUENCE))
        bare = Transaction(VERSION, tuple(inputs), tuple(change), 0).serialize()
        complete = await self._wallet.sign(bare, [ours], chosen)
        child = signed(record.channel, record.keys, ours, complete, len(inputs) - 1)
        # a commitment that left before its close was durable could be revoked later
        await self._journal.stored()
        if not is_waiting(record.channel):
            return
        try:  # one by one, bitcoind returns only once its wallet knows the child
            with disputes_as_rejections():
                await self._client.send_raw_transaction(stuck.tx)
                await self._client.send_raw_transaction(child, is_child=True)
        except RpcError:
            with disputes_as_rejections():
                await self._client.submit_package([stuck.tx, child])
        self._children[ours.outpoint] = frozenset(each.outpoint for each in inputs)
        self._bids.adopt(ours.outpoint, Bid(txid(child), chosen.feerate_per_kw))
        log.info(
            "pushed",
            channel=record.channel.channel_id.hex(),
            fee_sat=chosen.fee_sat + ours.sat,
            feerate_per_kw=chosen.feerate_per_kw,
        )


def is_waiting(channel: Channel) -> bool:
    """Whether it was force-closed, by us or by the peer, and no block holds the commitment."""
    if channel.spent is None:
        return channel.phase is Phase.FORCE_CLOSED and not channel.is_doubted
    if channel.is_stale and channel.spent.kind in {"local", "own_old"}:  # it may be revoked
        return False
    return channel.spent.kind != "mutual" and not channel.spent.height


def bump_cost_sat(record: Record, feerate_per_kw: int) -> int:
    """About what the wallet pays for a force close at this feerate: CPFP, and the fee inputs of HTLC transactions."""
    channel = record.channel
    if not channel.form.has_anchors:
        return 0
    cost_sat = 0
    if is_waiting(channel):
        stuck = stuck_of(record, 0, None)
        cost_sat = max(0, fee_sat(feerate_per_kw, weight(stuck.tx) + CHILD_WEIGHT) - stuck.fee_sat)
        is_ours = channel.spent is None or channel.spent.kind == "local"
        htlcs = channel.local_view.untrimmed_count if is_ours else 0
    else:
        htlcs = sum(claim.pays is not None for claim in claims(channel, record.keys))
    return cost_sat + htlcs * fee_sat(feerate_per_kw, HTLC_TX_WEIGHT)


def stuck_of(record: Record, sat: int, deadline_height: int | None) -> Stuck:
    channel = record.channel
    tx = published(channel, record.keys) if channel.spent is None else channel.spent.tx
    return Stuck(record, tx, anchor(channel, tx), sat, deadline_height)


def _budget_sat(stuck: Stuck) -> int:
    """Zero after a loss of data: only the peer knows what is at stake."""
    channel = stuck.record.channel
    ours_msat = channel.local_msat + sum(htlc.amount_msat for htlc in channel.offered.values())
    calm_sat = min(ours_msat // SAT * CALM_BUDGET_PERCENT // 100, MAX_CALM_FEE_SAT)
    return max(calm_sat, stuck.sat * BUDGET_PERCENT // 100)


def _improves(stuck: Stuck, ours: Claim, chosen: Selection, replaced: MempoolEntry | None) -> bool:
    """Whether the child raises the commitment's feerate, and pays enough to replace the one before."""
    child_weight, child_fee_sat = chosen.weight - weight(stuck.tx), chosen.fee_sat + ours.sat
    is_faster = child_fee_sat * 1_000 // child_weight > stuck.feerate_per_kw
    return is_faster and is_replacement(child_fee_sat, child_weight, replaced)
