"""Pending channels whose funding transaction nobody has broadcast: publishes a withheld one, or abandons the channel.

A funding is withheld if its channel has it and the publisher does not, so nothing more is stored. Callers hold
`ChainService.spending`: a channel must not be abandoned between the check of its transaction and the broadcast.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.publisher import FUNDING, TxPublisher
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.external_funding import PsbtFundingFlows
from node.backend.store.journal import Journal
from node.backend.store.tables import PUBLISHES, BroadcastRow
from node.bitcoin.transaction import parse, txid_of
from node.channel import events as ev
from node.channel.model import OPENING, SAT, Channel
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

ABANDONED = "abandoned by the operator"
USE_CLOSE = "use `close` or `forceclose`"

log = logs.get("funding")


class UnbroadcastFundings:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        client: ChainClient,
        fundings: WalletFunder,
        publisher: TxPublisher,
        publish: Callable[[bytes, str], None],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._client = client
        self._fundings = fundings
        self._publisher = publisher
        self._publish = publish
        self._is_adopting = False
        self._read_tip = b""  # the block up to which channels have had all chain events
        self._unread: Collection[object] = ()  # the ids of those that have not

    def caught_up(self, tip: bytes, unread: Collection[object]) -> None:
        self._read_tip, self._unread = tip, unread

    def on_tick(self, opens: PsbtFundingFlows) -> None:
        """Take over the withheld fundings that others have broadcast, to rebroadcast them and watch their inputs."""
        if not self._is_adopting and self._signed_fundings():
            self._is_adopting = True
            self._runtime.spawn(self._adopt(opens), "withheld fundings")

    def _signed_fundings(self) -> dict[bytes, bytes]:
        return {
            txid: tx for txid, tx in self._fundings.withheld.items() if tx not in self._fundings.unpublished
        }

    async def _adopt(self, opens: PsbtFundingFlows) -> None:
        try:
            for txid, tx in self._signed_fundings().items():
                with suppress(Refused):  # tried again at the next sweep
                    if await self._client.mempool_entry(txid) is None:
                        continue
                    async with self._fundings.exclusive():
                        if txid in self._signed_fundings():
                            opens.check_not_paid(parse(tx).outputs, txid)
                            await self._hand_over(tx)
        finally:
            self._is_adopting = False

    async def publish(self, tx: bytes) -> bytes:
        """Hand a withheld funding to the publisher, which broadcasts it until it confirms. Raises Refused.

        The caller also holds `WalletFunder.exclusive`, and has checked what it spends.
        """
        txid = txid_of(tx)
        self._check_all_signed(txid)
        is_known = await self._client.mempool_entry(txid) is not None
        if not is_known and (why := await self._client.rejection(tx)):
            raise Refused(f"tx: bitcoind rejects it: {why}; `abandonchannel` gives its channels up")
        await self._hand_over(tx)
        await self._publisher.tried(txid)
        return txid

    async def _hand_over(self, tx: bytes) -> None:
        self._fundings.funded_externally(tx)
        self._journal.write(PUBLISHES.add, *BroadcastRow(txid_of(tx), tx, FUNDING))
        self._journal.publish(partial(self._publish, tx, FUNDING))
        await self._journal.stored()

    async def abandon(self, record: ChannelRecord, *, is_forced: bool) -> None:
        """End a channel without a transaction. Raises Refused."""
        async with self._fundings.exclusive():
            if (funding := record.channel.funding) is None:
                raise Refused(
                    "channel_id: the channel is still being negotiated; use `cancelpsbt` or `forceclose`"
                )
            self._check_all_signed(funding.txid)
            await self._journal.stored()  # a signature that has just arrived may publish it
            self._check_unbroadcast(record.channel)
            await self._check_unseen(record.channel.channel_id, funding.outpoint)
            self._check_unbroadcast(ch := record.channel)
            if ch.local_msat and not is_forced:
                raise Refused(
                    f"force: {ch.local_msat // SAT} sat are lost if anybody broadcasts {funding.txid[::-1].hex()} "
                    "later; set it if nobody will"
                )
            self._channels.apply(
                record, (ev.AbandonFunding if ch.is_opener else ev.AbandonOpening)(ABANDONED)
            )
        await self._journal.stored()
        log.warning("channel_abandoned", channel=ch.channel_id.hex(), txid=funding.txid[::-1].hex())

    async def _check_unseen(self, channel_id: bytes, outpoint: Outpoint) -> None:
        """A missing output may be a spent one. The blocks come last, since one may take the funding from the mempool."""
        client = self._client
        if not client.is_trusted or await client.mempool_entry(outpoint[0]) or await client.txout(*outpoint):
            raise Refused(f"channel_id: its funding transaction has been broadcast, or may have; {USE_CLOSE}")
        if (await client.best_block()).hash != self._read_tip or channel_id in self._unread:
            raise Refused(
                "the node has not read all blocks, and one may have the funding; try again once it has"
            )

    def _check_all_signed(self, txid: bytes) -> None:
        for record in self._channels.funded_by(txid):
            if record.channel.phase in OPENING:
                raise Refused(
                    f"{record.node_id.hex()} has yet to sign for {txid[::-1].hex()}; try again once it has"
                )

    def _check_unbroadcast(self, ch: Channel) -> None:
        if ch.is_stale:
            raise Refused(
                "channel_id: the database may be stale, so the channel may hold funds; wait for its peer"
            )
        if ch.is_pending_inbound:
            return
        txid = ch.funded.funding.txid
        if ch.depth or ch.spent is not None or not ch.is_opener:
            raise Refused(
                f"channel_id: the channel is funded, and abandoning it could lose funds; {USE_CLOSE}"
            )
        if txid not in self._fundings.withheld:
            raise Refused(
                f"channel_id: its funding transaction was broadcast, and may still confirm; {USE_CLOSE}. "
                "If it was double-spent, the channel ends by itself"
            )
