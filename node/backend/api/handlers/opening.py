"""API handlers: opening channels, with the node's wallet or by PSBT."""

import asyncio
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial

from msgspec.structs import replace

from node.backend.api import arguments
from node.backend.api.channel_options import overrides_for
from node.backend.api.funding_arguments import checked_label, funding_options
from node.backend.api.handlers.base import Handlers
from node.backend.chain.wallet.fundings import outpoint_text
from node.backend.channels.batch import FundingBatch, FundingTxOptions
from node.backend.channels.channels import ChannelRecord
from node.backend.channels.external_funding import PsbtFundingFlow
from node.backend.channels.openings import ChannelOverrides
from node.backend.link.session import Session
from node.backend.store.tables import LABELS, LabelRow
from node.bitcoin.addresses import address_of
from node.bitcoin.block import parse_transaction
from node.bitcoin.psbt import signed_transaction, template
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxOut, parse, txid_of
from node.channel.model import ChannelLifecycle
from node.channel.open_checks import LARGE_FUNDING_SAT
from node.errors import AlreadyDone, ErrorCode, Invalid, Refused
from node.feebump.claim_fees import fee_sat
from node.schema.call import Empty
from node.schema.opening import ChannelOptions, ChannelRequest, OpenResult, PsbtOpen
from node.wire.features import Feature

MAX_BATCH = 50  # channels of one transaction: the slowest peer decides when all are open

MAX_RBF_FEE_PERCENT = 5
MAX_TIMEOUT_S = 86_400  # of a PSBT open


