"""Builds funding transactions and withdrawals, and tracks the UTXOs that they lock, across crashes.

A wallet locks a funding's UTXOs until they are spent or unlocked. We store which UTXOs were locked before we
ask the wallet, and which it locked for us once it answers. So we can always tell our locks from its user's,
and release only ours. That needs fundings to be built one at a time.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress

import msgspec
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import (
    ChainClient,
    ChainUnavailable,
    FundedTransaction,
    Outpoint,
    TxOwnership,
    WalletCoin,
)
from node.backend.chain.publisher import CLAIM, TxPublisher
from node.backend.chain.wallet.bump_inputs import BumpInputs
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.leases import UtxoLeases
from node.backend.chain.wallet.replaceable_contributions import ReplaceableContribution, replaceable
from node.backend.chain.wallet.reserve import AnchorReserve
from node.backend.chain.wallet.unconfirmed import contested, outputs_of, unconfirmed
from node.backend.channels.batch import MAX_FEE_SHARE, FundingRequests, FundingTxOptions
from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.summary import Trait
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, PUBLISHES
from node.bitcoin.transaction import TxOut, parse, txid_of
from node.channel import events as ev
from node.channel.interactive.model import SharedTransaction
from node.channel.model import OPENING, ChannelLifecycle
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

KEY = "fundings"
NOT_FUNDED = "the channel can't be funded now"  # sent to the peer, which must not learn of our balance
IN_A_BUMP = (
    "is an input of a fee bump that may still confirm; wait for the close, or `withdraw` it to an own address"
)

log = logs.get("funding")


class UtxoLockRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored record of our UTXO locks. It may be for another wallet, if the configuration changed."""

    wallet: str
    # locked before we asked the wallet; set until its answer is stored
    before: frozenset[Outpoint] | None = None
    ours: frozenset[Outpoint] = frozenset()  # locked for transactions that were not published yet

    def encode(self) -> bytes:
        """Sorted, because the order of a set differs between processes, and a simulation's trace must not."""
        return msgspec.msgpack.encode(self, order="deterministic")


