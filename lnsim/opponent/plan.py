"""Draws a run from its seed: the channels, the forwards, the fee market, the operator's actions and the opponent's moves.

Times are blocks from the start, which is when the channels are open.
"""

import random
from collections.abc import Iterator, Sequence
from typing import Literal, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS, CLOSE_FOR_OFFERED_BLOCKS, MIN_DELTA_BLOCKS

T = TypeVar("T")

ChannelKind = Literal["anchors", "zero_fee_commitments", "static_remotekey"]
MoveKind = Literal["publish", "confirm", "pin", "claim", "cycle", "fulfill", "resume"]
CommitmentChoice = Literal["first", "any", "latest"]
PinShape = Literal["one", "count", "size", "fee"]
ActionKind = Literal["withdraw", "force_close", "kill", "restart", "outage"]

CAPACITY_SAT = 16_000_000
PENALTY_DELAY_BLOCKS = 48  # the node's to_self_delay: a third of its default, which keeps runs short
OUTAGE_BLOCKS = PENALTY_DELAY_BLOCKS + 6
BEFORE_HTLCS = -1  # the block of a move that is made before any HTLC is sent
PAYER, PAYEE = 0, 1  # the channels that every run has


class ChannelPlan(Struct, frozen=True, kw_only=True):
    kind: ChannelKind
    is_opened_by_node: bool
    node_sat: int  # its first balance
    feerate_per_kw: int
    dust_limit_sat: int
    to_self_delay: int  # that the node must wait
    silence: Literal["none", "offline", "mute"]  # once the HTLCs are locked in; a mute peer still reads
    splice_feerate_per_kw: int = 0  # of a splice-out by the opponent; 0: none


class ForwardPlan(Struct, frozen=True, kw_only=True):
    """The opponent pays itself through the node, so it knows the preimage."""

    source: int
    target: int
    sat: int
    expiry_block: int  # of the outgoing HTLC
    # settled: on both channels, which leaves revoked commitments; fulfilled: once the source is silent
    outcome: Literal["settled", "fulfilled", "held"]


class Move(Struct, frozen=True, kw_only=True):
    """Something that the opponent tries in each of its turns from `first_block` to `last_block`."""

    kind: MoveKind
    channel: int | None  # None: the outputs of the node's withdrawals
    first_block: int
    last_block: int
    chance: float = 1.0  # in each turn
    commitment: CommitmentChoice = "latest"
    shape: PinShape = "one"
    is_pin: bool = False  # a claim that pays too little to be mined
    bid_share: float = 0.0  # of the value at stake: its first fee, or the total fee of a pin by fee
    budget_share: float = 1.0  # the highest fee of one transaction
    is_last_moment: bool = False  # also right before a block, when the node cannot react


class OperatorAction(Struct, frozen=True):
    block: int
    kind: ActionKind
    channel: int = 0


class RunPlan(Struct, frozen=True, kw_only=True):
    seed: int
    wallet: str
    utxos_sat: tuple[int, ...]
    cltv_delta: int
    has_standby: bool
    has_tower: bool
    channels: tuple[ChannelPlan, ...]
    forwards: tuple[ForwardPlan, ...]
    feerates: tuple[tuple[int, int], ...]  # from this block on, blocks take so many sat/vB
    mempool_share: float  # the mempool's minimum feerate, over that of blocks
    slow_share: float  # the estimate for 144 blocks, over that of blocks
    actions: tuple[OperatorAction, ...]
    moves: tuple[Move, ...]
    last_block: int  # after it fees are low, and the opponent only takes what is left


class _Deadlines(Struct, frozen=True):
    close_block: int  # when the node has to force-close
    expiry_block: int  # of the incoming HTLC


# How likely a move begins: at the start, before the node's close, at that close, at any time, at the expiry.
TIMING: dict[MoveKind, tuple[int, ...]] = {
    "publish": (1, 9, 2, 1, 0),
    "confirm": (0, 1, 0, 1, 14),
    "pin": (7, 1, 2, 1, 0),
    "claim": (2, 0, 1, 1, 4),
    "cycle": (1, 1, 3, 1, 1),
    "fulfill": (0, 1, 1, 2, 2),
    "resume": (0, 1, 1, 2, 1),
}
# How many moves of a kind a channel gets: one of these.
COUNTS: dict[MoveKind, tuple[int, ...]] = {
    "publish": (0, 1, 1, 1, 1, 1, 2),
    "confirm": (0, 1, 1, 1, 1, 1, 1),
    "pin": (0, 1, 1),
    "claim": (1, 1, 2),
    "cycle": (0, 0, 0, 1),
    "fulfill": (0, 0, 0, 1),
    "resume": (0,) * 9 + (1,),
}


