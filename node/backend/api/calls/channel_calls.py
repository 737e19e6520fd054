"""Calls about peers and the channels with them."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial

from msgspec.structs import replace

from node.backend.api import given, graph_details, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.api.wanted import Options, Wanted, checked_label, purse_of
from node.backend.chain.sweep.requests import bump_cost_sat
from node.backend.channels.batch import Batch, Purse
from node.backend.channels.channels import Record
from node.backend.channels.openings import Choices
from node.backend.link.session import Session
from node.backend.store.tables import LABELS, LabelRow
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import Output, parse
from node.channel import events as ev
from node.channel.closing.model import Feerates
from node.channel.feerates import for_close
from node.channel.model import ENDED
from node.channel.onchain.claim_fees import MAX_FEERATE_PER_KW, fee_sat
from node.channel.open_checks import LARGE_FUNDING_SAT
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import ErrorCode, Invalid, Refused
from node.payment.request import onchain_address
from node.wire.features import Feature

COMMAND_TIMEOUT_S = 30.0
MAX_AT_ONCE = 50  # channels of one transaction: the slowest peer decides when all are open


class ChannelCalls(Calls):
    async def peers(self) -> list[View]:
        """List peers that are connected or have channels with this node. `alias` is what each calls itself in gossip."""
        node = self._node
        known = dict.fromkeys((*node.switchboard.peers, *node.channels.by_peer))
        return [
            views.peer(node.switchboard.peer(node_id), len(node.channels.of_peer(node_id)))
            | {"alias": graph_details.alias_of(node.graph.nodes.get(node_id))}
            for node_id in known
        ]

    async def connect(self, *, node_id: str, address: str = "", persistent: bool = False) -> View:
        """Connect to a peer. `node_id` may be ID@HOST:PORT; without an address, its known addresses are tried.

        A `persistent` peer is redialled like one with channels, also if this attempt fails, until `disconnect` or a
        restart of the backend.
        """
        if not address:
            node_id, _, address = node_id.partition("@")
        dialler, peer = self._node.dialler, given.node_id(node_id)
        if persistent:
            dialler.keep(peer, given.address(address) if address else "")
        session = await (dialler.connect(peer, given.address(address)) if address else dialler.reach(peer))
        return {"node_id": node_id, "frontend": session.link.frontend_id, "session": session.name}

    async def disconnect(self, *, node_id: str) -> View:
        """Disconnect a peer. A peer with channels is reconnected automatically."""
        was_persistent = self._node.dialler.let_go(given.node_id(node_id))
        if not was_persistent and self._node.switchboard.session_of(given.node_id(node_id)) is None:
            raise Refused(
                f"node_id: {node_id} is not connected; `peers` lists those that are",
                error_code=ErrorCode.PEER_NOT_CONNECTED,
            )
        self._node.switchboard.end_session(given.node_id(node_id), "asked for")
        return {}

    async def open(
        self,
        *,
        node_id: str,
        funding_sat: int | None,
        push_msat: int = 0,
        announce: bool = True,
        channel_type: str | None = None,
        scid_alias: bool = False,
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        options: Options | None = None,
        zero_conf: bool = False,
    ) -> View:
        """Open a channel with a connected peer. It becomes usable once the funding transaction has confirmed.

        With `funding_sat: null`, it gets all that the wallet has beyond the anchor reserve, up to the largest channel
        allowed. `feerate_per_kw` is the funding feerate. `coins` restricts the inputs to these UTXOs (TXID:OUTPUT),
        and `min_confirmations` to confirmed ones. `key` is an idempotency key. With `zero_conf`, the channel is
        usable at once; the peer must trust this node for that, or it refuses.

        `options` replace the configured values for this channel. Its limits, delay and reserve bind the peer;
        `max_to_self_delay` is the longest delay that we accept in return. `close_address` is the only address that a
        cooperative close can pay us to. `base_msat` and `ppm` are the channel's forwarding fees. With `lnd_defaults`,
        the delay, the in-flight limit and the smallest forward are LND's defaults where those are stricter.
        """
        wanted = Wanted(
            node_id, funding_sat or 0, push_msat, announce, channel_type, scid_alias, options, zero_conf
        )
        purse = purse_of(feerate_per_kw, coins, min_confirmations)
        work = partial(self._open, wanted, await self._choices(wanted), purse, is_all=funding_sat is None)
        return await self._node.once.run(key, "open", (node_id, funding_sat, push_msat), work)

    async def _open(self, wanted: Wanted, choices: Choices, purse: Purse, *, is_all: bool) -> View:
        async with self._node.chain.precedence.own():
            if is_all:
                wanted, purse = await self._largest(wanted, purse)
            async with self._funded(wanted):
                record = await self._opened(wanted, choices, self._node.openings.batch(1, purse))
                return await self._published([record])

    async def _choices(self, wanted: Wanted) -> Choices:
        """Raises Refused for what is wrong with it, before any peer is asked."""
        given.channel_type(wanted.channel_type, scid_alias=wanted.scid_alias)
        options = wanted.options or Options()
        script = await self._node.wallet.script_of(options.close_address) if options.close_address else b""
        setting = self._node.announcer.own_terms.setting
        choices = options.choices(script, setting(given.node_id(wanted.node_id)), setting(None))
        return replace(choices, zero_conf=wanted.zero_conf)

    async def _largest(self, wanted: Wanted, purse: Purse) -> tuple[Wanted, Purse]:
        """The largest channel that the wallet can fund, with the inputs and the feerate at which that holds."""
        chain, most_sat = self._node.chain, self._node.channels.policy.max_funding_sat
        if not self._session(wanted).features.supports(Feature.OPTION_SUPPORT_LARGE_CHANNEL):
            most_sat = min(most_sat, LARGE_FUNDING_SAT - 1)
        kept_sat, rate = chain.reserve.wanted_sat(1), purse.feerate_per_kw or chain.feerate_per_kw
        free_sat = await chain.reserve.balance_sat() - chain.reserve.promised_sat - kept_sat
        all_sat = min(
            free_sat, await chain.fundings.selectable_sat(purse.min_confirmations, purse.coins, rate)
        )
        if all_sat < self._node.channels.policy.min_funding_sat:
            raise Refused(
                f"funding_sat: {max(0, all_sat)} sat are spendable beyond the anchor reserve of {kept_sat} sat, "
                "which is too little for a channel"
            )
        quote = await chain.quote(
            [Output(all_sat, p2wsh(b""))], replace(purse, feerate_per_kw=rate), less_fee=True
        )
        tx = parse(quote.tx)
        # without change to absorb it, bitcoind's rounding of each input's fee would leave the inputs short
        margin_sat = 0 if len(tx.outputs) > 1 else fee_sat(rate, 4 * (len(tx.inputs) + 1))
        funding_sat = all_sat - quote.fee_sat - margin_sat
        coins = tuple(each.outpoint for each in tx.inputs) if funding_sat <= most_sat else purse.coins
        return replace(wanted, funding_sat=min(funding_sat, most_sat)), Purse(
            coins, rate, purse.min_confirmations
        )

    async def openmany(
        self,
        *,
        channels: list[Wanted],
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        label: str = "",
    ) -> View:
        """Open several channels with one funding transaction (batch open). Either all open or none does.

        The other arguments, and the fields of each channel, are as for `open`. `label` is for the transaction.
        """
        if not 0 < len(channels) <= MAX_AT_ONCE:
            raise Invalid(f"channels: {len(channels)} entries given; use 1 to {MAX_AT_ONCE}")
        choices = [await self._choices(each) for each in channels]
        purse = purse_of(feerate_per_kw, coins, min_confirmations)
        work = partial(self._open_many, channels, choices, purse, checked_label(label))
        return await self._node.once.run(key, "openmany", tuple(each.identity for each in channels), work)

    async def _open_many(
        self, channels: list[Wanted], choices: list[Choices], purse: Purse, label: str
    ) -> View:
        async with self._node.chain.precedence.own(), self._funded(*channels):
            made = await self._open_together(
                channels, choices, self._node.openings.batch(len(channels), purse)
            )
        if label:
            self._node.journal.write(LABELS.put, *LabelRow(bytes.fromhex(made["funding_txid"])[::-1], label))
        return made

    async def _open_together(self, channels: list[Wanted], choices: list[Choices], batch: Batch) -> View:
        opening = [
            asyncio.ensure_future(self._opened(*each, batch)) for each in zip(channels, choices, strict=True)
        ]
        ended, _ = await asyncio.wait(opening, return_when=asyncio.FIRST_EXCEPTION)
        batch.give_up("another channel of the same transaction can't be opened")
        found = await asyncio.gather(*opening, return_exceptions=True)
        for each, task, result in zip(channels, opening, found, strict=True):
            if task in ended and isinstance(result, Refused):
                raise Refused(
                    f"{each.node_id}: {result}; none was opened", error_code=result.error_code
                ) from result
        return await self._published([task.result() for task in opening])

    def _funded(self, *channels: Wanted) -> AbstractAsyncContextManager[None]:
        """Looks at the wallet before any peer is asked. Raises Refused."""
        self._node.chain.outlook.check_channels()  # where bitcoind is away, that is what to say
        return self._node.chain.reserve.promise(sum(each.funding_sat for each in channels), len(channels))

    def _session(self, wanted: Wanted) -> Session:
        session = self._node.switchboard.session_of(given.node_id(wanted.node_id))
        if session is None:
            raise Refused(
                f"node_id: {wanted.node_id} is not connected; connect to this peer first",
                error_code=ErrorCode.PEER_NOT_CONNECTED,
            )
        return session

    async def _opened(self, wanted: Wanted, choices: Choices, batch: Batch) -> Record:
        session, kind = (
            self._session(wanted),
            given.channel_type(wanted.channel_type, scid_alias=wanted.scid_alias),
        )
        anchors = kind is None or kind.anchors
        return await self._node.openings.open(
            session,
            funding_sat=wanted.funding_sat,
            push_msat=wanted.push_msat,
            feerate_per_kw=self._node.chain.commitment_feerate(anchors=anchors),
            announce=wanted.announce,
            kind=kind,
            batch=batch,
            choices=choices,
        )

    async def _published(self, records: list[Record]) -> View:
        """What was opened, once bitcoind has it: who mines next finds it in the mempool."""
        funding = records[0].channel.funding
        assert funding is not None
        await self._node.chain.publisher.tried(funding.txid)
        ids = [record.channel.channel_id.hex() for record in records]
        return {"channel_id": ids[0], "funding_txid": funding.txid[::-1].hex(), "channel_ids": ids}

    async def channels(self, *, node_id: str | None = None) -> list[View]:
        """List channels that are not yet fully resolved on-chain, optionally those of one peer."""
        channels = self._node.channels
        records = (
            list(channels.by_id.values()) if node_id is None else channels.of_peer(given.node_id(node_id))
        )
        return [views.channel(record, channels) for record in records]

    async def close(
        self,
        *,
        channel_id: str,
        feerate_per_kw: int | None = None,
        address: str | None = None,
        max_feerate_per_kw: int | None = None,
    ) -> View:
        """Start a cooperative close. `address` receives our balance instead of the wallet.

        `max_feerate_per_kw` caps what this node pays, in the negotiation and in later fee bumps. If the fee estimate is
        higher, the close is offered at the cap and may confirm late.
        """
        record = self._record(channel_id)
        if feerate_per_kw is None:
            feerates = for_close(record.channel, self._node.channels.policy)
        else:
            rate = given.feerate(feerate_per_kw)
            feerates = Feerates(rate, max(MIN_FEERATE_PER_KW, rate // 2), min(2 * rate, MAX_FEERATE_PER_KW))
        if max_feerate_per_kw is not None:
            if max_feerate_per_kw < (least := max(MIN_FEERATE_PER_KW, feerate_per_kw or 0)):
                raise Invalid(
                    f"max_feerate_per_kw: {max_feerate_per_kw} is below feerate_per_kw or the minimum relay "
                    f"feerate; use at least {least}"
                )
            feerates = feerates.capped(max_feerate_per_kw)
        script, wallet = record.channel.local.upfront_shutdown_script, self._node.wallet
        is_agreed = record.channel.closing is not None and record.channel.closing.local_script
        if address is not None:
            script = await wallet.script_of(onchain_address(address))
        elif not script and not is_agreed:
            script = await wallet.new_script()
        await self._command(record, lambda command: ev.Shutdown(command, script, feerates))
        return {"channel_id": channel_id}

    async def forceclose(self, *, channel_id: str, reason: str = "closed by the operator") -> View:
        """Force close: broadcast our commitment. Our balance is swept after its delay. `reason` is sent to the peer."""
        await self._command(self._record(channel_id), lambda command: ev.ForceClose(command, reason))
        return {"channel_id": channel_id}

    async def htlcs(self, *, payment_hash: str = "") -> View:
        """List pending HTLCs, optionally those of one payment hash, and what each is waiting for."""
        wanted = given.hexed(payment_hash, "payment_hash").hex() if payment_hash else ""
        tied_to, height = self._node.htlcs.tied_to, self._node.chain.height
        found = [v for r in self._node.channels.by_id.values() for v in views.htlcs(r, tied_to, height)]
        return {"htlcs": [view for view in found if wanted in ("", view["payment_hash"])]}

    async def closes(self, *, mempool: bool = False) -> View:
        """List force-closed channels with each unswept output, its deadline, its feerate and its state.

        Until the commitment confirms, its outputs are in `expected`. `mempool` adds channels whose peer has
        broadcast a commitment that is still unconfirmed.
        """
        sweeper = self._node.chain.sweeper
        records = [
            r
            for r in self._node.channels.by_id.values()
            if r.channel.phase in ENDED or (mempool and r.channel.spent and r.channel.spent.kind != "mutual")
        ]
        return {"closes": [views.close(record, sweeper.overview(record)) for record in records]}

    async def bump(self, *, channel_id: str, feerate_per_kw: int) -> View:
        """Raise the feerate of a force close: CPFP the unconfirmed commitment and RBF its sweeps."""
        record = self._record(channel_id)
        if record.channel.phase not in ENDED:
            raise Refused(
                f"channel_id: the channel is {record.channel.phase.value}, not force-closed; "
                "to bump a cooperative close, use `cpfp` on our output (`lnnode bump-tx`), or with option_simple_close "
                "repeat the call `close` with a higher feerate_per_kw"
            )
        await self._check_bump(record, given.feerate(feerate_per_kw))
        self._node.chain.sweeper.bump(record, feerate_per_kw)
        return {"channel_id": channel_id}

    async def _check_bump(self, record: Record, feerate_per_kw: int) -> None:
        """The other channels' anchor reserve stays. The sweeper itself spends it where a deadline asks for that."""
        reserve, cost_sat = self._node.chain.reserve, bump_cost_sat(record, feerate_per_kw)
        if not cost_sat or not (kept_sat := reserve.others_sat()):
            return
        wallet = self._node.wallet
        # the change of an earlier child counts as unconfirmed
        wallet_sat = await wallet.wallet_balance() + await wallet.unconfirmed_balance()
        if cost_sat > wallet_sat - kept_sat:
            raise Refused(
                f"feerate_per_kw: {feerate_per_kw} would take about {cost_sat} sat of the wallet's {wallet_sat}, and "
                f"{kept_sat} sat are the anchor reserve of other channels; use a lower feerate, or fund the wallet"
            )

    async def _command(self, record: Record, event: Callable[[int], ev.Shutdown | ev.ForceClose]) -> None:
        openings = self._node.openings
        command = openings.new_command()
        reply = openings.expect(command)
        self._node.channels.apply(record, event(command))
        try:
            await openings.answer(reply, COMMAND_TIMEOUT_S)
        except Refused as error:
            if record.channel.phase not in ENDED:
                raise
            raise Refused(
                f"channel_id: {error}; `closes` shows its pending sweeps", error_code=ErrorCode.CHANNEL_CLOSED
            ) from error
