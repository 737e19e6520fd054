"""Runs that check `lnnode stress`: the operator deposits what it advises, and then its assumptions come true."""

import random
from collections.abc import Iterator, Sequence

from lnsim.opponent.chain import WatchedChain
from lnsim.opponent.check import ANCHOR_SAT, ForwardInFlight
from lnsim.opponent.moves import confirmed_commitment
from lnsim.opponent.peer import OpponentPeer
from lnsim.opponent.plan import (
    CAPACITY_SAT,
    PAYEE,
    ChannelKind,
    ChannelPlan,
    ClosingSide,
    ForwardPlan,
    Move,
    OperatorAction,
    RunPlan,
)
from node.bitcoin.block import ChainTransaction
from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.schema.closing import StressCosts

TOLERANCE = 0.2
FEERATES = (25, 35, 50, 100, 200)  # sat/vB
FIXED_FEERATE = 40  # of a channel without anchors; above it no deposit helps
MIN_HTLC_VBYTES, MAX_HTLC_SAT = 2_000, 900_000  # so that each is worth its claim
OPENING_SAT = 60_000  # the node opens no channel without its anchor reserve


def draw_forecast_plan(seed: int, wallet: str | None = None) -> RunPlan:
    """A poor wallet, one feerate, and peers that stay silent or broadcast their commitments."""
    draw = random.Random(f"forecast {seed}")
    channels = tuple(_channel(draw) for _ in range(draw.randint(2, 4)))
    has_fixed_fee = any(channel.kind == "static_remotekey" for channel in channels)
    feerate = draw.choice([rate for rate in FEERATES if rate < FIXED_FEERATE or not has_fixed_fee])
    forwards = tuple(_forward(draw, len(channels), feerate) for _ in range(draw.randint(1, 8)))
    utxos_sat = [draw.randint(3_000, 20_000) for _ in range(draw.randint(1, 2))]
    utxos_sat[0] += OPENING_SAT * any(channel.is_opened_by_node for channel in channels)
    sides: tuple[ClosingSide, ...] = ("we_close", "we_close", "peers_close")
    side, drawn_wallet = draw.choice(sides), draw.choice(("builtin", "builtin", "builtin", "bitcoind"))
    # the forecast closes every channel: at once, unless an HTLC will
    due = {forward.target if forward.outcome == "held" else forward.source for forward in forwards}
    closes = (OperatorAction(0, "force_close", n) for n in range(len(channels)) if n not in due)
    broadcasts = (Move(kind="publish", channel=n, first_block=0, last_block=0) for n in range(len(channels)))
    return RunPlan(
        seed=seed,
        wallet=wallet or drawn_wallet,
        utxos_sat=tuple(utxos_sat),
        cltv_delta=MIN_DELTA_BLOCKS,
        has_standby=False,
        has_tower=False,
        channels=channels,
        forwards=forwards,
        feerates=((0, feerate),),
        mempool_share=0.0,
        slow_share=1.0,
        actions=tuple(closes) if side == "we_close" else (),
        moves=tuple(broadcasts) if side == "peers_close" else (),
        last_block=max(forward.expiry_block for forward in forwards) + MIN_DELTA_BLOCKS,
        forecast=side,
    )


def _channel(draw: random.Random) -> ChannelPlan:
    kinds: tuple[ChannelKind, ...] = ("anchors", "zero_fee_commitments", "static_remotekey")
    (kind,) = draw.choices(kinds, (5, 4, 1))
    has_fixed_fee = kind == "static_remotekey"
    return ChannelPlan(
        kind=kind,
        is_opened_by_node=not has_fixed_fee and draw.random() < 0.15,
        node_sat=CAPACITY_SAT // 2,
        feerate_per_kw=250 * FIXED_FEERATE if has_fixed_fee else draw.choice((253, 2_500)),
        dust_limit_sat=draw.choice((354, 546, 1_000)),
        to_self_delay=draw.choice((6, 12, 20)),
        silence="offline",
    )


def _forward(draw: random.Random, channels: int, feerate: int) -> ForwardPlan:
    """An incoming HTLC to claim, which only the payee's channel settles, or an outgoing one to time out."""
    source, target = draw.sample(range(channels), 2)
    is_held = source == PAYEE or draw.random() < 0.3
    return ForwardPlan(
        source=source,
        target=target if is_held else PAYEE,
        sat=draw.randint(MIN_HTLC_VBYTES * feerate, MAX_HTLC_SAT),
        expiry_block=draw.choice((8, 8, 9, 10, 13, 20)),
        outcome="held" if is_held else "fulfilled",
    )


def forecast_errors(
    forecast: StressCosts,
    chain: WatchedChain,
    peers: Sequence[OpponentPeer],
    forwards: Sequence[ForwardInFlight],
    first_height: int,
) -> Iterator[str]:
    """Compare the blocks from `first_height` on with the forecast that was made after the deposit."""
    if forecast["lost_sat"]:
        yield f"with the advised deposit, the forecast still loses {forecast['lost_sat']:,} sat"
    for forward in forwards:
        if not _is_claimed_in_time(chain, forward):
            yield f"with the advised deposit, an HTLC of {forward.sat:,} sat was not claimed in time"
    commitments = {txid for peer in peers for txid in peer.commitments}

    def cost_sat(tx: ChainTransaction) -> int:
        if tx.txid in chain.opponent_txids or tx.txid in commitments:
            return 0
        spent = (chain.output(txin.outpoint).sat for txin in tx.inputs if txin.txid in commitments)
        return chain.fee_sat(tx) - sum(sat for sat in spent if sat <= ANCHOR_SAT)

    mined = (tx for block in chain.blocks if block.height >= first_height for tx in block.txs)
    children = (
        entry.tx for entry in chain.mempool if not commitments.isdisjoint(chain.mempool.parents(entry.tx))
    )
    # a child that waits for lower fees is paid too; the forecast lists those that it expects apart
    waiting_sat = max(0, sum(map(cost_sat, children)) - forecast["waiting_fee_sat"])
    paid_sat = sum(map(cost_sat, mined)) + waiting_sat
    forecast_sat = forecast["cpfp_fee_sat"] + forecast["htlc_fee_sat"]
    if abs(paid_sat - forecast_sat) > TOLERANCE * forecast_sat:
        yield f"CPFP and HTLC claims cost {paid_sat:,} sat, and the forecast was {forecast_sat:,} sat"


def _is_claimed_in_time(chain: WatchedChain, forward: ForwardInFlight) -> bool:
    """Whether the node has spent the incoming or the outgoing HTLC before the incoming one expires."""
    commitments = (confirmed_commitment(chain, peer) for peer in (forward.source, forward.target))
    spenders = (
        chain.spenders.get(htlc.spendable.outpoint)
        for commitment in filter(None, commitments)
        for htlc in commitment.htlcs
        if htlc.payment_hash == forward.payment_hash
    )
    return any(
        txid not in chain.opponent_txids and chain.heights[txid] <= forward.incoming_expiry_height
        for txid in filter(None, spenders)
    )
