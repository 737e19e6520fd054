"""The invariants that must hold at the end of every run."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Iterator, Mapping
from typing import Any, TypeVar

from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.report.result import CONSERVED, Check
from lnsim.run.checks.balances import (
    MAX_LEFT_SAT,
    MAX_ROUNDING_MSAT,
    BalanceSnapshot,
    disagreements,
    htlcs_left,
    lost_channels,
    unexplained,
)
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.needs import (
    AGREEMENT,
    CLAIMED,
    ENDS_AGREE,
    GRAPHS_AGREE,
    INVOICES_KEPT,
    NONE_PENDING,
    STILL_OPEN,
    Found,
    judged,
    unmet_needs,
)
from lnsim.scenario.model import OURS, Scenario
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import HUB, FeeSpike

CONVERGE_TIMEOUT_S = 30.0
# A node that is pruned just before its next channel is known announces itself again after a minute.
AGREE_TIMEOUT_S = CONVERGE_TIMEOUT_S + 60.0
POLL_S = 0.5
MAX_VIOLATIONS = 20
MAX_PROMISES = 500  # the last invoices that are asked for
USUAL_FEERATE_PER_KW = 2_500  # of a run's chain without spikes, and of channels that were opened on it
CLAIM_WEIGHT = 1_103  # of an HTLC-success transaction with a coin that pays for it, and change
NOT_AT_REST = "balances are not at rest, so nothing is known of them"

T = TypeVar("T")
MAX_SEARCHED = 1_000  # newest payments of a node, and forwards
MAX_CLUES = 5


async def check(
    stage: Stage,
    ledger: ExpectedBalances,
    before: BalanceSnapshot,
    after: BalanceSnapshot,
    given_up: int,
    *more: Found,
) -> tuple[list[Check], list[str]]:
    """The invariants that could be checked, and any violation in words. `more`: those checked earlier."""
    at_rest: list[Found] = [
        (ENDS_AGREE, list(disagreements(after.channels))),
        (NONE_PENDING, list(_pending(after, given_up))),
    ]
    if ledger.recoverable_msat is not None:
        # HTLCs in flight, invoices and history may be lost with the database; the settled balance may not
        recovered = "a recovery brings back the settled balance", list(_unrecovered(before, after, ledger))
        found = [recovered, *at_rest, (AGREEMENT, await _inside(stage)), *more]
    else:
        lost = list(_money(before, after, ledger))
        found = [
            (
                CONSERVED,
                [*lost, *(await mismatched_payments(ledger) if lost and not after.complaints else ())],
            ),
            *at_rest,
            (CLAIMED, list(_unclaimed(stage.scenario, ledger))),
            (STILL_OPEN, list(_closed(before, after, ledger))),
            (GRAPHS_AGREE, await _graphs(stage, len(ledger.closed))),
            (AGREEMENT, await _inside(stage)),
            (INVOICES_KEPT, [violation async for violation in lost_invoices(ledger)]),
            *more,
        ]
    violations = [violation for _, violations in found for violation in violations]
    violations.sort(key=NOT_AT_REST.__eq__)  # it only follows from the others
    return judged(found, unmet_needs(stage, ledger, before, after)), violations[:MAX_VIOLATIONS]


def _unrecovered(before: BalanceSnapshot, after: BalanceSnapshot, ledger: ExpectedBalances) -> Iterator[str]:
    floor_msat, has_msat = ledger.recovery_floor_msat() or 0, after.wealth_msat(HUB)
    dust_sat = sum(sat for sat in after.remains.left_sat if sat <= MAX_LEFT_SAT)
    fees_sat = after.fees_sat - before.fees_sat + dust_sat
    if has_msat < floor_msat - 1_000 * fees_sat - MAX_ROUNDING_MSAT * len(ledger.closed):
        yield (
            f"{HUB}: has {has_msat // 1_000:,} sat after the recovery, of {floor_msat // 1_000:,} sat that were "
            f"settled; fees and dust explain {fees_sat:,} sat"
        )


def _money(before: BalanceSnapshot, after: BalanceSnapshot, ledger: ExpectedBalances) -> Iterator[str]:
    if after.complaints:
        yield NOT_AT_REST
    elif not ledger.has_guests:
        yield from unexplained(before, after, ledger)


def _pending(after: BalanceSnapshot, given_up: int) -> Iterator[str]:
    yield from after.complaints
    for channel_id, count in htlcs_left(after).items():
        yield f"channel {channel_id[:8]}: {count} HTLCs left"
    if given_up:
        yield f"{given_up} calls never ended"


def _closed(before: BalanceSnapshot, after: BalanceSnapshot, ledger: ExpectedBalances) -> Iterator[str]:
    for name, channel_id in lost_channels(before, after, ledger):
        failures = {channel["channel_id"]: channel.get("failure") for channel in after.channels.get(name, ())}
        reason = f": {failure!r}" if (failure := failures.get(channel_id)) else ""  # it may quote a peer
        yield f"{name}: channel {channel_id[:8]} is no longer open{reason}"


def claim_cost_msat(scenario: Scenario) -> int:
    """The fee for claiming one HTLC on-chain at the highest fee estimate of the scenario."""
    spikes = [each for each in scenario.workloads if isinstance(each, FeeSpike)]
    return max([*(each.feerate_per_kw for each in spikes), USUAL_FEERATE_PER_KW]) * CLAIM_WEIGHT


def _unclaimed(scenario: Scenario, ledger: ExpectedBalances) -> Iterator[str]:
    """Forwards that were paid and not claimed upstream. Breaches and uneconomical HTLCs are excused."""
    worth_msat = claim_cost_msat(scenario)
    for payer, msat in ledger.unclaimed:
        if payer == HUB:
            yield f"{HUB}: {msat:,} msat were taken on the chain for a payment that it calls failed"
        elif payer not in ledger.stakes_msat and msat > worth_msat:
            yield f"{payer}: {msat:,} msat went downstream and were not claimed upstream"


async def lost_invoices(ledger: ExpectedBalances) -> AsyncIterator[str]:
    """The invoices that the node under test issued and no longer knows. A kill must lose none."""
    for payment_hash in ledger.promised[-MAX_PROMISES:]:
        try:
            await calls(ledger.nodes[HUB]).received(payment_hash=payment_hash)
        except CallFailed as failure:
            if not ledger.may_be_deleted(payment_hash):
                yield f"{HUB}: invoice {payment_hash[:8]} was given, and now: {failure}"


async def _inside(stage: Stage) -> list[str]:
    """The inconsistencies between processes that remain after messages in flight have had time to arrive."""
    seen: list[str] = []

    async def agree() -> bool:
        seen[:] = await stage.inspect()
        return not seen

    with contextlib.suppress(CallFailed):
        await wait_until(agree, AGREE_TIMEOUT_S, "processes agree", POLL_S)
    return seen


async def _graphs(stage: Stage, closed: int) -> list[str]:
    """Every frontend's graph must equal the backend's, and every full peer must know as many channels.

    Other implementations may still have closed channels: LDK, for one, does not check its graph against the
    chain. A peer of ours that has lost its last channel does not reconnect, and so hears no gossip.
    """
    if stage.hub is None:
        return []
    hub = stage.hub
    nodes = [node for group in stage.groups.values() for node in group.nodes]
    others = {n.name for g in stage.groups.values() if g.spec.implementation != OURS for n in g.nodes}
    seen: dict[str, Any] = {}

    async def agree() -> bool:
        try:
            own, *answers = await asyncio.gather(
                calls(hub).getinfo(), *(calls(node).getinfo() for node in nodes)
            )
        except CallFailed:
            return False
        copies = {each["id"]: each["graph_sequence"] for each in own["frontends"]}
        counts = {
            info["alias"]: info["graph"]["channels"]
            for info in answers
            if info["alias"] in others or info["peers"] or info["channels"]
        }
        wanted = own["graph"]["channels"]
        seen.clear()
        seen.update({name: at for name, at in copies.items() if at != own["graph"]["sequence"]})
        if stage.scenario.topology.graph is None:
            most = {name: wanted + (closed if name in others else 0) for name in counts}
            seen.update({name: count for name, count in counts.items() if not wanted <= count <= most[name]})
        missing = set(stage.frontends) - set(copies)
        seen.update(dict.fromkeys(missing, "no link"))
        return not seen

    try:
        await wait_until(agree, CONVERGE_TIMEOUT_S, "graphs agree", POLL_S)
    except CallFailed as failure:
        return [f"{failure}: {', '.join(f'{name} ({at})' for name, at in sorted(seen.items()))}"]
    return []


async def mismatched_payments(ledger: ExpectedBalances) -> list[str]:
    """The first few payments on which payer, payee and hub disagree, to explain missing msat."""
    found = []
    async for clue in _contradictions(ledger):
        found.append(clue)
        if len(found) == MAX_CLUES:
            break
    return found


async def _contradictions(ledger: ExpectedBalances) -> AsyncIterator[str]:
    passed: Counter[tuple[int, int]] = Counter()
    for payer, node in ledger.nodes.items():
        for payment in await _listed(calls(node).payments(count=MAX_SEARCHED)):
            payee = ledger.payee_of(payment)
            is_paid = await _is_paid(ledger.nodes, payee, payment["payment_hash"])
            is_settled = payment["status"] == "settled"
            amounts_msat = payment["amount_msat"] + payment["fee_msat"], payment["amount_msat"]
            if HUB not in (payer, payee) and is_settled and payment["parts"] == 1:
                passed[amounts_msat] += 1
            # an HTLC attacker acts without its own node's knowledge
            if payee and is_paid is not is_settled and payment["payment_hash"] not in ledger.contested:
                says = "was paid" if is_paid else "was not"
                yield (
                    f"payment {payment['payment_hash'][:8]} of {payment['amount_msat']:,} msat: "
                    f"{payer} says {payment['status']}, {payee} that it {says}"
                )
    async for clue in _forwards(ledger.nodes, passed):
        yield clue


async def _forwards(
    nodes: Mapping[str, CallableNode], passed: Counter[tuple[int, int]]
) -> AsyncIterator[str]:
    """Forwards of the hub that match no settled payment, and settled payments that match no forward."""
    told = await _listed(calls(nodes[HUB]).forwards(count=MAX_SEARCHED)) if HUB in nodes else []
    for forward in told:
        passed[forward["in_msat"], forward["out_msat"]] -= 1
    for (in_msat, out_msat), count in passed.items():
        if count > 0:
            yield f"{HUB}: no forward of {in_msat:,} msat as {out_msat:,}, and such a payment settled"
    for forward in told:
        if passed[forward["in_msat"], forward["out_msat"]] < 0:
            ways = f"from {forward['in_channel']} to {forward['out_channel']}"
            yield f"{HUB}: a forward of {forward['in_msat']:,} msat {ways}, and no payment of one part that large"


async def _is_paid(nodes: Mapping[str, CallableNode], payee: str, payment_hash: str) -> bool:
    try:
        return bool((await calls(nodes[payee]).received(payment_hash=payment_hash))["paid"])
    except (CallFailed, KeyError):  # nothing arrived, or the node cannot be queried
        return False


async def _listed(call: Awaitable[list[T]]) -> list[T]:
    try:
        return await call
    except CallFailed:
        return []
