"""Adds faults to a seed whatever its situation is, so that every fault meets every situation unless that is excluded here."""

import random
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import combinations, product

from msgspec.structs import replace

from lnsim.commands.explore.emergencies import BURST_S, is_emergency
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check_workloads
from lnsim.scenario.model import PeersSpec, Scenario, Topology
from lnsim.scenario.registry import runners
from node.errors import Refused

# A seed draws one of these, and then has each fault with that chance. Few faults hide less, and many meet more.
CHANCES = (0.0, 0.15, 0.3, 0.5)
# They begin within one window and overlap, so any number of them costs only a few blocks of a deadline.
WINDOW_S, FOR_S, LEASE_S = 2.0, (0.3, 2.0), 1.0
SITUATIONS = (
    *("payments", "hodl", "wallets", "channel_churn", "invalid_htlcs", "peer_habit", "peer_offline"),
    *("force_close", "cheat", "breach_while_down", "withhold", "contest", "stuck_htlcs", "fee_market"),
    *("splice", "dual_open", "open", "withdraw", "deposit", "migrate_wallet", "wallet_fault", "data_loss"),
    *("edge_cases", "possible_payments"),
)
ANY = "*"
# A situation, the faults that are not added to it, and why.
EXCLUDED = (
    ("edge_cases", ANY, "its cases count blocks and sats, and bring their own faults"),
    ("possible_payments", ANY, "it needs a quiet network"),
    ("data_loss", "standby database_failover", "it restores a SQLite file"),
    ("peer_offline", "standby database_failover", "it is drawn only with data_loss"),
    ("fee_market", "fee_spike", "both set the fees"),
    ("open", "fee_spike", "it is drawn only in a fee market"),
    ("migrate_wallet", "fee_spike", "it is drawn only in a fee market"),
)

Pair = tuple[str, str]


def with_independent_faults(scenario: Scenario, seed: int) -> Scenario:
    """A kind that it has already is not added again: the end of one outage would end the other."""
    draw, own = random.Random(f"independent faults {seed}"), _names(scenario)
    chance, from_s = draw.choice(CHANCES), _window_s(scenario, draw)

    def is_added(fault: str) -> bool:
        is_drawn = random.Random(f"{fault} beside {seed}").random() < chance
        return is_drawn and fault not in own and not any(is_excluded(fault, each) for each in own)

    if wl.STANDBY not in own and (is_added(wl.STANDBY) or is_added(wl.tag_of(wl.DatabaseFailover))):
        cluster = scenario.topology.cluster
        cluster = replace(cluster, standby=True, backend={"lease_s": LEASE_S} | cluster.backend)
        scenario = replace(scenario, topology=replace(scenario.topology, cluster=cluster))
    for fault in _one_of_each(scenario, seed):
        if is_added(tag := wl.tag_of(fault)):
            start_s = round(from_s + random.Random(f"{tag} start {seed}").uniform(0.0, WINDOW_S), 2)
            more = replace(scenario, workloads=(*scenario.workloads, replace(fault, start_s=start_s)))
            with suppress(Refused):  # a user's scenario may have no room for it
                check_workloads(more)
                scenario = more
    return scenario


def _window_s(scenario: Scenario, draw: random.Random) -> float:
    for loss in (each for each in scenario.workloads if isinstance(each, wl.DataLoss)):
        return loss.start_s + loss.for_s
    return BURST_S if is_emergency(scenario.workloads) else draw.uniform(0.0, scenario.duration_s / 3)


def _one_of_each(scenario: Scenario, seed: int) -> Iterator[wl.Workload]:
    for runner in dict.fromkeys(runners().values()):
        draw = random.Random(f"{runner.__name__} {seed}")
        yield from runner.drawn(draw, scenario, round(draw.uniform(*FOR_S), 2))


def is_excluded(fault: str, situation: str) -> bool:
    return any(name == situation and {ANY, fault} & {*faults.split()} for name, faults, _ in EXCLUDED)


def _names(scenario: Scenario) -> set[str]:
    return {*map(wl.tag_of, scenario.workloads), *[wl.STANDBY] * scenario.topology.cluster.standby}


def pairs_of(scenario: Scenario) -> set[Pair]:
    names = _names(scenario)
    return set(product(names, names))


def never_drawn(drawn: Collection[Pair]) -> list[str]:
    """The pairs of a fault and a situation, or of two faults, that are neither among these nor excluded."""
    any_scenario = Scenario(duration_s=1, topology=Topology(peers={"any": PeersSpec(count=1)}))
    faults = sorted((wl.STANDBY, *map(wl.tag_of, _one_of_each(any_scenario, 0))))
    wanted = (*product(faults, SITUATIONS), *combinations(faults, 2))
    return [" with ".join(pair) for pair in wanted if pair not in drawn and not is_excluded(*pair)]
