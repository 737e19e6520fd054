"""Adds to a seed's fight in the mempool: a Bitcoin Core release, terms that the node should decline, hostile steps."""

import random
from collections.abc import Iterator
from typing import TypeVar

from msgspec.structs import replace

from lnsim.opponent.plan import (
    FILLER_EXPIRY_BLOCK,
    MANY_HTLCS,
    MAX_HTLCS,
    OUTAGE_BLOCKS,
    PAYEE,
    PAYER,
    STRANGERS,
    Ending,
    ForwardPlan,
    HostileStep,
    Move,
    OperatorAction,
    PinShape,
    RunPlan,
    Stage,
    StepKind,
    draw_plan,
)

T = TypeVar("T")

HOSTILE_SHARE = 0.55  # of seeds
WIRE_ONLY_SHARE = (
    0.6  # of those: all forwards settle, so there is no fight, which is most of a seed's CPU time
)
STAGES: dict[Stage, int] = {"funding": 3, "open": 2, "htlcs": 3, "fight": 2}
WITHOUT_CHANNEL: dict[StepKind, int] = {"message": 3, "replay": 1, "open": 6, "order": 2, "error": 1}
WITH_CHANNEL: dict[StepKind, int] = {"htlc": 4, "fee": 1, "splice": 3, "close": 2, "reestablish": 2}
ENDINGS: dict[Ending, int] = {"error": 4, "disconnect": 3, "silence": 1, "tx_abort": 1}
BULK = 20
PADDING_SAT = 400
SLOTS = 30  # for a peer's HTLCs, by default


def draw_hostile_plan(seed: int, wallet: str | None = None) -> RunPlan:
    """`wallet` overrides the kind of the node's wallet."""
    plan = replace(draw_plan(seed, wallet), is_new_node=True)
    for name, add in (
        ("terms", _with_bad_terms),
        ("padding", _with_padding),
        ("provocation", _with_provoked_close),
        ("outage", _with_outage),
        ("steps", _with_hostile_steps),
        ("attrition", _with_attrition),
        ("release", _with_release),
    ):
        plan = add(random.Random(f"opponent {seed} {name}"), plan)
    return plan


def _with_release(draw: random.Random, plan: RunPlan) -> RunPlan:
    has_zero_fee = any(channel.kind == "zero_fee_commitments" for channel in plan.channels)
    return replace(plan, core_version=draw.choice((29 if has_zero_fee else 28, 29, 30, 31, 31, 31)))


def _with_bad_terms(draw: random.Random, plan: RunPlan) -> RunPlan:
    """A fixed fee may be any share of the estimate, and the wallet may be all but empty."""
    estimate_per_kw = 250 * plan.feerates[0][1] * plan.estimate_share
    channels = tuple(
        replace(channel, feerate_per_kw=max(253, min(50_000, round(estimate_per_kw * share))))
        if channel.kind == "static_remotekey" and (share := draw.choice((0, 0.11, 0.3, 0.6, 1.1)))
        else channel
        for channel in plan.channels
    )
    if draw.random() < 0.06:
        channels = tuple(replace(channel, is_opened_by_node=False) for channel in channels)
        plan = replace(plan, utxos_sat=(draw.choice((400, 5_000, 30_000)),))
    return replace(plan, channels=channels)


