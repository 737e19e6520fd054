"""Calls about the wallet that funds channels."""

from collections.abc import Awaitable, Sequence
from typing import TypeVar

from node.backend.api import given
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.api.wanted import MAX_SAT, checked_label, purse_of
from node.backend.chain.bitcoind.chain_client import AddressType, ChainUnavailable
from node.backend.chain.wallet.fundings import named
from node.backend.channels.batch import Purse
from node.backend.store.tables import LABEL_OF_TXID, LABELS, LabelRow
from node.bitcoin.block import parse_transaction
from node.bitcoin.transaction import Output, parse
from node.bitcoin.transaction import txid as txid_of
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.request import onchain_address

T = TypeVar("T")

MAX_OUTPUTS = 1_000  # of one withdrawal: a standard transaction has room for them
MAX_BLOCKS = 1_008  # a week: bitcoind looks no further ahead


class WalletCalls(Calls):
    async def wallet(self) -> View:
        """Return the on-chain balance. `free_sat` excludes the anchor reserve, dust and channels being opened."""
        wallet, reserve = self._node.wallet, self._node.chain.reserve
        kept_sat = reserve.wanted_sat()
        sat = await wallet.wallet_balance()
        dust_sat = sum((await wallet.dust_coins(MIN_FEERATE_PER_KW)).values())
        return {
            "confirmed_sat": sat,
            "unconfirmed_sat": await wallet.unconfirmed_balance(),
            "kept_for_closes_sat": kept_sat,
            "free_sat": max(0, sat - dust_sat - kept_sat - reserve.promised_sat),
            "immature_sat": await wallet.immature_balance(),
        }

    async def newaddress(
        self, *, address_type: AddressType = "bech32", change: bool = False, unused: bool = False
    ) -> View:
        """Return a new address of the wallet; `bech32m` is Taproot.

        With `unused`, the same address is returned until a transaction pays it or the backend restarts.
        """
        wallet, known = self._node.wallet, self._node.chain.unused_addresses
        if not unused:
            return {"address": await wallet.new_address(address_type, change=change)}
        if change:
            raise Invalid("unused: cannot be combined with change; leave one out")
        if address_type not in known or (await wallet.receive_addresses()).get(known[address_type], True):
            known[address_type] = await wallet.new_address(address_type)
        return {"address": known[address_type]}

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
        min_confirmations: int = 0,
        label: str = "",
    ) -> View:
        """Send on-chain funds to an address, keeping the anchor reserve. Without `amount_sat`, send all the rest.

        `coins` restricts the inputs to these UTXOs (TXID:OUTPUT), and `min_confirmations` to confirmed ones. `key` is an
        idempotency key.
        """
        purse, label = purse_of(feerate_per_kw, coins, min_confirmations), checked_label(label)
        return await self._node.once.run(
            key,
            "withdraw",
            (address, amount_sat),
            lambda: self._withdraw(address, amount_sat, {}, purse, label),
        )

    async def withdrawmany(
        self,
        *,
        outputs: dict[str, int],
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        label: str = "",
    ) -> View:
        """Pay several addresses with one transaction. `outputs` maps each to its sat; the rest is as for `withdraw`."""
        purse, label = purse_of(feerate_per_kw, coins, min_confirmations), checked_label(label)
        first, *more = _checked(outputs).items()
        return await self._node.once.run(
            key,
            "withdrawmany",
            tuple(sorted(outputs.items())),
            lambda: self._withdraw(*first, dict(more), purse, label),
        )

    async def withdrawfee(
        self,
        *,
        outputs: dict[str, int],
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        min_confirmations: int = 0,
    ) -> View:
        """Return the fee and the inputs that `withdrawmany` would use now. Nothing is signed or sent."""
        purse, chain = purse_of(feerate_per_kw, coins, min_confirmations), self._node.chain
        quote = await chain.quote(await self._outputs(_checked(outputs)), purse, less_fee=False)
        return {
            "fee_sat": quote.fee_sat,
            "feerate_per_kw": purse.feerate_per_kw or chain.feerate_per_kw,
            "coins": [named(each.outpoint) for each in parse(quote.tx).inputs],
        }

    async def _outputs(self, amounts_sat: dict[str, int]) -> Sequence[Output]:
        return [
            Output(sat, await self._node.wallet.script_of(onchain_address(address, sat)))
            for address, sat in amounts_sat.items()
        ]

    async def _withdraw(
        self, address: str, amount_sat: int | None, more: dict[str, int], purse: Purse, label: str
    ) -> View:
        chain = self._node.chain
        async with chain.spending():
            free_sat = (await self.wallet())["free_sat"]
            sent_sat = await self._all_sat(purse, free_sat) if amount_sat is None else amount_sat
            if not 0 < (total_sat := sent_sat + sum(more.values())) <= free_sat:
                raise Refused(
                    f"amount_sat: {total_sat} is out of range; use 1 to {free_sat}, since the rest of the wallet is the "
                    "anchor reserve or funds channels that are being opened"
                )
            first, *others = await self._outputs({address: sent_sat} | more)
            self._node.openings.external.check_not_paid([first, *others])
            sending = chain.fundings.withdraw(
                first,
                purse.feerate_per_kw or chain.feerate_per_kw,
                purse.coins,
                less_fee=amount_sat is None,
                height=chain.height,
                more=others,
                min_confirmations=purse.min_confirmations,
            )
            return self._labelled(await _sent(sending), label)

    async def _all_sat(self, purse: Purse, free_sat: int) -> int:
        chain = self._node.chain
        rate = purse.feerate_per_kw or chain.feerate_per_kw
        held_sat = await chain.fundings.selectable_sat(purse.min_confirmations, purse.coins, rate)
        if free_sat and not held_sat:
            raise Refused(
                f"the wallet has no UTXO with {purse.min_confirmations} confirmations that is free; see `coins`"
            )
        return held_sat if purse.coins else min(held_sat, free_sat)

    def _labelled(self, txid: bytes, label: str) -> View:
        """The answer does not wait for the database: the transaction is out, and the caller has to hear of it."""
        if label:
            self._node.journal.write(LABELS.add, *LabelRow(txid, label))
        return {"txid": txid[::-1].hex()}

    async def cpfp(self, *, coin: str, feerate_per_kw: int, max_fee_sat: int | None = None) -> View:
        """Speed up an unconfirmed transaction by spending its output `coin` (TXID:OUTPUT) back to the wallet (CPFP).

        Parent and child together reach the feerate. A second call replaces the child (RBF). The fee may take half of the
        output, or `max_fee_sat`, and none of the anchor reserve. An evicted funding is submitted with the child as
        a package. For a force close and its sweeps, use `bump`.
        """
        (outpoint,), chain = given.coins([coin]), self._node.chain
        async with chain.spending():
            txid, fee_sat = await _sent(
                chain.manual.cpfp(outpoint, given.feerate(feerate_per_kw), max_fee_sat)
            )
        return {"txid": txid[::-1].hex(), "fee_sat": fee_sat}

    async def rbf(
        self, *, txid: str, feerate_per_kw: int, max_fee_sat: int | None = None, less_fee: bool = False
    ) -> View:
        """Replace an unconfirmed withdrawal by one at a higher feerate (RBF). It keeps its label.

        The change pays the difference, or with `less_fee` the payee. The fee may be half of the amount sent, or
        `max_fee_sat`. A funding transaction is refused: use `cpfp`.
        """
        name, chain = given.hexed(txid, "txid")[::-1], self._node.chain
        labels = await self._read(lambda store: LABEL_OF_TXID.read(store, name))
        async with chain.spending():
            replacing = chain.manual.rbf(name, given.feerate(feerate_per_kw), max_fee_sat, less_fee=less_fee)
            sent, fee_sat = await _sent(replacing)
        return self._labelled(sent, labels[0].label if labels else "") | {"fee_sat": fee_sat}

    async def abandon(self, *, txid: str) -> View:
        """Free the inputs of a withdrawal that is in no block and not in the mempool.

        Others may still have it, so it can confirm until one of its inputs is spent.
        """
        await self._node.chain.manual.abandon(given.hexed(txid, "txid")[::-1])
        return {}

    async def splitreserve(self, *, feerate_per_kw: int | None = None) -> View:
        """Pay the wallet itself, so that the anchor reserve is as many UTXOs as `walletstatus` wants."""
        chain = self._node.chain
        rate = chain.feerate_per_kw if feerate_per_kw is None else given.feerate(feerate_per_kw)
        async with chain.spending():
            txid, fee_sat = await _sent(chain.manual.split_reserve(rate))
        return {"txid": txid[::-1].hex(), "fee_sat": fee_sat}

    async def broadcast(self, *, tx: str, label: str = "") -> View:
        """Broadcast a signed transaction, given in hex.

        It is refused if it spends a channel, the anchor reserve, or what a funding transaction or a sweep needs.
        """
        label, chain = checked_label(label), self._node.chain
        try:
            raw = bytes.fromhex(tx)
            outputs = parse(raw).outputs
        except (ValueError, MalformedMessage) as error:
            raise Invalid("tx: is not a transaction in hex") from error
        self._node.openings.external.check_not_paid(outputs, txid_of(raw))
        async with chain.spending():
            chain.conflicts.check_no_conflict(parse_transaction(raw))
            return self._labelled(await _sent(chain.manual.broadcast(raw, self._node.config.network)), label)


def _checked(outputs: dict[str, int]) -> dict[str, int]:
    if not 0 < len(outputs) <= MAX_OUTPUTS:
        raise Invalid(f"outputs: {len(outputs)} entries given; use 1 to {MAX_OUTPUTS}")
    for address, sat in outputs.items():
        if not 0 < sat <= MAX_SAT:
            raise Invalid(f"outputs: {sat} sat for {address!r:.100} is out of range; use 1 to {MAX_SAT}")
    return outputs


async def _sent(sending: Awaitable[T]) -> T:
    try:
        return await sending
    except ChainUnavailable as error:
        raise Refused(
            f"{error}; it may have been sent all the same: check `transactions` before you retry",
            error_code=ErrorCode.OUTCOME_UNKNOWN,
        ) from error
