"""API handlers: splicing funds into and out of channels."""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from node.backend.api.funding_arguments import funding_options
from node.backend.api.handlers.base import Handlers
from node.backend.chain.splicer import SpliceRequest, request_of
from node.backend.channels.batch import FundingTxOptions
from node.bitcoin.transaction import TxOut
from node.channel.interactive.model import SharedTransaction
from node.errors import Invalid
from node.payment.request import onchain_address
from node.schema.limits import SignedSat
from node.schema.splicing import SpliceResult


class SplicingHandlers(Handlers):
    async def splice(
        self,
        *,
        channel_id: str,
        amount_sat: SignedSat,
        address: str,
        feerate_per_kw: int | None,
        coins: Sequence[str] | None,
        max_fee_sat: int | None,
        key: str,
    ) -> SpliceResult:
        if not amount_sat:
            raise Invalid(
                "amount_sat: is 0; use a positive amount to splice in, or a negative one to splice out"
            )
        if address and amount_sat > 0:
            raise Invalid(
                "address: only a splice-out pays an address; leave it out, or make the amount negative"
            )
        if coins and amount_sat < 0:
            raise Invalid("coins: a splice-out spends no UTXO of the wallet; leave them out")
        options = replace(funding_options(feerate_per_kw, coins, 0), max_fee_sat=max_fee_sat)
        work = partial(self._splice, channel_id, amount_sat, address, options)
        return await self._node.idempotency.run(key, "splice", (channel_id, amount_sat, address), work)

    async def _splice(
        self, channel_id: str, amount_sat: int, address: str, options: FundingTxOptions
    ) -> SpliceResult:
        node, record = self._node, self._record(channel_id)
        wanted = SpliceRequest(in_sat=amount_sat)
        if amount_sat < 0:
            wallet = node.wallet
            script = await (
                wallet.script_of(onchain_address(address, -amount_sat)) if address else wallet.new_script()
            )
            wanted = SpliceRequest(outputs=(TxOut(-amount_sat, script),))
            node.openings.external.check_not_paid(wanted.outputs)
        async with node.chain.spend_lock.own():
            return _result(await node.splicer.splice(record, wanted, options))

    async def bumpsplice(
        self, *, channel_id: str, feerate_per_kw: int | None, max_fee_sat: int | None, key: str
    ) -> SpliceResult:
        options = replace(funding_options(feerate_per_kw, None, 0), max_fee_sat=max_fee_sat)
        work = partial(self._bump, channel_id, options)
        return await self._node.idempotency.run(key, "bumpsplice", (channel_id, feerate_per_kw), work)

    async def _bump(self, channel_id: str, options: FundingTxOptions) -> SpliceResult:
        async with self._node.chain.spend_lock.own():
            return _result(await self._node.splicer.bump(self._record(channel_id), options))


def _result(tx: SharedTransaction) -> SpliceResult:
    return {
        "channel_id": tx.parameters.channel_id.hex(),
        "txid": tx.txid[::-1].hex(),
        "output_index": tx.funding_index,
        "capacity_sat": tx.parameters.funding_sat,
        "amount_sat": request_of(tx).amount_sat,
        "fee_sat": tx.local_fee_sat,
        "feerate_per_kw": tx.parameters.feerate_per_kw,
    }
