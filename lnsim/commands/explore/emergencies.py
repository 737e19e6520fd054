"""Generates random scenarios around one emergency: urgent on-chain HTLCs, a breach or a lost disk.

Their blocks come fast, so their faults are bounded: a correct node always has the blocks and the sats that it needs.
"""

import random
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChainSpec, ChannelsSpec, ClusterSpec, PeersSpec, Topology, WalletSpec

GROUP = "payers"
BLOCK_S = 0.5
CAPACITY_SAT = 10_000_000
MAX_HTLCS = 40  # more than there are blocks between a force close and its deadline
SLOTS = 50
PENALTY_BLOCKS = 40  # the to_self_delay that the hub asks for
# HTLCs are offered with 50 blocks. A burst leaves 30 of them, faults end with 14 left, and none is left at 18 s.
OFFER_S, BURST_S, BURST_BLOCKS, FAULTS_END_S, PAST_DEADLINE_S = 0.5, 3.0, 14, 10.0, 24.0
PAST_EXPIRY_BLOCKS = 300  # of any HTLC that a payer makes by itself
ONE_UTXO, MANY_UTXOS = WalletSpec(), WalletSpec(utxos=40, utxo_sat=250_000)
BARE_RESERVES = WalletSpec(utxo_sat=21_000), WalletSpec(utxos=2, utxo_sat=10_500)  # for two channels

Draw = random.Random
Emergency = tuple[WalletSpec, list[wl.Workload]]


def emergency(draw: Draw) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """Two peers with a channel each, and what happens to them."""
    wallet, workloads = draw.choice(KINDS)(draw)
    cluster = ClusterSpec(
        frontends=1, channels={"max_accepted_htlcs": SLOTS, "to_self_delay": PENALTY_BLOCKS}, wallet=wallet
    )
    channels = ChannelsSpec(
        capacity_sat=CAPACITY_SAT, type=draw.choice((*("anchors",) * 5, "static_remotekey"))
    )
    if channels.type != "anchors":  # without CPFP nothing gets a commitment into full blocks
        workloads = [
            replace(w, min_feerate_per_kw=None) if isinstance(w, wl.FeeSpike) else w for w in workloads
        ]
    peers = {GROUP: PeersSpec(count=2, channels=channels, channel_config={"to_self_delay": 12})}
    return Topology(cluster=cluster, peers=peers, chain=ChainSpec(block_interval_s=BLOCK_S)), tuple(workloads)


def is_emergency(workloads: tuple[wl.Workload, ...]) -> bool:
    """Whether they leave room for bounded faults only."""
    return any(
        isinstance(each, wl.StuckHtlcs | wl.DataLoss | wl.WalletFault | wl.FeeMarket | wl.BreachWhileDown)
        for each in workloads
    )


def bounded_faults(draw: Draw, workloads: tuple[wl.Workload, ...]) -> Iterator[wl.Workload]:
    """Restarts, a slow disk and a failing bitcoind, from when the emergency begins and for a few blocks."""
    from_s = next((w.start_s + w.for_s for w in workloads if isinstance(w, wl.DataLoss)), BURST_S - 0.5)
    lasts_s = FAULTS_END_S - BURST_S

    def sometime() -> float:
        return round(from_s + draw.uniform(0.0, lasts_s / 2), 2)

    for _ in range(draw.choice((0, 1, 1, 2))):
        yield draw.choice((wl.Kill, wl.Restart))(what=wl.BACKEND, start_s=sometime())
    if draw.random() < 0.5:
        yield wl.SlowDisk(start_s=from_s, delay_s=draw.choice((0.01, 0.05, 0.2)), for_s=lasts_s)
    if draw.random() < 0.4:
        yield rpc_errors(draw, from_s, lasts_s)
    if draw.random() < 0.3:
        yield wl.BitcoindRestart(start_s=sometime(), for_s=round(draw.uniform(0.2, 2.0), 2))
    if (
        any(isinstance(w, wl.DataLoss) and w.restore == "static_backup" for w in workloads)
        and draw.random() < 0.5
    ):
        # a restart in the middle of the rescan, which otherwise is over at once
        yield wl.RpcErrors(start_s=from_s, for_s=1.5, share=1.0, methods=("getblock",))
        yield wl.Kill(what=wl.BACKEND, start_s=round(from_s + 1.2, 2))


