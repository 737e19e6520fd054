"""Calls that look after the wallet itself."""

from node.backend.api import given
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.chain.wallet.scanner import Progress
from node.errors import Refused

# Bitcoin Core rescans from two hours before a timestamp; a block's time can be further off than that.
BIRTHDAY_MARGIN_S = 86_400


class UpkeepCalls(Calls):
    async def walletstatus(self) -> View:
        """Return which wallet is in use (`builtin` or `bitcoind`), and how far a rescan or a migration has come.

        `address_gap` counts unpaid addresses in a row; above 20, other wallets need a higher gap limit to find all coins.
        Coins may be missing from `unread_height` on, where a rescan passed blocks over.
        """
        wallets, reserve = self._node.wallets, self._node.chain.reserve
        builtin = wallets.builtin
        progress = None if builtin is None else builtin.progress
        return {
            "kind": wallets.kind,
            "name": wallets.name,
            "birthday_height": progress and progress.birthday_height,
            "rescan": progress and _rescan(progress),
            "unread_height": progress and progress.unread_height,
            "address_gap": builtin and builtin.address_gap,
            "reserve_utxos": reserve.utxos,
            "wanted_reserve_utxos": reserve.wanted_utxos(),
            "migration": self._migration(),
        }

    async def descriptors(self) -> View:
        """Return the wallet's public output descriptors (BIP 380), and a time before its first transaction."""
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

    async def rescan(self, *, from_height: int | None = None) -> View:
        """Begin to search the chain for the built-in wallet's transactions, by default from its birthday.

        It uses block filters where bitcoind has them, and resumes after a restart. `walletstatus` shows the progress.
        """
        wallets = self._node.wallets
        if wallets.builtin is None:
            raise Refused("the node uses bitcoind's wallet; rescan that with `bitcoin-cli rescanblockchain`")
        await wallets.builtin.rescan(from_height)
        return {}

    async def migratewallet(self, *, feerate_per_kw: int | None = None) -> View:
        """Begin to move the node and all coins of bitcoind's wallet to the built-in wallet. Channels stay open.

        It goes on by itself, also after a restart. The `state` is `funding_reserve` until an anchor reserve has confirmed in
        the built-in wallet, `sweeping` while the rest is on its way, and then `watching`: later payments to bitcoind's
        wallet are swept until `finishmigration`. `needed_by` says what may still pay it.
        """
        await self._node.migration.begin(None if feerate_per_kw is None else given.feerate(feerate_per_kw))
        return self._migration() or {}

    async def finishmigration(self) -> View:
        """Stop sweeping bitcoind's wallet. Refused while that is loaded and a channel or a transaction needs it."""
        await self._node.migration.finish()
        return {}

    def _migration(self) -> View | None:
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


def _rescan(progress: Progress) -> View | None:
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
