"""API handlers: routing policies, the forwarding history and the HTLC interceptor."""

import heapq
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import cast

from msgspec.structs import replace

from node.backend.api import arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import format_scid
from node.backend.api.handlers.base import Handlers
from node.backend.books.sequence_numbers import PER_S
from node.backend.channels.channels import ChannelRecord
from node.backend.graph.policy_store import NOTHING, Scope, amounts_msat
from node.backend.payments.interceptor import HeldForward
from node.backend.store.tables import (
    FORWARDED_FROM,
    FORWARDED_IN_ORDER,
    FORWARDED_SKIPPED,
    FORWARDED_SKIPPED_BACK,
    FORWARDED_TO,
    LAST,
    NOT_FORWARDED_IN_ORDER,
    EndedForwardRow,
    PagedQuery,
    PageRange,
    RowReader,
    forwarded_between,
    only,
)
from node.channel.model import ENDED
from node.errors import Invalid
from node.payment import routing_policy
from node.payment.htlc import HtlcKey
from node.payment.routing_policy import ChannelRoutingPolicy, PolicyLevel, PolicyOverride
from node.runtime.batched_iteration import one_by_one
from node.schema.call import Empty
from node.schema.forwards import (
    MAX_FORWARDS,
    ChangedPolicies,
    ChannelPolicy,
    FeePolicies,
    ForwardInfo,
    InterceptedHtlc,
    InterceptLine,
    MaintenanceStatus,
    PeerPolicy,
    PolicyValues,
    ValueSources,
)
from node.wire.ids import NodeId

MAX_CHANNELS = 1_000  # of a filter
ROWS_AT_ONCE = 100  # read from each channel of a filter
SCANNED_AT_ONCE = 50_000  # forwards, with both filters: no index has the pairs
POLICIES_PER_TURN = 50

ACTIONS = ("resume", "fail", "settle")


