"""Cancels a funding of ours that no mempool took and nobody wants any more, by spending its inputs to the wallet.

Another mempool may have it, so merely not broadcasting it would never free them. Nothing is stored: the channel stays,
and `funding_conflicts` ends it once the double spend has confirmed.
"""

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.publisher import FUNDING, TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.evicted_fundings import FundingReadmitter, spend_back
from node.backend.chain.wallet.fee_coins import confirmed_utxo
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.channels.channels import ChannelRecord
from node.bitcoin.transaction import parse
from node.channel.model import ENDED, Channel
from node.errors import Refused
from node.feebump.fee_inputs import is_usable
from node.runtime import logs

log = logs.get("funding")


class FundingCanceller:
    def __init__(
        self, client: ChainClient, wallets: WalletSelector, fundings: WalletFunder, publisher: TxPublisher
    ) -> None:
        self._client = client
        self._wallets = wallets
        self._fundings = fundings
        self._publisher = publisher
        self._evicted = FundingReadmitter(client, wallets, fundings, publisher)

    async def cancel(self, record: ChannelRecord, feerate_per_kw: int) -> None:
        """Double-spend a funding of this channel alone, unless anything depends on it. It can be repeated."""
        try:
            async with self._fundings.exclusive():
                if _is_unused(record.channel) and self._client.is_trusted:
                    await self._cancel(record.channel.funded.funding.txid, feerate_per_kw)
        except Refused as error:
            log.warning("funding_not_cancelled", channel=record.channel.channel_id.hex(), error=str(error))

    async def _cancel(self, txid: bytes, feerate_per_kw: int) -> None:
        if self._publisher.waiting.get(txid) != FUNDING:
            return
        raw, wallet = self._publisher.transaction(txid), self._wallets.current
        inputs = [each.outpoint for each in parse(raw).inputs]
        (details,) = await wallet.wallet_details([raw], self._wallets.network)
        if len(details.our_inputs) < len(inputs) or any(await self._client.mempool_spenders(inputs)):
            return
        for index in sorted(details.our_outputs):
            await self._evicted.check_only_bumps_follow((txid, index))
        utxos = [await confirmed_utxo(self._client, wallet, each) for each in inputs]
        # One input is enough, and costs less than the close that it saves.
        largest = max((u for u in utxos if u and is_usable(u.script)), key=lambda u: u.sat, default=None)
        if largest is not None and (sent := await spend_back(wallet, [largest], feerate_per_kw)):
            log.warning("funding_cancelled", txid=txid[::-1].hex(), fee_sat=sent[1])


def _is_unused(ch: Channel) -> bool:
    """Whether the peer has nothing in it, and can get nothing before it confirms."""
    takes_htlcs = ch.is_zero_conf and ch.closing is None and ch.phase not in ENDED
    return not (takes_htlcs or ch.is_stale or ch.remote_msat or ch.offered or ch.received)
