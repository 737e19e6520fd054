"""The wallet's UTXOs for fee bumping: chosen here, signed by the wallet, and never locked.

`fundrawtransaction` is of no use here. It locks inputs that are spent or foreign, which `lockunspent` then refuses to
release, and it fails outright where the wallet could pay a little less.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint, RpcError, UnspentOutput
from node.backend.chain.publisher import Publisher
from node.backend.chain.wallet.choice import Wallets
from node.backend.chain.wallet.fundings import Fundings
from node.backend.chain.wallet.health import WalletHealth
from node.backend.chain.wallet.interface import Wallet
from node.bitcoin.scripts import is_anchor_or_htlc, p2wsh
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Input, Output, parse
from node.channel.onchain.claims import Claim
from node.channel.onchain.fee_inputs import MAX_INPUTS, Selection, Utxo, is_usable
from node.errors import Refused
from node.runtime import logs

MAX_ANCESTORS = 20  # of an unconfirmed UTXO; mempools take chains of 25
MAX_TRIES = 3  # of one transaction in a round; the last with confirmed UTXOs only

log = logs.get("fee_wallet")


class Lent(Struct, frozen=True):
    """What one transaction may spend."""

    kept: tuple[Utxo, ...]  # by the one that it replaces
    free: tuple[Utxo, ...]
    change_outputs: int  # that would leave a UTXO to each transaction still to come

    @property
    def sat(self) -> int:
        return sum(each.sat for each in (*self.kept, *self.free))


Lend = Callable[[Collection[bytes] | None], Awaitable[Lent]]


class FeeWallet:
    def __init__(
        self,
        client: ChainClient,
        wallets: Wallets,
        fundings: Fundings,
        publisher: Publisher,
        health: WalletHealth,
        in_use: Callable[[], frozenset[Outpoint]],
    ) -> None:
        """`in_use`: what the sweeps and CPFP children that are out spend."""
        self._client = client
        self._wallets = wallets
        self._fundings = fundings
        self._publisher = publisher
        self._health = health
        self._in_use = in_use
        self._others = set[bytes]()  # unconfirmed transactions of the wallet that are no fee bumps
        self._foreign = set[Outpoint]()  # UTXOs that it could not sign for: of a wallet that was replaced
        self._generation = health.generation
        self._signed: list[Utxo] = []  # by the last transaction
        self._demand = 0
        self._is_tidy = False
        self.lacking_sat = 0  # the fees of this round's transactions that the wallet could not pay in full

    @property
    def _wallet(self) -> Wallet:
        return self._wallets.current

    def begin(self, demand: int) -> None:
        """A round of the sweeper. `demand`: how many transactions the closing channels may yet need a UTXO for."""
        self._demand, self._is_tidy, self.lacking_sat = demand, False, 0
        if not demand or self._generation != self._health.generation:
            self._foreign, self._generation = set(), self._health.generation

    def lacks(self, fee_sat: int) -> None:
        self.lacking_sat += fee_sat

    async def spend(
        self, replaced: bytes | None, claimed: Collection[Outpoint], build: Callable[[Lent], Awaitable[None]]
    ) -> None:
        """Have `build` sign and broadcast a transaction while nothing else of ours spends from the wallet.

        `replaced`: our transaction in the mempool that spends `claimed`, and the wallet's UTXOs besides. An unconfirmed
        UTXO may be unspendable for many reasons (version 3, chain limits, BIP 125), so a rejection is tried again
        without it. Where the wallet lacks the fee and nothing went out, an evicted withdrawal gives up its inputs.
        Raises Refused.
        """
        async with self._fundings.exclusive() as reserved:
            if not self._is_tidy:
                await self.abandon_dead()
            lend, lacked_sat = partial(self._lent, replaced, claimed, reserved), self.lacking_sat
            try:
                try:
                    await self._try(lend, build)
                except RpcError:
                    if not await self._last_resort(lend, build, reserved, lacked_sat):
                        raise
                else:
                    if not self._signed:
                        await self._last_resort(lend, build, reserved, lacked_sat)
            finally:
                self._fundings.claiming(self._in_use())

    async def _try(self, lend: Lend, build: Callable[[Lent], Awaitable[None]]) -> None:
        shunned: set[bytes] = set()
        for tries_left in reversed(range(MAX_TRIES)):
            lent = await lend(shunned if tries_left else None)
            self._signed.clear()
            try:
                await build(lent)
            except RpcError:
                parents = {u.outpoint[0] for u in self._signed if u.ancestor_weight and u in lent.free}
                if not parents:
                    raise
                shunned |= parents
            else:
                return

    async def _last_resort(
        self,
        lend: Lend,
        build: Callable[[Lent], Awaitable[None]],
        reserved: frozenset[Outpoint],
        lacked_sat: int,
    ) -> bool:
        """Whether `build` was tried again with more UTXOs. `lacked_sat`: `lacking_sat` before its first try."""
        builtin = self._wallets.builtin
        if self.lacking_sat == lacked_sat or builtin is None or builtin is not self._wallet:
            return False
        coins, taken = await builtin.last_resort_coins(), reserved | self._in_use()
        more = [Utxo(each.outpoint, each.sat, each.script) for each in coins if each.outpoint not in taken]
        if not more:
            return False
        lent, self.lacking_sat = await lend(None), lacked_sat
        await build(
            replace(
                lent, free=tuple(each for each in dict.fromkeys((*lent.free, *more)) if each not in lent.kept)
            )
        )
        return True

    async def _lent(
        self,
        replaced: bytes | None,
        claimed: Collection[Outpoint],
        reserved: frozenset[Outpoint],
        shunned: Collection[bytes] | None,
    ) -> Lent:
        """`shunned`: unconfirmed transactions whose outputs are left alone; None: all of them."""
        kept = () if replaced is None else await self._inputs_of(replaced, claimed)
        taken = reserved | self._in_use() | self._foreign | {each.outpoint for each in kept}
        try:
            listed = await self._wallet.wallet_coins()
        except Refused:
            if not kept:
                raise
            listed = []
        coins = [coin for coin in listed if coin.outpoint not in taken and is_usable(coin.output.script)]
        free = [Utxo(c.outpoint, c.output.sat, c.output.script) for c in coins if c.output.confirmations]
        # a replacement may add no unconfirmed input (BIP 125), least of all its own change
        if not kept and shunned is not None:
            fresh = [c for c in coins if not c.output.confirmations and c.outpoint[0] not in shunned]
            fresh.sort(key=lambda coin: -coin.output.sat)
            for coin in fresh[:MAX_INPUTS]:
                utxo = await self._unconfirmed(coin.outpoint, Output(coin.output.sat, coin.output.script))
                free += [utxo] if utxo else []
        return Lent(kept, tuple(free), max(1, self._demand - max(0, len(coins) - 1)))

    async def _inputs_of(self, name: bytes, claimed: Collection[Outpoint]) -> tuple[Utxo, ...]:
        """The wallet lists them as spent, but a replacement can spend them again."""
        tx = self._publisher.claim(name) or await self._client.raw_transaction(name)
        found = []
        for outpoint in (
            [] if tx is None else [i.outpoint for i in parse(tx).inputs if i.outpoint not in claimed]
        ):
            if confirmed := await confirmed_utxo(self._client, self._wallet, outpoint):
                found.append(confirmed)
            elif parent := await self._client.raw_transaction(outpoint[0]):
                utxo = await self._unconfirmed(outpoint, parse(parent).outputs[outpoint[1]], limit=None)
                found += [utxo] if utxo else []
        return tuple(each for each in found if is_usable(each.script) and each.outpoint not in self._foreign)

    async def _unconfirmed(
        self, outpoint: Outpoint, output: Output, limit: int | None = MAX_ANCESTORS
    ) -> Utxo | None:
        try:
            entry = await self._client.mempool_entry(outpoint[0])
        except Refused:  # better to take its parent for one that pays enough than to bid nothing
            return Utxo(outpoint, output.sat, output.script, 1, output.sat)
        if entry is None or (limit is not None and entry.ancestors > limit):
            return None
        return Utxo(outpoint, output.sat, output.script, entry.ancestor_weight, entry.ancestor_fee_sat)

    async def change_script(self, outpoint: Outpoint) -> bytes:
        return await self._health.script_for(outpoint, can_wait=True)

    async def sign(self, tx: bytes, claims: Sequence[Claim], chosen: Selection) -> bytes:
        """With the wallet's signatures. Raises Refused."""
        previous = {claim.outpoint: UnspentOutput(claim.sat, p2wsh(claim.script), 0) for claim in claims}
        previous |= {each.outpoint: UnspentOutput(each.sat, each.script, 0) for each in chosen.inputs}
        signed = await self._wallet.sign(tx, previous)
        self._signed = list(chosen.inputs)
        ours = {each.outpoint for each in chosen.inputs}
        if unsigned := ours - {i.outpoint for i in parse(signed).inputs if i.witness or i.script_sig}:
            self._foreign |= unsigned
            raise Refused("the wallet cannot sign for its UTXOs; it needs their private keys")
        return signed

    async def abandon_dead(self) -> None:
        """Release the UTXOs of fee bumps that are neither in the mempool nor wanted any more.

        Core's wallet counts them as spent until it sees a conflict. It never sees the one that matters most: the peer's
        commitment against ours. The bumps are recognized by their witness, so those of earlier runs are found too.
        """
        self._is_tidy = True
        try:
            unconfirmed = await self._wallet.unconfirmed_txids()
            self._others &= set(unconfirmed)
            for name in unconfirmed:
                if name not in self._others and self._publisher.claim(name) is None:
                    await self._abandon_if_dead(name)
        except Refused as error:
            log.warning("not_abandoned", error=str(error))

    async def _abandon_if_dead(self, name: bytes) -> None:
        if await self._client.mempool_entry(name) is not None:
            return
        if not is_fee_bump(await self._wallet.wallet_transaction(name)):
            self._others.add(name)
            return
        try:
            await self._wallet.abandon(name)
        except RpcError as error:  # it has just confirmed, or the wallet has yet to hear that it was evicted
            log.debug("not_abandoned", txid=name[::-1].hex(), error=str(error))
        else:
            log.info("fee_bump_abandoned", txid=name[::-1].hex())


def is_fee_bump(tx: bytes) -> bool:
    """Of a force close: a commitment's child, or an HTLC transaction."""
    return any(each.witness and is_anchor_or_htlc(each.witness[-1]) for each in parse(tx).inputs)


def added(chosen: Selection, script: bytes) -> tuple[list[Input], list[Output]]:
    """The wallet's inputs, and its change."""
    inputs = [Input(*each.outpoint, REPLACEABLE_SEQUENCE) for each in chosen.inputs]
    return inputs, [Output(sat, script) for sat in chosen.change_sat]


async def confirmed_utxo(client: ChainClient, wallet: Wallet, outpoint: Outpoint) -> Utxo | None:
    """The amount is never a fallback's word: what it left out would be paid as a fee. Raises Refused."""
    found: Output | UnspentOutput | None = await client.txout(*outpoint, with_mempool=False)
    if found is not None and not client.is_trusted:
        parent = (await wallet.raw_wallet_transactions([outpoint[0]])).get(outpoint[0])
        found = None if parent is None else dict(enumerate(parse(parent).outputs)).get(outpoint[1])
    return None if found is None else Utxo(outpoint, found.sat, found.script)