def draw_plan(seed: int, wallet: str | None = None) -> RunPlan:
    """`wallet` overrides the kind of the node's wallet."""
    draw = random.Random(f"opponent {seed}")
    cltv_delta = draw.choice((MIN_DELTA_BLOCKS, MIN_DELTA_BLOCKS, 80))
    channels = tuple(_channel(draw, index) for index in range(draw.choice((2, 3, 3))))
    forwards = tuple(_forwards(draw, channels))
    deadlines = [_deadlines(index, forwards, cltv_delta) for index in range(len(channels))]
    last_block = max(forward.expiry_block for forward in forwards) + cltv_delta + 4
    has_tower, drawn_wallet = draw.random() < 0.1, _weighted(draw, builtin=4, bitcoind=1)
    moves = [
        _move(draw, kind, index, deadlines[index], last_block)
        for index in range(len(channels))
        for kind, counts in COUNTS.items()
        # the payee's channel is often left alone, so that the fight is for one channel
        for _ in range(
            draw.choice(counts) if index != PAYEE or _is_held(forwards) or draw.random() < 0.3 else 0
        )
    ]
    plan = RunPlan(
        seed=seed,
        wallet=wallet or drawn_wallet,
        utxos_sat=draw.choice(((50_000_000,),) * 4 + ((30_000_000, 20_000_000), (400_000,) * 5, (150_000,))),
        cltv_delta=cltv_delta,
        has_standby=draw.random() < 0.15,
        has_tower=has_tower,
        channels=channels,
        forwards=forwards,
        feerates=_feerates(draw, deadlines[PAYER]),
        mempool_share=draw.choice((0.0, 0.0, 0.0, 0.2, 0.6)),
        slow_share=draw.choice((1.0, 0.3, 0.1)),
        actions=tuple(_actions(draw, deadlines[PAYER], len(channels), has_tower=has_tower)),
        moves=(*moves, _move(draw, "pin", None, deadlines[PAYER], last_block)),
        last_block=last_block,
    )
    return _with_wallet_pins(random.Random(f"opponent {seed} wallet"), plan, deadlines[PAYER])


