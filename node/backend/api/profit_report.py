"""Builds the result of `profit` from a period's sums, and from the records of uptime and balances."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from node.accounting import outages
from node.accounting.observation import Span
from node.accounting.outages import Uptime
from node.backend.api.channel_state import channel_state
from node.backend.api.formats import format_scid
from node.backend.api.handlers.graph import alias_of
from node.backend.books import capital
from node.backend.books.profit import MIN_YIELD_S, UNATTRIBUTED, ProfitTally, yield_ppm
from node.backend.node import Node
from node.backend.peers.uptime import ChannelSpan
from node.backend.store.tables import BalanceSampleRow
from node.channel.model import Channel
from node.runtime.batched_iteration import sort_in_batches
from node.schema.profit import ChannelProfit, ProfitReport


class Observations(NamedTuple):
    """What was recorded in a period. The mappings are by key index."""

    observed_s: float  # the present reading of the observation clock
    spans: Sequence[Span]
    hours: Span  # the whole hours that they touch
    channels: Mapping[int, ChannelSpan]
    balances_before: Mapping[int, BalanceSampleRow]
    last_balances: Mapping[int, BalanceSampleRow]


class ProfitReportBuilder:
    """Add every channel, and then take the report. Mutable."""

    def __init__(
        self, node: Node, since_s: float, until_s: float, tally: ProfitTally, observations: Observations
    ) -> None:
        self._node = node
        self._since_s, self._until_s = since_s, min(until_s, node.runtime.now())
        self._tally = tally
        self._observations = observations
        self._channels: list[ChannelProfit] = []
        self._capital_sat_s = 0.0
        self._longest_s = 0.0  # that any channel was open
        self._is_capital_complete = True
        self._has_unrecorded_channel = False

    def add(self, channel: Channel, key_index: int) -> None:
        tally, channel_id = self._tally, channel.channel_id
        recorded = self._observations.channels.get(key_index)
        uptime, figures = self._uptime(channel, recorded), tally.figures(channel_id)
        open_s = tally.open_s(channel_id, self._since_s, self._until_s)
        was_ready = channel.ready.sent and channel.ready.received
        is_open = key_index in self._node.uptime.open_channels and self._until_s >= self._node.runtime.now()
        if not (channel_id in tally.counts or uptime.observed_s or is_open or (open_s or 0) > 0):
            return
        capital_sat = self._capital_sat(key_index, recorded)
        open_s = max(open_s or 0.0, uptime.observed_s)
        capital_sat_s = (capital_sat or 0) * open_s
        self._capital_sat_s += capital_sat_s
        self._longest_s = max(self._longest_s, open_s)
        self._is_capital_complete &= capital_sat is not None or not (was_ready and open_s)
        self._has_unrecorded_channel |= was_ready if recorded is None else recorded.is_older
        self._channels.append(
            {
                "channel_id": channel_id.hex(),
                "short_channel_id": format_scid(channel.short_channel_id),
                "node_id": channel.remote_node_id.hex(),
                "peer_alias": alias_of(self._node.graph.nodes.get(channel.remote_node_id)),
                "state": channel_state(channel),
                "capacity_sat": channel.funding_sat,
                "observed_s": round(uptime.observed_s),
                "uptime_s": round(uptime.online_s),
                "disconnections": uptime.disconnections,
                "last_seen_s": self._node.uptime.last_seen_s(channel.remote_node_id),
                **figures,
                "capital_sat": capital_sat,
                "yield_ppm": yield_ppm(figures["net_msat"], capital_sat_s) if open_s >= MIN_YIELD_S else None,
            }
        )

    def _uptime(self, channel: Channel, recorded: ChannelSpan | None) -> Uptime:
        if recorded is None:
            return Uptime()
        is_open = recorded.closed_s is None
        history = self._node.uptime.peers.get(channel.remote_node_id) if is_open else recorded.peer
        if history is None:
            return Uptime()
        spans = [span.within(recorded.span) for span in self._observations.spans]
        return outages.uptime(history, spans, min(self._observations.observed_s, recorded.span.end_s))

    def _capital_sat(self, key_index: int, recorded: ChannelSpan | None) -> int | None:
        observations = self._observations
        last = observations.last_balances.get(key_index)
        if recorded is None or last is None:
            return None
        overlaps = (span.within(recorded.span) for span in observations.spans)
        if not any(span.end_s > span.start_s for span in overlaps):
            return None
        before = observations.balances_before.get(key_index)
        return capital.average_sat(before, last, observations.hours.within(recorded.span))

    async def report(self, until_s: float | None, ledger_error: str | None) -> ProfitReport:
        total = await self._tally.total()
        first_s = self._node.uptime.clock.first_time_s or self._node.runtime.now()
        has_yield = self._is_capital_complete and self._longest_s >= MIN_YIELD_S
        return {
            "since_s": self._since_s,
            "until_s": until_s,
            "recorded_since_s": first_s if self._has_unrecorded_channel and self._since_s < first_s else None,
            "ledger_error": ledger_error,
            "channels": await sort_in_batches(self._channels, _rank),
            "unattributed": self._tally.figures(UNATTRIBUTED),
            "total": {
                **total,
                "yield_ppm": yield_ppm(total["net_msat"], self._capital_sat_s) if has_yield else None,
            },
        }


def _rank(channel: ChannelProfit) -> tuple[int, int, str]:
    net_msat = channel["earned_msat"] if channel["net_msat"] is None else channel["net_msat"]
    return -net_msat, -channel["assisted_msat"], channel["channel_id"]