def rpc_errors(draw: Draw, start_s: float, for_s: float) -> wl.RpcErrors:
    """Some of all calls, or most broadcasts: a rejected fee bump is what leaves UTXOs locked."""
    if draw.random() < 0.5:
        return wl.RpcErrors(start_s=start_s, for_s=for_s, share=draw.choice((0.05, 0.3)))
    return wl.RpcErrors(
        start_s=start_s, for_s=for_s, share=0.6, methods=("sendrawtransaction", "submitpackage")
    )


def _incoming(draw: Draw) -> Emergency:
    """Many HTLCs, perhaps while blocks are full, whatever the estimates say."""
    by = draw.choice(("deadline", "deadline", "hub", "peer", "race"))
    workloads = _stuck(draw.choice((1, 3, 10, MAX_HTLCS)), by=by)
    if by == "race" or draw.random() < 0.6:
        floor_per_kw = draw.choice((5_000, 15_000))
        estimate_per_kw = floor_per_kw if by == "race" else draw.choice((floor_per_kw, 1_000))
        start_s = OFFER_S if by == "race" else draw.choice((OFFER_S, BURST_S, BURST_S + 1.5))
        for_s = round(draw.uniform(BURST_S + 3.0, FAULTS_END_S) - start_s, 2)
        workloads.append(
            wl.FeeSpike(
                start_s=start_s, for_s=for_s, feerate_per_kw=estimate_per_kw, min_feerate_per_kw=floor_per_kw
            )
        )
    return draw.choice((ONE_UTXO, ONE_UTXO, MANY_UTXOS)), workloads


def _jammed(draw: Draw) -> Emergency:
    """No feerate that the HTLCs are worth gets the commitment into a block, until 11 blocks are left."""
    jam = wl.FeeSpike(start_s=OFFER_S, for_s=11.0, feerate_per_kw=1_000, min_feerate_per_kw=300_000)
    return draw.choice((ONE_UTXO, MANY_UTXOS)), [*_stuck(draw.randint(1, 3), by="hub"), jam]


def _poor(draw: Draw) -> Emergency:
    """The wallet cannot afford the estimate, and blocks take less all the same."""
    spike = wl.FeeSpike(
        start_s=BURST_S - 0.5, for_s=PAST_DEADLINE_S, feerate_per_kw=draw.choice((6_250, 25_000))
    )
    return draw.choice(BARE_RESERVES), [*_stuck(draw.randint(1, 3), by="deadline"), spike]


def _outgoing(draw: Draw) -> Emergency:
    """The hub's own payments, just after their expiry or long after it: neither is urgent."""
    workloads = _stuck(
        draw.choice((1, 5)), by="deadline", direction="outgoing", blocks=draw.choice((48, 110))
    )
    return draw.choice((ONE_UTXO, MANY_UTXOS)), workloads


def _without_wallet(draw: Draw) -> Emergency:
    """Claims that need no wallet input: a penalty, or HTLCs on the peer's commitment."""
    how = draw.choice(("locked", "missing", "missing"))
    fault = wl.WalletFault(how=how, start_s=OFFER_S, for_s=(PENALTY_BLOCKS + 20) * BLOCK_S)
    if draw.random() < 0.5:
        return ONE_UTXO, [*_stuck(3, by="peer"), fault]
    return ONE_UTXO, [_payments(BURST_S), wl.Cheat(group=GROUP, start_s=BURST_S + 1.0), fault]


def _aggregated(draw: Draw) -> Emergency:
    """The peer claims several forwarded HTLCs with one transaction, and each preimage must be found in it."""
    contest = wl.Contest(
        payers=(GROUP,), group=GROUP, ways=("late",), payments=draw.randint(2, 5), start_s=OFFER_S
    )
    return ONE_UTXO, [contest, wl.WalletFault(how="unloaded", start_s=BURST_S, for_s=1.0)]


