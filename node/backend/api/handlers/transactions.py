"""API handlers: sending, fee-bumping and listing on-chain transactions."""

from base64 import b64encode
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from node.backend.api import arguments
from node.backend.api.chunked import collect
from node.backend.api.funding_arguments import checked_label, funding_options
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.wallet import check_lease, wallet_balance
from node.backend.chain.bitcoind.chain_client import ChainUnavailable, TxOwnership, WalletTxSummary
from node.backend.chain.wallet.fundings import outpoint_text
from node.backend.chain.wallet.shared_txs import WalletShare, wallet_shares
from node.backend.channels.batch import FundingTxOptions
from node.backend.store.tables import LABEL_OF_TXID, LABELS, LabelRow, labels_of
from node.bitcoin.addresses import address_of
from node.bitcoin.block import parse_transaction
from node.bitcoin.psbt import psbt_bytes
from node.bitcoin.psbt_editor import Psbt
from node.bitcoin.transaction import TxOut, parse, txid_of
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import AlreadyDone, DoesNotExist, ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.request import onchain_address
from node.runtime.batched_iteration import CHUNK_SIZE, one_by_one
from node.schema.call import Empty
from node.schema.limits import MAX_SAT
from node.schema.transactions import (
    FeerateEstimate,
    FundedPsbt,
    SentTransaction,
    SentWithFee,
    SignedPsbt,
    TransactionDetails,
    TransactionInfo,
    WithdrawalQuote,
)

MAX_LISTED_OUTPUTS = 10_000  # of transactions in one answer: a few megabytes
MAX_DETAILED = 200  # transactions in one call: each costs bitcoind a call for every input and output

T = TypeVar("T")

MAX_OUTPUTS = 1_000  # of one withdrawal: a standard transaction has room for them
MAX_BLOCKS = 1_008  # a week: bitcoind looks no further ahead


