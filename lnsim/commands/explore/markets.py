"""Scenarios drawn around a fee market: HTLCs come due while blocks are full, and others want the wallet too.

Blocks come twice a second. The HTLCs are offered first, the market begins 6 blocks before the hub closes for them, and
it lasts until they have expired. A wallet may be too poor for them: the oracle says what it had to save.
"""

import random
from collections.abc import Callable

from msgspec import Struct

from lnsim.commands.explore.emergencies import BLOCK_S, CAPACITY_SAT, GROUP, OFFER_S, SLOTS
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChainSpec, ChannelsSpec, ClusterSpec, PeersSpec, Topology, WalletSpec

OTHERS = "others"  # one peer, whose channels have no HTLCs, and whose wallet makes deposits
BURST_S, BURST_BLOCKS = 1.6, 11
MARKET_S, CLOSE_S, DURATION_S = 1.7, 4.5, 22.0
MARKET_BLOCKS = 38
MIN_PER_KW = 253
CALM_PER_KW = (1_250, 1_250, 2_500)  # at the start: a transaction at 1 to 4 sat/vB waits
PEAKS_PER_KW = (2_500, 4_000, 6_250, 10_000, 10_000, 20_000, 30_000)
MAX_IDLE = 12  # closes; from 11 on, their children fill a mempool chain
WALLETS = (
    *(WalletSpec(utxo_sat=100_000_000), WalletSpec(utxo_sat=5_000_000)),
    *(WalletSpec(utxos=2, utxo_sat=1_000_000),) * 2,
    *(WalletSpec(utxos=30, utxo_sat=300_000), WalletSpec(utxos=100, utxo_sat=100_000)),
    *(WalletSpec(utxos=4, utxo_sat=25_000), WalletSpec(utxos=2, utxo_sat=50_000)),
)

Draw = random.Random


class Plan(Struct):
    """Mutable while the users of the wallet are drawn."""

    wallet: WalletSpec
    workloads: list[wl.Workload]
    idle_channels: int = 1
    wallet_kind: str | None = None


def market(draw: Draw) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """One or two urgent closes, and up to three other users of the wallet."""
    urgent = draw.choice((1, 1, 2))
    plan = Plan(draw.choice(WALLETS), [_fees(draw), wl.Mine(blocks=BURST_BLOCKS, start_s=BURST_S)])
    plan.workloads += [_urgent(draw, OFFER_S + 0.5 * n) for n in range(urgent)]
    for user in dict.fromkeys(draw.choices(USERS, k=draw.choice((1, 2, 2, 3)))):
        user(draw, plan)
    channels = {"max_accepted_htlcs": SLOTS, "to_self_delay": 12, "max_pending_per_peer": MAX_IDLE}
    cluster = ClusterSpec(frontends=1, channels=channels, wallet=plan.wallet, wallet_kind=plan.wallet_kind)
    peers = {
        GROUP: PeersSpec(
            count=urgent,
            channels=ChannelsSpec(capacity_sat=CAPACITY_SAT),
            channel_config={"to_self_delay": 12},
        ),
        OTHERS: PeersSpec(count=1, channels=ChannelsSpec(each=plan.idle_channels, announce=False)),
    }
    topology = Topology(cluster=cluster, peers=peers, chain=ChainSpec(block_interval_s=BLOCK_S))
    return topology, tuple(plan.workloads)


def _fees(draw: Draw) -> wl.FeeMarket:
    """A rise that stays, one that ebbs, or two waves."""
    calm, peak = draw.choice(CALM_PER_KW), draw.choice(PEAKS_PER_KW)
    begins = draw.choice((3, 4, 5, 8, 9))
    top = begins + draw.choice((1, 1, 4, 10))
    later = draw.choice(
        (
            *(((MARKET_BLOCKS, peak),),) * 3,
            ((top + 6, peak), (MARKET_BLOCKS, calm)),
            ((top + 5, calm), (top + 8, peak), (MARKET_BLOCKS, peak)),
        )
    )
    return wl.FeeMarket(
        start_s=MARKET_S,
        trace=((0, calm), (begins, calm), (top, peak), *later),
        mempool_share=draw.choice((0.0, 0.0, 0.1, 0.2)) if draw.random() < 0.7 else 0.5,
        estimate_lag_blocks=draw.choice((0, 0, 1, 3, 6)),
        estimate_error=draw.choice((0.0, 0.1, 0.3, 1.0)),
        long_estimate_share=draw.choice((1.0, 1.0, 0.5, 0.2)),
    )


