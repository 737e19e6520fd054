"""The built-in on-chain wallet: keys from the node's seed, with bitcoind only for chain data."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from node.backend.chain.bitcoind.chain_client import (
    AddressType,
    BitcoindRpcError,
    BlockId,
    ChainClient,
    FundedTransaction,
    Outpoint,
    TxOwnership,
    UnspentOutput,
    WalletAccount,
    WalletCoin,
    WalletDescriptor,
    WalletStatus,
    WalletTxSummary,
)
from node.backend.chain.wallet.scanner import ScanProgress, WalletScanner
from node.backend.chain.wallet.stored import WalletScanState
from node.backend.chain.wallet.sync import WalletSync
from node.backend.store.journal import Journal
from node.bitcoin import signed_messages
from node.bitcoin.addresses import address_of, script_of
from node.bitcoin.block import parse_transaction
from node.bitcoin.psbt_editor import KeyOrigin
from node.bitcoin.transaction import TxOut, parse
from node.bitcoin.wallet_transaction import WalletTransaction
from node.errors import DoesNotExist, Invalid, Refused
from node.runtime import logs
from node.runtime.batched_iteration import CHUNK_SIZE, collect, one_by_one
from node.runtime.runtime import Runtime
from node.wallet import funds, signing
from node.wallet.addresses import GAP_LIMIT, AddressPool
from node.wallet.keys import PURPOSES, AddressBranch, Keychain
from node.wallet.selection import CoinSelection, SpendRequest
from node.wallet.tracker import TrackedTx, TrackedUtxo, UtxoTracker

log = logs.get("wallet")


class BuiltinWallet:
    """Implements `OnChainWallet`, which documents each method. It answers once `run` runs.

    Locks are in memory. What has to outlive the process has a row: a withdrawal here, a funding transaction with its
    channel, a lease in `leases`.
    """

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        client: ChainClient,
        keys: Keychain,
        state: WalletScanState,
        known: Iterable[TrackedTx],
        reserve_sat: Callable[[], int],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._client = client
        self._keys = keys
        self._reserve_sat = reserve_sat
        self._addresses = AddressPool(keys, state.issued, is_wide=state.is_wide)
        self.tracker = UtxoTracker(self._addresses, known)
        self.scanner = WalletScanner(runtime, journal, client, self.tracker, state)
        self.sync = WalletSync(runtime, client, self.tracker, self.scanner)
        self._locked = set[Outpoint]()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.sync.run())
            group.create_task(self.scanner.run_rescans(self.sync.wake))

    @property
    def progress(self) -> ScanProgress:
        return self.scanner.progress

    @property
    def address_gap(self) -> int:
        """Unpaid receive addresses in a row. Beyond 20, another wallet needs a higher gap limit to find all coins."""
        return max(self._addresses.gap(each) for each in PURPOSES)

    @property
    def _height(self) -> int:
        return self.scanner.state.tip.height

    async def rescan(self, from_height: int | None = None) -> None:
        """Start a rescan, and return once that is stored, so it resumes after a crash. Raises Invalid."""
        await self.sync.fresh()
        birthday_height = min(self.scanner.state.birthday_height, self._height)
        self.scanner.rescan(birthday_height if from_height is None else from_height)
        await self._journal.stored()

    # addresses

    async def new_address(self, address_type: AddressType = "bech32", *, change: bool = False) -> str:
        if address_type == "p2sh-segwit":
            raise Invalid(
                "address_type: the built-in wallet has no p2sh-segwit addresses; use bech32 or bech32m"
            )
        if self.scanner.state.is_restoring:
            await self.sync.fresh()
        if self.scanner.state.is_restoring:
            at = self.progress.rescan_next or self._height
            raise Refused(
                f"the wallet is scanning for the addresses that were used before, and is at block {at} of "
                f"{self._height}; ask again once it is done"
            )
        path = self._addresses.change(address_type) if change else self._addresses.receive(address_type)
        if not change and self._addresses.gap(address_type) == GAP_LIMIT + 1:
            log.warning("address_gap", address_type=address_type, gap_limit=GAP_LIMIT)
        self.scanner.save()
        await self._journal.stored()
        return self._keys.address(path)

    def change_script(self) -> bytes:
        """A new change script. It stays watched if the commit is lost: the window is within the lookahead."""
        path = self._addresses.change()
        self.scanner.save()
        return self._keys.script(path)

    async def new_script(self) -> bytes:
        return self.change_script()

    async def script_of(self, address: str) -> bytes:
        if (script := script_of(address, self._keys.network)) is None:
            raise Refused(f"address: {address!r:.100} is not a valid address on {self._keys.network}")
        return script

    async def sign_message(self, address: str, message: bytes) -> str | None:
        path = self._addresses.paths.get(await self.script_of(address))
        return None if path is None else signed_messages.sign(self._keys.internal_secret(path), message)

    async def key_origin(self, script: bytes, network: str) -> KeyOrigin | None:
        if (path := self._addresses.paths.get(script)) is None:
            return None
        text = f"{self._keys.account_path(path.address_type)}/{int(path.is_change)}/{path.number}"
        return KeyOrigin(self._keys.point(path), bytes.fromhex(self._keys.fingerprint), text)

    async def is_mine(self, address: str) -> bool:
        return script_of(address, self._keys.network) in self._addresses.paths

    async def receive_addresses(self) -> dict[str, bool]:
        await self.sync.fresh(lists=True)
        return dict(
            await collect((self.address(script), is_paid) for script, is_paid in self._addresses.received())
        )

    async def wallet_accounts(self) -> list[WalletAccount]:
        return [
            WalletAccount(
                address_type=kind,
                xpub=self._keys.xpub(kind),
                fingerprint=self._keys.fingerprint,
                path=self._keys.account_path(kind),
                receive_keys=self._addresses.next_index(AddressBranch(kind, False)),
                change_keys=self._addresses.next_index(AddressBranch(kind, True)),
            )
            for kind in PURPOSES
        ]

    async def descriptors(self) -> list[WalletDescriptor]:
        return [
            WalletDescriptor(each.text, each.is_change, self._addresses.next_index(each.branch))
            for each in self._keys.descriptors()
        ]

    async def wallet_status(self) -> WalletStatus:
        return WalletStatus(is_locked=False, has_private_keys=True)

    def address(self, script: bytes) -> str:
        return address_of(script, self._keys.network) or ""

    # balances and history

    async def wallet_balance(self) -> int:
        await self.sync.fresh()
        return self._balance().spendable_sat

    async def unconfirmed_balance(self) -> int:
        await self.sync.fresh(lists=True)
        return self._balance().unconfirmed_sat

    async def immature_balance(self) -> int:
        await self.sync.fresh()
        return self._balance().immature_sat

    def _balance(self) -> funds.WalletFunds:
        return funds.balance(self.tracker, self._height, self.sync.on_way)

    async def dust_coins(self, feerate_per_kw: int) -> dict[Outpoint, int]:
        return {each.outpoint: each.sat for each in funds.dust(self.tracker, self._height, feerate_per_kw)}

    async def wallet_coins(self) -> list[WalletCoin]:
        await self.sync.fresh(lists=True)
        return [
            WalletCoin(
                coin.outpoint,
                self.address(coin.script),
                UnspentOutput(coin.sat, coin.script, coin.confirmations(self._height)),
                coin.is_safe,
            )
            for coin in funds.mature(self.tracker, self._height)
            if coin.outpoint not in self._locked
        ]

    async def last_resort_coins(self) -> list[TrackedUtxo]:
        """For a fee bump that no other UTXO can pay: the confirmed inputs of withdrawals that the mempool rejects."""
        coins = self.tracker.coins_held_by(await self.sync.rejected())
        return [each for each in coins if each.outpoint not in self._locked]

    async def wallet_history(self, outputs: int) -> list[WalletTxSummary]:
        await self.sync.fresh(lists=True)
        return await collect(self._newest_entries(outputs), CHUNK_SIZE)

    def _newest_entries(self, outputs: int) -> Iterator[WalletTxSummary]:
        # each as it is when its turn comes
        current = filter(None, (self.tracker.known.get(each.tx.txid) for each in funds.history(self.tracker)))
        for number, entry in enumerate(map(self._entry, current)):
            outputs -= max(1, len(entry.addresses))
            if number and outputs < 0:
                return
            yield entry

    def _entry(self, known: TrackedTx) -> WalletTxSummary:
        tracker, tx = self.tracker, known.tx
        received_sat = sum(tx.outputs[n].sat for n in tracker.our_outputs(tx))
        unconfirmed = -1 if tx.txid in tracker.unconfirmed.conflicted else 0
        return WalletTxSummary(
            txid=tx.txid,
            sat=received_sat - sum(tracker.our_inputs(tx).values()),
            fee_sat=tracker.fee_sat(tx) or 0,
            addresses=tuple(dict.fromkeys(filter(None, map(self.address, funds.payee_scripts(tracker, tx))))),
            time_s=known.time_s,
            confirmations=self._height - known.height + 1 if known.height else unconfirmed,
            block=BlockId(known.height, known.block_hash) if known.height else None,
            is_replaced=tracker.is_replaced(tx.txid),
        )

    async def wallet_transactions(self) -> list[WalletTransaction]:
        await self.sync.fresh(lists=True)
        tracker, height = self.tracker, self._height
        in_mempool = set(
            filter(tracker.is_in_mempool, tracker.unconfirmed.active)
        )  # a block may come meanwhile
        found = [
            WalletTransaction(known.tx, known.time_s, known.height, ours)
            async for known in one_by_one(tracker.newest_first(), CHUNK_SIZE)
            if (funds.is_mature(known, height) if known.height else known.tx.txid in in_mempool)
            and ((ours := tracker.our_outputs(known.tx)) or tracker.our_inputs(known.tx))
        ]
        return found[::-1]

    async def raw_wallet_transactions(self, txids: Iterable[bytes]) -> dict[bytes, bytes]:
        await self.sync.fresh(lists=True)
        found = map(self.tracker.known.get, txids)
        return {
            each.tx.txid: each.tx.raw
            async for each in one_by_one(found, CHUNK_SIZE)
            if each and self.tracker.moves_funds(each.tx)
        }

    async def wallet_transaction(self, txid: bytes) -> bytes:
        return self._require_known_tx(txid).tx.raw

    async def wallet_details(self, txs: Sequence[bytes], network: str) -> list[TxOwnership]:
        del network  # the keys have it
        await self.sync.fresh()
        return await collect(
            TxOwnership(tx.raw, self.tracker.our_inputs(tx), self.tracker.our_outputs(tx))
            for tx in map(parse_transaction, txs)
        )

    async def unconfirmed_txids(self) -> list[bytes]:
        """The unconfirmed transactions that reserve their inputs. An evicted fee bump does not."""
        return [each.tx.txid for each in self.tracker.open() if each.is_sent]

    def _require_known_tx(self, txid: bytes) -> TrackedTx:
        if (known := self.tracker.known.get(txid)) is None:
            raise DoesNotExist(
                f"txid: the wallet has no such transaction: {txid[::-1].hex()}; see `transactions`"
            )
        return known

    # spending

    async def fund(
        self,
        script: bytes,
        amount_sat: int,
        feerate_per_kw: int,
        more: Sequence[TxOut] = (),
        coins: Sequence[Outpoint] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        order = SpendRequest(outputs=(TxOut(amount_sat, script), *more), feerate_per_kw=feerate_per_kw)
        made = await self._build(order, coins, min_confirmations)
        self._locked.update(each.outpoint for each in parse(made.tx).inputs)
        return made

    async def draft_payment(
        self,
        output: TxOut,
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        locktime: int,
        more: Sequence[TxOut] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        del locktime  # the wallet's own tip is at least as recent
        order = SpendRequest(outputs=(output, *more), feerate_per_kw=feerate_per_kw, less_fee=less_fee)
        return await self._build(order, coins, min_confirmations)

    async def quote_payment(
        self,
        outputs: Sequence[TxOut],
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        min_confirmations: int,
        change_address: str,
    ) -> FundedTransaction:
        order = SpendRequest(outputs=tuple(outputs), feerate_per_kw=feerate_per_kw, less_fee=less_fee)
        plan = await self._plan(order, coins, min_confirmations)
        scripts = [await self.script_of(change_address)] * len(plan.change_sat)
        return FundedTransaction(
            signing.unsigned(plan, scripts, 0, lambda places: places - 1), 0, plan.fee_sat
        )

    async def _plan(
        self, order: SpendRequest, coins: Sequence[Outpoint], min_confirmations: int
    ) -> CoinSelection:
        await self.sync.fresh(is_strict=True)
        limits = funds.CoinControl(
            tuple(coins), frozenset(self._locked), min_confirmations, self._reserve_sat()
        )
        return funds.plan(self.tracker, self._height, order, limits)

    async def _build(
        self, order: SpendRequest, coins: Sequence[Outpoint], min_confirmations: int
    ) -> FundedTransaction:
        plan, draw = await self._plan(order, coins, min_confirmations), self._runtime.random.randrange
        scripts = [self.change_script() for _ in plan.change_sat]
        bare = signing.unsigned(plan, scripts, signing.locktime_for(self._height, draw), draw)
        signed = signing.sign(
            self._addresses, bare, {u.outpoint: TxOut(u.sat, u.script) for u in plan.inputs}
        )
        return FundedTransaction(signed, parse(signed).outputs.index(plan.outputs[0]), plan.fee_sat)

    async def sign(self, tx: bytes, previous: Mapping[Outpoint, UnspentOutput]) -> bytes:
        parsed = parse_transaction(tx)
        spent = {outpoint: TxOut(each.sat, each.script) for outpoint, each in previous.items()}
        spent |= {
            each.outpoint: found for each in parsed.inputs if (found := self.tracker.ours(each.outpoint))
        }
        self.sync.expect(parsed)
        return signing.sign(self._addresses, tx, spent)

    async def send(self, tx: bytes, *, is_child: bool = False, parent: bytes = b"") -> bytes:
        """Store and broadcast a transaction. With `parent`, the two are submitted as a package."""
        parsed = parse_transaction(tx)
        txid, before = parsed.txid, self.tracker.known.get(parsed.txid)
        if not self.tracker.our_inputs(parsed) or (before is not None and (before.is_sent or before.height)):
            self.sync.expect(parsed)
            return await self._broadcast(tx, parent, is_child=is_child)
        self.sync.sending.add(txid)
        self.sync.on_way.add(txid)
        self.tracker.add(parsed, int(self._runtime.now()))
        self.tracker.set_sent(txid, is_sent=not self.tracker.is_held(txid))
        self.scanner.save()
        try:
            await self._journal.stored()
            return await self._broadcast(tx, parent, is_child=is_child)
        except BitcoindRpcError:
            await self.sync.fresh()  # the error may answer a repeated request, whose first try went through
            if self.tracker.known[txid].height or self.tracker.is_in_mempool(txid):
                return txid
            self.tracker.set_sent(txid, is_sent=False)
            if before is None and not self.tracker.children(txid):
                self.tracker.forget(txid)
            self.scanner.save()
            await self._journal.stored()  # else a restart would send what the caller was told has failed
            raise
        finally:
            self.sync.sending.discard(txid)
            self.sync.wake()

    async def _broadcast(self, tx: bytes, parent: bytes, *, is_child: bool) -> bytes:
        if not parent:
            return await self._client.send_raw_transaction(tx, is_child=is_child)
        await self._client.submit_package([parent, tx])
        return parse_transaction(tx).txid

    async def abandon(self, txid: bytes) -> None:
        async with self.sync.rebroadcasting:
            await self.sync.fresh(is_strict=True)
            self._abandon(txid)
        await self._journal.stored()

    def _abandon(self, txid: bytes) -> None:
        known, txid_hex = self._require_known_tx(txid), txid[::-1].hex()
        if known.height or self.tracker.is_in_mempool(txid) or txid in self.sync.sending:
            raise Refused(f"txid: {txid_hex} is in a block or in the mempool, and cannot be abandoned")
        spent = (each.outpoint for parent in self.tracker.ancestors(txid) for each in parent.tx.inputs)
        if txid in self.tracker.unconfirmed.conflicted or not self.tracker.unverified.isdisjoint(spent):
            raise Refused(
                f"txid: {txid_hex} or a replacement has confirmed; `transactions` shows which, once no rescan is left"
            )
        if self.tracker.funds_channel(txid):
            raise Refused(f"txid: a channel's funding transaction needs {txid_hex}")
        for each in self.tracker.descendants(txid):
            self.tracker.set_sent(each, is_sent=False)
        self.scanner.save()

    @property
    def locked_utxos(self) -> frozenset[Outpoint]:
        return frozenset(self._locked)

    async def locked(self) -> frozenset[Outpoint]:
        return self.locked_utxos

    async def lock_coins(self, outpoints: Iterable[Outpoint]) -> None:
        self._locked.update(outpoints)

    async def unlock_coins(self, outpoints: Iterable[Outpoint]) -> list[Outpoint]:
        self._locked.difference_update(outpoints)
        return []

    # transactions of channels

    def published(self, tx: bytes, *, is_funding: bool) -> None:
        """Track a channel's transaction. A funding keeps its inputs even while no mempool has it."""
        parsed = parse_transaction(tx)
        if not is_funding:
            self.sync.expect(parsed)
        elif self.tracker.add(parsed, int(self._runtime.now())):
            self.tracker.set_held(parsed.txid, is_held=True)
            self.sync.on_way.add(parsed.txid)
            self._locked.difference_update(each.outpoint for each in parsed.inputs)
            self.scanner.save()

    def dropped(self, txid: bytes) -> None:
        """Release the inputs of a funding that its channel no longer needs."""
        if self.tracker.is_held(txid):
            self.tracker.set_held(txid, is_held=False)
