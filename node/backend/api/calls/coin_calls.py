"""Calls about the wallet's coins, and what changed them."""

from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.errors import Invalid

MAX_OUTPUTS = 10_000  # of transactions in one answer: a few megabytes


class CoinCalls(Calls):
    async def transactions(self, *, count: int = 1_000) -> list[View]:
        """List wallet transactions, newest first, up to `count` outputs. `sat` is negative for a spend."""
        if not 0 < count <= MAX_OUTPUTS:
            raise Invalid(f"count: {count} is out of range; use 1 to {MAX_OUTPUTS}")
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
            }
            for entry in await self._node.client.wallet_history(count)
        ]

    async def coins(self) -> list[View]:
        """List the wallet's spendable UTXOs, including unconfirmed ones."""
        return [
            {
                "txid": coin.outpoint[0][::-1].hex(),
                "output": coin.outpoint[1],
                "address": coin.address,
                "script": coin.output.script.hex(),
                "sat": coin.output.sat,
                "confirmations": coin.output.confirmations,
            }
            for coin in await self._node.client.wallet_coins()
        ]
