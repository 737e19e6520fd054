"""Benchmark: the fee planner's CPU time when every channel is force-closed in one fee spike."""

import random
import statistics
import time

from msgspec.structs import replace

from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from node.crypto.hashes import sha256
from node.feebump.claim_fees import TARGETS
from node.feebump.fee_inputs import CandidateUtxo
from node.feebump.planner.model import (
    CommitmentFeeRequest,
    HtlcAtStake,
    HtlcFeeRequest,
    PlannedBump,
    PlannerInput,
    PlannerUtxo,
    ReplaceableTx,
)
from node.feebump.planner.plan import plan as plan_fees
from node.feebump.planner.pool import CHANGE_SCRIPT

HEIGHT, FEERATE_PER_KW = 900_000, 50_000
HTLCS_PER_CHANNEL = 10
REPEATS = 7
WALLETS = {"many_utxos": (1_500, 2_000_000), "one_utxo": (1, 10**9), "short": (20, 250_000)}  # count, sat


def run(plan: BenchmarkPlan) -> Figures:
    """200 channels with 2,000 HTLCs at 200 sat/vB: half are claimed with a preimage, half time out at distinct heights.

    For each of three wallets, the median CPU time of a plan for the commitments, of one for the HTLC transactions, and
    of the next block's, in which the estimate has doubled and those are replaced. `cpu_ms` is the largest of the nine.
    Lookups in bitcoind, signing and broadcasts are not counted.
    """
    draw = random.Random(1)
    commitments, htlcs = _closes(draw, plan.planned_closes)
    found: Figures = {}
    for name, (count, sat) in WALLETS.items():
        coins = [
            PlannerUtxo(CandidateUtxo((draw.randbytes(32), 0), sat + n, CHANGE_SCRIPT)) for n in range(count)
        ]
        empty = PlannerInput(height=HEIGHT, estimates=dict.fromkeys(TARGETS, FEERATE_PER_KW), coins=coins)
        claiming = replace(empty, htlcs=htlcs)
        bumps = plan_fees(claiming).bumps
        found[name] = {
            "commitments_ms": _cpu_ms(replace(empty, commitments=commitments)),
            "htlcs_ms": _cpu_ms(claiming),
            "replacements_ms": _cpu_ms(_next_block(claiming, bumps)),
            "htlcs_bid_for": sum(len(each.htlcs) for each in bumps),
        }
    slowest = max(ms for figures in found.values() for key, ms in figures.items() if key.endswith("_ms"))
    return {"channels": len(commitments), "htlcs": len(htlcs), "cpu_ms": slowest} | found


def _closes(draw: random.Random, channels: int) -> tuple[list[CommitmentFeeRequest], list[HtlcFeeRequest]]:
    commitments, htlcs = list[CommitmentFeeRequest](), list[HtlcFeeRequest]()
    for _ in range(channels):
        name, stakes = draw.randbytes(32), []
        for n in range(HTLCS_PER_CHANNEL):
            sat, locktime = int(10 ** draw.uniform(5.2, 6.7)), HEIGHT - n if n % 2 else 0
            stakes.append(HtlcAtStake(sat, locktime + 56 if locktime else HEIGHT + 20 + n))
            htlcs.append(
                HtlcFeeRequest(
                    outpoint=(name, 2 + n),
                    sat=sat,
                    deadline_height=stakes[-1].deadline_height,
                    locktime=locktime,
                )
            )
        weight = 1_124 + 172 * HTLCS_PER_CHANNEL
        commitments.append(
            CommitmentFeeRequest(
                outpoint=(name, 0),
                weight=weight,
                fee_sat=7_000,
                is_ours=True,
                balance_sat=10**6,
                stakes=tuple(stakes),
            )
        )
    return commitments, htlcs


def _next_block(planner_input: PlannerInput, bumps: list[PlannedBump]) -> PlannerInput:
    """The next block's input, in which these bumps are in the mempool and unconfirmed."""
    coins = {each.utxo.outpoint: each for each in planner_input.coins}
    htlcs = {each.outpoint: each for each in planner_input.htlcs}
    for bump in bumps:
        chosen, txid = bump.selection, sha256(bump.name)
        inputs = tuple(coins.pop(each.outpoint) for each in chosen.inputs)
        names = frozenset([txid]).union(*(each.ancestor_txids for each in inputs))
        for n, sat in enumerate(chosen.change_sat):
            utxo = CandidateUtxo((txid, n), sat, CHANGE_SCRIPT, chosen.weight, chosen.fee_sat)
            coins[bump.name, n] = PlannerUtxo(utxo, len(names), names)
        pending = ReplaceableTx(
            txid=txid,
            inputs=inputs,
            fee_sat=chosen.fee_sat,
            weight=chosen.weight,
            descendant_fee_sat=chosen.fee_sat,
            feerate_per_kw=chosen.feerate_per_kw,
        )
        for each in bump.htlcs:
            htlcs[each.outpoint] = replace(
                each, pending=pending, last_per_kw=chosen.feerate_per_kw, is_passed_over=True
            )
    return replace(
        planner_input,
        height=HEIGHT + 1,
        estimates=dict.fromkeys(TARGETS, 2 * FEERATE_PER_KW),
        coins=list(coins.values()),
        htlcs=list(htlcs.values()),
    )


def _cpu_ms(planner_input: PlannerInput) -> float:
    times = []
    for _ in range(REPEATS):
        start = time.thread_time()
        plan_fees(planner_input)
        times.append(time.thread_time() - start)
    return round(1_000 * statistics.median(times), 1)
