"""What a seed fixes before the run: both sides' parameters, and the steps."""

from random import Random
from typing import Literal

from msgspec import Struct

Action = Literal[
    "peer_pays",
    "node_pays",
    "release_htlcs",
    "change_fees",
    "peer_splices",
    "node_splices",
    "mine",
    "reconnect",
]
# These begin with a channel at rest.
SoloAction = Literal["confirm_splice", "hold_until_expiry", "pay_both_ways"]

ACTION_WEIGHTS: dict[Action, int] = {
    "peer_pays": 6,
    "node_pays": 6,
    "release_htlcs": 1,
    "change_fees": 3,
    "peer_splices": 4,
    "node_splices": 2,
    "mine": 2,
    "reconnect": 1,
}
SOLO_WEIGHTS: dict[SoloAction, int] = {"confirm_splice": 4, "hold_until_expiry": 1, "pay_both_ways": 1}
SOLO_SHARE = 0.25
STEPS, MAX_CONCURRENT_ACTIONS = 12, 3
MAX_HTLCS, MAX_ZERO_FEE_HTLCS = 483, 114


class SideLimits(Struct, frozen=True, kw_only=True):
    """What one side asks for when the channel opens."""

    dust_limit_sat: int
    reserve_ppm: int
    htlc_minimum_msat: int
    max_accepted_htlcs: int
    max_in_flight_msat: int
    to_self_delay: int
    minimum_depth: int


class PeerPlan(Struct, frozen=True, kw_only=True):
    seed: int
    wallet: str  # the node's
    channel_type: str
    is_opened_by_node: bool
    capacity_sat: int
    push_msat: int
    node: SideLimits
    peer: SideLimits
    has_simple_close: bool
    has_upfront_script: bool
    lock_depth: int  # the peer's, for a splice
    steps: tuple[tuple[Action, ...] | SoloAction, ...]
    closers: Literal["peer", "node", "both"]
    closing_actions: tuple[Action, ...]  # beside the shutdown


def draw_plan(seed: int, wallet: str | None = None) -> PeerPlan:
    """The peer's limits reach those of docs/reference/peer-limits.md, beyond which the node may refuse the channel."""
    rng = Random(f"{seed}/spec peer plan")
    drawn_wallet = rng.choice(("builtin", "bitcoind"))
    channel_type = rng.choice(("anchors", "anchors", "static_remotekey", "zero_fee_commitments"))
    capacity_sat = rng.choice((500_000, 1_000_000, (1 << 24) - 1, 1 << 24))
    most_htlcs = MAX_ZERO_FEE_HTLCS if channel_type == "zero_fee_commitments" else MAX_HTLCS
    updates: list[Action] = ["peer_pays", "node_pays", "change_fees", "peer_splices", "node_splices"]
    return PeerPlan(
        seed=seed,
        wallet=wallet or drawn_wallet,
        channel_type=channel_type,
        is_opened_by_node=rng.random() < 0.4,
        capacity_sat=capacity_sat,
        push_msat=capacity_sat * rng.choice((0, 500, 500, 800)) + rng.choice((0, 1, 999)),
        node=_draw_limits(rng, capacity_sat, htlc_counts=(2, 5, 12), most_msat=20_000_000_000),
        peer=_draw_limits(rng, capacity_sat, htlc_counts=(1, 3, most_htlcs), most_msat=(1 << 64) - 1),
        has_simple_close=rng.random() < 0.5,
        has_upfront_script=rng.random() < 0.3,
        lock_depth=rng.choice((1, 3, 8)),
        steps=tuple(_draw_step(rng) for _ in range(STEPS)),
        closers=rng.choice(("peer", "node", "both")),
        closing_actions=tuple(rng.sample(updates, rng.randint(0, 2))),
    )


def _draw_limits(rng: Random, capacity_sat: int, htlc_counts: tuple[int, ...], most_msat: int) -> SideLimits:
    return SideLimits(
        dust_limit_sat=rng.choice((354, 546, 1_000)),
        reserve_ppm=rng.choice((0, 10_000, 10_000, 100_000)),
        htlc_minimum_msat=rng.choice((0, 1, 1_000)),
        max_accepted_htlcs=rng.choice(htlc_counts),
        max_in_flight_msat=rng.choice((capacity_sat * 400, most_msat, most_msat)),
        to_self_delay=rng.choice((1, 144, 2_016)),
        minimum_depth=rng.choice((1, 3)),
    )


def _draw_step(rng: Random) -> tuple[Action, ...] | SoloAction:
    if rng.random() < SOLO_SHARE:
        return rng.choices(list(SOLO_WEIGHTS), list(SOLO_WEIGHTS.values()))[0]
    count = rng.randint(1, MAX_CONCURRENT_ACTIONS)
    return tuple(rng.choices(list(ACTION_WEIGHTS), list(ACTION_WEIGHTS.values()), k=count))
