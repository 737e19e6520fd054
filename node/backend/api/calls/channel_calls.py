"""Calls about peers and the channels with them."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.channels.batch import Batch, Purse
from node.backend.channels.channels import Record
from node.channel import events as ev
from node.channel.claim_fees import MAX_FEERATE_PER_KW
from node.channel.closing_model import Feerates
from node.channel.feerates import for_close
from node.channel.model import ENDED
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import ErrorCode, Invalid, Refused
from node.wire.features import ChannelType

COMMAND_TIMEOUT_S = 30.0
MAX_SAT = 21_000_000 * 100_000_000


MAX_AT_ONCE = 50  # channels of one transaction: the slowest peer decides when all are open


class Wanted(Struct, frozen=True, forbid_unknown_fields=True):
    """A channel of several."""

    node_id: str
    funding_sat: Annotated[int, Meta(ge=0, le=MAX_SAT)]
    push_msat: Annotated[int, Meta(ge=0, le=MAX_SAT * 1_000)] = 0
    announce: bool = True


class ChannelCalls(Calls):
    async def peers(self) -> list[View]:
        """List peers that are connected or have channels with this node."""
        node = self._node
        known = dict.fromkeys((*node.switchboard.peers, *node.channels.by_peer))
        return [
            views.peer(node.switchboard.peer(node_id), len(node.channels.of_peer(node_id)))
            for node_id in known
        ]

    async def connect(self, *, node_id: str, address: str = "") -> View:
        """Connect to a peer. `node_id` may be ID@HOST:PORT; without an address, its known addresses are tried."""
        if not address:
            node_id, _, address = node_id.partition("@")
        dialler, peer = self._node.dialler, given.node_id(node_id)
        session = await (dialler.connect(peer, given.address(address)) if address else dialler.reach(peer))
        return {"node_id": node_id, "frontend": session.link.frontend_id, "session": session.name}

    async def disconnect(self, *, node_id: str) -> View:
        """Disconnect a peer. A peer with channels is reconnected automatically."""
        if self._node.switchboard.session_of(given.node_id(node_id)) is None:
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
        funding_sat: int,
        push_msat: int = 0,
        announce: bool = True,
        channel_type: str | None = None,
        scid_alias: bool = False,
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        key: str = "",
    ) -> View:
        """Open a channel with a connected peer. It becomes usable once the funding transaction has confirmed.

        `feerate_per_kw` is the funding feerate. `coins` restricts the inputs to these UTXOs (TXID:OUTPUT).
        `key` is an idempotency key.
        """
        kind = given.channel_type(channel_type, scid_alias=scid_alias)
        wanted = Wanted(node_id, funding_sat, push_msat, announce)
        work = partial(self._open, wanted, kind, _purse(feerate_per_kw, coins))
        return await self._node.once.run(key, "open", (node_id, funding_sat, push_msat), work)

    async def _open(self, wanted: Wanted, kind: ChannelType | None, purse: Purse) -> View:
        async with self._funded(wanted):
            record = await self._opened(wanted, kind, self._node.openings.batch(1, purse))
            return await self._published([record])

    async def openmany(
        self,
        *,
        channels: list[Wanted],
        feerate_per_kw: int | None = None,
        coins: list[str] | None = None,
        key: str = "",
    ) -> View:
        """Open several channels with one funding transaction (batch open). Either all open or none does.

        `feerate_per_kw`, `coins` and `key` are as for `open`.
        """
        if not 0 < len(channels) <= MAX_AT_ONCE:
            raise Invalid(f"channels: {len(channels)} entries given; use 1 to {MAX_AT_ONCE}")
        work = partial(self._open_many, channels, _purse(feerate_per_kw, coins))
        return await self._node.once.run(key, "openmany", tuple(channels), work)

    async def _open_many(self, channels: list[Wanted], purse: Purse) -> View:
        async with self._funded(*channels):
            return await self._open_together(channels, self._node.openings.batch(len(channels), purse))

    async def _open_together(self, channels: list[Wanted], batch: Batch) -> View:
        opening = [asyncio.ensure_future(self._opened(each, None, batch)) for each in channels]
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

    async def _opened(self, wanted: Wanted, kind: ChannelType | None, batch: Batch) -> Record:
        session = self._node.switchboard.session_of(given.node_id(wanted.node_id))
        if session is None:
            raise Refused(
                f"node_id: {wanted.node_id} is not connected; connect to this peer first",
                error_code=ErrorCode.PEER_NOT_CONNECTED,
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
        script, client = b"", self._node.client
        if address is not None:
            script = await client.script_of(address)
        elif (
            record.channel.closing is None or not record.channel.closing.local_script
        ):  # else where it pays already
            script = await client.new_script()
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

    async def closes(self) -> View:
        """List force-closed channels with each unswept output, its deadline, its feerate and its state."""
        sweeper = self._node.chain.sweeper
        records = [r for r in self._node.channels.by_id.values() if r.channel.phase in ENDED]
        return {"closes": [views.close(record, sweeper.overview(record)) for record in records]}

    async def bump(self, *, channel_id: str, feerate_per_kw: int) -> View:
        """Raise the feerate of a force close: CPFP the unconfirmed commitment and RBF its sweeps."""
        record = self._record(channel_id)
        if record.channel.phase not in ENDED:
            raise Refused(
                f"channel_id: the channel is {record.channel.phase.value}, not force-closed; "
                "to bump a cooperative close, repeat `close` with a higher feerate_per_kw"
            )
        self._node.chain.sweeper.bump(record, given.feerate(feerate_per_kw))
        return {"channel_id": channel_id}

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


def _purse(feerate_per_kw: int | None, coins: list[str] | None) -> Purse:
    return Purse(given.coins(coins or ()), None if feerate_per_kw is None else given.feerate(feerate_per_kw))
