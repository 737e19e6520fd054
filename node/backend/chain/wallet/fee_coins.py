"""Lists both wallets' UTXOs for the fee planner, and signs fee bumps. Nothing is locked.

`fundrawtransaction` is of no use here. It locks inputs that are spent or foreign, which `lockunspent` then refuses to
release, and it fails outright where the wallet could pay a little less.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    ChainClient,
    ChainUnavailable,
    MempoolEntry,
    Outpoint,
    UnspentOutput,
    WalletCoin,
)
from node.backend.chain.wallet.builtin import BuiltinWallet
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.replaceable_contributions import ReplaceableContribution
from node.backend.chain.wallet.unconfirmed import descendants, outputs_of, unconfirmed
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, TRUC_VERSION, TxIn, TxOut, parse
from node.channel.onchain.claims import ClaimableOutput
from node.errors import Refused
from node.feebump import fee_inputs
from node.feebump.fee_inputs import CandidateUtxo, FeeInputSelection, is_usable
from node.feebump.planner.model import PlannerUtxo, ReplaceableTx
from node.runtime import logs

MAX_UNCONFIRMED = 500  # UTXOs whose ancestors are looked up, the largest first
# Of ancestors that only a fallback reports, since it could invent them to raise our fee.
MAX_UNTRUSTED_WEIGHT = 4_000
EVICTED = b"evicted"  # stands for all withdrawals that the mempool lacks

log = logs.get("fee_wallet")


class MempoolCache:
    """Caches bitcoind's mempool entries. Any broadcast makes it outdated."""

    def __init__(self, client: ChainClient, builtin: BuiltinWallet | None = None) -> None:
        """`builtin` bounds the ancestor weight that a fallback bitcoind may report."""
        self._client = client
        self._builtin = builtin
        self._entries: dict[bytes, MempoolEntry | Refused | None] = {}
        self._parents: dict[bytes, set[bytes]] = {}
        self._silence: ChainUnavailable | None = None  # one timeout is enough
        self.is_wallet_silent = False

    async def _ask(self, txid: bytes) -> MempoolEntry | Refused | None:
        if txid not in self._entries:
            try:
                self._entries[txid] = self._silence or await self._client.mempool_entry(txid)
            except Refused as error:
                log.warning("mempool_entry_unknown", txid=txid[::-1].hex(), error=str(error))
                self._entries[txid] = error
                self._silence = error if isinstance(error, ChainUnavailable) else None
        return self._entries[txid]

    async def entry(self, txid: bytes) -> MempoolEntry | None:
        """The mempool entry. None also if the lookup fails: bitcoind then judges our replacement."""
        found = await self._ask(txid)
        return found if isinstance(found, MempoolEntry) else None

    async def lacks(self, txid: bytes) -> bool:
        return await self._ask(txid) is None

    async def utxo(self, outpoint: Outpoint, output: TxOut, *, is_unconfirmed: bool = False) -> CandidateUtxo:
        """The output as a UTXO. It is confirmed unless the wallet or the mempool says otherwise."""
        known = self._builtin.tracker.known.get(outpoint[0]) if self._builtin else None
        entry = None if known and known.height else await self._ask(outpoint[0])
        if entry is None and not is_unconfirmed:
            return CandidateUtxo(outpoint, output.sat, output.script)
        if not isinstance(
            entry, MempoolEntry
        ):  # assuming that its parent pays enough is better than not bumping at all
            return CandidateUtxo(outpoint, output.sat, output.script, 1, output.sat)
        weight = entry.ancestor_weight
        if not self._client.is_trusted:
            ancestors = self._builtin.tracker.ancestors(outpoint[0]) if self._builtin else ()
            weight = min(weight, MAX_UNTRUSTED_WEIGHT + sum(each.tx.weight for each in ancestors))
        return CandidateUtxo(outpoint, output.sat, output.script, weight, entry.ancestor_fee_sat)

    async def listed(self, coins: Sequence[WalletCoin]) -> list[CandidateUtxo]:
        usable = [each for each in coins if is_usable(each.output.script)]
        found = [
            CandidateUtxo(c.outpoint, c.output.sat, c.output.script) for c in usable if c.output.confirmations
        ]
        fresh = sorted((c for c in usable if not c.output.confirmations), key=lambda coin: -coin.output.sat)
        largest = fresh[:MAX_UNCONFIRMED]
        return found + [
            await self.utxo(c.outpoint, TxOut(c.output.sat, c.output.script), is_unconfirmed=True)
            for c in largest
        ]

    def link(self, txid: bytes, inputs: Sequence[CandidateUtxo]) -> None:
        """Record a transaction's unconfirmed parents. Call it before `coin` for its descendants."""
        self._parents[txid] = {each.outpoint[0] for each in inputs if each.ancestor_weight}

    def coin(self, utxo: CandidateUtxo) -> PlannerUtxo:
        if not utxo.ancestor_weight:
            return PlannerUtxo(utxo)
        txids = [utxo.outpoint[0]]
        for txid in txids:
            txids += [each for each in self._parents.get(txid, ()) if each not in txids]
        entry = self._entries.get(txids[0])
        return PlannerUtxo(utxo, entry.ancestors if isinstance(entry, MempoolEntry) else 1, frozenset(txids))

    async def pending(self, txid: bytes, inputs: Sequence[CandidateUtxo]) -> ReplaceableTx:
        found = ReplaceableTx(
            txid=txid, inputs=tuple(map(self.coin, inputs)), is_doubted=not self._client.is_trusted
        )
        if (entry := await self.entry(txid)) is None:
            return found
        return replace(
            found,
            fee_sat=entry.fee_sat,
            weight=entry.weight,
            descendant_fee_sat=entry.descendant_fee_sat,
            feerate_per_kw=entry.package_per_kw,
        )


