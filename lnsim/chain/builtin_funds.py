"""Funds a node's built-in wallet, and checks its balance against the chain by its public descriptors."""

from collections.abc import Awaitable, Callable
from typing import Any

import wallycore as wally

from lnsim.chain.model import COIN, in_coins
from lnsim.process.api_client import CallFailed
from lnsim.process.waiting import wait_until
from node.bitcoin.block import parse_transaction
from node.wallet.keys import FUNCTIONS

LOOKAHEAD = 50  # addresses beyond those that the node says it has handed out
AGREE_S = 30.0  # for the node to rebroadcast what a fault has kept from the mempool
POLL_S = 0.5

Call = Callable[..., Awaitable[Any]]


class BuiltinWalletTracker:
    """Derives the wallet's scripts from its descriptors. Every method raises CallFailed."""

    def __init__(self, chain: Call, node: Call, report_violation: Callable[[str], None]) -> None:
        """`chain` and `node` each take the name of a call and its arguments."""
        self._chain = chain
        self._node = node
        self._report_violation = report_violation
        self._counts: dict[str, int] = {}  # addresses, by descriptor
        self.scripts = set[bytes]()

    async def payments(self, coins: int, coin_sat: int) -> dict[str, str]:
        """The `sendmany` amounts that fund the node with these UTXOs."""
        found = {(await self._node("newaddress"))["address"]: in_coins(coin_sat) for _ in range(coins)}
        await self.look_ahead()
        return found

    async def checked_sat(self) -> int:
        """The balance by `scantxoutset` and the mempool.

        Complains if the node keeps reporting another one.
        """
        found_sat = shown_sat = 0

        async def agree() -> bool:
            nonlocal found_sat, shown_sat
            await self.look_ahead()
            found_sat, shown = await self._scanned_sat(), await self._node("wallet")
            shown_sat = int(shown["confirmed_sat"] + shown["unconfirmed_sat"] + shown["immature_sat"])
            return found_sat == shown_sat

        try:
            await wait_until(agree, AGREE_S, "the wallet's balance", POLL_S)
        except CallFailed:
            if found_sat == shown_sat:  # nobody answered
                raise
            self._report_violation(
                f"the wallet reports {shown_sat:,} sat, and its descriptors hold {found_sat:,} sat"
            )
        return found_sat

    async def look_ahead(self) -> None:
        """Bring `scripts` up to date."""
        for account in await self._node("accounts"):
            for branch, field in enumerate(("receive_keys", "change_keys")):
                text = f"{FUNCTIONS[account['address_type']]}({account['xpub']}/{branch}/*)"
                known, wanted = self._counts.get(text, 0), account[field] and account[field] + LOOKAHEAD
                parsed = wally.descriptor_parse(text, None, wally.WALLY_NETWORK_NONE, 0)
                for number in range(known, wanted):
                    self.scripts.add(bytes(wally.descriptor_to_script(parsed, 0, 0, 0, 0, number, 0)))
                    self._counts[text] = number + 1

    async def _scanned_sat(self) -> int:
        wanted = [{"desc": text, "range": count - 1} for text, count in self._counts.items()]
        while True:
            scan = await self._chain("scantxoutset", "start", wanted)
            held = {
                (bytes.fromhex(u["txid"])[::-1], u["vout"]): round(u["amount"] * COIN)
                for u in scan["unspents"]
            }
            listed = await self._chain("getrawmempool")
            try:
                raws = [await self._chain("getrawtransaction", txid) for txid in listed]
            except CallFailed:
                if listed == await self._chain("getrawmempool"):
                    raise
                continue
            if scan["bestblock"] == await self._chain("getbestblockhash"):
                break
        txs = [parse_transaction(bytes.fromhex(raw)) for raw in raws]
        held |= {
            (tx.txid, n): o.sat for tx in txs for n, o in enumerate(tx.outputs) if o.script in self.scripts
        }
        spent = {each.outpoint for tx in txs for each in tx.inputs}
        return sum(sat for outpoint, sat in held.items() if outpoint not in spent)
