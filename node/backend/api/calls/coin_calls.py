"""Calls about the wallet's coins, and what changed them."""

from functools import partial

from msgspec.structs import asdict

from node.backend.api import given
from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.backend.api.wanted import checked_label
from node.backend.chain.bitcoind.chain_client import WalletDetails
from node.backend.chain.wallet.fundings import named
from node.backend.store.tables import LABEL_OF_TXID, LABELS, LabelRow, labels_of
from node.bitcoin.addresses import address_of
from node.bitcoin.transaction import parse, txid
from node.errors import Already, Invalid, Missing, Refused

MAX_OUTPUTS = 10_000  # of transactions in one answer: a few megabytes
MAX_DETAILED = 200  # transactions in one call: each costs bitcoind a call for every input and output
MAX_HOLDER = 64  # characters
MAX_LEASE_S = 100 * 365 * 86_400


class CoinCalls(Calls):
    async def transactions(self, *, count: int = 1_000) -> list[View]:
        """List wallet transactions, newest first, up to `count` outputs. `sat` is negative for a spend."""
        if not 0 < count <= MAX_OUTPUTS:
            raise Invalid(f"count: {count} is out of range; use 1 to {MAX_OUTPUTS}")
        entries = await self._node.wallet.wallet_history(count)
        labels = await self._read(partial(labels_of, [each.txid for each in entries]))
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
            for entry in entries
        ]

    async def transactiondetails(self, *, txids: list[str]) -> list[View]:
        """Return those of these transactions that the wallet knows, raw and with their inputs and outputs."""
        if len(txids) > MAX_DETAILED:
            raise Invalid(f"txids: {len(txids)} entries given; use at most {MAX_DETAILED}")
        wallet, network = self._node.wallet, self._node.config.network
        known = await wallet.raw_wallet_transactions([given.hexed(each, "txids")[::-1] for each in txids])
        return await listed(
            _details(each, network) for each in await wallet.wallet_details(list(known.values()), network)
        )

    async def label(self, *, txid: str, label: str, overwrite: bool = False) -> View:
        """Label a wallet transaction. Replacing a label needs `overwrite`."""
        name, label = given.hexed(txid, "txid")[::-1], checked_label(label)
        if not await self._node.wallet.raw_wallet_transactions([name]):
            raise Missing(f"txid: the wallet has no such transaction: {txid}; see `transactions`")
        known = await self._read(lambda store: LABEL_OF_TXID.read(store, name))
        if known and not overwrite:
            raise Already("txid: the transaction has a label; pass overwrite to replace it")
        self._node.journal.write(LABELS.put, *LabelRow(name, label))
        await self._node.journal.stored()
        return {}

    async def coins(self) -> list[View]:
        """List the wallet's spendable UTXOs, including unconfirmed and leased ones, with their transactions' labels."""
        coins = await self._node.wallet.wallet_coins()
        labels = await self._read(partial(labels_of, [each.outpoint[0] for each in coins]))
        leases = self._node.chain.fundings.leases.held
        return [
            {
                "txid": coin.outpoint[0][::-1].hex(),
                "output": coin.outpoint[1],
                "address": coin.address,
                "script": coin.output.script.hex(),
                "sat": coin.output.sat,
                "confirmations": coin.output.confirmations,
                "lease": {"holder": lease.holder, "until_s": lease.until_s}
                if (lease := leases.get(coin.outpoint))
                else None,
                "label": labels.get(coin.outpoint[0], ""),
            }
            for coin in coins
        ]

    async def lease(self, *, coin: str, holder: str, for_s: int = 600) -> View:
        """Keep a UTXO (TXID:OUTPUT) out of opens and withdrawals. Only the same `holder` can renew or release it.

        A fee bump for a force close may still spend it.
        """
        (outpoint,), fundings = given.coins([coin]), self._node.chain.fundings
        if not 0 < len(holder) <= MAX_HOLDER:
            raise Invalid(f"holder: has {len(holder)} characters; use 1 to {MAX_HOLDER}")
        if not 0 < for_s <= MAX_LEASE_S:
            raise Invalid(f"for_s: {for_s} is out of range; use 1 to {MAX_LEASE_S}")
        async with fundings.exclusive():
            if outpoint not in {each.outpoint for each in await self._node.wallet.wallet_coins()}:
                raise Missing(f"coin: {named(outpoint)} is not a UTXO that the wallet can spend; see `coins`")
            if fundings.is_reserved(outpoint):
                raise Refused(f"coin: {named(outpoint)} is needed by another transaction")
            lease = fundings.leases.lease(outpoint, holder, for_s)
        await self._node.journal.stored()
        return {"until_s": lease.until_s}

    async def release(self, *, coin: str, holder: str) -> View:
        """End the lease of a UTXO."""
        self._node.chain.fundings.leases.release(given.coins([coin])[0], holder)
        await self._node.journal.stored()
        return {}

    async def addresses(self) -> list[View]:
        """List the receive addresses that the wallet has handed out, and the change addresses that hold funds."""
        wallet = self._node.wallet
        receiving = await wallet.receive_addresses()
        held_sat = dict.fromkeys(receiving, 0)
        for coin in await wallet.wallet_coins():
            held_sat[coin.address] = held_sat.get(coin.address, 0) + coin.output.sat
        return [
            {"address": each, "change": each not in receiving, "sat": sat} for each, sat in held_sat.items()
        ]

    async def accounts(self) -> list[View]:
        """List the wallet's extended public keys, one for each address type."""
        return [asdict(each) for each in await self._node.wallet.wallet_accounts()]


def _details(found: WalletDetails, network: str) -> View:
    tx = parse(found.tx)
    return {
        "txid": txid(found.tx)[::-1].hex(),
        "tx": found.tx.hex(),
        "inputs": [
            {"outpoint": named(each.outpoint), "ours": n in found.our_inputs, "sat": found.our_inputs.get(n)}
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
