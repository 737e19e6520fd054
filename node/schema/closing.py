"""API schema: closing channels, and the cost of force closes."""

from typing import TypedDict

from node.schema.call import Permission, call


class CloseResult(TypedDict):
    """A channel whose close has begun."""

    channel_id: str


class SweepInfo(TypedDict):
    """An unswept output of a force close, and the transaction that sweeps it."""

    what: str
    sat: int
    outpoint: str
    state: str
    deadline_height: int | None
    txid: str | None
    feerate_per_kw: int | None


class ExpectedOutput(TypedDict):
    """An output of a commitment that is still unconfirmed."""

    what: str
    sat: int
    state: str


class ForceCloseInfo(TypedDict):
    """A force-closed channel."""

    channel_id: str
    node_id: str
    phase: str
    reason: str
    commitment: str | None
    txid: str | None
    depth: int
    claims: list[SweepInfo]
    short_channel_id: str | None
    limbo_sat: int
    expected: list[ExpectedOutput]


class ForceCloses(TypedDict):
    """The force closes that are not fully resolved."""

    closes: list[ForceCloseInfo]


class StressCosts(TypedDict):
    """What force closes by one side would cost. The four parts add up to `fee_sat`."""

    fee_sat: int
    commitment_fee_sat: int
    cpfp_fee_sat: int
    htlc_fee_sat: int
    sweep_fee_sat: int
    wallet_fee_sat: int
    lost_sat: int
    unavoidable_sat: int
    deposit_sat: int
    waiting_channels: int
    waiting_fee_sat: int


class ChannelStress(TypedDict):
    """A channel's fees and loss, whichever side's close is worse."""

    channel_id: str
    short_channel_id: str | None
    node_id: str
    htlcs: int
    fee_sat: int
    lost_sat: int


class StressForecast(TypedDict):
    """A forecast of force closes in a fee spike."""

    feerate_per_kw: int
    height: int
    channels: int
    htlcs: int
    wallet_sat: int
    deposit_sat: int
    peers_close: StressCosts
    we_close: StressCosts
    worst_channels: list[ChannelStress]


class ClosingCalls:
    """Closing channels."""

    @call(Permission.ADMIN)
    def close(
        self,
        channel_id: str,
        *,
        feerate_per_kw: int | None = None,
        address: str | None = None,
        max_feerate_per_kw: int | None = None,
    ) -> CloseResult:
        """Start a cooperative close. `address` receives our balance instead of the wallet.

        `max_feerate_per_kw` caps what this node pays, in the negotiation and in later fee bumps. If the fee estimate is
        higher, the close is offered at the cap and may confirm late.
        """

    @call(Permission.ADMIN)
    def forceclose(self, channel_id: str, *, reason: str = "closed by the operator") -> CloseResult:
        """Force close: broadcast our commitment. Our balance is swept after its delay. `reason` is sent to the peer."""

    @call(Permission.READ)
    def closes(self, *, mempool: bool = False) -> ForceCloses:
        """List force-closed channels with each unswept output, its deadline, its feerate and its state.

        Until the commitment confirms, its outputs are in `expected`. `mempool` adds channels whose peer has
        broadcast a commitment that is still unconfirmed.
        """

    @call(Permission.ADMIN)
    def bump(self, *, channel_id: str, feerate_per_kw: int) -> CloseResult:
        """Raise the feerate of a force close: CPFP the unconfirmed commitment and RBF its sweeps.

        Refused, with the reason, if it can raise no fee now. The feerate still holds for what the close broadcasts later.
        """

    @call(Permission.READ)
    def stress(
        self, *, feerate_per_kw: int | None = None, node_id: str | None = None, cached: bool = False
    ) -> StressForecast:
        """Forecast the fees and losses if all channels, or those with `node_id`, were force-closed. Changes nothing.

        `feerate_per_kw` is what blocks take from now on; the default is `stress.sat_per_vbyte`. In `peers_close` the
        peers broadcast their commitments, and in `we_close` the node has to. A deposit of `deposit_sat` prevents each
        loss but `unavoidable_sat`. `worst_channels` has the 20 that lose or cost most. `cached` returns the node's
        latest result for its own feerate, if it has one.
        """
