"""RBF of a withdrawal, with either wallet.

A replacement spends every input of the original, so at most one of them confirms. A funding transaction is never
replaced: the peer has signed for its txid, and the channel's funds would have no way back. CPFP speeds that up.
"""

from collections.abc import Sequence

from node.backend.chain.bitcoind.chain_client import (
    ChainClient,
    Outpoint,
    TxOwnership,
    UnspentOutput,
    WalletCoin,
)
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fee_coins import confirmed_utxo
from node.backend.chain.wallet.fundings import WalletFunder, outpoint_text
from node.backend.channels.channels import ChannelRegistry
from node.bitcoin.addresses import address_of
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.bitcoin.transaction import TxOut, parse
from node.errors import DoesNotExist, Refused
from node.feebump.claim_fees import BUDGET_PERCENT, INCREMENT_PER_KW
from node.feebump.fee_inputs import CandidateUtxo, is_usable
from node.wallet.selection import CoinSelection, SpendRequest, select
from node.wallet.signing import unsigned


class WithdrawalRbf:
    """Builds one replacement, while nothing else spends from the wallet."""

    def __init__(
        self,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        fundings: WalletFunder,
        publisher: TxPublisher,
    ) -> None:
        self._channels = channels
        self._client = client
        self._wallet = wallets.current
        self._network = wallets.network
        self._fundings = fundings
        self._publisher = publisher

    async def build(
        self, txid: bytes, feerate_per_kw: int, reserve_sat: int, max_fee_sat: int | None, *, less_fee: bool
    ) -> tuple[bytes, int]:
        """The signed replacement and its fee. Raises Refused."""
        details = await self._withdrawal(txid)
        old = parse_transaction(details.tx)
        old_fee_sat = sum(details.our_inputs.values()) - sum(each.sat for each in old.outputs)
        if feerate_per_kw < (least := old_fee_sat * 1_000 // old.weight + INCREMENT_PER_KW):
            raise Refused(
                f"feerate_per_kw: {feerate_per_kw} does not replace the transaction; use at least {least}"
            )
        required = tuple([await self._input(each.outpoint) for each in old.inputs])
        listed = await self._wallet.wallet_coins()
        is_in_mempool = await self._check_unspent(old, details.our_outputs, listed)
        payees, change = await self._outputs(old, details.our_outputs)
        if less_fee:
            if len(payees) != 1:
                raise Refused(
                    f"less_fee: needs one payee, and the transaction has {len(payees)}; leave it out"
                )
            payees = [TxOut(payees[0].sat + old_fee_sat, payees[0].script)]
        order = SpendRequest(
            outputs=tuple(payees),
            feerate_per_kw=feerate_per_kw,
            less_fee=less_fee,
            required=required,
            replaced_fee_sat=old_fee_sat,
            reserve_sat=reserve_sat,
        )
        plan = select(order, await self._free(listed, required, feerate_per_kw))
        if max_fee_sat is None:
            max_fee_sat = sum(each.sat for each in payees) * BUDGET_PERCENT // 100
        if plan.fee_sat > max_fee_sat:
            raise Refused(
                f"max_fee_sat: this feerate costs {plan.fee_sat} sat, and the limit is {max_fee_sat}"
            )
        if not less_fee:  # the balance does not count the change of a transaction that no mempool has
            pending_sat = 0 if is_in_mempool else sum(each.sat for each in change)
            await self._fundings.check_reserve(0, plan.fee_sat - old_fee_sat - pending_sat)
        return await self._build_and_sign(plan, [each.script for each in change], old.locktime), plan.fee_sat

    async def _withdrawal(self, txid: bytes) -> TxOwnership:
        shown = txid[::-1].hex()
        if (raw := (await self._wallet.raw_wallet_transactions([txid])).get(txid)) is None:
            raise DoesNotExist(f"txid: the wallet has no such transaction: {shown}; see `transactions`")
        tx = parse(raw)
        if self._channels.funded_by(txid):
            raise Refused(
                f"txid: {shown} funds a channel, whose peer has signed for this txid; use `cpfp` on its change"
            )
        (details,) = await self._wallet.wallet_details([raw], self._network)
        if len(details.our_inputs) < len(tx.inputs):
            raise Refused(
                f"txid: {shown} has inputs that are not the wallet's; use `cpfp` for a deposit, and `bump` for a close"
            )
        return details

    async def _input(self, outpoint: Outpoint) -> CandidateUtxo:
        if self._is_needed(outpoint):
            raise Refused(
                f"txid: its input {outpoint_text(outpoint)} is needed by a funding transaction or a sweep"
            )
        if confirmed := await confirmed_utxo(self._client, self._wallet, outpoint):
            utxo = confirmed
        elif entry := await self._client.mempool_entry(outpoint[0]):
            output = parse(await self._wallet.wallet_transaction(outpoint[0])).outputs[outpoint[1]]
            # ancestors that a fallback makes up would be paid for without a limit
            ancestors = (entry.ancestor_weight, entry.ancestor_fee_sat) if self._client.is_trusted else (0, 0)
            utxo = CandidateUtxo(outpoint, output.sat, output.script, *ancestors)
        else:
            raise Refused("txid: the transaction has confirmed, or an input is gone; see `transactions`")
        if not is_usable(utxo.script):
            raise Refused(
                f"txid: its input {outpoint_text(outpoint)} has a script whose spend cannot be sized"
            )
        return utxo

    async def _check_unspent(
        self, old: ChainTransaction, ours: frozenset[int], listed: Sequence[WalletCoin]
    ) -> bool:
        """Whether the mempool has it. Raises Refused where replacing it would evict anything else."""
        spenders = set(await self._client.mempool_spenders([each.outpoint for each in old.inputs]))
        for other in sorted(filter(None, spenders - {old.txid})):
            raise Refused(f"txid: {other[::-1].hex()} has replaced it; bump that one")
        outputs = [(old.txid, n) for n in range(len(old.outputs))]
        is_in_mempool, unspent = old.txid in spenders, {each.outpoint for each in listed}
        for outpoint, child in zip(outputs, await self._client.mempool_spenders(outputs), strict=True):
            is_taken = is_in_mempool and outpoint[1] in ours and outpoint not in unspent
            if child or is_taken or self._is_needed(outpoint) or outpoint in self._fundings.set_aside:
                raise Refused(
                    f"txid: its output {outpoint_text(outpoint)} is spent or leased, and a replacement would cancel that; "
                    "use `cpfp`"
                )
        if not is_in_mempool:
            await self._check_no_payment_follows(old.txid)
        return is_in_mempool

    async def _check_no_payment_follows(self, txid: bytes) -> None:
        """Raise Refused if an evicted payment descends from it. A CPFP child pays nobody, and may be lost."""
        family = {txid}
        waiting = await self._wallet.raw_wallet_transactions(await self._wallet.unconfirmed_txids())
        txs = [parse_transaction(raw) for raw in waiting.values()]
        while children := [
            tx for tx in txs if tx.txid not in family and any(each.txid in family for each in tx.inputs)
        ]:
            family.update(tx.txid for tx in children)
            details = await self._wallet.wallet_details([tx.raw for tx in children], self._network)
            for tx, each in zip(children, details, strict=True):
                if len(each.our_outputs) < len(tx.outputs):
                    raise Refused(
                        f"txid: a replacement would cancel {tx.txid[::-1].hex()}, which spends its change; "
                        "`abandon` that first, and pay it again afterwards"
                    )

    def _is_needed(self, outpoint: Outpoint) -> bool:
        return self._fundings.is_reserved(outpoint) or bool(self._publisher.spenders_of(outpoint))

    async def _outputs(self, old: ChainTransaction, ours: frozenset[int]) -> tuple[list[TxOut], list[TxOut]]:
        """The transaction's payee outputs and its change outputs."""
        receiving = await self._wallet.receive_addresses()
        change = {n for n in ours if address_of(old.outputs[n].script, self._network) not in receiving}
        return [o for n, o in enumerate(old.outputs) if n not in change], [
            old.outputs[n] for n in sorted(change)
        ]

    async def _free(
        self, listed: Sequence[WalletCoin], required: Sequence[CandidateUtxo], feerate_per_kw: int
    ) -> list[CandidateUtxo]:
        """The UTXOs that a replacement may add: confirmed ones only (BIP 125)."""
        taken = {each.outpoint for each in required} | self._fundings.set_aside
        taken |= (await self._wallet.dust_coins(feerate_per_kw)).keys()
        return [
            CandidateUtxo(each.outpoint, each.output.sat, each.output.script)
            for each in listed
            if each.output.confirmations
            and is_usable(each.output.script)
            and not (each.outpoint in taken or self._is_needed(each.outpoint))
        ]

    async def _build_and_sign(self, plan: CoinSelection, scripts: list[bytes], locktime: int) -> bytes:
        scripts += [await self._wallet.new_script() for _ in plan.change_sat[len(scripts) :]]
        bare = unsigned(plan, scripts[: len(plan.change_sat)], locktime, lambda places: places - 1)
        return await self._wallet.sign(
            bare, {u.outpoint: UnspentOutput(u.sat, u.script, 0) for u in plan.inputs}
        )