class OpeningHandlers(Handlers):
    async def open(
        self,
        *,
        node_id: str,
        funding_sat: int | None,
        push_msat: int,
        announce: bool,
        channel_type: str | None,
        scid_alias: bool,
        feerate_per_kw: int | None,
        coins: Sequence[str] | None,
        key: str,
        min_confirmations: int,
        options: ChannelOptions | None,
        zero_conf: bool,
    ) -> OpenResult:
        request = ChannelRequest(
            node_id, funding_sat or 0, push_msat, announce, channel_type, scid_alias, options, zero_conf
        )
        tx_options = funding_options(feerate_per_kw, coins, min_confirmations, self._node.chain.floor_per_kw)
        work = partial(
            self._open, request, await self._overrides(request), tx_options, is_all=funding_sat is None
        )
        return await self._node.idempotency.run(key, "open", (node_id, funding_sat, push_msat), work)

    async def _open(
        self,
        request: ChannelRequest,
        overrides: ChannelOverrides,
        tx_options: FundingTxOptions,
        *,
        is_all: bool,
    ) -> OpenResult:
        async with self._node.chain.spend_lock.own():
            if is_all:
                request, tx_options = await self._largest(request, tx_options)
            async with self._reserve_funds(request):
                record = await self._negotiate(request, overrides, self._node.openings.batch(1, tx_options))
                return await self._result_after_broadcast([record])

    async def _overrides(self, request: ChannelRequest) -> ChannelOverrides:
        """Validate a request before any peer is asked. Raises Refused."""
        arguments.channel_type(request.channel_type, scid_alias=request.scid_alias)
        overrides = await overrides_for(self._node, arguments.node_id(request.node_id), request.options)
        return replace(overrides, zero_conf=request.zero_conf)

    async def _largest(
        self, request: ChannelRequest, tx_options: FundingTxOptions
    ) -> tuple[ChannelRequest, FundingTxOptions]:
        """The largest channel that the wallet can fund, with the inputs and the feerate at which that holds."""
        chain, most_sat = self._node.chain, self._node.channels.policy.max_funding_sat
        if not self._session(request).features.supports(Feature.OPTION_SUPPORT_LARGE_CHANNEL):
            most_sat = min(most_sat, LARGE_FUNDING_SAT - 1)
        kept_sat, feerate_per_kw = (
            chain.reserve.wanted_sat(1),
            tx_options.feerate_per_kw or chain.feerate_per_kw,
        )
        kept_sat += await chain.reserve.surcharge_sat(1, tx_options.coins)
        free_sat = await chain.reserve.balance_sat() - chain.reserve.promised_sat - kept_sat
        all_sat = min(
            free_sat,
            await chain.fundings.selectable_sat(
                tx_options.min_confirmations, tx_options.coins, feerate_per_kw
            ),
        )
        if all_sat < self._node.channels.policy.min_funding_sat:
            raise Refused(
                f"funding_sat: {max(0, all_sat)} sat are spendable beyond the anchor reserve of {kept_sat} sat, "
                "which is too little for a channel"
            )
        quote = await chain.quote(
            [TxOut(all_sat, p2wsh(b""))], replace(tx_options, feerate_per_kw=feerate_per_kw), less_fee=True
        )
        tx = parse(quote.tx)
        # without change to absorb it, bitcoind's rounding of each input's fee would leave the inputs short
        margin_sat = 0 if len(tx.outputs) > 1 else fee_sat(feerate_per_kw, 4 * (len(tx.inputs) + 1))
        funding_sat = all_sat - quote.fee_sat - margin_sat
        coins = tuple(each.outpoint for each in tx.inputs) if funding_sat <= most_sat else tx_options.coins
        return replace(request, funding_sat=min(funding_sat, most_sat)), FundingTxOptions(
            coins, feerate_per_kw, tx_options.min_confirmations
        )

    async def openmany(
        self,
        *,
        channels: Sequence[ChannelRequest],
        feerate_per_kw: int | None,
        coins: Sequence[str] | None,
        key: str,
        min_confirmations: int,
        label: str,
    ) -> OpenResult:
        if not 0 < len(channels) <= MAX_BATCH:
            raise Invalid(f"channels: {len(channels)} entries given; use 1 to {MAX_BATCH}")
        overrides = [await self._overrides(each) for each in channels]
        tx_options = funding_options(feerate_per_kw, coins, min_confirmations, self._node.chain.floor_per_kw)
        work = partial(self._open_many, channels, overrides, tx_options, checked_label(label))
        return await self._node.idempotency.run(
            key, "openmany", tuple(_identity(each) for each in channels), work
        )

    async def _open_many(
        self,
        channels: Sequence[ChannelRequest],
        overrides: list[ChannelOverrides],
        tx_options: FundingTxOptions,
        label: str,
    ) -> OpenResult:
        async with self._node.chain.spend_lock.own(), self._reserve_funds(*channels):
            made = await self._open_together(
                channels, overrides, self._node.openings.batch(len(channels), tx_options)
            )
        if label:
            self._node.journal.write(LABELS.put, *LabelRow(bytes.fromhex(made["funding_txid"])[::-1], label))
        return made

    async def _open_together(
        self, channels: Sequence[ChannelRequest], overrides: list[ChannelOverrides], batch: FundingBatch
    ) -> OpenResult:
        opening = [
            asyncio.ensure_future(self._negotiate(*each, batch))
            for each in zip(channels, overrides, strict=True)
        ]
        ended, _ = await asyncio.wait(opening, return_when=asyncio.FIRST_EXCEPTION)
        batch.abandon("another channel of the same transaction can't be opened")
        found = await asyncio.gather(*opening, return_exceptions=True)
        for each, task, result in zip(channels, opening, found, strict=True):
            if task in ended and isinstance(result, Refused):
                raise Refused(
                    f"{each.node_id}: {result}; none was opened", error_code=result.error_code
                ) from result
        return await self._result_after_broadcast([task.result() for task in opening])

    def _reserve_funds(self, *channels: ChannelRequest) -> AbstractAsyncContextManager[None]:
        """Reserve the wallet's funds before any peer is asked. Raises Refused."""
        self._node.chain.health.check_channels()  # an unreachable bitcoind is the first thing to report
        return self._node.chain.reserve.promise(sum(each.funding_sat for each in channels), len(channels))

    def _session(self, request: ChannelRequest) -> Session:
        session = self._node.switchboard.session_of(arguments.node_id(request.node_id))
        if session is None:
            raise Refused(
                f"node_id: {request.node_id} is not connected; connect to this peer first",
                error_code=ErrorCode.PEER_NOT_CONNECTED,
            )
        return session

    async def _negotiate(
        self, request: ChannelRequest, overrides: ChannelOverrides, batch: FundingBatch
    ) -> ChannelRecord:
        session, kind = (
            self._session(request),
            arguments.channel_type(request.channel_type, scid_alias=request.scid_alias),
        )
        anchors = kind is None or kind.anchors
        return await self._node.openings.open(
            session,
            funding_sat=request.funding_sat,
            push_msat=request.push_msat,
            feerate_per_kw=self._node.chain.commitment_feerate_per_kw(anchors=anchors),
            announce=request.announce,
            kind=kind,
            batch=batch,
            choices=overrides,
        )

    async def _result_after_broadcast(self, records: list[ChannelRecord]) -> OpenResult:
        """The result of an open, after the funding was broadcast, so that the next block can include it."""
        funding = records[0].channel.funding
        assert funding is not None
        _check_signed(records[0], funding.txid)
        await self._node.chain.publisher.tried(funding.txid)
        ids = [record.channel.channel_id.hex() for record in records]
        return {"channel_id": ids[0], "funding_txid": funding.txid[::-1].hex(), "channel_ids": ids}

    async def bumpopen(
        self, *, channel_id: str, feerate_per_kw: int, max_fee_sat: int | None, key: str
    ) -> OpenResult:
        funding_options(feerate_per_kw, None, 0)
        if max_fee_sat is not None and max_fee_sat < 0:
            raise Invalid(f"max_fee_sat: {max_fee_sat} is negative; leave it out for the default")

        async def work() -> OpenResult:
            record = self._record(channel_id)
            most_sat = (
                record.channel.funding_sat * MAX_RBF_FEE_PERCENT // 100
                if max_fee_sat is None
                else max_fee_sat
            )
            async with self._node.chain.spend_lock.own():
                txid = await self._node.openings.bump(record, feerate_per_kw, most_sat)
            _check_signed(record, txid)
            await self._node.chain.publisher.tried(txid)
            shown = record.channel.channel_id.hex()
            return {"channel_id": shown, "funding_txid": txid[::-1].hex(), "channel_ids": [shown]}

        return await self._node.idempotency.run(key, "bumpopen", (channel_id, feerate_per_kw), work)

    async def openpsbt(
        self, *, channels: Sequence[ChannelRequest], timeout_s: int, publish: bool
    ) -> PsbtOpen:
        if not 0 < len(channels) <= MAX_BATCH:
            raise Invalid(f"channels: {len(channels)} entries given; use 1 to {MAX_BATCH}")
        if not 0 < timeout_s <= MAX_TIMEOUT_S:
            raise Invalid(f"timeout_s: {timeout_s} is out of range; use 1 to {MAX_TIMEOUT_S}")
        overrides = [await self._overrides(each) for each in channels]
        await self._check_anchor_reserve(len(channels))
        external = self._node.openings.external
        funding = external.begin(len(channels), timeout_s, publishes=publish)
        opening = self._open_together(channels, overrides, funding.batch)
        self._node.runtime.spawn(funding.run(opening), "psbt open")
        await funding.accepted()
        await external.remember(funding)
        return self._psbt_open(funding)

    async def fundpsbt(self, *, open_id: str, psbt: str) -> OpenResult:
        tx, external = signed_transaction(psbt), self._node.openings.external
        if open_id not in external and (opened := external.signed_channels(open_id, tx)):
            await self._node.journal.stored()
            return await self._result_after_broadcast(opened)
        funding = external.named(open_id)
        if funding.awaits_wallet:
            await self._fund(funding, tx)
        else:
            funding.fund(tx)
        return await funding.outcome()

    async def _fund(self, funding: PsbtFundingFlow, tx: bytes) -> None:
        """Nothing else takes a UTXO between the checks and the reservation of its inputs. Raises Refused."""
        fundings = self._node.chain.fundings
        async with fundings.exclusive():
            if funding.awaits_wallet:
                await self._check_unsent(funding, tx)
            funding.fund(tx)
            phases = (record.channel.phase for record, _ in funding.wants)
            if funding.publishes and ChannelLifecycle.FUNDING_SIGNED in phases:
                fundings.funded_externally(funding.tx)

    async def cancelpsbt(self, *, open_id: str) -> Empty:
        funding = self._node.openings.external.named(open_id)
        funding.batch.abandon("cancelled by the operator")
        try:
            opened = await funding.outcome()
        except Refused:
            return {}
        raise Refused(f"open_id: it is funded already, by {opened['funding_txid']}; `close` ends a channel")

    async def abandonchannel(self, *, channel_id: str, force: bool) -> Empty:
        chain = self._node.chain
        async with chain.spending():
            await chain.unbroadcast.abandon(self._record(channel_id), is_forced=force)
        return {}

    async def psbtopens(self) -> list[PsbtOpen]:
        return [self._psbt_open(each) for each in self._node.openings.external.waiting if each.awaits_wallet]

    def _psbt_open(self, funding: PsbtFundingFlow) -> PsbtOpen:
        return {
            "open_id": funding.id,
            "outputs": [
                {
                    "node_id": record.node_id.hex(),
                    "address": address_of(effect.script, self._node.config.network),
                    "sat": effect.amount_sat,
                    "channel_id": record.channel.channel_id.hex(),
                }
                for record, effect in funding.wants
            ],
            "psbt": template(funding.outputs),
            "expires_s": int(self._node.runtime.now() + funding.left_s),
        }

    async def _check_anchor_reserve(self, count: int) -> None:
        self._node.chain.health.check_channels()
        wanted_sat = self._node.chain.reserve.wanted_sat(count)
        if (wallet_sat := await self._node.wallet.wallet_balance()) < wanted_sat:
            raise Refused(
                f"the node's own wallet has {wallet_sat} sat, and needs an anchor reserve of {wanted_sat} sat to bump "
                "force closes; send funds to `lnnode address` first"
            )

    async def _check_unsent(self, funding: PsbtFundingFlow, tx: bytes) -> None:
        """A transaction that cannot confirm would leave a channel that never opens. Raises Refused."""
        client, fundings = self._node.client, self._node.chain.fundings
        if await client.txout(txid_of(tx), funding.indexes(tx)[0]) is not None:
            return  # broadcast too early: only the peers' signatures can save the funds now
        self._node.openings.external.check_safe(funding, tx)
        for spend in parse(tx).inputs:
            if fundings.is_reserved(spend.outpoint):
                raise Refused(
                    f"psbt: {outpoint_text(spend.outpoint)} is needed by another transaction of this node"
                )
        self._node.chain.conflicts.check_no_conflict(parse_transaction(tx))
        if why := await client.rejection(tx):
            raise Invalid(f"psbt: bitcoind rejects the transaction: {why}; correct it, and try again")
        await self._node.chain.conflicts.note_ancestors(parse_transaction(tx))


def _check_signed(record: ChannelRecord, txid: bytes) -> None:
    """Raise AlreadyDone if only we have signed this dual-funded transaction: the peer may still publish it."""
    ch = record.channel
    if (
        ch.dual
        and not ch.depth
        and any(each.tx.txid == txid and not each.is_complete for each in ch.dual.signed)
    ):
        raise AlreadyDone(
            f"we have signed {txid[::-1].hex()} and the peer has not, so it may still confirm; `channels` shows "
            f"channel {ch.channel_id.hex()}",
            error_code=ErrorCode.OUTCOME_UNKNOWN,
        )


def _identity(request: ChannelRequest) -> dict[str, object]:
    """What an idempotency key stands for. Its digest is stored, so these fields stay as they are."""
    return {name: getattr(request, name) for name in ("node_id", "funding_sat", "push_msat", "announce")}