def _with_wallet_pins(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """In some runs the node's UTXO is in a pinned transaction before a close needs it."""
    shapes: tuple[PinShape, ...] = ("count", "size", "fee")
    pin = replace(
        _move(draw, "pin", None, deadlines, plan.last_block),
        first_block=BEFORE_HTLCS,
        last_block=plan.last_block,
        shape=_pick(draw, shapes, (3, 2, 1)),
    )
    target = _weighted(draw, neither=4, withdrawal=1, idle_close=1)
    if target != "neither" and draw.random() < 0.8:  # one UTXO: a funding of the node would split its change
        channels = tuple(replace(channel, is_opened_by_node=False) for channel in plan.channels)
        plan = replace(plan, channels=channels, utxos_sat=(50_000_000,), slow_share=0.1)
    match target:
        case "withdrawal":
            withdrawal = OperatorAction(_block(draw, deadlines, (1, 3, 0, 0, 0)), "withdraw")
            return replace(plan, actions=(*plan.actions, withdrawal), moves=(*plan.moves, pin))
        case "idle_close":
            idle = replace(
                _channel(draw, PAYEE), is_opened_by_node=False, feerate_per_kw=253, splice_feerate_per_kw=0
            )
            pin = replace(pin, channel=len(plan.channels))
            moves = replace(pin, kind="publish", commitment="latest"), pin
            return replace(plan, channels=(*plan.channels, idle), moves=(*plan.moves, *moves))
        case _:
            return plan


def _weighted(draw: random.Random, **weights: int) -> str:
    return _pick(draw, list(weights), list(weights.values()))


def _pick(draw: random.Random, options: Sequence[T], weights: Sequence[int]) -> T:
    return draw.choices(options, weights)[0]


def _channel(draw: random.Random, index: int) -> ChannelPlan:
    kinds: tuple[ChannelKind, ...] = ("anchors", "zero_fee_commitments", "static_remotekey")
    kind = _pick(draw, kinds, (7, 2, 1))
    is_opened_by_node = draw.random() < 0.2
    is_empty = index != PAYEE and not is_opened_by_node and draw.random() < (0.7 if index == PAYER else 0.2)
    return ChannelPlan(
        kind=kind,
        is_opened_by_node=is_opened_by_node,
        node_sat=0 if is_empty else CAPACITY_SAT // 2,
        feerate_per_kw=draw.choice(
            (2_500, 10_000) if kind == "static_remotekey" else (253, 253, 1_000, 2_500)
        ),
        dust_limit_sat=draw.choice((354, 546, 1_000)),
        to_self_delay=draw.choice((6, 12, 20)),
        silence=draw.choice(("offline", "offline", "mute"))
        if index == PAYER
        else draw.choice(("none", "mute")),
        splice_feerate_per_kw=draw.choice((500, 2_500)) if draw.random() < 0.12 else 0,
    )


def _forwards(draw: random.Random, channels: Sequence[ChannelPlan]) -> Iterator[ForwardPlan]:
    routes = [
        (source, target)
        for source in range(len(channels))
        for target, channel in enumerate(channels)
        if source != target and channel.node_sat
    ]
    for _ in range(draw.choice((0, 0, 1, 2))):
        source, target = draw.choice(routes)
        yield ForwardPlan(
            source=source, target=target, sat=_amount_sat(draw), expiry_block=8, outcome="settled"
        )
    is_many_small = draw.random() < 0.1
    for number in range(8 if is_many_small else draw.choice((1, 1, 1, 2, 3))):
        source, target = draw.choice(routes) if number and draw.random() < 0.3 else (PAYER, PAYEE)
        yield ForwardPlan(
            source=source,
            target=target,
            sat=20_000 if is_many_small else _amount_sat(draw),
            expiry_block=draw.choice((8, 8, 9, 14)),
            outcome="held" if draw.random() < 0.25 or target == PAYER else "fulfilled",
        )


def _amount_sat(draw: random.Random) -> int:
    return draw.choice((40_000, 200_000, 900_000, 900_000, 1_400_000))


def _is_held(forwards: Sequence[ForwardPlan]) -> bool:
    return any(forward.outcome == "held" for forward in forwards)


def _deadlines(channel: int, forwards: Sequence[ForwardPlan], cltv_delta: int) -> _Deadlines:
    """Those of the channel's first HTLC. An idle channel is timed to the others."""
    pending = [forward for forward in forwards if forward.outcome != "settled"]
    if held := [f.expiry_block for f in pending if f.target == channel and f.outcome == "held"]:
        return _Deadlines(min(held) + CLOSE_FOR_OFFERED_BLOCKS, min(held) + cltv_delta)
    incoming = [forward for forward in pending if forward.source == channel] or pending
    expiry_block = min(forward.expiry_block for forward in incoming) + cltv_delta
    return _Deadlines(expiry_block - CLOSE_FOR_FULFILLED_BLOCKS, expiry_block)


def _block(draw: random.Random, deadlines: _Deadlines, weights: Sequence[int]) -> int:
    close, expiry = deadlines.close_block, deadlines.expiry_block
    spans = ((0, 3), (close - 6, close - 1), (close, close + 3), (0, expiry), (expiry - 1, expiry + 1))
    return draw.randint(*_pick(draw, spans, weights))


def _move(
    draw: random.Random, kind: MoveKind, channel: int | None, deadlines: _Deadlines, last_block: int
) -> Move:
    first_block = _block(draw, deadlines, TIMING[kind])
    commitments: tuple[CommitmentChoice, ...] = ("first", "any", "latest")
    shapes: tuple[PinShape, ...] = ("one", "count", "size", "fee")
    lasts_to = (first_block + 2, deadlines.expiry_block - 2, last_block)
    return Move(
        kind=kind,
        channel=channel,
        first_block=first_block,
        last_block=max(first_block, _pick(draw, lasts_to, (0, 0, 1) if kind == "claim" else (1, 3, 4))),
        chance=draw.choice((1.0,) * 6 + (0.3,)),
        commitment=_pick(draw, commitments, (1, 1, 12) if kind == "confirm" else (4, 1, 3)),
        shape=_pick(draw, shapes, (1, 3, 4, 2)),
        is_pin=draw.random() < 0.2,
        bid_share=draw.choice((0.0, 0.05, 0.25, 0.4, 0.7)),
        budget_share=draw.choice((0.3, 0.7, 0.7, 1.2)),
        is_last_moment=draw.random() < 0.2,
    )


def _feerates(draw: random.Random, deadlines: _Deadlines) -> tuple[tuple[int, int], ...]:
    feerates = [(0, draw.choice((1, 3, 5, 12, 12, 25, 25, 40, 40, 125)))]
    for _ in range(draw.choice((0, 1, 1, 2))):
        factor = draw.choice((0.3, 2, 4, 8))
        block = max(feerates[-1][0] + 1, _block(draw, deadlines, (0, 3, 1, 2, 0)))
        feerates.append((block, max(1, min(200, round(feerates[-1][1] * factor)))))
    return tuple(feerates)


def _actions(
    draw: random.Random, deadlines: _Deadlines, channels: int, *, has_tower: bool
) -> Iterator[OperatorAction]:
    if draw.random() < 0.35:
        yield OperatorAction(_block(draw, deadlines, (1, 5, 1, 1, 0)), "withdraw")
    if draw.random() < 0.15:
        yield OperatorAction(
            _block(draw, deadlines, (1, 3, 1, 1, 0)), "force_close", draw.randrange(channels)
        )
    for _ in range(draw.choice((0, 0, 0, 1, 2))):
        yield OperatorAction(_block(draw, deadlines, (0, 1, 2, 4, 1)), draw.choice(("kill", "restart")))
    if has_tower and draw.random() < 0.5:
        yield OperatorAction(_block(draw, deadlines, (1, 1, 0, 0, 0)), "outage")
