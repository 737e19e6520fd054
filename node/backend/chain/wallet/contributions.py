"""Contributes the wallet's UTXOs to splices and dual-funded opens: selects, reserves, signs and releases them.

A selection is held in memory, since a negotiation does not survive a restart. From signing on, `shared_txs` has the row.
"""

from collections.abc import Callable, Collection, Sequence
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint, UnspentOutput, WalletCoin
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fee_coins import MempoolCache
from node.backend.chain.wallet.fundings import WalletFunder, outpoint_text
from node.backend.chain.wallet.reserve import AnchorReserve
from node.backend.chain.wallet.shared_txs import SharedTxTracker
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.bitcoin.scripts import is_p2tr, is_p2wpkh
from node.bitcoin.transaction import TxOut, parse
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.interactive.construction import MAX_PREVTX_BYTES
from node.channel.interactive.model import Contribution, ContributionRequest, SharedTransaction, WalletInput
from node.errors import Refused
from node.feebump.fee_inputs import CandidateUtxo
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wallet import contribution
from node.wallet.contribution import ContributionPlan

SELECTION_TIMEOUT_S = 600.0  # far above any negotiation's deadline: it only guards against a missed release
RELEASED = "the inputs were released meanwhile, and may be in use; try again"
# the peer could count one output of ours in both negotiations
OF_TWO_CHANNELS = "it has signed the same transaction for another channel"

log = logs.get("funding")


class _Selection(Struct, frozen=True):
    inputs: dict[Outpoint, int]  # amounts
    until_s: float
    is_for_peer: bool


