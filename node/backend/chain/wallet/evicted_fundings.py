"""Puts an evicted funding or splice back into the mempool, as a package with a child on its change.

The force close, `funding_cpfp` and the operator each choose the fee. All their children of one output
conflict, so only one is paid for. A caller of `change` must hold `WalletFunder.exclusive` until the child is
sent.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    ChainClient,
    Outpoint,
    UnspentOutput,
    disputes_as_rejections,
)
from node.backend.chain.publisher import FUNDING, MISSING_INPUTS, SPLICE, TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fee_coins import added, is_fee_bump
from node.backend.chain.wallet.fundings import WalletFunder, outpoint_text
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.unconfirmed import descendants, outputs_of, unconfirmed
from node.bitcoin.block import parse_transaction
from node.bitcoin.transaction import Transaction, parse, txid_of
from node.errors import DoesNotExist, Refused
from node.feebump.claim_fees import BARE_WEIGHT
from node.feebump.fee_inputs import (
    CandidateUtxo,
    FeeInputSelection,
    FeeRequirement,
    is_usable,
    select,
)
from node.runtime import logs
from node.wallet.signing import VERSION

log = logs.get("funding")


class OutputInUse(Refused):
    """A funding or a payment builds on this output."""


class EvictedFundingChange(NamedTuple):
    funding: bytes
    utxo: CandidateUtxo


class FundingReadmitter:
    def __init__(
        self, client: ChainClient, wallets: WalletSelector, fundings: WalletFunder, publisher: TxPublisher
    ) -> None:
        self._client = client
        self._wallets = wallets
        self._fundings = fundings
        self._publisher = publisher

    @property
    def _wallet(self) -> OnChainWallet:
        return self._wallets.current

    async def readmit(
        self, txid: bytes, script: Callable[[], Awaitable[bytes]], feerate_per_kw: int, max_fee_sat: int
    ) -> None:
        """Return an evicted funding to the mempool for a force close. Raises Refused.

        The commitment's own child cannot do it: a package has no grandparents. This never waits for an open
        or a withdrawal to end, and pays what it can.
        """
        funding = self._funding(txid)
        if funding is None or not await self._needs_child(funding) or not max_fee_sat:
            return
        async with self._fundings.exclusive():
            if await self._client.mempool_entry(txid) is not None:  # another caller came first
                return
            if (change := await self._largest_change(funding)) is None:
                return
            most_sat = min(max_fee_sat, change.utxo.sat // 2)  # the commitment's child may need the rest
            need = FeeRequirement(
                weight=BARE_WEIGHT, feerate_per_kw=feerate_per_kw, max_fee_sat=most_sat, needs_change=True
            )
            if (chosen := select(need, [change.utxo], [])) is None:
                return
            child = await signed_child(self._wallet, chosen, await script())
            with disputes_as_rejections():
                await self.send(change, child)
        log.info("funding_readmitted", txid=txid[::-1].hex(), fee_sat=chosen.fee_sat)

    def _funding(self, txid: bytes) -> bytes | None:
        is_funding = self._publisher.waiting.get(txid) in (FUNDING, SPLICE)
        return self._publisher.transaction(txid) if is_funding else None

    async def _needs_child(self, funding: bytes) -> bool:
        try:
            with disputes_as_rejections():
                await self._client.send_raw_transaction(funding)
        except BitcoindRpcError as error:
            return error.code != MISSING_INPUTS
        return False

    async def _largest_change(self, funding: bytes) -> EvictedFundingChange | None:
        (details,) = await self._wallet.wallet_details([funding], self._wallets.network)
        outputs = parse(funding).outputs
        for n in sorted(details.our_outputs, key=lambda n: (-outputs[n].sat, n)):
            try:
                if is_usable(outputs[n].script) and (change := await self.change((txid_of(funding), n))):
                    return change
            except OutputInUse as error:
                log.warning("not_pushed", txid=txid_of(funding)[::-1].hex(), error=str(error))
        return None

    async def change(self, outpoint: Outpoint) -> EvictedFundingChange | None:
        """The output, if the wallet omits it because the funding or its child was evicted.

        Raises Refused.
        """
        funding = self._funding(outpoint[0])
        if funding is None or not await self._is_evicted(outpoint):
            return None
        (details,) = await self._wallet.wallet_details([funding], self._wallets.network)
        if outpoint[1] not in details.our_outputs:
            raise DoesNotExist(
                f"coin: {outpoint_text(outpoint)} is not an output of the wallet; use the funding's change"
            )
        await self.check_only_bumps_follow(outpoint)
        tx = parse_transaction(funding)
        output = tx.outputs[outpoint[1]]
        # the inputs of an external wallet or a splice are unknown, and so is the fee
        paid_sat = max(0, sum(details.our_inputs.values()) - sum(each.sat for each in tx.outputs))
        return EvictedFundingChange(
            funding, CandidateUtxo(outpoint, output.sat, output.script, tx.weight, paid_sat)
        )

    async def _is_evicted(self, outpoint: Outpoint) -> bool:
        if any(coin.outpoint == outpoint for coin in await self._wallet.wallet_coins()):
            return False
        (spender,) = await self._client.mempool_spenders([outpoint])
        if spender or outpoint in await self._wallet.locked():
            return False
        is_mined = await self._client.txout(*outpoint, with_mempool=False) is not None
        return not is_mined and outpoint[0] in self._publisher.waiting  # still

    async def check_only_bumps_follow(self, outpoint: Outpoint) -> None:
        """Raise OutputInUse if a new child would cancel an evicted funding or payment.

        The sweeper rebuilds its own transactions.
        """
        voided = descendants(await unconfirmed(self._wallet), [outpoint])
        for each in (outpoint, *outputs_of(voided)):
            if self.is_funding_input(each):
                raise OutputInUse(f"{outpoint_text(each)} is needed by a funding transaction")
        for tx in voided:
            (details,) = await self._wallet.wallet_details([tx.raw], self._wallets.network)
            if len(details.our_outputs) < len(tx.outputs) and not is_fee_bump(tx.raw):
                raise OutputInUse(
                    f"coin: a child of {outpoint_text(outpoint)} would cancel {tx.txid[::-1].hex()}; `abandon` that first"
                )

    def is_funding_input(self, outpoint: Outpoint) -> bool:
        """Whether a funding that is being signed, or was published, spends this outpoint."""
        spenders = self._publisher.spenders_of(outpoint)
        return self._fundings.is_needed(outpoint) or any(map(self._publisher.is_funding, spenders))

    async def send(self, change: EvictedFundingChange, child: bytes) -> bytes:
        """Broadcast the package and return the child's txid.

        The built-in wallet stores the child first; bitcoind's finds it in the mempool.
        """
        if (builtin := self._wallets.builtin) is not None and builtin is self._wallet:
            return await builtin.send(child, is_child=True, parent=change.funding)
        await self._client.submit_package([change.funding, child])
        return await self._wallet.send(child, is_child=True)


async def spend_back(
    wallet: OnChainWallet, utxos: Sequence[CandidateUtxo], feerate_per_kw: int
) -> tuple[bytes, int] | None:
    """Pay these UTXOs to the wallet, for at most half of them. Returns txid and fee. Raises Refused."""
    most_sat = sum(each.sat for each in utxos) // 2
    need = FeeRequirement(
        weight=BARE_WEIGHT, feerate_per_kw=feerate_per_kw, max_fee_sat=most_sat, needs_change=True
    )
    if (chosen := select(need, utxos, [])) is None:
        return None
    return await wallet.send(await signed_child(wallet, chosen, await wallet.new_script())), chosen.fee_sat


async def signed_child(wallet: OnChainWallet, chosen: FeeInputSelection, script: bytes) -> bytes:
    inputs, change = added(chosen, script)
    bare = Transaction(VERSION, tuple(inputs), tuple(change), 0).serialize()
    return await wallet.sign(bare, {u.outpoint: UnspentOutput(u.sat, u.script, 0) for u in chosen.inputs})
