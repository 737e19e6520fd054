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
MoveKind = Literal[
    "publish", "confirm", "pin", "claim", "claim_all", "cycle", "reorg", "fulfill", "reveal", "resume"
]
CommitmentChoice = Literal["first", "any", "latest", "heaviest"]
PinShape = Literal["one", "count", "size", "fee"]
ActionKind = Literal["withdraw", "withdraw_elsewhere", "force_close", "kill", "restart", "outage"]
ClosingSide = Literal["we_close", "peers_close"]
# funding: before funding_created; open: before the first HTLC; htlcs: while they are in flight
Stage = Literal["funding", "open", "htlcs", "fight"]
StepKind = Literal[
    "message", "replay", "error", "open", "order", "tower", "htlc", "fee", "splice", "close", "reestablish"
]
Ending = Literal["error", "tx_abort", "disconnect", "silence"]

STRANGERS = 3  # node ids without a channel; the last one opens by dual funding
CAPACITY_SAT = 16_000_000
PENALTY_DELAY_BLOCKS = 48  # the node's to_self_delay: a third of its default, which keeps runs short
OUTAGE_BLOCKS = PENALTY_DELAY_BLOCKS + 6
BEFORE_HTLCS = -1  # the block of a move that is made before any HTLC is sent
PAYER, PAYEE = 0, 1  # the channels that every run has
SPLIT_PARTS, MIN_SPLIT_SAT = 5, 900_000
MAX_BATCH_SIZE = 50  # the manual's figure, for one claim of the node
MAX_HTLCS = 200  # that either side accepts
MANY_HTLCS, MANY_HTLC_SAT, MANY_HTLCS_FEERATE = MAX_BATCH_SIZE + 10, 100_000, 5
SMALL_UTXOS, SMALL_UTXO_VBYTES, RACED_HTLC_SAT = 12, 200, 2_000_000
IDLE_CHILD_UTXOS_SAT = (21_000, *[4_000] * 12)  # the anchor reserve, and too little for a child at 10 sat/vB
SMALL_HTLCS, SMALL_HTLC_SAT, SMALL_HTLC_FEERATE = 4, 1_200, 25
FILLER_HTLCS, FILLER_SAT, FILLER_EXPIRY_BLOCK = 8, 5_000, 400  # that only add weight to a commitment


class ChannelPlan(Struct, frozen=True, kw_only=True):
    kind: ChannelKind
    is_opened_by_node: bool
    node_sat: int  # its first balance
    feerate_per_kw: int
    dust_limit_sat: int
    to_self_delay: int  # that the node must wait
    silence: Literal["none", "offline", "mute"]  # once the HTLCs are locked in; a mute peer still reads
    splice_feerate_per_kw: int = 0  # of a splice-out by the opponent; 0: none
    is_zero_conf: bool = False
    is_stalling: bool = False  # from the first HTLC until `resume` its messages wait, on the same connection
    is_closed_early: bool = False  # by agreement, before the first HTLC


class ForwardPlan(Struct, frozen=True, kw_only=True):
    """The opponent pays itself through the node, so it knows the preimage."""

    source: int
    target: int
    sat: int
    expiry_block: int  # of the outgoing HTLC
    # settled: on both channels, which leaves revoked commitments; fulfilled: once the source is silent
    # filler: settled together with the other fillers; unrevoked: likewise, but the target does not revoke
    # padding: never settled; if its target is its source, that signs it and answers no more
    outcome: Literal["settled", "fulfilled", "held", "filler", "unrevoked", "padding"]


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