def _urgent(draw: Draw, start_s: float) -> wl.StuckHtlcs:
    return wl.StuckHtlcs(
        group=GROUP,
        start_s=start_s,
        htlcs=draw.choice((1, 1, 1, 2, 4)),
        dust_htlcs=draw.choice((0, 0, 4)),
        amount_msat=draw.choice(((400_000_000, 900_000_000), (60_000_000, 400_000_000))),
    )


def _before_the_close(draw: Draw) -> float:
    return round(draw.uniform(MARKET_S + 0.1, CLOSE_S - 1.5), 2)


def _idle_closes(draw: Draw, plan: Plan) -> None:
    plan.idle_channels = draw.choice((3, 8, MAX_IDLE, MAX_IDLE))
    start_s = round(draw.uniform(CLOSE_S - 1.5, CLOSE_S + 0.5), 2)
    by = draw.choice(("peer", "peer", "hub"))
    plan.workloads.append(wl.ForceClose(group=OTHERS, by=by, channels=plan.idle_channels, start_s=start_s))


def _withdraw_all(draw: Draw, plan: Plan) -> None:
    """Cheaply. It may be bumped at the payee's cost, or a deposit may come to the rescue."""
    rbf_per_kw = draw.choice((None, None, None, 1_000, 40_000, 120_000))
    plan.workloads.append(
        wl.Withdraw(
            group=OTHERS,
            start_s=_before_the_close(draw),
            feerate_per_kw=draw.choice((MIN_PER_KW, MIN_PER_KW, 750)),
            rbf_feerate_per_kw=rbf_per_kw,
            rbf_less_fee=rbf_per_kw is not None,
        )
    )
    if draw.random() < 0.5:
        plan.workloads.append(wl.Deposit(group=OTHERS, start_s=round(CLOSE_S + draw.uniform(1.0, 5.0), 2)))


def _consolidate(draw: Draw, plan: Plan) -> None:
    start_s = _before_the_close(draw)
    plan.workloads.append(wl.Withdraw(group=OTHERS, start_s=start_s, feerate_per_kw=MIN_PER_KW, to_self=True))


def _withdraw_some(draw: Draw, plan: Plan) -> None:
    """Part of a UTXO, or all of one: then its replacement needs another."""
    amount_sat = draw.choice((plan.wallet.utxo_sat // 10, *(plan.wallet.utxo_sat - 300,) * 2))
    plan.workloads.append(
        wl.Withdraw(
            group=OTHERS,
            start_s=_before_the_close(draw),
            amount_sat=amount_sat,
            feerate_per_kw=MIN_PER_KW,
            rbf_feerate_per_kw=draw.choice((None, 1_000, 1_000)),
        )
    )


def _open(draw: Draw, plan: Plan) -> None:
    plan.workloads.append(
        wl.Open(
            group=OTHERS,
            start_s=round(draw.uniform(MARKET_S + 0.1, CLOSE_S + 4.0), 2),
            capacity_sat=draw.choice((20_000, 200_000, None)),
            feerate_per_kw=draw.choice((None, MIN_PER_KW, 750)),
        )
    )


def _open_on_a_deposit(draw: Draw, plan: Plan) -> None:
    """Whose sender replaces it."""
    start_s = _before_the_close(draw)
    plan.workloads += [
        wl.Deposit(group=OTHERS, start_s=start_s, replaced_after_s=draw.choice((0.7, 3.0))),
        wl.Open(group=OTHERS, start_s=round(start_s + 0.3, 2), funds="every_utxo", feerate_per_kw=750),
    ]


def _open_by_psbt(draw: Draw, plan: Plan) -> None:
    plan.workloads.append(wl.Open(group=OTHERS, start_s=_before_the_close(draw), funds="psbt"))


def _migrate(draw: Draw, plan: Plan) -> None:
    plan.wallet_kind = "bitcoind"
    start_s = round(CLOSE_S + draw.uniform(-1.5, 1.0), 2)
    plan.workloads.append(wl.MigrateWallet(start_s=start_s, feerate_per_kw=draw.choice((None, 750, 25_000))))


USERS: tuple[Callable[[Draw, Plan], None], ...] = (
    *(_idle_closes, _withdraw_all, _withdraw_some) * 3,
    *(_consolidate, _migrate) * 2,
    _open,
    _open_on_a_deposit,
    _open_by_psbt,
)
