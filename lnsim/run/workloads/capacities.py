"""Who pays whom, and how much, by channel capacity: the model of sim-ln's random activity."""

import math
import random

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of
from lnsim.run.context import RunContext
from lnsim.scenario.workloads import Payments


async def capacities_msat(context: RunContext, spec: Payments) -> dict[str, int]:
    """Half the capacity of each payer's and payee's channels; without the nodes that have too little.

    Channels with nodes of the run that only forward do not count, unless no pair would be left. Raises CallFailed.
    """
    payers, payees = context.names(spec.payers), context.names(spec.payees)
    names = list(dict.fromkeys([*payers, *payees]))
    channels: dict[str, list[tuple[str, int]]] = {}

    async def ask(name: str) -> None:
        listed = await calls(context.node(name)).channels()
        channels[name] = [(each["node_id"], 1_000 * each["capacity_sat"]) for each in listed]

    await all_of(*map(ask, names))
    forwarders = {node_id for name, node_id in context.ledger.node_ids.items() if name not in names}
    least_msat = 2 * spec.amount_msat[1] if spec.amounts == "lognormal" else 1
    for ignored in (forwarders, set()):
        halves = {
            name: sum(msat for peer, msat in channels[name] if peer not in ignored) // 2 for name in names
        }
        found = {name: msat for name, msat in halves.items() if msat >= least_msat}
        if any(payer != payee for payer in payers if payer in found for payee in payees if payee in found):
            break
    else:
        raise CallFailed(
            f"pairs: capacity needs a payer and a payee with {2 * least_msat / 1_000:,.0f} sat or more in channels; "
            "open channels, or lower amount_msat"
        )
    if ignored != forwarders:
        context.stage.warnings.append(
            "channels with nodes that only forward count as capacity, or nobody would pay"
        )
    if idle := [name for name in names if name not in found]:
        context.stage.warnings.append(
            f"too little capacity to pay or be paid, not counting channels with nodes that only forward: {', '.join(idle)}"
        )
    return found


def lognormal_msat(mean_msat: int, capacity_msat: int, draw: random.Random) -> int:
    """The spread grows with the capacity, so that few amounts exceed half of it."""
    spread = max(0.0, math.log(capacity_msat / 2 / mean_msat))
    return max(1, int(draw.lognormvariate(math.log(mean_msat) - spread, math.sqrt(2 * spread))))
