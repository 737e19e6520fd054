"""API handlers: the on-chain wallet's balance, addresses, UTXOs, rescan and migration."""

from collections.abc import Collection
from contextlib import suppress
from functools import partial

from node.backend.api import arguments
from node.backend.api.handlers.base import Handlers
from node.backend.chain.bitcoind.chain_client import AddressType, Outpoint
from node.backend.chain.wallet.fundings import outpoint_text
from node.backend.chain.wallet.scanner import ScanProgress
from node.backend.node import Node
from node.backend.store.tables import labels_of
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import DoesNotExist, Invalid, Refused
from node.schema.call import Empty
from node.schema.wallet import (
    AccountInfo,
    AddressInfo,
    CoinInfo,
    Descriptors,
    LeaseResult,
    MigrationInfo,
    NewAddress,
    RescanProgress,
    WalletBalance,
    WalletStatusInfo,
)

MAX_HOLDER = 64  # characters
MAX_LEASE_S = 100 * 365 * 86_400

# Bitcoin Core rescans from two hours before a timestamp; a block's time can be further off than that.
BIRTHDAY_MARGIN_S = 86_400


class WalletHandlers(Handlers):
    async def coins(self) -> list[CoinInfo]:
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

    async def lease(self, *, coin: str, holder: str, for_s: int) -> LeaseResult:
        (outpoint,), fundings = arguments.coins([coin]), self._node.chain.fundings
        check_lease(holder, for_s)
        async with fundings.exclusive():
            if outpoint not in {each.outpoint for each in await self._node.wallet.wallet_coins()}:
                raise DoesNotExist(
                    f"coin: {outpoint_text(outpoint)} is not a UTXO that the wallet can spend; see `coins`"
                )
            if fundings.is_reserved(outpoint):
                raise Refused(f"coin: {outpoint_text(outpoint)} is needed by another transaction")
            lease = fundings.leases.lease(outpoint, holder, for_s)
        await self._node.journal.stored()
        return {"until_s": lease.until_s}

    async def release(self, *, coin: str, holder: str) -> Empty:
        self._node.chain.fundings.leases.release(arguments.coins([coin])[0], holder)
        await self._node.journal.stored()
        return {}

    async def addresses(self) -> list[AddressInfo]:
        wallet = self._node.wallet
        receiving = await wallet.receive_addresses()
        held_sat = dict.fromkeys(receiving, 0)
        for coin in await wallet.wallet_coins():
            held_sat[coin.address] = held_sat.get(coin.address, 0) + coin.output.sat
        return [
            {"address": each, "change": each not in receiving, "sat": sat} for each, sat in held_sat.items()
        ]

    async def accounts(self) -> list[AccountInfo]:
        return [
            {
                "address_type": each.address_type,
                "xpub": each.xpub,
                "fingerprint": each.fingerprint,
                "path": each.path,
                "receive_keys": each.receive_keys,
                "change_keys": each.change_keys,
            }
            for each in await self._node.wallet.wallet_accounts()
        ]

    async def walletstatus(self) -> WalletStatusInfo:
        wallets, reserve = self._node.wallets, self._node.chain.reserve
        builtin = wallets.builtin
        progress = None if builtin is None else builtin.progress
        return {
            "kind": wallets.kind,
            "name": wallets.name,
            "birthday_height": progress.birthday_height if progress else None,
            "rescan": _rescan(progress) if progress else None,
            "unread_height": progress.unread_height if progress else None,
            "address_gap": builtin.address_gap if builtin else None,
            "reserve_utxos": reserve.utxos,
            "wanted_reserve_utxos": reserve.wanted_utxos(),
            "migration": self._migration(),
        }

    async def descriptors(self) -> Descriptors:
        wallets, birthday_s = self._node.wallets, 0
        if wallets.kind == "builtin" and wallets.builtin is not None:
            (time_s,) = await self._node.client.block_times([wallets.builtin.progress.birthday_height])
            birthday_s = max(0, (time_s or 0) - BIRTHDAY_MARGIN_S)
        return {
            "descriptors": [
                {"descriptor": each.text, "change": each.is_change, "next_index": each.next_index}
                for each in await wallets.current.descriptors()
            ],
            "birthday_s": birthday_s,
        }

    async def rescan(self, *, from_height: int | None) -> Empty:
        wallets = self._node.wallets
        if wallets.builtin is None:
            raise Refused("the node uses bitcoind's wallet; rescan that with `bitcoin-cli rescanblockchain`")
        await wallets.builtin.rescan(from_height)
        return {}

    async def migratewallet(self, *, feerate_per_kw: int | None) -> MigrationInfo | Empty:
        await self._node.migration.begin(
            None
            if feerate_per_kw is None
            else arguments.checked_feerate_per_kw(feerate_per_kw, self._node.chain.floor_per_kw)
        )
        return self._migration() or Empty()

    async def finishmigration(self) -> Empty:
        await self._node.migration.finish()
        return {}

    def _migration(self) -> MigrationInfo | None:
        migration = self._node.migration
        if migration.stage is None:
            return None
        return {
            "state": migration.stage,
            "txids": [each[::-1].hex() for each in migration.on_way],
            "left_sat": migration.left_sat,
            "needed_by": migration.needed_by,
            "failure": migration.failure,
        }

    async def wallet(self) -> WalletBalance:
        return await wallet_balance(self._node)

    async def newaddress(self, *, address_type: AddressType, change: bool, unused: bool) -> NewAddress:
        wallet, known = self._node.wallet, self._node.chain.unused_addresses
        if not unused:
            return {"address": await wallet.new_address(address_type, change=change)}
        if change:
            raise Invalid("unused: cannot be combined with change; leave one out")
        if address_type not in known or (await wallet.receive_addresses()).get(known[address_type], True):
            known[address_type] = await wallet.new_address(address_type)
        return {"address": known[address_type]}


def check_lease(holder: str, for_s: int) -> None:
    if not 0 < len(holder) <= MAX_HOLDER:
        raise Invalid(f"holder: has {len(holder)} characters; use 1 to {MAX_HOLDER}")
    if not 0 < for_s <= MAX_LEASE_S:
        raise Invalid(f"for_s: {for_s} is out of range; use 1 to {MAX_LEASE_S}")


def _rescan(progress: ScanProgress) -> RescanProgress | None:
    if progress.rescan_next is None or progress.rescan_from is None:
        return None
    first, last = progress.rescan_from, progress.height
    return {
        "from_height": first,
        "height": min(progress.rescan_next, last),
        "to_height": last,
        "percent": min(99, 100 * (progress.rescan_next - first) // max(1, last + 1 - first)),
        "uses_filters": progress.uses_filters,
        "failure": progress.failure or "",
    }


async def wallet_balance(node: Node, spent: Collection[Outpoint] = ()) -> WalletBalance:
    """`spent` are UTXOs that the caller is about to spend."""
    wallet, reserve = node.wallet, node.chain.reserve
    kept_sat = reserve.wanted_sat()
    sat = await wallet.wallet_balance()
    dust_sat = sum((await wallet.dust_coins(MIN_FEERATE_PER_KW)).values())
    surcharge_sat = 0
    with suppress(Refused):  # a spend checks the reserve again
        surcharge_sat = await reserve.surcharge_sat(spent=spent)
    return {
        "confirmed_sat": sat,
        "unconfirmed_sat": await wallet.unconfirmed_balance(),
        "kept_for_closes_sat": kept_sat,
        "free_sat": max(0, sat - dust_sat - kept_sat - surcharge_sat - reserve.promised_sat),
        "immature_sat": await wallet.immature_balance(),
    }
