"""Generates random fee-market scenarios: HTLCs expire while blocks are full and the wallet is contended.

Blocks come twice a second. The HTLCs are offered first, fees rise around the block in which the hub
force-closes for them, and the market lasts until they have expired. The wallet may be too small for all of
them: the oracle decides which it had to claim.
"""

import random
from collections.abc import Callable, Iterator

from msgspec import Struct

from lnsim.commands.explore.emergencies import BLOCK_S, CAPACITY_SAT, GROUP, SLOTS
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChainSpec, ChannelsSpec, ClusterSpec, PeersSpec, Topology, WalletSpec

OTHERS = "others"  # one peer, whose channels have no HTLCs, and whose wallet makes deposits
# The HTLCs are offered at block 1 of the trace with 50 blocks. A burst leads to block 15, and the hub closes at 21.
OFFER_S, BURST_S, BURST_BLOCKS, CLOSE_S, DURATION_S = 0.7, 1.6, 12, 4.5, 21.5
CALM_BLOCK, CLOSE_BLOCK, LAST_BLOCK = 15, 21, 53
CALM_PER_KW = 1_250  # while the operator acts: a cheaper transaction waits
MIN_PER_KW = 253
MAX_IDLE = 12  # closes; from 11 on, their children fill a mempool chain
ONE_INPUT_WEIGHT = 445  # and one output, with a little to spare
TYPICAL_SHARE = 0.8  # of seeds whose conditions are those that make their first user dangerous

RICH, ONE, TWO = (
    WalletSpec(utxo_sat=100_000_000),
    WalletSpec(utxo_sat=5_000_000),
    WalletSpec(utxos=2, utxo_sat=1_000_000),
)
FRAGMENTED = WalletSpec(utxos=30, utxo_sat=300_000), WalletSpec(utxos=100, utxo_sat=100_000)
SMALL, BARE = WalletSpec(utxos=4, utxo_sat=25_000), WalletSpec(utxo_sat=30_000)

Draw = random.Random


class MarketChoices(Struct, frozen=True):
    """The values from which a scenario picks one of each."""

    wallets: tuple[WalletSpec, ...] = (RICH, ONE, TWO, *FRAGMENTED, SMALL, BARE)
    peaks_per_kw: tuple[int, ...] = (2_500, 4_000, 6_250, 10_000, 20_000, 30_000)
    rises: tuple[int, ...] = (-3, -2, -1, 2, 3)  # blocks after the hub's close
    mempool_shares: tuple[float, ...] = (0.0, 0.1, 0.5)
    lags_blocks: tuple[int, ...] = (0, 0, 1, 3, 6)
    long_shares: tuple[float, ...] = (1.0, 0.5, 0.2)
    first_per_kw: tuple[int, ...] = (MIN_PER_KW, 2_500)  # before the burst: it is what commitments pay


class MarketDraft(Struct):
    """The settings of the scenario, which change while its wallet workloads are generated."""

    wallet: WalletSpec
    cheap_per_kw: int  # the mempool takes it at first, and no block does
    idle_channels: int = 1
    wallet_kind: str | None = None
    bitcoinds: int = 1


User = Callable[[Draw, MarketDraft], Iterator[wl.Workload]]