def _with_padding(draw: random.Random, plan: RunPlan) -> RunPlan:
    """Many small HTLCs with a late expiry make a close dear, beside one of about that price."""
    if draw.random() >= 0.04 or len(plan.forwards) >= MANY_HTLCS:
        return plan
    padding = ForwardPlan(
        source=PAYER, target=PAYEE, sat=PADDING_SAT, expiry_block=FILLER_EXPIRY_BLOCK, outcome="padding"
    )
    forward = replace(
        padding, sat=draw.randint(51_000, 80_000), expiry_block=8, outcome=draw.choice(("held", "fulfilled"))
    )
    channels = (
        replace(
            channel, kind="anchors", dust_limit_sat=354, splice_feerate_per_kw=0, is_opened_by_node=is_nodes
        )
        for channel in plan.channels[:2]
        for is_nodes in [draw.random() < 0.7]
    )
    return replace(
        plan,
        utxos_sat=(50_000_000,),
        channels=(
            *(replace(each, node_sat=plan.channels[PAYEE].node_sat) for each in channels),
            *plan.channels[2:],
        ),
        forwards=(forward, *[padding] * draw.randint(MAX_HTLCS * 3 // 4, MAX_HTLCS - 1)),
        moves=tuple(move for move in plan.moves if move.kind in {"confirm", "claim", "claim_all"}),
    )


def _with_provoked_close(draw: random.Random, plan: RunPlan) -> RunPlan:
    """A peer fails its channel at a moment of its choice, and pins what the node broadcasts. The payee may wait."""
    if draw.random() >= 0.15:
        return plan
    channel, block = draw.choice((PAYER, PAYER, PAYEE)), draw.randrange(5)
    kinds: tuple[StepKind, ...] = ("error", "error", "message")
    shapes: tuple[PinShape, ...] = ("count", "count", "size")
    kind = draw.choice(kinds)
    step = HostileStep(
        stage="fight", index=block, sender=channel, kind=kind, count=1 if kind == "error" else BULK
    )
    pin = Move(
        kind="pin", channel=channel, first_block=0, last_block=plan.last_block, shape=draw.choice(shapes)
    )
    moves = [pin, *(move for move in plan.moves if move.kind != "publish")]
    if draw.random() < 0.7:
        held = (
            replace(each, outcome="held") if each.outcome == "fulfilled" else each for each in plan.forwards
        )
        payee = replace(plan.channels[PAYEE], silence="none")
        plan = replace(plan, forwards=tuple(held), channels=(plan.channels[PAYER], payee, *plan.channels[2:]))
        moves.append(replace(pin, kind="fulfill", channel=PAYEE, first_block=block + draw.randint(1, 3)))
    if draw.random() < 0.6:  # the node may have nothing in the channel but the HTLC
        plan = replace(plan, forwards=tuple(f for f in plan.forwards if f.outcome in {"held", "fulfilled"}))
    if draw.random() < 0.4:  # a first child may take a UTXO that is too small for its later fees
        plan = replace(plan, utxos_sat=(*plan.utxos_sat, *[25_000] * 5))
    return replace(plan, hostile_steps=(step,), moves=tuple(moves))


def _with_attrition(draw: random.Random, plan: RunPlan) -> RunPlan:
    """At steady fees and with no pin, which leaves the node no excuse."""
    if draw.random() >= 0.06:
        return plan
    payer, payee = (
        replace(
            each,
            kind="anchors",
            is_opened_by_node=False,
            feerate_per_kw=253,
            splice_feerate_per_kw=0,
            is_zero_conf=False,
        )
        for each in plan.channels[:2]
    )
    steady = replace(
        plan,
        utxos_sat=(50_000_000,),
        channels=(replace(payer, dust_limit_sat=354), replace(payee, silence="none")),
        forwards=(ForwardPlan(source=PAYER, target=PAYEE, sat=900_000, expiry_block=8, outcome="held"),),
        feerates=((0, draw.choice((8, 10, 12))),),
        mempool_share=0.0,
        slow_share=1.0,
        estimate_share=1.0,
        actions=(),
        moves=(),
        hostile_steps=(),
        zero_conf_senders=(),
        is_restarted_early=False,
        last_block=plan.cltv_delta + 12,
    )
    return draw.choice((_with_stalling_payee, _with_other_closes, _with_marginal_htlcs))(draw, steady)


def _with_stalling_payee(draw: random.Random, plan: RunPlan) -> RunPlan:
    """It revokes nothing, so a second HTLC stays unsigned. It goes on once the payer may have its refund."""
    payer, payee = (replace(each, silence="none") for each in plan.channels)
    first = replace(plan.forwards[0], sat=1_200, expiry_block=FILLER_EXPIRY_BLOCK)
    block = plan.last_block - draw.randint(3, 9)
    resume = Move(kind="resume", channel=PAYEE, first_block=block, last_block=plan.last_block)
    moves = [resume, replace(resume, kind="fulfill", first_block=block + 1)]
    moves += [replace(resume, kind="publish", first_block=0, last_block=0)] * draw.randrange(2)
    channels = payer, replace(payee, is_stalling=True)
    return replace(plan, channels=channels, forwards=(first, *plan.forwards), moves=tuple(moves))


def _with_other_closes(draw: random.Random, plan: RunPlan) -> RunPlan:
    """Other node ids fill their commitments and fail their channels, which drains a small wallet."""
    others, (large,) = range(2, 2 + draw.randint(2, 4)), plan.forwards
    late = replace(large, expiry_block=FILLER_EXPIRY_BLOCK, sat=draw.choice((49_000, 49_000, 200_000)))
    forwards = [replace(large, outcome="fulfilled")]
    forwards += [replace(late, source=index, target=index + len(others)) for index in others]
    for index in (PAYER, *others):
        forwards += [replace(late, source=index, target=index, sat=PADDING_SAT, outcome="padding")] * (
            SLOTS - 1
        )
    confirm = Move(kind="confirm", channel=PAYER, first_block=plan.last_block - 4, last_block=plan.last_block)
    return replace(
        plan,
        utxos_sat=(plan.feerates[0][1] * draw.randint(5_000, 7_000),),
        channels=(*plan.channels, *(channel for channel in plan.channels for _ in others)),
        forwards=tuple(forwards),
        moves=(confirm, replace(confirm, kind="claim", bid_share=0.5)),
        hostile_steps=tuple(HostileStep(stage="fight", index=3 * n, sender=n, kind="error") for n in others),
    )


def _with_marginal_htlcs(draw: random.Random, plan: RunPlan) -> RunPlan:
    """Each is worth about its claim. Their expiries differ, so their timeouts cannot share a transaction."""
    forward = replace(plan.forwards[0], sat=plan.feerates[0][1] * draw.randint(190, 300))
    forwards = tuple(replace(forward, source=2 * (n % 2), expiry_block=8 + n) for n in range(SLOTS))
    payer, payee = replace(plan.channels[PAYER], silence="none"), plan.channels[PAYEE]
    plan = replace(plan, channels=(payer, replace(payee, is_opened_by_node=True), payer))
    last_block = plan.last_block + SLOTS
    claim = Move(kind="claim_all", channel=PAYEE, first_block=last_block - 2, last_block=last_block)
    return replace(plan, forwards=forwards, moves=(claim,), last_block=last_block)


def _with_outage(draw: random.Random, plan: RunPlan) -> RunPlan:
    """The node is back shortly before the first incoming HTLC expires."""
    if draw.random() >= 0.04:
        return plan
    expiry_block = min(forward.expiry_block for forward in plan.forwards) + plan.cltv_delta
    return replace(
        plan, actions=(OperatorAction(expiry_block - draw.randint(4, 12) - OUTAGE_BLOCKS, "outage"),)
    )


def _with_hostile_steps(draw: random.Random, plan: RunPlan) -> RunPlan:
    """They get a channel of their own, which is often closed before the HTLCs, and the node's optional parts."""
    if draw.random() >= HOSTILE_SHARE or len(plan.forwards) >= MANY_HTLCS:
        return plan
    if not plan.hostile_steps and draw.random() < WIRE_ONLY_SHARE:
        settled = [replace(each, outcome="settled") for each in plan.forwards if each.outcome != "unrevoked"]
        plan = replace(plan, forwards=tuple(settled[-3:]), moves=(), actions=(), last_block=0)
    spare = replace(
        plan.channels[PAYEE],
        kind="anchors",
        is_opened_by_node=False,
        silence="none",
        splice_feerate_per_kw=0,
        is_closed_early=draw.random() < 0.5,
    )
    senders = range(len(plan.channels) + 1 + STRANGERS)
    trusted = tuple(sender for sender in senders if draw.random() < 0.25)
    channels = tuple(
        replace(channel, is_zero_conf=index in trusted and channel.kind == "anchors")
        for index, channel in enumerate((*plan.channels, spare))
    )
    plan = replace(
        plan,
        channels=channels,
        zero_conf_senders=trusted,
        is_lsp=draw.random() < 0.4,
        has_interceptor=draw.random() < 0.25,
        has_tower=plan.has_tower or draw.random() < 0.1,
        is_restarted_early=draw.random() < 0.2,
    )
    return replace(plan, hostile_steps=(*plan.hostile_steps, *_steps(draw, plan)))


def _steps(draw: random.Random, plan: RunPlan) -> Iterator[HostileStep]:
    channels = len(plan.channels)
    for _ in range(draw.randint(4, 12)):
        stage = _weighted(draw, STAGES | ({} if plan.last_block else {"fight": 0}))
        # a step may end its sender's channel, so those that carry the forwards are mostly left for later
        first = 0 if stage in {"htlcs", "fight"} or draw.random() < 0.2 else channels - 1
        sender = draw.randrange(first, channels + STRANGERS)
        index = draw.randrange({"funding": channels, "fight": plan.last_block}.get(stage, 1))
        if (
            stage == "funding" and index <= sender < channels
        ):  # its pending opens would keep its own channel out
            sender = channels
        kinds = WITHOUT_CHANNEL | (WITH_CHANNEL if sender < channels and stage != "funding" else {})
        kind = _weighted(draw, kinds | {"order": 5 * plan.is_lsp, "tower": 5 * plan.has_tower})
        is_bulk = kind in WITHOUT_CHANNEL and draw.random() < {"open": 0.35, "order": 0.1, "error": 0}.get(
            kind, 0.7
        )
        yield HostileStep(
            stage=stage,
            index=index,
            sender=sender,
            kind=kind,
            count=BULK if is_bulk else 1,
            messages=draw.choice((1, 1, 2, 2, 3, draw.randint(3, 9))),
            is_mutated=draw.random() < 0.35,
            ending=_weighted(draw, ENDINGS),
        )


def _weighted(draw: random.Random, weights: dict[T, int]) -> T:
    return draw.choices(list(weights), list(weights.values()))[0]
