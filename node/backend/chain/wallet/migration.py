"""Moves the node's funds from bitcoind's wallet to the built-in one while channels stay open.

1. Part of the coins goes ahead, while bitcoind's wallet is in use and keeps an anchor reserve.
2. Once that part has confirmed, the node switches wallets.
3. The rest is swept, and so is whatever comes later: closes and sweeps under way, change, deposits to old addresses.

Only the request is stored. Each step is derived from the two wallets, and pays from one to the other, so a
crash at any point repeats a step at worst.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Literal

from msgspec import Struct, msgpack

from node.backend.chain.bitcoind.bitcoind_wallet import unless_wallet_is_gone
from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainClient, Outpoint
from node.backend.chain.chain_service import ChainService
from node.backend.chain.publisher import CLAIM, FUNDING, SPLICE
from node.backend.chain.wallet.builtin import BuiltinWallet
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.channels.channels import ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.bitcoin.addresses import address_of
from node.bitcoin.transaction import TxOut, parse, txid_of
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import AlreadyDone, Refused
from node.runtime import logs
from node.wallet import transfer
from node.wallet.transfer import WalletTransfer

KEY = "wallet_migration"
RETRY_S = 30.0  # besides each block

Stage = Literal["funding_reserve", "sweeping", "watching"]

log = logs.get("wallet")


class WalletMigrationRequest(Struct, frozen=True):
    """Stored from `begin` to `finish`."""

    # the operator's, until the old wallet was swept once; else the estimate
    feerate_per_kw: int | None = None


class WalletMigrator:
    def __init__(
        self,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        chain: ChainService,
        network: str,
    ) -> None:
        self._journal = journal
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._old = wallets.bitcoind
        self._chain = chain
        self._network = network
        self._request: WalletMigrationRequest | None = None
        self._one = asyncio.Lock()
        self._due = asyncio.Event()
        self._has_looked = False
        self.failure = ""  # of the last step
        self.on_way: list[bytes] = []  # txids of unconfirmed transfers
        self.left_sat = 0  # in bitcoind's wallet, when it last answered
        self.needed_by: list[str] = []  # reasons why bitcoind's wallet is still needed
        self._tower_payouts: Callable[[], Iterable[tuple[str, bytes]]] = tuple

    def set_handlers(self, tower_payouts: Callable[[], Iterable[tuple[str, bytes]]]) -> None:
        self._tower_payouts = tower_payouts

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self._request = msgpack.decode(data, type=WalletMigrationRequest)
            self._wallets.is_moving = True

    @property
    def stage(self) -> Stage | None:
        """The current stage; None if no migration is under way."""
        if self._request is None:
            return None
        if self._wallets.kind == "bitcoind":
            return "funding_reserve"
        is_stuck = self.failure and (self.left_sat or not self._has_looked)
        return "sweeping" if self.on_way or is_stuck or not self._has_looked else "watching"

    async def begin(self, feerate_per_kw: int | None) -> None:
        """Start the migration and run its first step. Raises Refused.

        Calling it again sets the feerate of the next transfers.
        """
        if self._wallets.kind == "builtin" and not self._wallets.was_moved:
            raise AlreadyDone("the node has the built-in wallet already")
        status = await self._old.wallet_status()
        if status.is_locked or not status.has_private_keys:
            raise Refused(
                "bitcoind's wallet cannot sign; unlock it with `bitcoin-cli walletpassphrase`, and repeat this"
            )
        async with self._one:
            self._store(WalletMigrationRequest(feerate_per_kw))
            await self._wallets.prepare_builtin()
            await self._journal.stored()
        await self.step()
        self.wake()

    async def finish(self) -> None:
        """End the migration and stop using bitcoind's wallet. Raises Refused while that is still needed."""
        await self.step()
        async with self._one:
            if self._request is None:
                raise AlreadyDone("no migration is under way")
            if self.stage == "funding_reserve" or self.on_way:
                raise Refused("the coins are still on their way; wait until they have confirmed")
            with unless_wallet_is_gone():  # it is gone, and the operator says so
                await self._old.wallet_status()
                if reasons := [*filter(None, [self.failure]), *self.needed_by]:
                    raise Refused(f"bitcoind's wallet is still needed: {'; '.join(reasons)}")
                left = {coin.outpoint: coin.output.sat for coin in await self._old.wallet_coins()}
                if transfer.sweep(left, MIN_FEERATE_PER_KW) is not None:
                    raise Refused(
                        f"{sum(left.values())} sat are left in bitcoind's wallet; `unfreeze` them, or repeat "
                        "`migrate-wallet` with a lower feerate; to leave them there, unload that wallet"
                    )
            self._store(None)
            await self._journal.stored()
        log.info("wallet_migration_finished")

    def _store(self, request: WalletMigrationRequest | None) -> None:
        self._request, self._wallets.is_moving = request, request is not None
        if request is None:
            self._journal.write(META.delete, KEY)
        else:
            self._journal.write(META.put, KEY, msgpack.encode(request))

    def wake(self) -> None:
        """Run the next step soon. Called at every block."""
        if self._request is not None:
            self._due.set()

    async def run(self) -> None:
        while True:
            self._due.clear()
            await self.step()
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if self.failure else None):
                    await self._due.wait()

    async def step(self) -> None:
        async with self._one:
            if self._request is None:
                return
            try:
                await self._step(await self._wallets.prepare_builtin())
            except Refused as error:
                if str(error) != self.failure:
                    log.warning("wallet_migration_waits", why=str(error))
                self.failure = str(error)
            else:
                self.failure = ""

    async def _step(self, new: BuiltinWallet) -> None:
        await self._look(new)
        if self._wallets.kind == "bitcoind":
            if self.on_way or await self._send_reserve(new):
                return
            await self._check_no_funding_waits()
            await self._chain.use_builtin_wallet()
        async with self._chain.fundings.exclusive():  # fee bumps spend from both wallets
            if (rest := transfer.sweep(await self._free_coins(), self._feerate_per_kw)) is not None:
                await self._send(new, rest)
                self._store(WalletMigrationRequest())
        await self._look(new)
        self._has_looked = True

    @property
    def _feerate_per_kw(self) -> int:
        return (self._request and self._request.feerate_per_kw) or self._chain.feerate_per_kw

    async def _send_reserve(self, new: BuiltinWallet) -> bool:
        """Whether the built-in wallet lacks an anchor reserve, which is then sent. Raises Refused."""
        reserve, fundings = self._chain.reserve, self._chain.fundings
        has_confirmed = any(each.output.confirmations for each in await new.wallet_coins())
        if (
            has_confirmed
            or not (wanted_sat := reserve.wanted_sat())
            or self.left_sat < transfer.MIN_SPLIT_SAT
        ):
            return False
        async with reserve.spending, fundings.exclusive():
            if reserve.promised_sat:
                raise Refused("a channel is being opened; the move goes on afterwards")
            if (
                part := transfer.first_part(await self._free_coins(), wanted_sat, self._feerate_per_kw)
            ) is None:
                raise Refused(
                    f"at {self._feerate_per_kw} sat/kw, the confirmed and unleased UTXOs of bitcoind's wallet cannot "
                    "pay for an anchor reserve; wait for a block, or use a lower feerate"
                )
            await self._send(new, part)
        return True

    async def _check_no_funding_waits(self) -> None:
        """Raise Refused while a funding is unconfirmed: only the wallet in use can CPFP it."""
        fundings = (
            record.channel.funding for record in self._channels.by_id.values() if record.channel.is_opener
        )
        waiting = {each.txid for each in fundings if each is not None and not each.height}
        for txid in await self._old.unconfirmed_txids() if waiting else ():
            if txid in waiting:  # also while the mempool lacks it: then it needs a bump most
                raise Refused(f"the funding transaction {txid[::-1].hex()} has to confirm first")

    async def _free_coins(self) -> dict[Outpoint, int]:
        """The old wallet's free, confirmed UTXOs. A child would pin a sweep, or be lost with its parent."""
        fundings = self._chain.fundings
        set_aside = fundings.set_aside
        return {
            coin.outpoint: coin.output.sat
            for coin in await self._old.wallet_coins()
            if coin.output.confirmations
            and not fundings.is_reserved(coin.outpoint)
            and not self._chain.publisher.spenders_of(coin.outpoint)
            and coin.outpoint not in set_aside
        }

    async def _send(self, new: BuiltinWallet, part: WalletTransfer) -> None:
        """Send one transfer to the built-in wallet. Raises Refused."""
        self._check_no_deadline()
        output = TxOut(part.sat, await new.new_script())
        await self._journal.stored()
        made = await self._old.draft_payment(
            output, self._feerate_per_kw, part.coins, less_fee=True, locktime=self._chain.height
        )
        self._check_no_deadline()  # a channel may have closed meanwhile
        new.published(made.tx, is_funding=False)
        await self._old.send(made.tx)
        self.on_way.append(txid_of(made.tx))
        log.info(
            "wallet_migration_sent", txid=txid_of(made.tx)[::-1].hex(), sat=part.sat, fee_sat=made.fee_sat
        )

    def _check_no_deadline(self) -> None:
        if self._chain.sweeper.needs_wallet_soon:
            raise Refused("a force close with HTLCs may need its UTXOs; the move goes on afterwards")

    async def _look(self, new: BuiltinWallet) -> None:
        """Update `on_way`, `left_sat` and `needed_by`."""
        on_way, others = [], []
        for txid in await self._old.unconfirmed_txids():
            raw = await self._old.wallet_transaction(txid)
            if await self._is_transfer(new, raw):
                on_way += [txid] if await self._keep_alive(raw) else []
            elif await self._client.mempool_entry(txid) is not None:
                others.append(f"its transaction {txid[::-1].hex()} is unconfirmed")
            elif txid not in self._chain.publisher.waiting and await self._spends_old(raw):
                others.append(
                    f"its transaction {txid[::-1].hex()} is not in the mempool, and holds UTXOs until it confirms "
                    "or you run `bitcoin-cli abandontransaction`"
                )
        left_sat = sum(coin.output.sat for coin in await self._old.wallet_coins())
        if locked := await self._old.locked():
            others.append(f"{len(locked)} of its UTXOs are locked")
        if immature_sat := await self._old.immature_balance():
            others.append(f"{immature_sat} sat in it are immature")
        paying = list(self._payers())
        self.needed_by = [
            *others,
            *dict.fromkeys([why for why, script in paying if await self._is_old(script)]),
        ]
        self.on_way, self.left_sat = on_way, left_sat

    async def _is_transfer(self, new: BuiltinWallet, raw: bytes) -> bool:
        (to_new,) = await new.wallet_details([raw], self._network)
        (from_old,) = await self._old.wallet_details([raw], self._network)
        return bool(to_new.our_outputs) and len(from_old.our_inputs) == len(parse(raw).inputs)

    async def _spends_old(self, raw: bytes) -> bool:
        (details,) = await self._old.wallet_details([raw], self._network)
        return bool(details.our_inputs)

    async def _keep_alive(self, raw: bytes) -> bool:
        """Rebroadcast a transfer, and return whether the mempool has it.

        A rejected one is abandoned, which frees its UTXOs for a transfer at the current feerate.
        """
        if await self._client.mempool_entry(txid_of(raw)) is not None:
            return True
        try:
            await self._old.send(raw)
        except BitcoindRpcError:
            await self._old.abandon(txid_of(raw))
            return False
        return True

    async def _is_old(self, script: bytes) -> bool:
        address = address_of(script, self._network)
        return address is not None and await self._old.is_mine(address)

    def _payers(self) -> Iterator[tuple[str, bytes]]:
        """Scripts that channels are bound to pay, or have paid in a block that a reorg may still undo."""
        for record in self._channels.by_id.values():
            ch = record.channel
            name = f"channel {ch.channel_id.hex()}"
            if ch.is_force_close_confirmed:
                continue
            if ch.closing is not None and ch.closing.local_script:
                yield f"the cooperative close of {name} pays it", ch.closing.local_script
            elif ch.local.upfront_shutdown_script:
                yield f"{name} has it as its upfront shutdown script", ch.local.upfront_shutdown_script
        yield from self._tower_payouts()
        publisher = self._chain.publisher
        kinds = {CLAIM: "sweep", FUNDING: "funding transaction", SPLICE: "splice"}
        for each, why in publisher.waiting.items():
            for output in parse(publisher.transaction(each)).outputs if why in kinds else ():
                yield f"the {kinds[why]} {each[::-1].hex()} pays it", output.script