class HostileStep(Struct, frozen=True, kw_only=True):
    """Messages of one node id. Their types and fields are drawn when it is played."""

    stage: Stage
    index: int = 0  # the channel that is being funded, or the block of the fight
    sender: int  # a channel's peer, or beyond those a stranger
    kind: StepKind
    count: int = 1
    messages: int = 2  # of an exchange, which it then abandons
    is_mutated: bool = False  # one field of the last message is drawn anew
    ending: Ending = "error"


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
    estimate_share: float = 1.0  # the estimates, over the feerate of blocks
    # the operator deposits what `stress` advises, and this side's forecast is checked
    forecast: ClosingSide | None = None
    core_version: int | None = None  # of the embedded chain's mempool; None: the strictest rules of all
    # It has the settings of `lnnode init`, and the first estimates from the start. It may decline opens and forwards.
    is_new_node: bool = False
    hostile_steps: tuple[HostileStep, ...] = ()
    zero_conf_senders: tuple[int, ...] = ()
    is_lsp: bool = False
    has_interceptor: bool = False
    is_restarted_early: bool = False  # once the HTLCs are in flight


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
    # each has a stream of its own, so that a new one leaves the others' draws as they are
    for name, add in (
        ("wallet", _with_wallet_pins),
        ("estimates", _with_wrong_estimates),
        ("fillers", _with_heavy_commitment),
        ("batches", _with_batched_claims),
        ("distractions", _without_distractions),
        ("small htlcs", _with_small_htlcs),
        ("many htlcs", _with_many_htlcs),
        ("small utxos", _with_small_utxos),
        ("idle child", _with_idle_child),
        ("reorgs", _with_reorgs),
        ("late preimages", _with_late_preimages),
    ):
        plan = add(random.Random(f"opponent {seed} {name}"), plan, deadlines[PAYER])
    return plan


