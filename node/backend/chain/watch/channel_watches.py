"""Watches each channel's funding and commitment outputs, and turns what happens to them into channel events."""

from collections.abc import Callable
from typing import assert_never

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.chain.watch import recent_blocks
from node.backend.chain.watch.chain_watcher import ChainWatcher
from node.backend.chain.watch.splice_inputs import SPLICE_INPUT, SpliceInputWatches
from node.backend.chain.watch.watches import OutpointSpent, OutpointUnspent, TxConfirmed, TxReorged
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.tables import META
from node.bitcoin.transaction import parse, txid_of
from node.channel import events as ev
from node.channel.chain import is_signed_by_us
from node.channel.fundings import at, fundings, spend_of
from node.channel.model import Channel, Funding
from node.channel.onchain.losses import lost_sat
from node.channel.onchain.spends import watched_outputs
from node.runtime import logs
from node.wire.ids import ChannelId

# A channel may be stored just before its watch starts, so a restart rescans this many blocks again.
WATCH_DELAY_BLOCKS = 6

FUNDING, SPENDING, OUTPUT = b"funding", b"spending", b"output"

log = logs.get("chain")


class ChannelWatches:
    def __init__(
        self, journal: Journal, channels: ChannelRegistry, watcher: ChainWatcher, sweep: Callable[[], None]
    ) -> None:
        """`sweep` is called whenever what can be claimed may have changed."""
        self._journal = journal
        self._channels = channels
        self._watcher = watcher
        self._sweep = sweep
        self.lost_sat = 0  # our funds that others took in closes since the start
        self._unwatched = frozenset[ChannelId]()  # channels that missed blocks while we were down
        self._watched: dict[ChannelId, tuple[Outpoint, ...]] = {}  # funding outputs
        self._splice_inputs = SpliceInputWatches(channels, watcher)

    def is_spent_unseen(self, channel_id: ChannelId) -> bool:
        """Whether a rescan may yet find a close of the channel."""
        if not self._watcher.is_rescanning or (record := self._channels.by_id.get(channel_id)) is None:
            return False
        channel = record.channel
        for each in fundings(channel):
            # An unconfirmed funding is missing from the UTXO set too. But one that we did not watch for a
            # while may have confirmed meanwhile, and been spent.
            is_current = each.info is channel.funding
            may_exist = each.info.height or (
                is_current and (channel_id in self._unwatched or not channel.is_zero_conf)
            )
            if may_exist and self._watcher.is_spent_unseen((SPENDING, channel_id, each.outpoint)):
                return True
        return False

    def resume(self, seen: int | None) -> None:
        """Watch all channels after a restart. `seen` is the last fully processed height."""
        since = None if seen is None else seen + 1 - WATCH_DELAY_BLOCKS
        if seen != self._watcher.tip.height:
            self._unwatched = frozenset(self._channels.by_id)
        for record in list(self._channels.by_id.values()):
            for each in fundings(record.channel):
                # release 0.2.0 may have ended the rescan of a recovered channel above its close
                is_new = (
                    since is None or each.unknown_tx or (record.channel.is_recovered and each.info.height)
                )
                self._watch_funding(record, each, each.info.earliest_height if is_new else since or 0)
            self._watch_outputs(record, since or 0)
            self._splice_inputs.sync(record)

    def sync(self, record: ChannelRecord) -> None:
        """Watch each of the channel's fundings, and no other."""
        channel_id = record.channel.channel_id
        if self._channels.by_id.get(channel_id) is not record:  # it may be forgotten before this runs
            return
        wanted, watched = (
            {each.outpoint: each for each in fundings(record.channel)},
            self._watched.get(channel_id, ()),
        )
        for outpoint in watched:
            if outpoint not in wanted:
                self._forget_funding(channel_id, outpoint)
        for outpoint, each in wanted.items():
            if outpoint not in watched:
                self._watch_funding(record, each, each.info.earliest_height)
        self._splice_inputs.sync(record)

    def search(self, record: ChannelRecord) -> None:
        """Rescan for the spend of a recovered channel's funding outputs. A restart repeats the rescan."""
        self._journal.write(META.delete, recent_blocks.KEY)
        for each in fundings(record.channel):
            self._watch_funding(record, each, each.info.earliest_height)

    def _watch_funding(self, record: ChannelRecord, funding: Funding, since_height: int) -> None:
        """Watch the funding's confirmation and spend, starting from the channel's stored state."""
        channel_id, outpoint = record.channel.channel_id, funding.outpoint
        if outpoint not in (watched := self._watched.get(channel_id, ())):
            self._watched[channel_id] = (*watched, outpoint)
        self._watcher.watch_confirmed(
            (FUNDING, channel_id, outpoint),
            min_depth=1,
            since_height=since_height,
            txid=funding.info.txid,
            told_height=funding.info.height or None,
        )
        self._watch_spend(record.channel, funding, since_height)

    def _watch_spend(self, channel: Channel, funding: Funding, since_height: int) -> None:
        spender, spent_height = _known_spend(channel, funding)
        self._watcher.watch_spent(
            (SPENDING, channel.channel_id, funding.outpoint),  # bolt5.general.watch
            *funding.outpoint,
            since_height=since_height,
            patient=True,  # a peer that wants to hide its commitment sends it to a miner anyway
            spender=spender,
            told_height=spent_height or None,
        )

    def _forget_funding(self, channel_id: ChannelId, outpoint: Outpoint) -> None:
        self._watcher.forget((FUNDING, channel_id, outpoint))
        self._watcher.forget((SPENDING, channel_id, outpoint))
        if left := tuple(each for each in self._watched.pop(channel_id) if each != outpoint):
            self._watched[channel_id] = left

    def _watch_outputs(self, record: ChannelRecord, since_height: int = 0) -> None:
        """Watch a closing commitment's outputs, for our claims and for preimages."""
        channel = record.channel
        if channel.spent is None:
            return
        txid = txid_of(channel.spent.tx)
        for index, since in watched_outputs(channel).items():
            self._watcher.watch_spent(
                (OUTPUT, channel.channel_id, index),
                txid,
                index,
                since_height=max(since, since_height),
                told_height=channel.spent.outputs.get(index),
            )
        self._watch_second(record, since_height)

    def _watch_second(self, record: ChannelRecord, since_height: int = 0) -> None:
        """Watch the outputs of second-stage HTLC transactions."""
        for each in () if record.channel.spent is None else record.channel.spent.second:
            self._watcher.watch_spent(
                (OUTPUT, record.channel.channel_id, each.from_output, each.txid),
                each.txid,
                each.output_index,
                since_height=max(each.height, since_height),
                told_height=each.spent_height or None,
            )

    def forget(self, record: ChannelRecord) -> None:
        self._splice_inputs.forget(record.channel.channel_id)
        for outpoint in self._watched.get(record.channel.channel_id, ()):
            self._forget_funding(record.channel.channel_id, outpoint)
        if (spent := record.channel.spent) is not None:
            for index in range(len(parse(spent.tx).outputs)):
                self._watcher.forget((OUTPUT, record.channel.channel_id, index))
            for each in spent.second:
                self._watcher.forget((OUTPUT, record.channel.channel_id, each.from_output, each.txid))

    def tell(self, news: TxConfirmed | TxReorged | OutpointSpent | OutpointUnspent) -> None:
        match news:
            case TxConfirmed((kind, channel_id, (bytes(txid), int(index))), height, tx_index, tx) if (
                kind == FUNDING
            ):
                self._funding_confirmed(channel_id, (txid, index), height, tx_index, tx)
            case TxReorged((kind, channel_id, (bytes(txid), int(index)))) if kind == FUNDING:
                self._apply(channel_id, ev.FundingUnconfirmed((txid, index)))
                if (record := self._record(channel_id)) is not None:
                    self._splice_inputs.sync(record)
            case OutpointSpent((kind, channel_id, (bytes(txid), int(index))), tx, _, height) if (
                kind == SPENDING
            ):
                self._funding_spent(channel_id, ev.FundingSpent(tx, height or 0, (txid, index)))
            case OutpointSpent((kind, channel_id, int(index)), tx, _, height) if kind == OUTPUT:
                self._output_spent(channel_id, ev.OutputSpent(index, tx, height or 0))
            case OutpointSpent((kind, channel_id, int(index), _), tx, _, height) if kind == OUTPUT:
                self._output_spent(channel_id, ev.OutputSpent(index, tx, height or 0, is_second=True))
            case OutpointUnspent((kind, channel_id, int(index), _)) if kind == OUTPUT:
                self._apply(channel_id, ev.OutputUnspent(index, is_second=True))
                self._sweep()
            case OutpointUnspent((kind, channel_id, int(index))) if kind == OUTPUT:
                self._apply(channel_id, ev.OutputUnspent(index))
                self._sweep()  # replacement cycling: the peer evicts our sweep and then its own spend
            case OutpointUnspent((kind, channel_id, (bytes(txid), int(index)))) if kind == SPENDING:
                self._apply(channel_id, ev.FundingUnspent((txid, index)))
            case OutpointSpent((kind, *_)) | OutpointUnspent((kind, *_)) if kind == SPLICE_INPUT:
                self._splice_inputs.tell(news)
            case TxConfirmed() | TxReorged() | OutpointSpent() | OutpointUnspent():
                pass  # of a channel that is gone
            case _:
                assert_never(news)

    def _funding_confirmed(
        self, channel_id: object, outpoint: Outpoint, height: int, tx_index: int, tx: bytes
    ) -> None:
        record = self._record(channel_id)
        if record is None:
            return
        outputs, index = parse(tx).outputs, outpoint[1]
        script, sat = (outputs[index].script, outputs[index].sat) if index < len(outputs) else (b"", 0)
        self._channels.apply(record, ev.FundingConfirmed(height, tx_index, script, sat, outpoint))
        channel = record.channel
        has_several = len(channel.funding_outpoints) > 1 and self._record(channel_id) is record
        if has_several:
            self._splice_inputs.sync(record)
        if has_several and channel.spent is None and (funding := at(channel, outpoint)) is not None:
            # the channel may have set aside a commitment on it while it was unconfirmed: have that reported again
            self._watch_spend(channel, funding, height)

    def _funding_spent(self, channel_id: object, event: ev.FundingSpent) -> None:
        record, tx = self._record(channel_id), event.tx
        if record is None:
            return
        if not event.height and not is_signed_by_us(
            record.channel, tx
        ):  # it could pass for proof of data loss
            log.error("forged_spend", channel=record.channel.channel_id.hex(), txid=txid_of(tx)[::-1].hex())
            return
        known = record.channel.spent
        self._channels.apply(record, event)
        # one that we knew as unconfirmed may have been mined while we were offline, and its outputs spent
        if known is None or known.tx != tx or not known.height:
            self._watch_outputs(record)
        self._sweep()

    def _output_spent(self, channel_id: object, event: ev.OutputSpent) -> None:
        """Apply a spend of a commitment output, and watch any second-stage output that it creates."""
        record = self._record(channel_id)
        if record is None or record.channel.spent is None:
            return
        known = record.channel.spent.second
        if sat := lost_sat(record.channel, event):
            self.lost_sat += sat
            log.error("money_lost", channel=record.channel.channel_id.hex(), sat=sat)
        self._channels.apply(record, event)
        if record.channel.spent.second != known:
            self._watch_second(record)
        self._sweep()

    def _apply(self, channel_id: object, event: ev.ChannelInput) -> None:
        record = self._record(channel_id)
        if record is not None:
            self._channels.apply(record, event)

    def _record(self, channel_id: object) -> ChannelRecord | None:
        return self._channels.by_id.get(ChannelId(channel_id)) if isinstance(channel_id, bytes) else None


def _known_spend(ch: Channel, funding: Funding) -> tuple[bytes, int]:
    """The close or the confirmed splice that spends it, and its height. A splice's bytes may be unknown."""
    if (spent := spend_of(ch, funding)) is not None:
        return spent.tx, spent.height
    for each in fundings(ch):
        if each.info.height and each.splice is not None and _spends(each, funding):
            return each.splice.tx, each.info.height
    return b"", 0


def _spends(child: Funding, parent: Funding) -> bool:
    """Whether `child` is a splice of `parent`."""
    shared = None if child.splice is None else child.splice.shared.parameters.shared_input
    return shared is not None and (shared.txid, shared.vout) == parent.outpoint