class FeeUtxoSource:
    def __init__(self, client: ChainClient, wallets: WalletSelector) -> None:
        self._client = client
        self._wallets = wallets
        self._outputs: dict[Outpoint, TxOut] = {}  # that fee bumps spend
        self._others = set[bytes]()  # unconfirmed transactions of the wallets that are no fee bumps
        self.foreign = set[Outpoint]()  # UTXOs that it could not sign for: of a wallet that was replaced
        self.failure: Refused | None = None  # of the last listing: the wallets may have more
        self._refusal: Refused | None = None  # of bitcoind's wallet to sign, while the built-in one may
        self._answering: list[OnChainWallet] = []  # the last listing
        self._spent = set[Outpoint]()  # listed by the wallet, and unknown to bitcoind

    def mempool(self) -> MempoolCache:
        return MempoolCache(self._client, self._wallets.builtin)

    def begin(self) -> None:
        """Start a round, in which earlier failures are retried."""
        self._refusal, self._spent = None, set()

    @property
    def excluded(self) -> int:
        """Grows whenever a failure has shown UTXOs to be unusable."""
        return len(self.foreign) + len(self._spent) + (self._refusal is not None)

    @property
    def _signers(self) -> list[OnChainWallet]:
        return [each for each in self._wallets.all if self._refusal is None or each is self._wallets.builtin]

    def _is_builtin(self, script: bytes) -> bool:
        builtin = self._wallets.builtin
        return builtin is not None and script in builtin.tracker.addresses.paths

    def _is_spendable(self, outpoint: Outpoint, script: bytes) -> bool:
        is_signed = self._refusal is None or self._is_builtin(script)
        return is_signed and outpoint not in self.foreign and outpoint not in self._spent

    async def missing(self, outpoints: Sequence[Outpoint]) -> set[Outpoint]:
        """The outpoints that bitcoind reports as spent or unknown. Used after a rejection."""
        found = set[Outpoint]()
        with suppress(Refused):
            for each in outpoints:
                found |= set() if await self._client.txout(*each) else {each}
        return found

    def exclude(self, outpoints: Collection[Outpoint]) -> None:
        self._spent.update(outpoints)

    async def listed(self, mempool: MempoolCache, taken: Collection[Outpoint] = ()) -> list[CandidateUtxo]:
        """The spendable UTXOs of the wallets that answer, except those in `taken`."""
        coins, self.failure, self._answering = list[WalletCoin](), self._refusal, []
        for wallet in self._signers:
            try:
                coins += await wallet.wallet_coins()
            except Refused as error:
                self.failure = self.failure or error
            else:
                self._answering.append(wallet)
        return await mempool.listed(
            [
                each
                for each in coins
                if each.outpoint not in taken and self._is_spendable(each.outpoint, each.output.script)
            ]
        )

    def keep(self, outpoints: Collection[Outpoint]) -> None:
        self._outputs = {each: output for each, output in self._outputs.items() if each in outpoints}

    async def inputs_of(self, outpoints: Sequence[Outpoint], mempool: MempoolCache) -> list[CandidateUtxo]:
        """The wallet inputs of a mempool transaction, which a replacement can spend again.

        The amounts come from the wallet, never from a fallback: an understated amount would be paid as a fee.
        """
        unknown = [each for each in outpoints if each not in self._outputs]
        for wallet in self._signers if unknown and not mempool.is_wallet_silent else ():
            try:
                raws = await wallet.raw_wallet_transactions({txid for txid, _ in unknown})
            except Refused as error:
                mempool.is_wallet_silent = isinstance(error, ChainUnavailable)
            else:
                self._outputs |= {
                    (txid, n): parse(raws[txid]).outputs[n] for txid, n in unknown if txid in raws
                }
        known = [(each, self._outputs[each]) for each in outpoints if each in self._outputs]
        return [
            await mempool.utxo(outpoint, output)
            for outpoint, output in known
            if is_usable(output.script) and self._is_spendable(outpoint, output.script)
        ]

    async def is_ours(self, tx: bytes) -> bool:
        """Whether it spends a UTXO of a wallet that answers."""
        for wallet in self._signers:
            with suppress(Refused):
                if (await wallet.wallet_details([tx], self._wallets.network))[0].our_inputs:
                    return True
        return False

    async def withdrawals(
        self, mempool: MempoolCache, is_needed: Callable[[Outpoint], bool]
    ) -> dict[bytes, list[CandidateUtxo]]:
        """The inputs of withdrawals that no funding or sweep depends on, by txid or `EVICTED`.

        A wallet that could not be listed is left out, since it may have other UTXOs. Raises Refused.
        """
        found: dict[bytes, list[CandidateUtxo]] = {}
        evicted: dict[Outpoint, CandidateUtxo] = {}
        for wallet in self._answering:
            txs = await unconfirmed(wallet)
            details = await wallet.wallet_details([tx.raw for tx in txs], self._wallets.network)
            for tx, ours in zip(txs, details, strict=True):
                family = [tx, *descendants(txs, outputs_of([tx]))]
                outpoints = [*(each.outpoint for each in tx.inputs), *outputs_of(family)]
                if (
                    len(ours.our_inputs) < len(tx.inputs)
                    or is_fee_bump(tx.raw)
                    or any(map(is_needed, outpoints))
                ):
                    continue
                inputs = await self.inputs_of([each.outpoint for each in tx.inputs], mempool)
                if await mempool.entry(tx.txid) is not None:
                    found[tx.txid] = inputs
                elif wallet is not self._wallets.builtin and await mempool.lacks(tx.txid):
                    evicted |= {each.outpoint: each for each in await self._inputs_if_unspent(tx, inputs)}
        if (builtin := self._wallets.builtin) is not None and builtin in self._answering:
            coins = (each for each in await builtin.last_resort_coins() if not is_needed(each.outpoint))
            evicted |= {each.outpoint: CandidateUtxo(each.outpoint, each.sat, each.script) for each in coins}
        return found | ({EVICTED: list(evicted.values())} if evicted else {})

    async def obsolete_children(
        self, txids: Collection[bytes], mempool: MempoolCache
    ) -> dict[bytes, list[CandidateUtxo]]:
        """Of these txids, the version 3 CPFP children that their commitment confirmed without, and their UTXOs.

        Nothing bumps such a child any more, and no fee bump may spend its change. Raises Refused.
        """
        found = {}
        for wallet in self._answering:
            for tx in map(parse_transaction, (await wallet.raw_wallet_transactions(sorted(txids))).values()):
                ours = [each.outpoint for each in tx.inputs if each.sequence != fee_inputs.RELEASE_SEQUENCE]
                if (
                    tx.version != TRUC_VERSION
                    or len(ours) == len(tx.inputs)
                    or not await self.is_ours(tx.raw)
                ):
                    continue
                if (entry := await mempool.entry(tx.txid)) is not None and entry.ancestors == 1:
                    found[tx.txid] = await self.inputs_of(ours, mempool)
        return found

    async def contributed(
        self, txs: Sequence[ReplaceableContribution], is_needed: Callable[[Outpoint], bool]
    ) -> dict[bytes, list[CandidateUtxo]]:
        """The confirmed inputs of these, by the txid that spends them in the mempool, or `EVICTED`.

        Those are left out on whose change a funding builds. Raises Refused.
        """
        if not txs or self._wallets.current not in self._answering:
            return {}
        pending = await unconfirmed(self._wallets.current)
        utxos = {u.outpoint: u for tx in txs for u in tx.inputs if self._is_spendable(u.outpoint, u.script)}
        for tx in txs:
            if any(map(is_needed, [*tx.change, *outputs_of(descendants(pending, tx.change))])):
                utxos = {outpoint: each for outpoint, each in utxos.items() if each not in tx.inputs}
        found: dict[bytes, list[CandidateUtxo]] = {}
        spenders = await self._client.mempool_spenders(list(utxos))
        unspent = await self._client.unspent(list(utxos))
        for utxo, spender, is_confirmed in zip(utxos.values(), spenders, unspent, strict=True):
            if is_confirmed and (spender is None or any(spender == tx.txid for tx in txs)):
                found.setdefault(spender or EVICTED, []).append(utxo)
        return found

    async def _inputs_if_unspent(
        self, tx: ChainTransaction, inputs: Sequence[CandidateUtxo]
    ) -> list[CandidateUtxo]:
        """The inputs; empty if another version of the transaction is in the mempool or a block."""
        outpoints = [each.outpoint for each in tx.inputs]
        if any(await self._client.mempool_spenders(outpoints)):
            return []
        return list(inputs) if all(await self._client.unspent(outpoints)) else []

    async def sign(
        self, tx: bytes, claims: Sequence[ClaimableOutput], inputs: Sequence[CandidateUtxo]
    ) -> bytes:
        """Sign the wallets' inputs. Raises Refused."""
        previous = {claim.outpoint: UnspentOutput(claim.sat, claim.output_script, 0) for claim in claims}
        previous |= {each.outpoint: UnspentOutput(each.sat, each.script, 0) for each in inputs}
        builtin, ours = self._wallets.builtin, {each.outpoint for each in inputs}
        # bitcoind's first: its nested inputs change the txid, which the built-in wallet has to know
        if (
            not all(self._is_builtin(each.script) for each in inputs)
            and self._wallets.bitcoind in self._wallets.all
        ):
            try:
                tx = await self._wallets.bitcoind.sign(tx, previous)
            except Refused as error:
                self._refusal = None if builtin is None else error
                raise
        if builtin is not None:
            tx = await builtin.sign(tx, previous)
        if unsigned := ours - {i.outpoint for i in parse(tx).inputs if i.witness or i.script_sig}:
            self.foreign |= unsigned
            raise Refused("the wallet cannot sign for its UTXOs; it needs their private keys")
        self._outputs |= {each.outpoint: TxOut(each.sat, each.script) for each in inputs}
        return tx

    async def abandon_dead(self, is_wanted: Callable[[bytes], bool]) -> None:
        """Release the UTXOs of fee bumps that are neither in the mempool nor wanted any more.

        Core's wallet counts them as spent until it sees a conflict. It never sees the one that matters most: the peer's
        commitment against ours. The bumps are recognized by their witness, so those of earlier runs are found too.
        """
        if (wallet := self._wallets.bitcoind) not in self._wallets.all:
            return
        try:
            txids = await wallet.unconfirmed_txids()
            self._others &= set(txids)
            for txid in txids:
                if txid not in self._others and not is_wanted(txid):
                    await self._abandon_if_dead(wallet, txid)
        except Refused as error:
            log.warning("not_abandoned", error=str(error))

    async def _abandon_if_dead(self, wallet: OnChainWallet, txid: bytes) -> None:
        if await self._client.mempool_entry(txid) is not None:
            return
        if not is_fee_bump(await wallet.wallet_transaction(txid)):
            self._others.add(txid)
            return
        try:
            await wallet.abandon(txid)
        except (
            BitcoindRpcError
        ) as error:  # it has just confirmed, or the wallet does not yet know of its eviction
            log.debug("not_abandoned", txid=txid[::-1].hex(), error=str(error))
        else:
            log.info("fee_bump_abandoned", txid=txid[::-1].hex())


def is_fee_bump(tx: bytes) -> bool:
    return fee_inputs.is_fee_bump(parse(tx).inputs)


def added(chosen: FeeInputSelection, script: bytes) -> tuple[list[TxIn], list[TxOut]]:
    """The wallet's inputs, and its change."""
    inputs = [TxIn(*each.outpoint, REPLACEABLE_SEQUENCE) for each in chosen.inputs]
    return inputs, [TxOut(sat, script) for sat in chosen.change_sat]


async def confirmed_utxo(
    client: ChainClient, wallet: OnChainWallet, outpoint: Outpoint
) -> CandidateUtxo | None:
    """The confirmed UTXO, or None. Raises Refused.

    The amount never comes from a fallback: an understated amount would be paid as a fee.
    """
    found: TxOut | UnspentOutput | None = await client.txout(*outpoint, with_mempool=False)
    if found is not None and not client.is_trusted:
        parent = (await wallet.raw_wallet_transactions([outpoint[0]])).get(outpoint[0])
        found = None if parent is None else dict(enumerate(parse(parent).outputs)).get(outpoint[1])
    return None if found is None else CandidateUtxo(outpoint, found.sat, found.script)