class ForwardHandlers(Handlers):
    async def forwards(
        self,
        *,
        failed: bool,
        after: int | None,
        before: int | None,
        count: int,
        skip: int,
        in_channels: Sequence[str] | None,
        out_channels: Sequence[str] | None,
    ) -> list[ForwardInfo]:
        incoming, outgoing = _channels(in_channels, "in_channels"), _channels(out_channels, "out_channels")
        if (incoming or outgoing) and (failed or skip):
            raise Invalid(
                "in_channels and out_channels: cannot be combined with failed or skip; leave those out"
            )
        incoming, outgoing = self._with_other_ids(incoming), self._with_other_ids(outgoing)
        if skip:
            if failed or after is None:
                raise Invalid("skip: requires after, and excludes failed; leave it out")
            span = (after, LAST if before is None else before, skip - 1)
            if not (skipped := await self._read(lambda store: FORWARDED_SKIPPED.read(store, *span))):
                return []
            after = skipped[0].number

        async def read(page: PageRange) -> list[ForwardInfo]:
            if failed:
                rows = await self._read(partial(NOT_FORWARDED_IN_ORDER.read, page=page))
                return await collect(forward_info(EndedForwardRow(*row[1:-1])) for row in rows)
            settled: list[EndedForwardRow] = []
            rest: PageRange | None = page
            while rest is not None and len(settled) < page.most:
                rest = rest._replace(most=page.most - len(settled))
                found, rest = await self._read(partial(_read_forwards, rest, incoming, outgoing))
                settled += found
            return await collect(map(forward_info, settled))

        return await self._read_span(
            read, arguments.page(after, before, count, MAX_FORWARDS), "number", "ended_s"
        )

    def _with_other_ids(self, named: frozenset[int]) -> frozenset[int]:
        """A forward is stored under the id that its channel had at the time."""
        return named.union(*(record.channel.short_channel_ids for record in self._with_short_ids(named)))

    async def fees(self) -> FeePolicies:
        own = self._node.announcer.own_policies
        default, sources = own.default()
        peers = [
            cast("PeerPolicy", {"node_id": node_id.hex(), **setting.given})
            async for node_id, setting in one_by_one(own.peers().items(), POLICIES_PER_TURN)
        ]
        records = (r for r in list(self._node.channels.by_id.values()) if r.channel.phase not in ENDED)
        return {
            "default": {**policy_fields(default), "from": _source_names(sources)},
            "peers": peers,
            "channels": await collect(map(self._channel_policy, records), POLICIES_PER_TURN),
        }

    async def setfees(
        self,
        *,
        channel_id: str | None,
        node_id: str | None,
        base_msat: int | None,
        ppm: int | None,
        cltv_delta: int | None,
        htlc_minimum_msat: int | None,
        htlc_maximum_msat: int | None,
        inbound_discount_base_msat: int | None,
        inbound_discount_ppm: int | None,
        disabled: bool | None,
        reset: bool,
    ) -> ChangedPolicies:
        scope: Scope = None
        if channel_id is not None and node_id is not None:
            raise Invalid(
                "node_id: cannot be combined with channel_id; give one, or neither for the default policy"
            )
        if channel_id is not None:
            scope = self._record(channel_id).channel.channel_id
        elif node_id is not None:
            scope = arguments.node_id(node_id)
        wanted = PolicyOverride(
            base_msat=base_msat,
            ppm=ppm,
            cltv_delta=cltv_delta,
            htlc_minimum_msat=htlc_minimum_msat,
            htlc_maximum_msat=htlc_maximum_msat,
            inbound_discount_base_msat=inbound_discount_base_msat,
            inbound_discount_ppm=inbound_discount_ppm,
            disabled=disabled,
        )
        node = self._node
        before = NOTHING if reset else node.announcer.own_policies.setting(scope)
        setting = replace(before, **wanted.given)
        routing_policy.check(setting)
        if disabled and channel_id is None:
            own = node.announcer.own_policies
            own.clear_enabled(
                list(own.settings if scope is None else node.channels.by_peer.get(NodeId(scope), {}))
            )
        changed = await node.announcer.set_policy(scope, setting)
        await node.journal.stored()
        return {"changed": await collect(map(self._channel_policy, changed), POLICIES_PER_TURN)}

    async def maintenance(self) -> MaintenanceStatus:
        switch = self._node.maintenance
        is_on, htlcs, peers = switch.is_on, switch.pending_htlcs, switch.connected_peers
        await self._node.journal.stored()  # a stop must not bring back an HTLC
        return {
            "enabled": is_on,
            "safe": is_on and not (htlcs or peers),
            "pending_htlcs": htlcs,
            "connected_peers": peers,
        }

    async def setmaintenance(self, *, enabled: bool) -> MaintenanceStatus:
        await self._node.maintenance.set(is_on=enabled)
        return await self.maintenance()

    def _channel_policy(self, record: ChannelRecord) -> ChannelPolicy:
        own = self._node.announcer.own_policies
        now, channel = own.of(record), record.channel
        least_msat, most_msat = amounts_msat(record, now)
        return {
            "channel_id": channel.channel_id.hex(),
            "short_channel_id": format_scid(channel.short_channel_id),
            "node_id": record.node_id.hex(),
            **policy_fields(now),
            "htlc_minimum_msat": least_msat,
            "htlc_maximum_msat": most_msat,
            "from": _source_names(own.sources(record)),
            "former_until_s": own.former_until_s(record),
        }

    async def intercept(self) -> AsyncIterator[InterceptLine]:
        self._node.interceptor.check_listener()
        return self._stream_intercepted()

    async def _stream_intercepted(self) -> AsyncIterator[InterceptLine]:
        async for held in self._node.interceptor.listen():
            yield {"forward": None if held is None else _intercepted_htlc(held)}

    async def answerforward(
        self,
        *,
        channel_id: str,
        htlc_id: int,
        action: str,
        preimage: str | None,
        amount_msat: int | None,
        out_channel: str | None,
    ) -> Empty:
        if action not in ACTIONS:
            raise Invalid(f"action: {action!r:.40} is unknown; use one of {', '.join(ACTIONS)}")
        key, intercepting = (
            HtlcKey(self._record(channel_id).channel.channel_id, False, htlc_id),
            self._node.interceptor,
        )
        if (preimage is not None) != (action == "settle"):
            raise Invalid("preimage: is required with the action settle, and allowed with no other")
        if action != "resume" and (amount_msat, out_channel) != (None, None):
            raise Invalid(
                f"amount_msat and out_channel: apply to the action resume only; leave them out with {action}"
            )
        if preimage is not None:
            secret = arguments.hex_bytes(preimage, "preimage")
            await intercepting.settle(key, secret, is_owed=await self._is_owed(secret))
            return {}
        if action == "fail":
            intercepting.fail(key)
        else:
            intercepting.resume(key, amount_msat, *self._first_channels(out_channel))
        await self._node.journal.stored()
        return {}