def _with_late_preimages(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """The payee of a held HTLC sends its preimage after the close, once the node may have failed it upstream."""
    held = [forward for forward in plan.forwards if forward.outcome == "held"]
    if not held or draw.random() < 0.5:
        return plan
    first_block = held[0].expiry_block + plan.cltv_delta - draw.randrange(4)
    reveal = Move(kind="reveal", channel=held[0].target, first_block=first_block, last_block=plan.last_block)
    return replace(plan, moves=(replace(reveal, kind="resume"), reveal, *plan.moves))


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
    if target != "neither" and draw.random() < 0.8:
        plan = replace(_with_one_utxo(plan), slow_share=0.1)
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


def _with_one_utxo(plan: RunPlan) -> RunPlan:
    """A funding of the node would split its change."""
    channels = tuple(replace(channel, is_opened_by_node=False) for channel in plan.channels)
    return replace(plan, channels=channels, utxos_sat=(50_000_000,))


def _with_wrong_estimates(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """In some runs they stay too low or too high.

    A commitment that pays a low estimate seems to need no child, and a withdrawal that pays it holds the only UTXO.
    """
    plan = replace(plan, estimate_share=_pick(draw, (1.0, 0.25, 0.5, 8.0, 40.0), (14, 3, 1, 1, 1)))
    if plan.estimate_share >= 1:
        return plan
    if draw.random() < 0.6:
        estimate = max(feerate for _, feerate in plan.feerates) * plan.estimate_share
        payer = replace(plan.channels[PAYER], feerate_per_kw=min(10_000, max(253, round(260 * estimate))))
        plan = replace(plan, channels=(payer, *plan.channels[1:]))
    if draw.random() < 0.3:
        return plan
    kind: ActionKind = draw.choice(("withdraw", "withdraw_elsewhere"))
    withdrawal = OperatorAction(_block(draw, deadlines, (2, 1, 0, 0, 0)), kind)
    return replace(_with_one_utxo(plan), actions=(*plan.actions, withdrawal))


def _with_heavy_commitment(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """In some runs the payer broadcasts a commitment that is heavier than the node's, revoked or not.

    That is likelier where a low estimate keeps it in the mempool until the node closes too.
    """
    if draw.random() >= (0.6 if plan.estimate_share < 1 else 0.12):
        return plan
    filler = ForwardPlan(
        source=PAYER, target=PAYEE, sat=FILLER_SAT, expiry_block=FILLER_EXPIRY_BLOCK, outcome="filler"
    )
    if draw.random() < 0.5:
        forwards = (*[filler] * FILLER_HTLCS, *plan.forwards)
    else:
        filler = replace(filler, source=PAYEE, target=PAYER, outcome="unrevoked")
        forwards = (*plan.forwards, *[filler] * FILLER_HTLCS)
        payer = replace(plan.channels[PAYER], node_sat=CAPACITY_SAT // 2)
        plan = replace(plan, channels=(payer, *plan.channels[1:]))
    publish = replace(_move(draw, "publish", PAYER, deadlines, plan.last_block), commitment="heaviest")
    others = (move for move in plan.moves if (move.kind, move.channel) != ("publish", PAYER))
    return replace(plan, forwards=forwards, moves=(publish, *others))


def _with_batched_claims(draw: random.Random, plan: RunPlan, _: _Deadlines) -> RunPlan:
    """In half of the runs it claims all HTLCs in one transaction. In some it splits its payments to that end."""
    if draw.random() < 0.5:
        return plan
    moves = (replace(move, kind="claim_all") if move.kind == "claim" else move for move in plan.moves)
    is_split, forwards = draw.random() < 0.4, list[ForwardPlan]()
    for forward in plan.forwards:
        parts = (
            SPLIT_PARTS if is_split and forward.outcome == "fulfilled" and forward.sat >= MIN_SPLIT_SAT else 1
        )
        forwards += [replace(forward, sat=forward.sat // parts)] * parts
    return replace(plan, forwards=tuple(forwards), moves=tuple(moves))


def _without_distractions(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """Wrong estimates and batches cost money only if a close drags on to the expiry, which most other events prevent.

    So half of those runs have one feerate, no restarts, and an opponent that fights for one channel and waits.
    """
    is_exact = plan.estimate_share == 1
    large = [forward for forward in plan.forwards if forward.sat >= MIN_SPLIT_SAT // SPLIT_PARTS]
    if (is_exact and len(large) < SPLIT_PARTS) or draw.random() < 0.5:
        return plan
    is_heavy = any(move.commitment == "heaviest" for move in plan.moves)

    def timed(kind: MoveKind, first_block: int, last_block: int) -> Move:
        move = _move(draw, kind, PAYER, deadlines, last_block)
        return replace(move, first_block=first_block, last_block=last_block, chance=1.0, commitment="latest")

    publish = timed("publish", _block(draw, deadlines, (1, 3, 0, 0, 0)), deadlines.expiry_block - 2)
    if plan.forwards[0].outcome == "filler":  # a cheater is glad if the node replaces its revoked commitment
        publish = replace(publish, last_block=publish.first_block)
    pin = timed("pin", 0, deadlines.expiry_block - 2)
    moves = (
        replace(publish, commitment="heaviest") if is_heavy else publish,
        *([pin] if is_exact or draw.random() < 0.2 else []),
        timed("confirm", deadlines.expiry_block, plan.last_block),
        *(move for move in plan.moves if move.channel is None or move.kind in {"claim", "claim_all"}),
    )
    if any(forward.outcome == "unrevoked" for forward in plan.forwards):  # it wins the race at any price
        moves += (replace(timed("claim", 0, plan.last_block), is_pin=False, bid_share=1.0, budget_share=1.2),)
    return replace(
        plan,
        feerates=((0, max(feerate for _, feerate in plan.feerates)),),
        mempool_share=0.0,
        actions=tuple(action for action in plan.actions if action.kind in {"withdraw", "withdraw_elsewhere"}),
        moves=moves,
    )


def _with_small_htlcs(draw: random.Random, plan: RunPlan, _: _Deadlines) -> RunPlan:
    """Where it claims all in one transaction and fees are high, it may add HTLCs that are not worth their input."""
    forward = plan.forwards[-1]
    is_batched = any(move.kind == "claim_all" and move.channel == PAYER for move in plan.moves)
    is_expensive = min(feerate for _, feerate in plan.feerates) >= SMALL_HTLC_FEERATE
    has_anchors = all(channel.kind == "anchors" for channel in plan.channels[:2])
    is_owed = (forward.source, forward.outcome) == (PAYER, "fulfilled")
    # they would make the node's commitment as heavy as the revoked one
    has_fillers = plan.forwards[0].outcome == "filler"
    if not (is_batched and is_expensive and has_anchors and is_owed) or has_fillers or draw.random() < 0.5:
        return plan
    return replace(plan, forwards=(*plan.forwards, *[replace(forward, sat=SMALL_HTLC_SAT)] * SMALL_HTLCS))


def _with_many_htlcs(draw: random.Random, plan: RunPlan, _: _Deadlines) -> RunPlan:
    """A few runs have more HTLCs than one claim of the node takes. It delays the close, and times out all at once."""
    if draw.random() >= 0.01 or any(channel.kind != "anchors" for channel in plan.channels[:2]):
        return plan
    forward = ForwardPlan(source=PAYER, target=PAYEE, sat=MANY_HTLC_SAT, expiry_block=8, outcome="fulfilled")
    expiry_block = forward.expiry_block + plan.cltv_delta
    publish = Move(kind="publish", channel=PAYER, first_block=0, last_block=expiry_block - 1)
    confirm = replace(publish, kind="confirm", first_block=expiry_block, last_block=plan.last_block)
    claim = replace(confirm, kind="claim_all", budget_share=draw.choice((0.11, 0.15)))
    payer, payee = (replace(c, feerate_per_kw=253, splice_feerate_per_kw=0) for c in plan.channels[:2])
    return replace(
        plan,
        channels=(payer, payee),
        forwards=(forward,) * MANY_HTLCS,
        feerates=((0, MANY_HTLCS_FEERATE),),
        mempool_share=0.0,
        estimate_share=1.0,
        actions=(),
        moves=(publish, replace(publish, kind="pin", shape="size"), confirm, claim),
    )


def _with_small_utxos(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """A few wallets have one large UTXO and many small ones, and the payer's close finds the large one in use.

    An HTLC-timeout on the payee's channel has it, which the opponent then replaces with the preimage.
    """
    is_possible = all(channel.kind == "anchors" for channel in plan.channels[:2]) and not _is_held(
        plan.forwards
    )
    has_room = sum(forward.sat for forward in plan.forwards) + RACED_HTLC_SAT < CAPACITY_SAT // 3
    if draw.random() >= 0.1 or not (is_possible and has_room):
        return plan
    expiry_block = deadlines.close_block - CLOSE_FOR_OFFERED_BLOCKS - 1
    held = ForwardPlan(
        source=PAYER, target=PAYEE, sat=RACED_HTLC_SAT, expiry_block=expiry_block, outcome="held"
    )
    last_block = max(plan.last_block, expiry_block + plan.cltv_delta + 4)
    claim = Move(kind="claim", channel=PAYEE, first_block=deadlines.close_block, last_block=last_block)
    small_sat = SMALL_UTXO_VBYTES * max(5, *(feerate for _, feerate in plan.feerates))
    plan = _with_one_utxo(plan)
    return replace(
        plan,
        utxos_sat=(*plan.utxos_sat, *[small_sat] * SMALL_UTXOS),
        forwards=(*plan.forwards, held),
        moves=(claim, *(move for move in plan.moves if move.first_block > deadlines.close_block)),
        last_block=last_block,
    )


def _with_idle_child(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """In a few runs a pinned idle close holds the large UTXO, and the small ones have to pay for a package RBF."""
    if draw.random() >= 0.03 or len(plan.forwards) >= MANY_HTLCS or plan.channels[PAYER].kind != "anchors":
        return plan
    plan = _with_one_utxo(plan)
    payer = replace(plan.channels[PAYER], node_sat=0, feerate_per_kw=253, splice_feerate_per_kw=0)
    idle = replace(payer, node_sat=CAPACITY_SAT // 2)
    close = Move(kind="publish", channel=2, first_block=BEFORE_HTLCS, last_block=plan.last_block)
    breach = replace(close, channel=PAYER, first_block=deadlines.close_block - 2, commitment="first")
    forward = ForwardPlan(source=PAYER, target=PAYEE, sat=MIN_SPLIT_SAT, expiry_block=8, outcome="fulfilled")
    return replace(
        plan,
        utxos_sat=(*plan.utxos_sat, *IDLE_CHILD_UTXOS_SAT),
        channels=(payer, plan.channels[PAYEE], idle),
        forwards=(forward,),
        feerates=((0, draw.choice((48, 49))),),
        mempool_share=0.0,
        slow_share=1.0,
        estimate_share=1.0,
        actions=(),
        moves=(
            close,
            replace(close, kind="pin"),
            breach,
            *(
                move
                for move in plan.moves
                if move.channel == PAYER and move.kind in {"confirm", "claim", "claim_all"}
            ),
        ),
    )


def _with_reorgs(draw: random.Random, plan: RunPlan, deadlines: _Deadlines) -> RunPlan:
    """A reorg comes first in a turn, so that the other moves meet the returned transactions before the node does."""
    if draw.random() >= 0.2:
        return plan
    reorgs = (
        Move(
            kind="reorg",
            channel=channel,
            first_block=_block(draw, deadlines, (3, 0, 1, 1, 1)),
            last_block=plan.last_block,
        )
        for channel in range(len(plan.channels))
    )
    return replace(plan, moves=(*reorgs, *plan.moves))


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
