"""Funds and signs other programs' PSBTs with the wallet. Nothing is broadcast here."""

from collections import Counter
from typing import NamedTuple

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import Outpoint, UnspentOutput
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.funding_conflicts import FundingConflictDetector
from node.backend.chain.wallet.fundings import WalletFunder, outflow_sat
from node.backend.chain.wallet.manual_spends import ManualSpends
from node.backend.channels.batch import FundingTxOptions
from node.bitcoin.block import parse_transaction
from node.bitcoin.psbt import is_segwit
from node.bitcoin.psbt_editor import Psbt, is_taproot
from node.bitcoin.transaction import Transaction, TxOut, parse
from node.errors import Invalid, Refused

MAX_PREVIOUS_TX_BYTES = 100_000  # of one PSBT, which must fit the request that signs it


class PsbtFunding(NamedTuple):
    change_indexes: list[int]
    fee_sat: int
    until_s: int  # of the inputs' leases


class WalletPsbts:
    def __init__(
        self,
        wallets: WalletSelector,
        fundings: WalletFunder,
        manual: ManualSpends,
        conflicts: FundingConflictDetector,
    ) -> None:
        self._wallets = wallets
        self._fundings = fundings
        self._manual = manual
        self._conflicts = conflicts

    async def fund(self, psbt: Psbt, options: FundingTxOptions, holder: str, for_s: int) -> PsbtFunding:
        """Add change, and inputs unless it has some, and lease the inputs. Raises Refused."""
        template = psbt.tx
        given = tuple(spend.outpoint for spend in template.inputs)
        made, until_s = await self._fundings.lease_inputs(
            template.outputs, replace(options, coins=given), holder, for_s
        )
        tx = parse(made.tx)
        for spend in () if given else tx.inputs:
            psbt.add_input(spend)
        signed, utxos = {spend.outpoint: spend for spend in tx.inputs}, await self._utxos(tx)
        for index, spend in enumerate(psbt.tx.inputs):
            psbt.describe_input(index, utxos[spend.outpoint], signed[spend.outpoint].script_sig)
        requested, change_indexes = Counter(template.outputs), []
        for index, output in enumerate(tx.outputs):
            requested[output] -= 1
            if requested[output] < 0:
                psbt.add_output(output, index)
                change_indexes.append(index)
        await self._describe_for_others(psbt, change_indexes)
        return PsbtFunding(change_indexes, made.fee_sat, until_s)

    async def _describe_for_others(self, psbt: Psbt, change_indexes: list[int]) -> None:
        """Add previous transactions and key paths, for programs that merge or check PSBTs."""
        tx, wallet, network = psbt.tx, self._wallets.current, self._wallets.network
        parents = await wallet.raw_wallet_transactions({spend.txid: None for spend in tx.inputs})
        room_bytes = MAX_PREVIOUS_TX_BYTES
        for index, spend in enumerate(tx.inputs):
            utxo, parent = psbt.utxo(index), parents.get(spend.txid)
            assert utxo is not None, "every input is described"
            if parent and len(parent) <= room_bytes and not is_taproot(utxo.script):
                psbt.add_previous_tx(index, parent)
                room_bytes -= len(parent)
            if origin := await wallet.key_origin(utxo.script, network):
                psbt.add_input_origin(index, utxo.script, origin)
        for index in change_indexes:
            if origin := await wallet.key_origin(script := tx.outputs[index].script, network):
                psbt.add_change_origin(index, script, origin)

    async def sign(self, psbt: Psbt, holder: str, for_s: int) -> list[int]:
        """Sign the wallet's inputs, and return their indexes. Raises Refused.

        Anybody can broadcast the result, so it is checked as a broadcast is, and its inputs are leased.
        """
        tx, wallet, network = psbt.tx, self._wallets.current, self._wallets.network
        raw = tx.serialize()
        async with self._fundings.exclusive():
            (details,) = await wallet.wallet_details([raw], network)
            ours = [index for index in sorted(details.our_inputs) if not psbt.is_final(index)]
            if not ours:
                return []
            for index in ours:
                if not psbt.asks_sighash_all(index):
                    raise Invalid(f"psbt: input {index} asks for a sighash other than ALL; remove that field")
            self._conflicts.check_no_conflict(parse_transaction(raw))
            await self._manual.check_spend(raw, network)
            foreign = {
                spend.outpoint: UnspentOutput(utxo.sat, utxo.script, 0)
                for index, spend in enumerate(tx.inputs)
                if index not in details.our_inputs and (utxo := psbt.utxo(index)) is not None
            }
            signed = parse(await wallet.sign(raw, foreign))
            utxos = await self._utxos(tx)
            for index in ours:
                spend = signed.inputs[index]
                if not is_segwit(spend):
                    raise Refused(
                        f"psbt: the wallet cannot sign input {index}: it is locked, or the UTXO is not segwit"
                    )
                psbt.describe_input(index, utxos[spend.outpoint], spend.script_sig)
                psbt.add_signature(index, spend.witness)
            inputs = [tx.inputs[index].outpoint for index in sorted(details.our_inputs)]
            self._fundings.leases.lease_inputs(inputs, holder, for_s, outflow_sat(details))
        return ours

    async def _utxos(self, tx: Transaction) -> dict[Outpoint, TxOut]:
        """The outputs that it spends, as far as the wallet has their transactions."""
        parents = await self._wallets.current.raw_wallet_transactions(
            {spend.txid: None for spend in tx.inputs}
        )
        return {
            (txid, index): output
            for txid, raw in parents.items()
            for index, output in enumerate(parse(raw).outputs)
        }
