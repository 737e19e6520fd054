"""API schema: routing policies, the forwarding history and the HTLC interceptor."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from node.schema.call import Empty, Permission, call, stream

MAX_FORWARDS = 10_000  # in one answer: about three megabytes


class RoutingPolicy(TypedDict):
    """The fields that all of this node's routing policies have."""

    base_msat: int
    ppm: int
    cltv_delta: int
    htlc_minimum_msat: int
    inbound_discount_base_msat: int
    inbound_discount_ppm: int
    disabled: bool


class PolicyValues(RoutingPolicy):
    """A routing policy as it was set. A null `htlc_maximum_msat` is as much as a channel carries."""

    htlc_maximum_msat: int | None


class ValueSources(TypedDict, total=False):
    """Where each value of a policy was set: maintenance, channel, peer, node or configuration."""

    base_msat: str
    ppm: str
    cltv_delta: str
    htlc_minimum_msat: str
    htlc_maximum_msat: str
    inbound_discount_base_msat: str
    inbound_discount_ppm: str
    disabled: str


# `from` is a keyword, so a class statement cannot declare it.
PolicySources = TypedDict("PolicySources", {"from": ValueSources})


class DefaultPolicy(PolicyValues, PolicySources):
    """The node's default routing policy."""


class PeerPolicy(TypedDict):
    """The values that were set for all channels with one peer."""

    node_id: str
    base_msat: NotRequired[int]
    ppm: NotRequired[int]
    cltv_delta: NotRequired[int]
    htlc_minimum_msat: NotRequired[int]
    htlc_maximum_msat: NotRequired[int]
    inbound_discount_base_msat: NotRequired[int]
    inbound_discount_ppm: NotRequired[int]
    disabled: NotRequired[bool]


class ChannelPolicy(RoutingPolicy, PolicySources):
    """The routing policy in force for a channel."""

    channel_id: str
    short_channel_id: str | None
    node_id: str
    htlc_maximum_msat: int
    former_until_s: float | None


class FeePolicies(TypedDict):
    """The routing policies of the node, its peers and its channels."""

    default: DefaultPolicy
    peers: list[PeerPolicy]
    channels: list[ChannelPolicy]


class ChangedPolicies(TypedDict):
    """The channels whose routing policy has changed."""

    changed: list[ChannelPolicy]


class MaintenanceStatus(TypedDict):
    """`safe`: no HTLC is pending and none can arrive, so the node may be stopped. `connected_peers` could still add one."""

    enabled: bool
    safe: bool
    pending_htlcs: int
    connected_peers: int


class ForwardInfo(TypedDict):
    """A forward that has ended: `status` is settled or failed."""

    number: int
    ended_s: float
    in_channel: str | None
    out_channel: str | None
    in_msat: int
    out_msat: int
    fee_msat: int
    took_ms: int
    status: str
    reason: str
    in_htlc_id: int | None
    out_htlc_id: int | None


class InterceptedHtlc(TypedDict):
    """An incoming HTLC that waits for `answerforward`."""

    channel_id: str
    in_channel: str
    htlc_id: int
    payment_hash: str
    in_msat: int
    in_expiry: int
    out_channel: str | None
    out_msat: int
    out_expiry: int
    release_height: int


class InterceptLine(TypedDict):
    """A line of `intercept`. `forward` is null in a keepalive."""

    forward: InterceptedHtlc | None


class ForwardCalls:
    """Forwarding."""

    @call(Permission.READ)
    def fees(self) -> FeePolicies:
        """Return each channel's routing policy, and where each value was set: maintenance, channel, peer, node or configuration.

        `former_until_s` is the time until which the previous policy is still accepted.
        """

    @call(Permission.ADMIN)
    def setfees(
        self,
        *,
        channel_id: str | None = None,
        node_id: str | None = None,
        base_msat: int | None = None,
        ppm: int | None = None,
        cltv_delta: int | None = None,
        htlc_minimum_msat: int | None = None,
        htlc_maximum_msat: int | None = None,
        inbound_discount_base_msat: int | None = None,
        inbound_discount_ppm: int | None = None,
        disabled: bool | None = None,
        reset: bool = False,
    ) -> ChangedPolicies:
        """Set the routing policy of a channel, of all channels with a peer, or, with neither, the node's default.

        Omitted values stay as they are, unless `reset` clears them. The change is stored and announced at
        once, and the previous policy is still accepted for a grace period. A `disabled` channel forwards
        nothing. Disabling a peer or the default also disables its channels that were enabled by hand before.
        Returns the channels whose policy changed.
        """

    @call(Permission.READ)
    def maintenance(self) -> MaintenanceStatus:
        """Return whether the node is in maintenance, and whether it is safe to stop."""

    @call(Permission.ADMIN)
    def setmaintenance(self, *, enabled: bool) -> MaintenanceStatus:
        """Begin or end maintenance, which lasts across restarts and failovers.

        In maintenance every channel is disabled, new HTLCs are failed, and payments are refused or stop
        retrying. Each channel peer is disconnected once it has no HTLC pending. Poll `maintenance` until it is `safe`.
        """

    @call(Permission.READ, is_large=True)
    def forwards(
        self,
        *,
        failed: bool = False,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_FORWARDS,
        skip: int = 0,
        in_channels: Sequence[str] | None = None,
        out_channels: Sequence[str] | None = None,
    ) -> list[ForwardInfo]:
        """List settled forwards, or with `failed` the failed ones that are still retained.

        `skip` leaves out so many of the settled ones that follow `after`. `in_channels` and `out_channels` list only
        the settled ones over these short channel ids.
        """

    @stream(Permission.ADMIN)
    def intercept(self) -> InterceptLine:
        """HTLC interceptor: stream each HTLC before it is forwarded, including those for unknown SCIDs.

        Each waits for `answerforward`, and is failed back at `release_height` if unanswered. `forward` is
        null in the first line and in keepalives. Only one interceptor may be connected; shortly after it
        disconnects, waiting HTLCs are forwarded normally.
        """

    @call(Permission.ADMIN)
    def answerforward(
        self,
        *,
        channel_id: str,
        htlc_id: int,
        action: str,
        preimage: str | None = None,
        amount_msat: int | None = None,
        out_channel: str | None = None,
    ) -> Empty:
        """Resolve an intercepted HTLC, named by its incoming channel and id. The result is durable on return.

        `action` is `settle` (with `preimage`), `fail` or `resume`. With `resume`, `amount_msat` may lower the
        forwarded amount if the payee expects that, and `out_channel` may replace the outgoing channel.
        """