class TransactionHandlers(Handlers):
    async def transactions(self, *, count: int) -> list[TransactionInfo]:
        if not 0 < count <= MAX_LISTED_OUTPUTS:
            raise Invalid(f"count: {count} is out of range; use 1 to {MAX_LISTED_OUTPUTS}")
        entries = await self._node.wallet.wallet_history(count)
        labels = await self._read(partial(labels_of, [each.txid async for each in one_by_one(entries)]))
        shares = await self._read(
            partial(wallet_shares, [each.txid async for each in one_by_one(entries) if each.sat < 0])
        )
        entries = await collect(
            _with_share(each, shares.get(each.txid), self._node.config.network) for each in entries
        )
        return [
            {
                "txid": entry.txid[::-1].hex(),
                "sat": entry.sat,
                "fee_sat": entry.fee_sat,
                "addresses": list(entry.addresses),
                "time_s": entry.time_s,
                "confirmations": entry.confirmations,
                "block_height": entry.block.height if entry.block else None,
                "block_hash": entry.block.hash[::-1].hex() if entry.block else None,
                "replaced": entry.is_replaced,
                "label": labels.get(entry.txid, ""),
            }
            async for entry in one_by_one(entries, CHUNK_SIZE)
        ]

    async def transactiondetails(self, *, txids: Sequence[str]) -> list[TransactionDetails]:
        if len(txids) > MAX_DETAILED:
            raise Invalid(f"txids: {len(txids)} entries given; use at most {MAX_DETAILED}")
        wallet, network = self._node.wallet, self._node.config.network
        known = await wallet.raw_wallet_transactions(
            [arguments.hex_bytes(each, "txids")[::-1] async for each in one_by_one(txids)]
        )
        return await collect(
            _details(each, network) for each in await wallet.wallet_details(list(known.values()), network)
        )

    async def label(self, *, txid: str, label: str, overwrite: bool) -> Empty:
        name, label = arguments.hex_bytes(txid, "txid")[::-1], checked_label(label)
        if not await self._node.wallet.raw_wallet_transactions([name]):
            raise DoesNotExist(f"txid: the wallet has no such transaction: {txid}; see `transactions`")
        known = await self._read(lambda store: LABEL_OF_TXID.read(store, name))
        if known and not overwrite:
            raise AlreadyDone("txid: the transaction has a label; pass overwrite to replace it")
        self._node.journal.write(LABELS.put, *LabelRow(name, label))
        await self._node.journal.stored()
        return {}

    async def feerate(self, *, blocks: int) -> FeerateEstimate:
        if not 0 < blocks <= MAX_BLOCKS:
            raise Invalid(f"blocks: {blocks} is out of range; use 1 to {MAX_BLOCKS}")
        try:
            estimate = await self._node.client.fee_estimate(blocks)
        except ChainUnavailable as error:
            raise Refused(str(error)) from error
        per_kw = estimate or self._node.chain.feerate_per_kw
        least_per_kw = arguments.least_feerate_per_kw(self._node.chain.floor_per_kw)
        return {"feerate_per_kw": max(per_kw, MIN_FEERATE_PER_KW), "least_per_kw": least_per_kw}

    async def withdraw(
        self,
        *,
        address: str,
        amount_sat: int | None,
        feerate_per_kw: int | None,
        coins: Sequence[str] | None,
        key: str,
        min_confirmations: int,
        label: str,
    ) -> SentTransaction:
        tx_options = funding_options(feerate_per_kw, coins, min_confirmations, self._node.chain.floor_per_kw)
        label = checked_label(label)
        return await self._node.idempotency.run(
            key,
            "withdraw",
            (address, amount_sat),
            lambda: self._withdraw(address, amount_sat, {}, tx_options, label),
        )

    async def withdrawmany(
        self,
        *,
        outputs: dict[str, int],
        feerate_per_kw: int | None,
        coins: Sequence[str] | None,
        key: str,
        min_confirmations: int,
        label: str,
    ) -> SentTransaction:
        tx_options = funding_options(feerate_per_kw, coins, min_confirmations, self._node.chain.floor_per_kw)
        label = checked_label(label)
        first, *more = _check_outputs(outputs).items()
        return await self._node.idempotency.run(
            key,
            "withdrawmany",
            tuple(sorted(outputs.items())),
            lambda: self._withdraw(*first, dict(more), tx_options, label),
        )

    async def withdrawfee(
        self,
        *,
        outputs: dict[str, int],
        feerate_per_kw: int | None,
        coins: Sequence[str] | None,
        min_confirmations: int,
    ) -> WithdrawalQuote:
        chain = self._node.chain
        tx_options = funding_options(feerate_per_kw, coins, min_confirmations, chain.floor_per_kw)
        quote = await chain.quote(await self._outputs(_check_outputs(outputs)), tx_options, less_fee=False)
        return {
            "fee_sat": quote.fee_sat,
            "feerate_per_kw": tx_options.feerate_per_kw or chain.feerate_per_kw,
            "coins": [outpoint_text(each.outpoint) for each in parse(quote.tx).inputs],
        }

    async def _outputs(self, amounts_sat: dict[str, int]) -> Sequence[TxOut]:
        return [
            TxOut(sat, await self._node.wallet.script_of(onchain_address(address, sat)))
            for address, sat in amounts_sat.items()
        ]

    async def _withdraw(
        self,
        address: str,
        amount_sat: int | None,
        more: dict[str, int],
        tx_options: FundingTxOptions,
        label: str,
    ) -> SentTransaction:
        chain = self._node.chain
        async with chain.spending():
            free_sat = (await wallet_balance(self._node, tx_options.coins))["free_sat"]
            sent_sat = await self._all_sat(tx_options, free_sat) if amount_sat is None else amount_sat
            if not 0 < (total_sat := sent_sat + sum(more.values())) <= free_sat:
                raise Refused(
                    f"amount_sat: {total_sat} is out of range; use 1 to {free_sat}, since the rest of the wallet is the "
                    "anchor reserve or funds channels that are being opened"
                )
            first, *others = await self._outputs({address: sent_sat} | more)
            self._node.openings.external.check_not_paid([first, *others])
            sending = chain.fundings.withdraw(
                first,
                tx_options.feerate_per_kw or chain.feerate_per_kw,
                tx_options.coins,
                less_fee=amount_sat is None,
                height=chain.height,
                more=others,
                min_confirmations=tx_options.min_confirmations,
            )
            return self._label_and_answer(await _await_broadcast(sending), label)

    async def _all_sat(self, tx_options: FundingTxOptions, free_sat: int) -> int:
        chain = self._node.chain
        feerate_per_kw = tx_options.feerate_per_kw or chain.feerate_per_kw
        held_sat = await chain.fundings.selectable_sat(
            tx_options.min_confirmations, tx_options.coins, feerate_per_kw
        )
        if free_sat and not held_sat:
            raise Refused(
                f"the wallet has no UTXO with {tx_options.min_confirmations} confirmations that is free; see `coins`"
            )
        return held_sat if tx_options.coins else min(held_sat, free_sat)

    def _label_and_answer(self, txid: bytes, label: str) -> SentTransaction:
        """The answer does not wait for the database: the transaction is out, and the caller has to hear of it."""
        if label:
            self._node.journal.write(LABELS.add, *LabelRow(txid, label))
        return {"txid": txid[::-1].hex()}

    async def cpfp(self, *, coin: str, feerate_per_kw: int, max_fee_sat: int | None) -> SentWithFee:
        (outpoint,), chain = arguments.coins([coin]), self._node.chain
        async with chain.spending():
            txid, fee_sat = await _await_broadcast(
                chain.manual.cpfp(
                    outpoint,
                    arguments.checked_feerate_per_kw(feerate_per_kw, chain.floor_per_kw),
                    max_fee_sat,
                )
            )
        return {"txid": txid[::-1].hex(), "fee_sat": fee_sat}

    async def rbf(
        self, *, txid: str, feerate_per_kw: int, max_fee_sat: int | None, less_fee: bool
    ) -> SentWithFee:
        name, chain = arguments.hex_bytes(txid, "txid")[::-1], self._node.chain
        labels = await self._read(lambda store: LABEL_OF_TXID.read(store, name))
        async with chain.spending():
            replacing = chain.manual.rbf(
                name,
                arguments.checked_feerate_per_kw(feerate_per_kw, chain.floor_per_kw),
                max_fee_sat,
                less_fee=less_fee,
            )
            sent, fee_sat = await _await_broadcast(replacing)
        return {**self._label_and_answer(sent, labels[0].label if labels else ""), "fee_sat": fee_sat}

    async def abandon(self, *, txid: str) -> Empty:
        await self._node.chain.manual.abandon(arguments.hex_bytes(txid, "txid")[::-1])
        return {}

    async def splitreserve(self, *, feerate_per_kw: int | None) -> SentWithFee:
        chain = self._node.chain
        rate_per_kw = (
            chain.feerate_per_kw
            if feerate_per_kw is None
            else arguments.checked_feerate_per_kw(feerate_per_kw, chain.floor_per_kw)
        )
        async with chain.spending():
            txid, fee_sat = await _await_broadcast(chain.manual.split_reserve(rate_per_kw))
        return {"txid": txid[::-1].hex(), "fee_sat": fee_sat}

    async def broadcast(self, *, tx: str, label: str) -> SentTransaction:
        label, chain = checked_label(label), self._node.chain
        try:
            raw = bytes.fromhex(tx)
            outputs = parse(raw).outputs
        except (ValueError, MalformedMessage) as error:
            raise Invalid("tx: is not a transaction in hex") from error
        async with chain.spending():
            self._node.openings.external.check_not_paid(outputs, txid_of(raw))
            chain.conflicts.check_no_conflict(parse_transaction(raw))
            if txid_of(raw) not in chain.fundings.withheld:
                return self._label_and_answer(
                    await _await_broadcast(chain.manual.broadcast(raw, self._node.config.network)), label
                )
            async with chain.fundings.exclusive():
                await chain.manual.check_spend(raw, self._node.config.network)
                return self._label_and_answer(await chain.unbroadcast.publish(raw), label)

    async def walletfundpsbt(
        self, *, psbt: str, holder: str, for_s: int, feerate_per_kw: int | None, min_confirmations: int
    ) -> FundedPsbt:
        chain, template = self._node.chain, Psbt(psbt_bytes(psbt))
        check_lease(holder, for_s)
        if not 0 < (count := len(template.tx.outputs)) <= MAX_OUTPUTS:
            raise Invalid(f"psbt: has {count} outputs; use 1 to {MAX_OUTPUTS}")
        coins = [outpoint_text(spend.outpoint) for spend in template.tx.inputs]
        options = funding_options(feerate_per_kw, coins, min_confirmations, chain.floor_per_kw)
        options = replace(options, feerate_per_kw=options.feerate_per_kw or chain.feerate_per_kw)
        async with chain.spending():
            funding = await chain.psbts.fund(template, options, holder, for_s)
        return {
            "psbt": b64encode(template.serialize()).decode(),
            "change_indexes": funding.change_indexes,
            "fee_sat": funding.fee_sat,
            "until_s": funding.until_s,
        }

    async def walletsignpsbt(self, *, psbt: str, holder: str, for_s: int) -> SignedPsbt:
        parsed = Psbt(psbt_bytes(psbt))
        check_lease(holder, for_s)
        if not (parsed.tx.inputs and parsed.tx.outputs):
            raise Invalid("psbt: lacks inputs or outputs; fund it first, with `walletfundpsbt`")
        async with self._node.chain.spending():
            indexes = await self._node.chain.psbts.sign(parsed, holder, for_s)
        await self._node.journal.stored()
        return {"psbt": b64encode(parsed.serialize()).decode(), "signed_inputs": indexes}