def market(draw: Draw) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """One or two urgent closes, and up to three other users of the wallet."""
    users = draw.sample(USERS, draw.choice((1, 2, 2, 3)))
    conditions = users[0][1] if draw.random() < TYPICAL_SHARE else MarketChoices()
    fees, urgent = _fees(draw, conditions), draw.choice((1, 1, 2))
    plan = MarketDraft(draw.choice(conditions.wallets), MIN_PER_KW + int(CALM_PER_KW * fees.mempool_share))
    workloads: list[wl.Workload] = [fees, wl.Mine(blocks=BURST_BLOCKS, start_s=BURST_S)]
    workloads += [_urgent(draw, OFFER_S + BLOCK_S * n) for n in range(urgent)]
    others = [each for user in dict(users) for each in user(draw, plan)]
    cluster = ClusterSpec(
        frontends=1,
        channels={"max_accepted_htlcs": SLOTS, "to_self_delay": 12, "max_pending_per_peer": MAX_IDLE},
        wallet=plan.wallet,
        wallet_kind=plan.wallet_kind,
        bitcoinds=plan.bitcoinds,
    )
    channels = ChannelsSpec(capacity_sat=CAPACITY_SAT)
    peers = {
        GROUP: PeersSpec(count=urgent, channels=channels, channel_config={"to_self_delay": 12}),
        OTHERS: PeersSpec(count=1, channels=ChannelsSpec(each=plan.idle_channels, announce=False)),
    }
    topology = Topology(cluster=cluster, peers=peers, chain=ChainSpec(block_interval_s=BLOCK_S))
    return topology, (*workloads, *others)


def _fees(draw: Draw, conditions: MarketChoices) -> wl.FeeMarket:
    """A rise that stays, one that ebbs, or two waves."""
    first, peak = draw.choice(conditions.first_per_kw), draw.choice(conditions.peaks_per_kw)
    rise = CLOSE_BLOCK + draw.choice(conditions.rises)
    top = rise + draw.choice((1, 1, 1, 4, 10))
    later = draw.choice(
        (
            *(((LAST_BLOCK, peak),),) * 4,
            ((top + 6, peak), (LAST_BLOCK, CALM_PER_KW)),
            ((top + 5, CALM_PER_KW), (top + 8, peak), (LAST_BLOCK, peak)),
        )
    )
    return wl.FeeMarket(
        trace=((0, first), (3, first), (CALM_BLOCK, CALM_PER_KW), (rise, CALM_PER_KW), (top, peak), *later),
        mempool_share=draw.choice(conditions.mempool_shares),
        estimate_lag_blocks=draw.choice(conditions.lags_blocks),
        estimate_error=draw.choice((0.0, 0.1, 0.1, 0.3, 1.0)),
        long_estimate_share=draw.choice(conditions.long_shares),
    )


def _urgent(draw: Draw, start_s: float) -> wl.StuckHtlcs:
    return wl.StuckHtlcs(
        group=GROUP,
        start_s=start_s,
        htlcs=draw.choice((1, 1, 1, 2, 4)),
        dust_htlcs=draw.choice((0, 0, 4)),
        amount_msat=draw.choice(((400_000_000, 900_000_000), (60_000_000, 400_000_000))),
    )


def _while_calm(draw: Draw) -> float:
    return round(draw.uniform(BURST_S + 0.2, CLOSE_S - 2.0), 2)


def _around_the_close(draw: Draw, before_s: float, after_s: float) -> float:
    return round(CLOSE_S + draw.uniform(-before_s, after_s), 2)


# The other users of the wallet


