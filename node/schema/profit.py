"""API schema: what each channel earns and costs, recent activity, and the aliases of nodes."""

from collections.abc import Sequence
from typing import TypedDict

from node.schema.call import Permission, call

MAX_NAMES = 20_000  # of each kind in one call


class ProfitFigures(TypedDict):
    """Income and costs in a period. The on-chain fees and `net_msat` are null while the ledger cannot be read.

    A forward's fee is `earned_msat` of its outgoing channel, and `assisted_msat` of its incoming one. A rebalance counts
    for the channel that it fills. `net_msat` is `earned_msat` less the four kinds of fees.
    """

    forwards_in: int
    in_msat: int
    assisted_msat: int
    forwards_out: int
    out_msat: int
    earned_msat: int
    liquidity_failures: int
    liquidity_failed_msat: int
    rebalanced_msat: int
    rebalance_fee_msat: int
    open_fee_msat: int | None
    splice_fee_msat: int | None
    close_fee_msat: int | None
    net_msat: int | None


class ChannelProfit(ProfitFigures):
    """One channel in a period. Its peer was connected for `uptime_s` of the `observed_s` in which we were up.

    `capital_sat` is our average balance, and `yield_ppm` is `net_msat` as a yearly rate on it. Each is null if unknown.
    """

    channel_id: str
    short_channel_id: str | None
    node_id: str
    peer_alias: str
    state: str
    capacity_sat: int
    observed_s: int
    uptime_s: int
    disconnections: int
    last_seen_s: float | None
    capital_sat: int | None
    yield_ppm: int | None


class TotalProfit(ProfitFigures):
    """The sum of all channels, and of what belongs to none."""

    yield_ppm: int | None


class ProfitReport(TypedDict):
    """The channels that were open, earned or cost something in a period, the most profitable first.

    Uptime, capital and liquidity failures are unknown before `recorded_since_s`, which is null unless the period has
    such a time. `ledger_error` says why the on-chain fees are unknown. `unattributed` belongs to no known channel.
    """

    since_s: float
    until_s: float | None
    recorded_since_s: float | None
    ledger_error: str | None
    channels: list[ChannelProfit]
    unattributed: ProfitFigures
    total: TotalProfit


class FrontendTraffic(TypedDict):
    """A frontend's traffic in each second, oldest first; null while it was offline."""

    id: str
    bytes_per_s: list[int | None]


class RecentActivity(TypedDict):
    """The forwards, payments and paid invoices of each second up to `time_s`, oldest first."""

    time_s: float
    settled: list[int]
    failed: list[int]
    frontends: list[FrontendTraffic]


class NodeName(TypedDict):
    """A node, and the alias that it announces; empty if it has none."""

    node_id: str
    alias: str


class ChannelPeerName(NodeName):
    """The peer of one of our channels."""

    short_channel_id: str


class Names(TypedDict):
    """The aliases of nodes, and the peers of channels."""

    nodes: list[NodeName]
    channels: list[ChannelPeerName]


class ProfitCalls:
    """Reports."""

    @call(Permission.READ, is_large=True)
    def profit(self, *, since_s: float | None = None, until_s: float | None = None) -> ProfitReport:
        """Return each channel's uptime, forwards, income, costs and yield in a period; closed channels too.

        The period runs from `since_s` to just before `until_s`, in Unix time. It is 30 days long without `since_s`,
        and has no end without `until_s`. The sums are those of `forwards`, `payments` and `ledger`.
        """

    @call(Permission.READ)
    def recent(self) -> RecentActivity:
        """Return the last two minutes, second by second: what settled, what failed, and each frontend's traffic.

        The traffic is known since this backend started.
        """

    @call(Permission.READ)
    def names(self, *, node_ids: Sequence[str] = (), short_channel_ids: Sequence[str] = ()) -> Names:
        """Look up the aliases of nodes, and the peers of our channels by any id that they have had.

        Unknown channels are left out. Anybody can announce any alias, so never show one without its node id.
        """
