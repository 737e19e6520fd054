"""Our routing policy for a channel (fees, CLTV delta, HTLC limits), and its recent earlier versions.

Each field is resolved separately: the channel's override wins over the peer's, that over the node's default,
and that over the configuration. The maintenance switch wins over all.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict

from node.channel.deadlines import MAX_EXPIRY_BLOCKS, MIN_DELTA_BLOCKS
from node.errors import Invalid

HONOURED_FOR_S = 600.0  # BOLT 7, HTLC fees: a reasonable time; Core Lightning gives ten minutes too
MAX_PREVIOUS_POLICIES = 16  # per channel; the oldest are forgotten
MAX_FEE = (1 << 32) - 1  # what a channel_update has room for
MAX_DISCOUNT = (1 << 31) - 1


class RoutingFees(Struct, frozen=True):
    """A base fee and a proportional fee (BOLT 7, HTLC fees)."""

    base_msat: int
    ppm: int

    def of_msat(self, amount_msat: int) -> int:
        return self.base_msat + amount_msat * self.ppm // 1_000_000  # bolt7.fees.accepted


NO_FEES = RoutingFees(0, 0)


class PolicyLevel(Enum):
    """The level at which a policy field is set, the most specific first."""

    MAINTENANCE = "maintenance"
    CHANNEL = "channel"
    PEER = "peer"
    NODE = "node"
    CONFIGURATION = "configuration"


class PolicyOverride(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The fields that an operator set at one level. None defers to the next level."""

    base_msat: int | None = None
    ppm: int | None = None
    cltv_delta: int | None = None
    htlc_minimum_msat: int | None = None
    htlc_maximum_msat: int | None = None
    # bLIP 18 inbound fees. Only discounts are allowed, since payers that ignore them pay the plain fee.
    inbound_discount_base_msat: int | None = None
    inbound_discount_ppm: int | None = None
    disabled: bool | None = None

    @property
    def given(self) -> dict[str, int]:
        return {name: value for name, value in asdict(self).items() if value is not None}


class ChannelRoutingPolicy(Struct, frozen=True, kw_only=True):
    """The effective routing policy of a channel."""

    base_msat: int
    ppm: int
    cltv_delta: int
    htlc_minimum_msat: int = 0
    htlc_maximum_msat: int | None = None  # None: as much as the channel carries
    inbound_discount_base_msat: int = 0
    inbound_discount_ppm: int = 0
    disabled: bool = False  # no new HTLC is forwarded over it

    @property
    def fees(self) -> RoutingFees:
        return RoutingFees(self.base_msat, self.ppm)

    @property
    def has_discount(self) -> bool:
        return self.inbound_discount_base_msat > 0 or self.inbound_discount_ppm > 0

    @property
    def discount(self) -> RoutingFees:
        return RoutingFees(self.inbound_discount_base_msat, self.inbound_discount_ppm)


class PreviousPolicy(Struct, frozen=True):
    terms: ChannelRoutingPolicy
    changed_s: float


class PolicyHistory(Struct, frozen=True):
    """A channel's current policy, and earlier ones that payers may still use."""

    now: ChannelRoutingPolicy
    former: tuple[PreviousPolicy, ...] = ()  # the newest last

    def change(self, policy: ChannelRoutingPolicy, now_s: float) -> "PolicyHistory":
        if policy == self.now:
            return self
        recent = [each for each in self.former if _is_recent(each, now_s)]
        return PolicyHistory(policy, (*recent, PreviousPolicy(self.now, now_s))[-MAX_PREVIOUS_POLICIES:])

    def honoured(self, now_s: float) -> tuple[ChannelRoutingPolicy, ...]:
        """The policies that a forward may satisfy, the current one first."""
        # bolt7.channel_update.former
        return (self.now, *(each.terms for each in self.former if _is_recent(each, now_s)))

    def former_until_s(self, now_s: float) -> float | None:
        """When the last earlier policy expires; None if all have."""
        ends_s = (each.changed_s + HONOURED_FOR_S for each in self.former if _is_recent(each, now_s))
        return max(ends_s, default=None)


def _is_recent(former: PreviousPolicy, now_s: float) -> bool:
    return 0 <= now_s - former.changed_s < HONOURED_FOR_S


def least_delta(honoured: Sequence[ChannelRoutingPolicy]) -> int:
    """The smallest CLTV delta that we accept, never below the safe minimum."""
    return max(MIN_DELTA_BLOCKS, min(policy.cltv_delta for policy in honoured))


def resolve(settings: Sequence[PolicyOverride]) -> ChannelRoutingPolicy:
    """Merge overrides, the most specific first. The last must have the fees and the delta."""
    merged: dict[str, Any] = {}
    for setting in reversed(settings):
        merged |= setting.given
    return ChannelRoutingPolicy(**merged)


def sources(settings: Sequence[PolicyOverride]) -> dict[str, PolicyLevel]:
    """The level that decides each field. `settings` has one override for each of the last PolicyLevels."""
    found: dict[str, PolicyLevel] = {}
    for source, setting in reversed(list(zip(list(PolicyLevel)[-len(settings) :], settings, strict=True))):
        found |= dict.fromkeys(setting.given, source)
    return found


def check(setting: PolicyOverride) -> None:
    """Raise Invalid, naming the field, for a value that is out of range."""
    bounds = {
        "base_msat": (0, MAX_FEE),
        "ppm": (0, MAX_FEE),
        "cltv_delta": (MIN_DELTA_BLOCKS, MAX_EXPIRY_BLOCKS),
        "inbound_discount_base_msat": (0, MAX_DISCOUNT),
        "inbound_discount_ppm": (0, MAX_DISCOUNT),
    }
    for name, value in setting.given.items():
        least, most = bounds.get(name, (0, value))
        if not least <= value <= most:
            raise Invalid(f"{name}: {least} to {most} is allowed, not {value}")
    least_msat, most_msat = setting.htlc_minimum_msat, setting.htlc_maximum_msat
    if most_msat is not None and most_msat < max(1, least_msat or 0):
        raise Invalid(
            f"htlc_maximum_msat: {most_msat} is below the minimum HTLC; use at least {max(1, least_msat or 0)}"
        )