class WalletFunder:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        reserve: AnchorReserve,
        wallets: WalletSelector,
        publisher: TxPublisher,
    ) -> None:
        self._publisher = publisher
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._client = client
        self._reserve = reserve
        self._wallets = wallets
        self.leases = UtxoLeases(runtime.now, journal)
        self.bump_inputs = BumpInputs(journal)
        self._notes = UtxoLockRecord(wallet=wallets.name)
        self._unpublished: dict[
            bytes, int
        ] = {}  # fundings that are being signed, and what each takes of the wallet
        # the inputs of published ones by txid, until the wallet has them as spent
        self._published: dict[bytes, frozenset[Outpoint]] = {}
        self._needed: frozenset[Outpoint] = frozenset()  # by what will be published
        self._claiming: frozenset[Outpoint] = frozenset()  # by pending sweeps and fee bumps
        self._contributed: frozenset[Outpoint] = frozenset()  # by splices and dual-funded opens
        self._contested: frozenset[Outpoint] = frozenset()
        self._shared: Sequence[SharedTransaction] = ()  # the signed ones among those
        self._one = asyncio.Lock()

    @property
    def _wallet(self) -> OnChainWallet:
        return self._wallets.current

    def load(self, store: Store, *, is_older: bool) -> None:
        """Load the stored locks. `is_older`: the database is a copy, and lacks later locks."""
        self.leases.load(store)
        self.bump_inputs.load(store)
        for _, raw, why in PUBLISHES.all.read(store):
            if why == CLAIM:
                self._claiming |= _coins(raw)
            else:
                self.awaits_mempool(raw)
        data = store.meta(KEY)
        if data is None:
            return
        notes = msgspec.msgpack.decode(data, type=UtxoLockRecord)
        if is_older or notes.wallet != self._notes.wallet:
            log.warning("locks_are_left", wallet=notes.wallet, coins=len(notes.ours))
            return
        self._notes = notes

    @property
    def _unaccepted(self) -> frozenset[Outpoint]:
        return frozenset().union(*self._published.values())

    @property
    def funding_inputs(self) -> frozenset[Outpoint]:
        return self._needed | self._unaccepted | self._contributed

    @property
    def claim_inputs(self) -> frozenset[Outpoint]:
        return self._claiming

    @property
    def unpublished(self) -> list[bytes]:
        """The fundings that peers are signing for."""
        return list(self._unpublished)

    @property
    def withheld(self) -> dict[bytes, bytes]:
        """By txid, the fundings that our channels have and the publisher has not: see `openpsbt`."""
        return {
            funding.txid: funding.tx
            for record in self._channels.summary[Trait.HAS_FUNDING_TX]
            if (funding := record.channel.funding) is not None
            and funding.tx
            and not self._publisher.is_funding(funding.txid)
            and record.channel.contributed_sat is None
            and not record.channel.splicing.index
        }

    @property
    def set_aside(self) -> frozenset[Outpoint]:
        """Leased UTXOs, and the inputs of withheld fundings. Only a fee bump for a force close may take them."""
        return frozenset(self.leases.held).union(*map(_coins, self.withheld.values()))

    @property
    def _reserved(self) -> frozenset[Outpoint]:
        return self.funding_inputs | self._claiming

    @property
    def _is_due(self) -> bool:
        """Whether UTXOs may be locked that nothing needs."""
        return self._notes.before is not None or not self._notes.ours <= self._reserved

    def retry_unlocks(self) -> None:
        """At the start and at every block: retry unlocking the UTXOs that nothing needs."""
        if self._is_due and not self._one.locked():
            self._runtime.spawn(self._tidy(), "unlock")

    def fund(
        self,
        wants: FundingRequests,
        feerate_per_kw: int,
        coins: Sequence[Outpoint] = (),
        min_confirmations: int = 0,
        max_fee_sat: int | None = None,
    ) -> None:
        """Build one funding transaction for these channels, and answer each. `coins` are the only inputs."""
        self._runtime.spawn(self._fund(wants, feerate_per_kw, coins, min_confirmations, max_fee_sat), "fund")

    async def _fund(
        self,
        wants: FundingRequests,
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        min_confirmations: int,
        max_fee_sat: int | None,
    ) -> None:
        (_, first), *others = wants
        more = [TxOut(effect.amount_sat, effect.script) for _, effect in others]
        amount_sat, relocked = sum(effect.amount_sat for _, effect in wants), frozenset[Outpoint]()
        async with self._one:
            try:
                unsafe = await self._unsafe_for(wants) | self._check_bump_inputs(coins)
                relocked = await self._prepare(coins, min_confirmations, unsafe)
                made = await self._wallet.fund(
                    first.script, first.amount_sat, feerate_per_kw, more, coins, min_confirmations
                )
                _check_fee(made.fee_sat, amount_sat, max_fee_sat)
                await self.check_reserve(amount_sat, made.fee_sat)
            except Refused as error:
                log.warning("not_funded", error=str(error))
                held = sorted(relocked & self.bump_inputs.outpoints)
                self._abandon(
                    wants,
                    f"the wallet: {error}" + (f"; {outpoint_text(held[0])} {IN_A_BUMP}" if held else ""),
                )
                await self._try_to_unlock()
                return
            if any(record.channel.phase is not ChannelLifecycle.FUNDING_TX for record, _ in wants):
                self._abandon(wants, "a peer went away")
                await self._try_to_unlock()
                return
            spent = _coins(made.tx)
            self._needed |= spent
            self._unpublished[made.tx] = amount_sat + made.fee_sat
            self._write(replace(self._notes, before=None, ours=self._notes.ours | spent | relocked))
            scripts = [output.script for output in parse(made.tx).outputs]
            for record, effect in wants:
                self._channels.apply(record, ev.FundingTxBuilt(made.tx, scripts.index(effect.script)))
            if any(record.channel.phase is ChannelLifecycle.FUNDING_TX for record, _ in wants):
                self._abandon(wants, "the wallet: its transaction can't fund a channel")
                self._needed -= spent
                self._unpublished.pop(made.tx, None)
                await self._try_to_unlock()
            elif relocked - self._reserved:  # leased or unsafe: fee bumps must see them again
                await self._try_to_unlock()

    def _check_bump_inputs(self, chosen: Sequence[Outpoint]) -> frozenset[Outpoint]:
        """The inputs of fee bumps that may still confirm. Raises Refused where one of them is `chosen`."""
        for each in sorted(self.bump_inputs.outpoints.intersection(chosen)):
            raise Refused(f"coins: {outpoint_text(each)} {IN_A_BUMP}")
        return self.bump_inputs.outpoints

    async def _unsafe_for(self, wants: FundingRequests) -> frozenset[Outpoint]:
        """The UTXOs with a conflicting version, which could still confirm and void a zero-conf channel.

        Only for bitcoind's wallet: the built-in one avoids them itself.
        """
        if self._wallets.kind == "builtin" or all(record.channel.minimum_depth for record, _ in wants):
            return frozenset()
        return frozenset(outputs_of(contested(await unconfirmed(self._wallet))))

    async def withdraw(
        self,
        output: TxOut,
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        height: int,
        more: Sequence[TxOut] = (),
        min_confirmations: int = 0,
    ) -> bytes:
        """Send a withdrawal, and return its txid.

        Raises Refused; only after ChainUnavailable may it have been sent.
        """
        async with self._one:
            try:
                await self._prepare(coins, min_confirmations)
                made = await self._wallet.draft_payment(
                    output,
                    feerate_per_kw,
                    coins,
                    less_fee=less_fee,
                    locktime=height,
                    more=more,
                    min_confirmations=min_confirmations,
                )
                await self.check_reserve(_paid_sat(made) + sum(each.sat for each in more), made.fee_sat)
            except ChainUnavailable as error:
                raise Refused(f"{error}; nothing was sent") from error
            finally:
                await self._try_to_unlock()
            return await self._wallet.send(made.tx)

    async def transfer(self, outputs: Sequence[TxOut], feerate_per_kw: int) -> tuple[bytes, int]:
        """Pay our own scripts from confirmed UTXOs, and return txid and fee. Raises as `withdraw`."""
        first, *more = outputs
        async with self._one:
            try:
                await self._prepare((), 1)
                height = (await self._client.best_block()).height
                made = await self._wallet.draft_payment(
                    first, feerate_per_kw, (), less_fee=False, locktime=height, more=more, min_confirmations=1
                )
                await self.check_reserve(0, made.fee_sat)
            except ChainUnavailable as error:
                raise Refused(f"{error}; nothing was sent") from error
            finally:
                await self._try_to_unlock()
            return await self._wallet.send(made.tx), made.fee_sat

    async def lease_inputs(
        self, outputs: Sequence[TxOut], options: FundingTxOptions, holder: str, for_s: int
    ) -> tuple[FundedTransaction, int]:
        """A transaction that pays these outputs from segwit UTXOs, and until when those are leased. Raises Refused."""
        first, *more = outputs
        assert options.feerate_per_kw is not None
        async with self._one:
            try:
                await self._prepare(
                    options.coins, options.min_confirmations, self._check_bump_inputs(options.coins)
                )
                made = await self._wallet.fund(
                    first.script,
                    first.sat,
                    options.feerate_per_kw,
                    more,
                    options.coins,
                    options.min_confirmations,
                )
                (details,) = await self._wallet.wallet_details([made.tx], self._wallets.network)
                taken_sat = outflow_sat(details)
                await self.check_reserve(taken_sat - made.fee_sat, made.fee_sat)
                inputs = [spend.outpoint for spend in parse(made.tx).inputs]
                until_s = self.leases.lease_inputs(inputs, holder, for_s, taken_sat)
            finally:
                await self._try_to_unlock()
        await self._journal.stored()
        return made, until_s

    async def quote(
        self,
        outputs: Sequence[TxOut],
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        min_confirmations: int,
        change_address: str,
    ) -> FundedTransaction:
        """The unsigned transaction that would pay these outputs now. Raises Refused."""
        async with self._one:
            try:
                await self._prepare(coins, min_confirmations)
                return await self._wallet.quote_payment(
                    outputs,
                    feerate_per_kw,
                    coins,
                    less_fee=less_fee,
                    min_confirmations=min_confirmations,
                    change_address=change_address,
                )
            finally:
                await self._try_to_unlock()

    async def selectable_sat(
        self, min_confirmations: int, chosen: Sequence[Outpoint], feerate_per_kw: int = MIN_FEERATE_PER_KW
    ) -> int:
        """The sum of the chosen UTXOs, or else of all that the wallet may select. Raises Refused."""
        listed = {coin.outpoint: coin for coin in await self._wallet.wallet_coins()}
        if missing := [each for each in chosen if each not in listed]:
            raise Refused(
                f"coins: {outpoint_text(missing[0])} is not a UTXO that the wallet can spend; see `coins`"
            )
        if chosen:
            return sum(listed[each].output.sat for each in chosen)
        taken = self._reserved | self.set_aside | (await self._wallet.dust_coins(feerate_per_kw)).keys()
        coins = [coin for coin in listed.values() if coin.outpoint not in taken]
        return sum(
            c.output.sat for c in coins if c.is_trusted and c.output.confirmations >= min_confirmations
        )

    def is_needed(self, outpoint: Outpoint) -> bool:
        """Whether a funding that is being signed spends it."""
        return outpoint in self._needed or outpoint in self._contributed

    def is_reserved(self, outpoint: Outpoint) -> bool:
        """Whether a funding or a claim needs it."""
        is_published = any(outpoint in each for each in self._published.values())
        return is_published or self.is_needed(outpoint) or outpoint in self._claiming

    async def _prepare(
        self, chosen: Sequence[Outpoint], min_confirmations: int, unsafe: frozenset[Outpoint] = frozenset()
    ) -> frozenset[Outpoint]:
        """Lock the reserved UTXOs before coin selection, since bitcoind forgets its locks when it restarts.

        Returns those that it locked. Raises Refused if `chosen` are not free: bitcoind would use them even if
        spent.
        """
        if self._is_due:
            await self._unlock_ours()
        locked = await self._wallet.locked()
        await self._note(replace(self._notes, before=locked))
        unsafe |= self._contested | self.set_aside
        if not chosen and not unsafe and not self._reserved:
            return frozenset()
        listed = {coin.outpoint: coin for coin in await self._wallet.wallet_coins()}
        unspent = frozenset(listed) | locked
        self._published = {txid: left for txid, each in self._published.items() if (left := each & unspent)}
        for outpoint in chosen:
            if outpoint in self._reserved | locked:
                raise Refused(f"coins: {outpoint_text(outpoint)} is needed by another transaction")
            await self._check_chosen(outpoint, listed.get(outpoint), min_confirmations)
        excluded = (self._reserved | unsafe) & frozenset(listed)
        await self._wallet.lock_coins(sorted(excluded))
        return excluded

    async def _check_chosen(
        self, outpoint: Outpoint, coin: WalletCoin | None, min_confirmations: int
    ) -> None:
        name = f"coins: {outpoint_text(outpoint)}"
        if coin is None:
            raise Refused(f"{name} is not an unspent output of the wallet")
        if outpoint in self.leases.held:
            raise Refused(f"{name} is leased; `release` it first")
        if outpoint in self.set_aside:
            raise Refused(f"{name} is an input of a withheld funding transaction; `abandonchannel` frees it")
        if coin.output.confirmations < min_confirmations:
            raise Refused(f"{name} has {coin.output.confirmations} of {min_confirmations} confirmations")
        parent = await self._client.raw_transaction(outpoint[0]) if self._claiming else None
        if parent is not None and _coins(parent) & self._claiming:
            raise Refused(
                f"{name} is the output of a sweep that may be replaced by RBF; wait until it confirms"
            )

    async def check_reserve(self, amount_sat: int, fee_sat: int, inputs: Collection[Outpoint] = ()) -> None:
        """Raise Refused if this amount and its fee would cut into the anchor reserve.

        Leased PSBTs and withheld fundings count as spent, except those that have one of these `inputs`.
        """
        wanted_sat = self._reserve.wanted_sat() + await self._reserve.surcharge_sat()
        free_sat = await self._reserve.balance_sat() - sum(self._unpublished.values()) - wanted_sat
        free_sat -= await self._pending_outflow_sat(inputs)
        if amount_sat + fee_sat > free_sat:
            raise Refused(
                f"{amount_sat} sat and a fee of {fee_sat} sat would cut into the anchor reserve of {wanted_sat} sat; "
                f"at this feerate at most {max(0, free_sat - fee_sat)} sat are free"
            )

    async def _pending_outflow_sat(self, inputs: Collection[Outpoint]) -> int:
        """What signed or funded transactions that are not broadcast yet will take out of the wallet."""
        outflows_sat = {
            lease.outpoint: lease.outflow_sat for lease in self.leases.held.values() if lease.outflow_sat
        }
        for tx in self.withheld.values():
            if tx not in self._unpublished and _coins(tx).isdisjoint({*outflows_sat, *inputs}):
                (details,) = await self._wallet.wallet_details([tx], self._wallets.network)
                if details.our_inputs:
                    outflows_sat[parse(tx).inputs[min(details.our_inputs)].outpoint] = outflow_sat(details)
        total_sat = 0
        for outpoint, sat in outflows_sat.items():
            if outpoint not in inputs and await self._client.txout(*outpoint):
                total_sat += sat
        return total_sat

    def _abandon(self, wants: FundingRequests, why: str) -> None:
        for record, _ in wants:
            if record.channel.phase in OPENING:
                self._channels.apply(record, ev.AbandonOpening(why, NOT_FUNDED))

    @asynccontextmanager
    async def exclusive(self) -> AsyncIterator[frozenset[Outpoint]]:
        """Block coin selection by fundings and withdrawals. Yields the UTXOs that fundings need."""
        async with self._one:
            yield self.funding_inputs

    @asynccontextmanager
    async def selecting(self, chosen: Sequence[Outpoint]) -> AsyncIterator[list[WalletCoin]]:
        """Block other coin selection, and yield the free UTXOs. Raises Refused unless `chosen` are among them."""
        async with self._one:
            try:
                unsafe = self._check_bump_inputs(chosen)
                if self._wallets.kind == "bitcoind":
                    unsafe |= frozenset(outputs_of(contested(await unconfirmed(self._wallet))))
                await self._prepare(chosen, 0, unsafe)
                dust = (await self._wallet.dust_coins(MIN_FEERATE_PER_KW)).keys() - set(chosen)
                coins = [each for each in await self._wallet.wallet_coins() if each.outpoint not in dust]
                yield coins
                with suppress(Refused):  # the lock only keeps bitcoind's other users away
                    await self._wallet.lock_coins(
                        e.outpoint for e in coins if e.outpoint in self._contributed
                    )
            finally:
                await self._try_to_unlock()

    def contributing(
        self,
        inputs: Mapping[Outpoint, int],
        contested: frozenset[Outpoint],
        signed: Sequence[SharedTransaction],
    ) -> None:
        """Set the UTXOs that interactive transactions use now, and their change that nothing should build on."""
        self._contested, self._shared = contested, signed
        self._contributed, self._reserve.contributed = frozenset(inputs), inputs

    def replaceable_contributions(self) -> list[ReplaceableContribution]:
        return replaceable(self._shared, self._channels)

    async def leave_wallet(self, switch: Callable[[], None]) -> None:
        """Call `switch` at a moment when nothing needs a signature of the present wallet. Raises Refused."""
        async with self._one:
            if self._is_due:
                await self._unlock_ours()
            if self._needed or self._claiming or any(await self._client.unspent(sorted(self._contributed))):
                raise Refused(
                    "a channel is being funded or its outputs are being claimed; try again once that has confirmed"
                )
            switch()
            self._write(UtxoLockRecord(wallet=self._wallets.name))

    def claiming(self, coins: frozenset[Outpoint]) -> None:
        """Set the UTXOs that sweeps and fee bumps use now. Earlier ones are released."""
        self._claiming = coins
        self.retry_unlocks()

    def release(self, tx: bytes) -> None:
        """Release the UTXOs of a funding that will never be published."""
        self._needed -= _coins(tx)
        self._published.pop(txid_of(tx), None)
        self._unpublished.pop(tx, None)
        self._runtime.spawn(self._tidy(), "unlock")

    def published(self, tx: bytes) -> None:
        """From now on, the funding's stored row reserves its UTXOs."""
        coins = _coins(tx)
        if self._unpublished.pop(tx, None) is not None:
            self._needed -= coins
            self.awaits_mempool(tx)
            self._write(replace(self._notes, ours=self._notes.ours - coins))

    def forget_published(self, txid: bytes) -> None:
        """Release what a published transaction still reserves, once a conflict is buried."""
        self._published.pop(txid, None)

    def awaits_mempool(self, tx: bytes) -> None:
        self._published[txid_of(tx)] = _coins(tx)

    def conflicted(self, tx: bytes) -> None:
        """A block has double-spent this published funding. If the wallet never saw it, its inputs are still locked."""
        self._published.pop(txid_of(tx), None)
        self._write(replace(self._notes, ours=self._notes.ours | _coins(tx)))
        self._runtime.spawn(self._tidy(), "unlock")

    def funded_externally(self, tx: bytes) -> None:
        """Peers are signing for another wallet's transaction. Their channels release or publish it."""
        self._needed |= _coins(tx)
        self._unpublished[tx] = 0

    async def unlock_released(self) -> None:
        """Returns once the wallet can select the coins of abandoned fundings again."""
        if self._is_due:
            await self._tidy()

    async def _tidy(self) -> None:
        async with self._one:
            await self._try_to_unlock()

    async def _try_to_unlock(self) -> None:
        try:
            await self._unlock_ours()
        except Refused as error:  # retried at the next block
            log.warning("not_unlocked", error=str(error))

    async def _unlock_ours(self) -> None:
        """Unlock our UTXOs that nothing needs. Raises Refused, and keeps the record, if bitcoind fails."""
        notes = self._notes
        locked = await self._wallet.locked()
        ours = notes.ours if notes.before is None else notes.ours | (locked - notes.before)
        reserved = self._reserved
        free = (ours & locked) - reserved
        refused = await self._wallet.unlock_coins(free)
        if len(free) > len(refused):
            log.info("coins_unlocked", coins=len(free) - len(refused))
        # Release 0.2.0 locked coins that a fee bump had spent. They can be unlocked once that is abandoned.
        later = {
            each
            for each, is_unspent in zip(refused, await self._client.unspent(refused), strict=True)
            if is_unspent
        }
        self._write(replace(self._notes, before=None, ours=(ours | self._notes.ours) & reserved | later))

    def _write(self, notes: UtxoLockRecord) -> None:
        if notes != self._notes:
            self._notes = notes
            self._journal.write(META.put, KEY, notes.encode())

    async def _note(self, notes: UtxoLockRecord) -> None:
        """Store the lock record, and return once it is durable."""
        self._write(notes)
        await self._journal.stored()


def outpoint_text(outpoint: Outpoint) -> str:
    return f"{outpoint[0][::-1].hex()}:{outpoint[1]}"


def outflow_sat(details: TxOwnership) -> int:
    """What a transaction takes out of the wallet, with its fee."""
    outputs = parse(details.tx).outputs
    return max(0, sum(details.our_inputs.values()) - sum(outputs[index].sat for index in details.our_outputs))


def _check_fee(fee_sat: int, amount_sat: int, max_fee_sat: int | None) -> None:
    if max_fee_sat is not None and fee_sat > max_fee_sat:
        raise Refused(f"the funding would cost {fee_sat} sat of fees, and the limit is {max_fee_sat}")
    if fee_sat > amount_sat // MAX_FEE_SHARE:
        raise Refused(f"{fee_sat} sat of fees for a channel of {amount_sat}")


def _paid_sat(made: FundedTransaction) -> int:
    return parse(made.tx).outputs[made.output_index].sat


def _coins(tx: bytes) -> frozenset[Outpoint]:
    return frozenset(each.outpoint for each in parse(tx).inputs)
