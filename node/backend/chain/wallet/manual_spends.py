"""RBF, CPFP and broadcasts that the operator or `funding_cpfp` asks for, checked against what channels need.

The broadcast is the only effect, and the wallet remembers it. While one runs, no funding, withdrawal or fee bump selects
UTXOs.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from node.backend.chain.bitcoind.chain_client import (
    ChainClient,
    ChainUnavailable,
    MempoolEntry,
    Outpoint,
    WalletCoin,
)
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.evicted_fundings import FundingReadmitter, signed_child
from node.backend.chain.wallet.fee_coins import is_fee_bump
from node.backend.chain.wallet.fundings import WalletFunder, outpoint_text
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.replacement import WithdrawalRbf
from node.backend.chain.wallet.reserve import AnchorReserve
from node.backend.chain.wallet.unconfirmed import descendants, outputs_of, unconfirmed
from node.backend.channels.channels import ChannelRegistry
from node.bitcoin.block import parse_transaction
from node.bitcoin.transaction import TxOut, parse, txid_of
from node.errors import AlreadyDone, DoesNotExist, Refused
from node.feebump.claim_fees import BARE_WEIGHT, BUDGET_PERCENT, INCREMENT_PER_KW
from node.feebump.fee_inputs import (
    MIN_SPLIT_SAT,
    CandidateUtxo,
    FeeInputSelection,
    FeeRequirement,
    is_usable,
    select,
)
from node.wallet.selection import MIN_RESERVE_UTXO_SAT


class ManualSpends:
    def __init__(
        self,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        reserve: AnchorReserve,
        fundings: WalletFunder,
        publisher: TxPublisher,
    ) -> None:
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._reserve = reserve
        self._fundings = fundings
        self._publisher = publisher
        self._evicted = FundingReadmitter(client, wallets, fundings, publisher)

    @property
    def _wallet(self) -> OnChainWallet:
        return self._wallets.current

    async def rbf(
        self, txid: bytes, feerate_per_kw: int, max_fee_sat: int | None, *, less_fee: bool = False
    ) -> tuple[bytes, int]:
        """RBF a withdrawal, and return txid and fee. With `less_fee` the payee pays, instead of the change.

        Raises Refused; ChainUnavailable alone means that it may have been sent.
        """
        async with self._fundings.exclusive():
            with _nothing_sent():
                replacement = WithdrawalRbf(
                    self._channels, self._client, self._wallets, self._fundings, self._publisher
                )
                tx, fee_sat = await replacement.build(
                    txid, feerate_per_kw, self._reserve.wanted_sat(), max_fee_sat, less_fee=less_fee
                )
            return await self._wallet.send(tx), fee_sat

    async def abandon(self, txid: bytes) -> None:
        """Abandon a transaction and its other RBF versions, which would still pay the payee.

        Raises Refused.
        """
        async with self._fundings.exclusive():
            versions = (*await self._other_versions(txid), txid)
            await self._check_no_funding_needs(versions)
            for each in versions:
                await self._wallet.abandon(each)

    async def _check_no_funding_needs(self, txids: Collection[bytes]) -> None:
        """Raise Refused if a funding descends from these: bitcoind would free its inputs too."""
        txs = await unconfirmed(self._wallet)
        for tx in (each for each in txs if each.txid in txids):
            outputs = outputs_of([tx, *descendants(txs, outputs_of([tx]))])
            if any(map(self._evicted.is_funding_input, outputs)):
                raise Refused(f"txid: a channel's funding transaction needs {tx.txid[::-1].hex()}")

    async def _other_versions(self, txid: bytes) -> list[bytes]:
        shown, wanted = txid[::-1].hex(), await self._wallet.unconfirmed_txids()
        if txid in self._publisher.waiting:
            raise Refused(f"txid: {shown} funds, closes or sweeps a channel, and cannot be abandoned")
        if txid not in wanted:
            return []
        raws = await self._wallet.raw_wallet_transactions(wanted)
        spends = {other: {each.outpoint for each in parse(raw).inputs} for other, raw in raws.items()}
        inputs = spends.pop(txid, set())
        spenders = await self._client.mempool_spenders(sorted(inputs))
        if txid in spenders:
            raise Refused(f"txid: {shown} is in the mempool, and cannot be abandoned")
        for other in filter(None, spenders):
            raise Refused(f"txid: {other[::-1].hex()} has replaced it, and is in the mempool")
        return [other for other in spends if spends[other] & inputs and other not in self._publisher.waiting]

    async def split_reserve(self, feerate_per_kw: int) -> tuple[bytes, int]:
        """Create the UTXOs that the anchor reserve lacks, and return txid and fee. Raises as `rbf`."""
        with _nothing_sent():
            coins = [each.output for each in await self._wallet.wallet_coins() if each.is_trusted]
            held, wanted = (
                sum(each.sat >= MIN_RESERVE_UTXO_SAT for each in coins),
                self._reserve.wanted_utxos(),
            )
            if held >= wanted:
                raise AlreadyDone(f"the anchor reserve needs {wanted} UTXOs, and the wallet has {held}")
            parts = [TxOut(MIN_SPLIT_SAT, await self._wallet.new_script()) for _ in range(wanted - held)]
        return await self._fundings.transfer(parts, feerate_per_kw)

    async def cpfp(
        self, outpoint: Outpoint, feerate_per_kw: int, max_fee_sat: int | None
    ) -> tuple[bytes, int]:
        """CPFP an unconfirmed output back to the wallet, replacing an earlier child. Returns txid and fee.

        Raises Refused; ChainUnavailable alone means that it may have been sent.
        """
        async with self._fundings.exclusive():
            return await self.send_child(outpoint, feerate_per_kw, max_fee_sat)

    async def send_child(
        self, outpoint: Outpoint, feerate_per_kw: int, max_fee_sat: int | None
    ) -> tuple[bytes, int]:
        """As `cpfp`, for a caller who holds `WalletFunder.exclusive`."""
        with _nothing_sent():
            change = await self._evicted.change(outpoint)
            if change is None:
                chosen = await self._child(outpoint, feerate_per_kw, max_fee_sat)
            else:  # the anchor reserve is not asked: the balance lacks this output until the package is accepted
                chosen = _select_cpfp_inputs(change.utxo, feerate_per_kw, max_fee_sat, None)
            child = await signed_child(self._wallet, chosen, await self._wallet.new_script())
        if change is None:
            return await self._wallet.send(child, is_child=True), chosen.fee_sat
        return await self._evicted.send(change, child), chosen.fee_sat

    async def _child(
        self, outpoint: Outpoint, feerate_per_kw: int, max_fee_sat: int | None
    ) -> FeeInputSelection:
        listed = {coin.outpoint: coin for coin in await self._wallet.wallet_coins()}
        coin, replaced = listed.get(outpoint), None
        if coin is None:
            coin, replaced = await self._earlier_child(outpoint, listed)
        for each in (outpoint, coin.outpoint):
            self._check_free(each)
        parent = await self._client.raw_transaction(outpoint[0])
        entry = await self._client.mempool_entry(outpoint[0])
        if parent is None or entry is None:
            raise Refused(
                f"coin: {outpoint_text(outpoint)} is confirmed, or not in the mempool; CPFP cannot help it"
            )
        self._check_not_sweep(outpoint, parent)
        output = parse(parent).outputs[outpoint[1]]
        ancestors = entry.ancestor_weight, entry.ancestor_fee_sat
        if not self._client.is_trusted:  # a fallback could make ancestors up; the parent's weight is known
            ancestors = parse_transaction(parent).weight, entry.fee_sat
        utxo = CandidateUtxo(outpoint, output.sat, output.script, *ancestors)
        chosen = _select_cpfp_inputs(utxo, feerate_per_kw, max_fee_sat, replaced)
        (details,) = await self._wallet.wallet_details([parent], self._wallets.network)
        if coin.is_trusted or len(details.our_inputs) == len(
            parse(parent).inputs
        ):  # else the balance does not count it yet
            await self._fundings.check_reserve(0, chosen.fee_sat - (replaced.fee_sat if replaced else 0))
        return chosen

    async def _earlier_child(
        self, outpoint: Outpoint, listed: dict[Outpoint, WalletCoin]
    ) -> tuple[WalletCoin, MempoolEntry]:
        """The output and mempool entry of an earlier CPFP child. Raises Refused for any other spender.

        That one may pay somebody, or fund a channel.
        """
        (txid,) = await self._client.mempool_spenders([outpoint])
        if txid is None:
            raise DoesNotExist(
                f"coin: {outpoint_text(outpoint)} is not a UTXO that the wallet can spend; see `coins`"
            )
        raw, entry = await self._client.raw_transaction(txid), await self._client.mempool_entry(txid)
        coin = listed.get((txid, 0))
        if raw is not None and entry is not None and coin is not None:
            child = parse(raw)
            if len(child.inputs) == len(child.outputs) == 1 and entry.descendant_fee_sat == entry.fee_sat:
                return coin, entry
        raise Refused(
            f"coin: {outpoint_text(outpoint)} is spent by {txid[::-1].hex()}; bump an output of that transaction"
        )

    async def broadcast(self, tx: bytes, network: str) -> bytes:
        """Check and broadcast a transaction, and return its txid.

        Raises Refused; only after ChainUnavailable may it have been sent.
        """
        async with self._fundings.exclusive():
            with _nothing_sent():
                await self.check_spend(tx, network)
            return await self._wallet.send(tx)

    async def check_spend(self, tx: bytes, network: str) -> None:
        """Raise Refused if it takes what channels need. The caller holds `WalletFunder.exclusive`."""
        txid, parsed = txid_of(tx), parse(tx)
        if await self._client.mempool_entry(txid) is not None:
            return
        outpoints = [each.outpoint for each in parsed.inputs]
        for outpoint in outpoints:
            self._check_not_close(outpoint, txid)
            if txid not in self._publisher.spenders_of(outpoint):
                self._check_free(outpoint)
        (details,) = await self._wallet.wallet_details([tx], network)
        ours = [outpoints[position] for position in details.our_inputs]
        for outpoint, spender in zip(ours, await self._client.mempool_spenders(ours), strict=True):
            if spender is not None:  # a funding or a fee bump may descend from it
                raise Refused(f"tx: it would replace {spender[::-1].hex()} of the wallet; use `cpfp` instead")
            if await self._client.mempool_entry(outpoint[0]) is not None:
                self._check_not_sweep(outpoint, await self._wallet.wallet_transaction(outpoint[0]))
        listed = {coin.outpoint for coin in await self._wallet.wallet_coins()}
        locked = await self._wallet.locked()
        spent_sat = sum(sat for n, sat in details.our_inputs.items() if outpoints[n] in listed | locked)
        back_sat = sum(parsed.outputs[position].sat for position in details.our_outputs)
        if spent_sat > back_sat:
            await self._fundings.check_reserve(spent_sat - back_sat, 0, outpoints)

    def _check_not_close(self, outpoint: Outpoint, txid: bytes) -> None:
        """Refuse an external spend of a channel: it may be a revoked commitment, and lose all the funds."""
        record = self._channels.at(outpoint)
        if record is None:
            return
        spent = record.channel.spent
        if txid not in self._publisher.waiting and not (spent and spent.height and spent.txid == txid):
            raise Refused(f"tx: it spends the channel {outpoint_text(outpoint)}; use `close` or `forceclose`")

    def _check_free(self, outpoint: Outpoint) -> None:
        if self._fundings.is_reserved(outpoint) or self._publisher.spenders_of(outpoint):
            raise Refused(f"{outpoint_text(outpoint)} is needed by a funding transaction or a sweep")

    def _check_not_sweep(self, outpoint: Outpoint, parent: bytes) -> None:
        """Refuse a child of a sweep: it raises the price of RBF, and can pin the sweep past its deadline."""
        if is_fee_bump(parent) or self._publisher.claim(outpoint[0]) is not None:
            raise Refused(
                f"{outpoint_text(outpoint)} is the output of a sweep that the node may replace by RBF; "
                "use `bump` on its channel"
            )


def _select_cpfp_inputs(
    utxo: CandidateUtxo, feerate_per_kw: int, max_fee_sat: int | None, replaced: MempoolEntry | None
) -> FeeInputSelection:
    if not is_usable(utxo.script):
        raise Refused(f"coin: {outpoint_text(utxo.outpoint)} has a script whose spend cannot be sized")
    if replaced is not None and feerate_per_kw < replaced.package_per_kw + INCREMENT_PER_KW:
        least = replaced.package_per_kw + INCREMENT_PER_KW
        raise Refused(
            f"feerate_per_kw: {feerate_per_kw} does not replace the earlier child; use at least {least}"
        )
    need = FeeRequirement(
        weight=BARE_WEIGHT,
        feerate_per_kw=feerate_per_kw,
        max_fee_sat=utxo.sat,
        replaced_fee_sat=replaced.fee_sat if replaced else 0,
        needs_change=True,
    )
    chosen = select(need, [utxo], [])
    if chosen is None or chosen.feerate_per_kw < feerate_per_kw:
        raise Refused(f"coin: its {utxo.sat} sat cannot pay for {feerate_per_kw} sat/kw; use a lower feerate")
    most_sat = utxo.sat * BUDGET_PERCENT // 100 if max_fee_sat is None else max_fee_sat
    if chosen.fee_sat > most_sat:
        raise Refused(f"max_fee_sat: this feerate costs {chosen.fee_sat} sat, and the limit is {most_sat}")
    return chosen


@contextmanager
def _nothing_sent() -> Iterator[None]:
    try:
        yield
    except ChainUnavailable as error:
        raise Refused(f"{error}; nothing was sent") from error