def _details(found: TxOwnership, network: str) -> TransactionDetails:
    tx = parse(found.tx)
    return {
        "txid": txid_of(found.tx)[::-1].hex(),
        "tx": found.tx.hex(),
        "inputs": [
            {
                "outpoint": outpoint_text(each.outpoint),
                "ours": n in found.our_inputs,
                "sat": found.our_inputs.get(n),
            }
            for n, each in enumerate(tx.inputs)
        ],
        "outputs": [
            {
                "address": address_of(each.script, network),
                "script": each.script.hex(),
                "sat": each.sat,
                "ours": n in found.our_outputs,
            }
            for n, each in enumerate(tx.outputs)
        ],
    }


def _check_outputs(outputs: dict[str, int]) -> dict[str, int]:
    if not 0 < len(outputs) <= MAX_OUTPUTS:
        raise Invalid(f"outputs: {len(outputs)} entries given; use 1 to {MAX_OUTPUTS}")
    for address, sat in outputs.items():
        if not 0 < sat <= MAX_SAT:
            raise Invalid(f"outputs: {sat} sat for {address!r:.100} is out of range; use 1 to {MAX_SAT}")
    return outputs


async def _await_broadcast(sending: Awaitable[T]) -> T:
    try:
        return await sending
    except ChainUnavailable as error:
        raise Refused(
            f"{error}; it may have been sent all the same: check `transactions` before you retry",
            error_code=ErrorCode.OUTCOME_UNKNOWN,
        ) from error


def _with_share(entry: WalletTxSummary, share: WalletShare | None, network: str) -> WalletTxSummary:
    """For a shared transaction: our part of the fee, and only the addresses that we paid."""
    if share is None:
        return entry
    addresses = tuple(filter(None, (address_of(script, network) for script in share.scripts)))
    return replace(entry, fee_sat=share.fee_sat, addresses=addresses)
