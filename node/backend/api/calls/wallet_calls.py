"""Calls about the wallet that funds channels, and about who speaks for the node."""

from node.backend.api import given
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.chain.chain_client import ChainUnavailable, Outpoint
from node.bitcoin.transaction import Output
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.crypto.spoken import speaker
from node.errors import ErrorCode, Invalid, Refused

MAX_TEXT = 4_096  # characters that are signed
MAX_BLOCKS = 1_008  # a week: bitcoind looks no further ahead


class WalletCalls(Calls):
    async def wallet(self) -> View:
        """Return the on-chain balance. `free_sat` excludes the anchor reserve and channels being opened."""
        client, reserve = self._node.client, self._node.chain.reserve
        kept_sat = reserve.wanted_sat()
        sat = await client.wallet_balance()
        return {
            "confirmed_sat": sat,
            "unconfirmed_sat": await client.unconfirmed_balance(),
            "kept_for_closes_sat": kept_sat,
            "free_sat": max(0, sat - kept_sat - reserve.promised_sat),
        }

    async def newaddress(self) -> View:
        """Return a new address of the wallet."""
        return {"address": await self._node.client.new_address()}

    async def feerate(self, *, blocks: int = 6) -> View:
        """Return bitcoind's feerate estimate for confirmation within `blocks`, and the minimum relay feerate."""
        if not 0 < blocks <= MAX_BLOCKS:
            raise Invalid(f"blocks: {blocks} is out of range; use 1 to {MAX_BLOCKS}")
        try:
            estimate = await self._node.client.fee_estimate(blocks)
        except ChainUnavailable as error:
            raise Refused(str(error)) from error
        per_kw = estimate or self._node.chain.feerate_per_kw
        return {"feerate_per_kw": max(per_kw, MIN_FEERATE_PER_KW), "least_per_kw": MIN_FEERATE_PER_KW}

    async def withdraw(
        self,
        *,
        address: str,
        amount_sat: int | None = None,
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        key: str = "",
    ) -> View:
        """Send on-chain funds to an address, keeping the anchor reserve. Without `amount_sat`, send all the rest.

        `coins` restricts the inputs to these UTXOs (TXID:OUTPUT). `key` is an idempotency key.
        """
        outpoints = given.coins(coins or ())
        return await self._node.once.run(
            key,
            "withdraw",
            (address, amount_sat),
            lambda: self._withdraw(address, amount_sat, feerate_per_kw, outpoints),
        )

    async def _withdraw(
        self, address: str, amount_sat: int | None, feerate_per_kw: int | None, coins: tuple[Outpoint, ...]
    ) -> View:
        async with self._node.chain.reserve.spending:
            return await self._send(address, amount_sat, feerate_per_kw, coins)

    async def _send(
        self, address: str, amount_sat: int | None, feerate_per_kw: int | None, coins: tuple[Outpoint, ...]
    ) -> View:
        client, free_sat = self._node.client, (await self.wallet())["free_sat"]
        all_sat = await self._held_sat(coins) if coins else free_sat
        sent_sat = all_sat if amount_sat is None else amount_sat
        if not 0 < sent_sat <= free_sat:
            raise Refused(
                f"amount_sat: {sent_sat} is out of range; use 1 to {free_sat}, since the rest of the wallet is the "
                "anchor reserve or funds channels that are being opened"
            )
        chain = self._node.chain
        rate = given.feerate(feerate_per_kw) if feerate_per_kw is not None else chain.feerate_per_kw
        output = Output(sent_sat, await client.script_of(address))
        try:
            txid = await chain.fundings.withdraw(
                output, rate, coins, less_fee=amount_sat is None, height=chain.height
            )
        except ChainUnavailable as error:
            raise Refused(
                f"{error}; it may have been sent all the same: check `transactions` before you retry",
                error_code=ErrorCode.OUTCOME_UNKNOWN,
            ) from error
        return {"txid": txid[::-1].hex()}

    async def _held_sat(self, coins: tuple[Outpoint, ...]) -> int:
        known = {coin.outpoint: coin.output.sat for coin in await self._node.client.wallet_coins()}
        for txid, output in coins:
            if (txid, output) not in known:
                raise Refused(
                    f"coins: {txid[::-1].hex()}:{output} is not a UTXO that the wallet can spend; see `coins`"
                )
        return sum(known[coin] for coin in coins)

    async def signmessage(self, *, text: str) -> View:
        """Sign a message with the node key, in the format of LND and Core Lightning."""
        if len(text) > MAX_TEXT:
            raise Invalid(f"text: has {len(text)} characters; use at most {MAX_TEXT}")
        return {"signature": self._node.sign_text(text)}

    async def verifymessage(self, *, text: str, signature: str) -> View:
        """Recover the signer of a message. Any signature yields some key, so check `node_id` or `known`."""
        node_id = speaker(text, signature)
        if node_id is None:
            raise Invalid("signature: not a valid `signmessage` signature")
        return {"node_id": node_id.hex(), "known": node_id in self._node.graph.nodes}