def _intercepted_htlc(held: HeldForward) -> InterceptedHtlc:
    """The incoming HTLC, and the forward that its onion asks for."""
    ch, htlc, payload = held.record.channel, held.htlc, held.opened.payload
    assert payload.amt_to_forward is not None, "only complete forwards are intercepted"
    assert payload.outgoing_cltv_value is not None
    return {
        "channel_id": ch.channel_id.hex(),
        "in_channel": format_scid(ch.short_channel_id or ch.alias),
        "htlc_id": htlc.key.htlc_id,
        "payment_hash": htlc.payment_hash.hex(),
        "in_msat": htlc.amount_msat,
        "in_expiry": htlc.cltv_expiry,
        "out_channel": format_scid(payload.short_channel_id),
        "out_msat": payload.amt_to_forward,
        "out_expiry": payload.outgoing_cltv_value,
        "release_height": held.release_height,
    }


def forward_info(row: EndedForwardRow) -> ForwardInfo:
    return {
        "number": row.number,
        "ended_s": (row.ended_us or row.number) / PER_S,
        "in_channel": format_scid(row.in_channel or None),
        "out_channel": format_scid(row.out_channel or None),
        "in_msat": row.in_msat,
        "out_msat": row.out_msat,
        "fee_msat": row.in_msat - row.out_msat,
        "took_ms": row.took_ms,
        "status": "failed" if row.failure else "settled",
        "reason": row.failure,
        "in_htlc_id": None if row.in_htlc_id < 0 else row.in_htlc_id,
        "out_htlc_id": None if row.out_htlc_id < 0 else row.out_htlc_id,
    }


def _channels(named: Sequence[str] | None, field: str) -> frozenset[int]:
    if len(named or ()) > MAX_CHANNELS:
        raise Invalid(f"{field}: has {len(named or ())} entries; give at most {MAX_CHANNELS}")
    return frozenset(arguments.short_channel_id(each, field) for each in named or ())


def _read_forwards(
    page: PageRange, incoming: frozenset[int], outgoing: frozenset[int], store: RowReader
) -> tuple[list[EndedForwardRow], PageRange | None]:
    """Each channel's page from its index, merged; and the range that is left to scan."""
    if not incoming and not outgoing:
        return FORWARDED_IN_ORDER.read(store, page), None
    pages, others, rest = FORWARDED_FROM if incoming else FORWARDED_TO, list[int](), None
    if incoming and outgoing:
        page, above, rest = _first_scan(page, store)
        pages, others = forwarded_between(len(outgoing)), [above, *sorted(outgoing)]
    each = [_all_pages(pages, store, page, channel, *others) for channel in sorted(incoming or outgoing)]
    return list(islice(heapq.merge(*each, reverse=page.after is None), page.most)), rest


def _first_scan(page: PageRange, store: RowReader) -> tuple[PageRange, int, PageRange | None]:
    """The range of the first SCANNED_AT_ONCE forwards, the number that they are above, and the range of the others."""
    query = FORWARDED_SKIPPED_BACK if page.after is None else FORWARDED_SKIPPED
    beyond = only(query.read(store, page.after or 0, page.before, SCANNED_AT_ONCE))
    if beyond is None:
        return page, page.after or 0, None
    if page.after is None:
        return page, beyond.number, page._replace(before=beyond.number + 1)
    return page._replace(before=beyond.number), page.after, page._replace(after=beyond.number - 1)


def _all_pages(
    pages: PagedQuery[EndedForwardRow], store: RowReader, page: PageRange, *parameters: int
) -> Iterator[EndedForwardRow]:
    page = page._replace(most=min(page.most, ROWS_AT_ONCE))
    while True:
        rows = pages.read(store, page, *parameters)
        yield from rows
        if len(rows) < page.most:
            return
        page = (
            page._replace(before=rows[-1].number)
            if page.after is None
            else page._replace(after=rows[-1].number)
        )


def _source_names(sources: dict[str, PolicyLevel]) -> ValueSources:
    return cast("ValueSources", {name: source.value for name, source in sources.items()})


def policy_fields(policy: ChannelRoutingPolicy) -> PolicyValues:
    return {
        "base_msat": policy.base_msat,
        "ppm": policy.ppm,
        "cltv_delta": policy.cltv_delta,
        "htlc_minimum_msat": policy.htlc_minimum_msat,
        "htlc_maximum_msat": policy.htlc_maximum_msat,
        "inbound_discount_base_msat": policy.inbound_discount_base_msat,
        "inbound_discount_ppm": policy.inbound_discount_ppm,
        "disabled": policy.disabled,
    }