class Contributions:
    """Implements `channels.WalletContributor`."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        reserve: AnchorReserve,
        fundings: WalletFunder,
        publisher: TxPublisher,
        height: Callable[[], int],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._reserve = reserve
        self._fundings = fundings
        self._height = height
        self.shared = SharedTxTracker(journal, channels, client, wallets, fundings, publisher)
        self._selected: dict[ChannelRecord, _Selection] = {}
        self._is_due = self._is_following = False

    def load(self, store: Store) -> None:
        self.shared.load(store)
        self._reserve_inputs()

    def run(self, record: ChannelRecord, effect: fx.WalletEffect) -> None:
        match effect:
            case fx.Contribute(request):
                self._runtime.spawn(self._contribute(record, request), "contribute")
            case fx.SignContribution(tx):
                selection = self._selected.pop(record, _Selection({}, 0, is_for_peer=False))
                held = self.shared.reserved(self._height()) | selection.inputs
                rejection_reason = "" if all(each.outpoint in held for each in tx.local_inputs) else RELEASED
                if not self.shared.add(tx, self._height(), is_for_peer=selection.is_for_peer):
                    rejection_reason = OF_TWO_CHANNELS
                self._update()
                self._runtime.spawn(self._sign(record, tx, rejection_reason), "sign contribution")
            case fx.ReleaseContribution(txid) if txid:
                self.shared.discard(txid, record.channel.channel_id)
                self._update()
            case fx.ReleaseContribution():
                self.release(record)
            case _:
                assert_never(effect)

    def release(self, record: ChannelRecord) -> None:
        """Release what was selected for this channel and is not signed."""
        self._selected.pop(record, None)
        self._update()

    def on_tick(self) -> None:
        now_s = self._runtime.monotonic()
        for record in [each for each, selection in self._selected.items() if selection.until_s < now_s]:
            log.warning("contribution_expired", channel=record.channel.channel_id.hex())
            self.release(record)

    def _update(self) -> None:
        self._reserve_inputs()
        self._fundings.retry_unlocks()

    def _reserve_inputs(self) -> None:
        selected = {
            outpoint: sat for each in self._selected.values() for outpoint, sat in each.inputs.items()
        }
        shared, height = self.shared, self._height()
        self._fundings.contributing(
            shared.reserved(height) | selected, shared.contested, shared.unburied(height)
        )

    # selecting

    async def _contribute(self, record: ChannelRecord, request: ContributionRequest) -> None:
        try:
            event: ev.WalletEvent = ev.Contributed(await self.select(record, request))
        except Refused as error:
            log.info("not_funded", error=str(error))
            event = ev.ContributionFailed(f"the wallet: {error}")
        self._channels.apply_all([record], event)

    async def select(self, record: ChannelRecord, request: ContributionRequest) -> Contribution:
        """Select and reserve UTXOs, until they are signed for or released. Raises Refused."""
        async with self._fundings.selecting(request.coins) as coins:
            if record in self._selected:
                raise Refused("the wallet is contributing to another transaction of this channel; try again")
            wallet = self._wallets.current
            reused = await self._reusable_inputs(request, coins)
            plan, prevtxs = await self._plan(request, reused, coins)
            await self._check_cost(request, plan, reused)
            is_confirmed = await self._client.unspent([each.outpoint for each in plan.inputs])
            change = [TxOut(sat, await wallet.new_script()) for sat in plan.change_sat]
            amounts = {each.outpoint: each.sat for each in plan.inputs}
            until_s = self._runtime.monotonic() + SELECTION_TIMEOUT_S
            self._selected[record] = _Selection(amounts, until_s, request.is_for_peer)
            self._update()
        inputs = tuple(WalletInput(prevtxs[txid], vout) for txid, vout in amounts)
        return Contribution(inputs, (*request.outputs, *change), has_unconfirmed_input=not all(is_confirmed))

    async def _reusable_inputs(
        self, request: ContributionRequest, free: Collection[WalletCoin]
    ) -> list[CandidateUtxo]:
        """Our inputs of the attempts that this one replaces, as far as they still exist."""
        ours = {each.outpoint: each.spent for tx in request.previous for each in tx.local_inputs}
        outputs = [
            (tx.txid, n) for tx in request.previous for n, each in enumerate(tx.outputs) if each.is_local
        ]
        for child in filter(None, await self._client.mempool_spenders(outputs) if outputs else ()):
            raise Refused(f"a replacement would cancel {child[::-1].hex()}, which spends from it; use CPFP")
        for outpoint in sorted(self._fundings.bump_inputs.outpoints.intersection(ours)):
            raise Refused(f"a force close has taken its input {outpoint_text(outpoint)} for a fee bump")
        # an attempt's inputs are released once its double spend is buried
        unburied = {tx.txid for tx in self.shared.unburied(self._height())}
        held = (each for tx in request.previous if tx.txid in unburied for each in tx.local_inputs)
        usable = {each.outpoint for each in held} | {each.outpoint for each in free}
        mempool, found = MempoolCache(self._client), []
        for outpoint, is_confirmed in zip(ours, await self._client.unspent(list(ours)), strict=True):
            if is_confirmed or await mempool.entry(outpoint[0]) is not None:
                if outpoint not in usable:
                    raise Refused(f"another transaction has taken its input {outpoint_text(outpoint)}")
                if not is_confirmed and request.requires_confirmed:
                    raise Refused(f"the peer requires confirmed inputs, and {outpoint_text(outpoint)} is not")
                found.append(await mempool.utxo(outpoint, ours[outpoint]))
        return found

    async def _plan(
        self, request: ContributionRequest, reused: Sequence[CandidateUtxo], coins: Collection[WalletCoin]
    ) -> tuple[ContributionPlan, dict[bytes, bytes]]:
        """The plan, and the previous transactions of its inputs."""
        # BIP 125: a replacement adds no unconfirmed input
        needs_confirmed = request.requires_confirmed or request.is_for_peer or bool(request.previous)
        usable = [
            each
            for each in coins
            if (is_p2wpkh(each.output.script) or is_p2tr(each.output.script))
            and (each.output.confirmations or not needs_confirmed)  # bolt2.tx_add_input.our_confirmed
            and each.output.confirmations >= request.min_confirmations
            and (each.is_trusted or each.outpoint in request.coins)
        ]
        free = await MempoolCache(self._client).listed(usable)
        for outpoint in sorted(set(request.coins) - {each.outpoint for each in free}):
            raise Refused(f"coins: {outpoint_text(outpoint)} must be a confirmed P2WPKH or P2TR output")
        required = [*reused, *(each for each in free if each.outpoint in request.coins)]
        free = [] if request.coins else free
        while True:
            plan = contribution.plan(request, required, free, self._reserve.wanted_sat())
            txids = {each.outpoint[0] for each in plan.inputs}
            raws = await self._wallets.current.raw_wallet_transactions(sorted(txids))
            prevtxs = {
                txid: bare for txid, raw in raws.items() if len(bare := _bare(raw)) <= MAX_PREVTX_BYTES
            }
            if not (unfit := txids - prevtxs.keys()):
                return plan, prevtxs
            for each in (each for each in required if each.outpoint[0] in unfit):
                raise Refused(
                    f"the transaction of {outpoint_text(each.outpoint)} does not fit into tx_add_input"
                )
            free = [each for each in free if each.outpoint[0] not in unfit]

    async def _check_cost(
        self, request: ContributionRequest, plan: ContributionPlan, reused: Sequence[CandidateUtxo]
    ) -> None:
        if request.max_fee_sat is not None and plan.fee_sat > request.max_fee_sat:
            raise Refused(
                f"our part would cost {plan.fee_sat} sat of fees, and the limit is {request.max_fee_sat}"
            )
        added_sat = sum(each.sat for each in plan.inputs) - sum(each.sat for each in reused)
        # a peer can hold back its signatures, and with them our change
        taken_sat = added_sat if request.is_for_peer else added_sat - sum(plan.change_sat)
        if taken_sat > 0:
            fee_sat = min(taken_sat, plan.fee_sat)
            await self._fundings.check_reserve(taken_sat - fee_sat, fee_sat)
        if reused and plan.fee_sat > request.previous[-1].local_fee_sat:
            # the higher fee comes out of the change, which may be the reserve
            lost_sat = added_sat + await self._counted_change_sat(request.previous) - sum(plan.change_sat)
            if await self._reserve.balance_sat() - lost_sat < (wanted_sat := self._reserve.wanted_sat()):
                raise Refused(
                    f"a fee of {plan.fee_sat} sat would cut into the anchor reserve of {wanted_sat} sat; "
                    "use a lower feerate, or deposit"
                )

    async def _counted_change_sat(self, attempts: Sequence[SharedTransaction]) -> int:
        """Their change that the wallet's balance includes: none if there are foreign inputs."""
        for tx in attempts:
            if len(tx.local_inputs) == len(tx.inputs) and await self._client.mempool_entry(tx.txid):
                return sum(each.sat for each in tx.local_outputs)
        return 0

    # signing

    async def _sign(self, record: ChannelRecord, tx: SharedTransaction, rejection_reason: str) -> None:
        try:
            await self._journal.stored()
            _refuse(rejection_reason)
            await self._check_remote_inputs(tx)
            await self._check_reserve_is_elsewhere(tx)
            await self.shared.follow(tx.txid, self._height())
            event: ev.WalletEvent = ev.ContributionSigned(tx.txid, await self._witnesses(tx))
        except Refused as error:
            log.warning("contribution_not_signed", txid=tx.txid[::-1].hex(), error=str(error))
            event = ev.ContributionFailed(f"the wallet: {error}")
        if tx.txid in self.shared.signed:  # else it was given up, and a failure would hit the next attempt
            self._channels.apply_all([record], event)

    async def _check_remote_inputs(self, tx: SharedTransaction) -> None:
        """Raise Refused if an input of the peer does not exist: that would tie up ours at no cost."""
        for each in tx.remote_inputs:
            found = await self._client.txout(*each.outpoint, with_mempool=False)
            if found is None and not tx.parameters.requires_confirmed:  # bolt2.tx_complete.confirmed
                is_known = await self._client.mempool_entry(each.txid) is not None
            else:
                is_known = found is not None
            if not is_known:
                state = "confirmed" if tx.parameters.requires_confirmed else "known"
                raise Refused(f"the peer's input {outpoint_text(each.outpoint)} is not a {state} UTXO")

    async def _check_reserve_is_elsewhere(self, tx: SharedTransaction) -> None:
        """Raise Refused if the peer, by not signing after us, could hold the anchor reserve of other channels."""
        wanted_sat = self._reserve.others_sat()
        if tx.signs_first and wanted_sat and (left_sat := await self._reserve.balance_sat()) < wanted_sat:
            raise Refused(
                f"we would sign first, and only {left_sat} sat of the anchor reserve of {wanted_sat} sat are in "
                "other UTXOs; run `lnnode split-reserve`"
            )

    async def _witnesses(self, tx: SharedTransaction) -> tuple[tuple[bytes, ...], ...]:
        """Only of the inputs that we added: the peer may have added another UTXO of ours as its own."""
        previous = {
            each.outpoint: UnspentOutput(each.spent.sat, each.spent.script, 0)
            for each in tx.inputs
            if each.spent.script
        }
        signed = parse(await self._wallets.current.sign(tx.unsigned, previous))
        witnesses = {each.outpoint: each.witness for each in signed.inputs}
        ours = tuple(witnesses[each.outpoint] for each in tx.local_inputs)
        if not all(ours):
            raise Refused("it cannot sign for its UTXOs; it needs their private keys")
        return ours

    # the chain

    def look(self, feerate_per_kw: int) -> None:
        """Called at new blocks."""
        self._is_due = bool(self.shared.signed)
        if self._is_due and not self._is_following:
            self._is_following = True
            self._runtime.spawn(self._follow(feerate_per_kw), "shared transactions")

    async def _follow(self, feerate_per_kw: int) -> None:
        try:
            while self._is_due:
                self._is_due = False
                await self._round(feerate_per_kw)
        finally:
            self._is_following = False

    async def _round(self, feerate_per_kw: int) -> None:
        try:
            for txid in list(self.shared.signed):
                await self.shared.follow(txid, self._height())
        except Refused as error:  # again with the next block
            log.debug("not_seen", error=str(error))
            return
        self._update()
        for channel_id in self.shared.overdue(self._height()):
            try:
                await self.shared.reclaim(channel_id, feerate_per_kw)
            except Refused as error:
                log.warning("contribution_not_reclaimed", channel=channel_id.hex(), error=str(error))


def _refuse(rejection_reason: str) -> None:
    if rejection_reason:
        raise Refused(rejection_reason)


def _bare(raw: bytes) -> bytes:
    """Without witnesses, which the peer does not need."""
    tx = parse(raw)
    return replace(tx, inputs=tuple(replace(each, witness=()) for each in tx.inputs)).serialize()