def _lost_disk(draw: Draw) -> Emergency:
    """Seed and static channel backup. A peer may close meanwhile, the disk fail again, and new channels follow."""
    loss = replace(_loss(draw, "static_backup"), again_after_s=draw.choice((None, None, 1.0)))
    workloads = [*_traffic(loss), loss]
    if draw.random() < 0.7:
        workloads += _close_while_down(loss, draw.choice((1, 30)))
    if loss.again_after_s is None and draw.random() < 0.5:
        back_s = round(loss.start_s + loss.for_s + 2.0, 2)
        workloads.append(wl.ChannelChurn(group=GROUP, start_s=back_s, duration_s=2.0, rate_per_s=2.0))
        later = replace(_payments(2.0), start_s=back_s + 2.5, keysend=0.0, amount_msat=(1_000, 1_000_000))
        workloads.append(later)
    return ONE_UTXO, workloads


def _older_database(draw: Draw) -> Emergency:
    """With HTLCs that have ended since. A peer may close meanwhile, or stay away until they have expired."""
    loss = _loss(draw, draw.choice(("database", "snapshot")))
    workloads = [*_traffic(loss), loss]
    if draw.random() < 0.6:
        workloads += _close_while_down(loss, 1)
    if draw.random() < 0.7:
        workloads.append(wl.PeerOffline(group=GROUP, start_s=round(loss.start_s + 0.7, 2), for_s=12.0))
    if draw.random() < 0.8:
        workloads.append(
            wl.Mine(blocks=PAST_EXPIRY_BLOCKS, start_s=round(loss.start_s + loss.for_s + 4.0, 2))
        )
    return ONE_UTXO, workloads


def _loss(draw: Draw, restore: str) -> wl.DataLoss:
    return wl.DataLoss(
        restore=restore,
        start_s=round(draw.uniform(2.0, 3.0), 2),
        age_s=round(draw.uniform(0.2, 1.5), 2),
        for_s=draw.choice((1.0, 2.0)),
        kills=draw.choice((0, 1, 2)),
    )


def _traffic(loss: wl.DataLoss) -> list[wl.Workload]:
    """So that HTLCs of every kind are in flight at the copy, and at the loss."""
    everybody, amount_msat = (GROUP, wl.HUB), (20_000_000, 50_000_000)
    held = wl.Hodl(
        payers=everybody,
        payees=everybody,
        in_flight=6,
        hold_s=0.8,
        amount_msat=amount_msat,
        duration_s=loss.start_s,
    )
    return [_payments(loss.start_s + 0.5), held]


def _close_while_down(loss: wl.DataLoss, blocks: int) -> list[wl.Workload]:
    return [
        wl.ForceClose(group=GROUP, by="peer", start_s=round(loss.start_s + 0.6, 2)),
        wl.Mine(blocks=blocks, start_s=round(loss.start_s + 0.9, 2)),
    ]


def _stuck(
    htlcs: int, *, by: str, direction: str = "incoming", blocks: int = BURST_BLOCKS
) -> list[wl.Workload]:
    amount_msat = (60_000_000, 100_000_000)
    stuck = wl.StuckHtlcs(
        group=GROUP, htlcs=htlcs, by=by, direction=direction, amount_msat=amount_msat, start_s=OFFER_S
    )
    return [stuck, wl.Mine(blocks=blocks, start_s=BURST_S)]


def _payments(duration_s: float) -> wl.Payments:
    everybody = (GROUP, wl.HUB)
    return wl.Payments(
        payers=everybody,
        payees=everybody,
        rate_per_s=6.0,
        amount_msat=(1_000_000, 200_000_000),
        duration_s=round(duration_s, 2),
        timeout_s=5.0,
    )


KINDS: tuple[Callable[[Draw], Emergency], ...] = (
    *(_incoming,) * 5,
    _jammed,
    _poor,
    _outgoing,
    *(_without_wallet,) * 2,
    _aggregated,
    *(_lost_disk,) * 2,
    *(_older_database,) * 3,
)