def _idle_closes(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    plan.idle_channels = draw.choice((3, 8, MAX_IDLE, MAX_IDLE, MAX_IDLE))
    by, start_s = draw.choice(("peer", "peer", "hub")), _around_the_close(draw, 1.0, 0.2)
    yield wl.ForceClose(group=OTHERS, by=by, channels=plan.idle_channels, start_s=start_s)


def _withdraw_all(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    yield wl.Withdraw(group=OTHERS, start_s=_while_calm(draw), feerate_per_kw=plan.cheap_per_kw)


def _withdraw_all_and_deposit(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    """As an operator does who sees the alarm."""
    yield from _withdraw_all(draw, plan)
    yield wl.Deposit(group=OTHERS, start_s=_around_the_close(draw, -1.0, 5.0))


def _withdraw_all_and_bump(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    yield wl.Withdraw(
        group=OTHERS,
        start_s=_while_calm(draw),
        feerate_per_kw=plan.cheap_per_kw,
        rbf_feerate_per_kw=draw.choice((1_200, 40_000, 120_000, 120_000)),
        rbf_less_fee=True,
    )


def _withdraw_part(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    """With a second bitcoind, which keeps it when the first one evicts it."""
    plan.bitcoinds, amount_sat = draw.choice((1, 2, 2, 2)), plan.wallet.utxo_sat // 10
    yield wl.Withdraw(
        group=OTHERS, start_s=_while_calm(draw), amount_sat=amount_sat, feerate_per_kw=plan.cheap_per_kw
    )


def _withdraw_a_utxo(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    """It has no change, so its replacement needs another UTXO."""
    yield wl.Deposit(group=OTHERS, start_s=0.1, amount_sat=200_000)
    yield wl.Withdraw(
        group=OTHERS,
        start_s=_while_calm(draw),
        amount_sat=plan.wallet.utxo_sat - plan.cheap_per_kw * ONE_INPUT_WEIGHT // 1_000,
        feerate_per_kw=plan.cheap_per_kw,
        rbf_feerate_per_kw=plan.cheap_per_kw + 300,
        rbf_after_s=0.2,
    )


def _consolidate(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    yield wl.Withdraw(group=OTHERS, start_s=_while_calm(draw), feerate_per_kw=plan.cheap_per_kw, to_self=True)


def _open(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    yield wl.Open(
        group=OTHERS,
        start_s=draw.choice((_while_calm(draw), _around_the_close(draw, 1.0, 4.0))),
        capacity_sat=draw.choice((20_000, 200_000, None)),
        feerate_per_kw=draw.choice((None, plan.cheap_per_kw)),
    )


def _open_on_a_deposit(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    """Whose sender replaces it."""
    start_s = _while_calm(draw)
    yield wl.Deposit(group=OTHERS, start_s=start_s, replaced_after_s=draw.choice((1.0, 3.0)))
    yield wl.Open(
        group=OTHERS, start_s=round(start_s + 0.6, 2), funds="every_utxo", feerate_per_kw=plan.cheap_per_kw
    )


def _open_by_psbt(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    yield wl.Open(group=OTHERS, start_s=_while_calm(draw), funds="psbt")


def _migrate(draw: Draw, plan: MarketDraft) -> Iterator[wl.Workload]:
    """After a deposit, so that the UTXO that goes ahead may be most of the wallet."""
    plan.wallet_kind, feerate_per_kw = "bitcoind", draw.choice((None, plan.cheap_per_kw, 30_000, 30_000))
    yield wl.Deposit(group=OTHERS, start_s=0.1, amount_sat=5_000_000)
    yield wl.MigrateWallet(start_s=_around_the_close(draw, 0.7, 0.2), feerate_per_kw=feerate_per_kw)


HIGH, EARLY, NOTHING_EVICTED, EVICTING = (10_000, 20_000), (-3, -2), (0.0,), (0.5,)
CROWDED = MarketChoices((RICH, SMALL), (10_000, 12_500), (-3,), NOTHING_EVICTED, (0,), (1.0,))
USERS: tuple[tuple[User, MarketChoices], ...] = (
    *((_idle_closes, CROWDED),) * 3,
    (_withdraw_all, MarketChoices(FRAGMENTED, (2_500, 3_000), EARLY, NOTHING_EVICTED)),
    (_withdraw_all_and_deposit, MarketChoices(FRAGMENTED, HIGH, EARLY, NOTHING_EVICTED)),
    (_withdraw_all_and_bump, MarketChoices((RICH, ONE))),
    (_withdraw_part, MarketChoices((RICH, ONE), HIGH, EARLY, EVICTING)),
    (_withdraw_a_utxo, MarketChoices((ONE,), HIGH, EARLY, EVICTING)),
    (
        _consolidate,
        MarketChoices(FRAGMENTED, (5_000, 6_250), (1, 2), NOTHING_EVICTED, (0,), first_per_kw=(2_500,)),
    ),
    (_migrate, MarketChoices((BARE,), (20_000,), EARLY)),
    (_open, MarketChoices()),
    (_open_on_a_deposit, MarketChoices((RICH, ONE, TWO))),
    (_open_by_psbt, MarketChoices()),
)
