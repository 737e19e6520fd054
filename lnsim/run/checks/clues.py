"""Where msat are missing: which payment they were, as both of its ends and the node between them tell it."""

from collections import Counter
from collections.abc import AsyncIterator, Mapping
from typing import Any

from lnsim.process.api_client import CallFailed, Node
from lnsim.run.checks.ledger import Ledger
from lnsim.scenario.workloads import HUB

MAX_ASKED = 1_000  # newest payments of a node, and forwards
MAX_CLUES = 5


async def clues(ledger: Ledger) -> list[str]:
    """The first few; nothing where all tell the same."""
    found = []
    async for clue in _contradictions(ledger):
        found.append(clue)
        if len(found) == MAX_CLUES:
            break
    return found


async def _contradictions(ledger: Ledger) -> AsyncIterator[str]:
    passed: Counter[tuple[int, int]] = Counter()
    for payer, node in ledger.nodes.items():
        for payment in await _listed(node, "payments"):
            payee = ledger.names.get(payment["destination"], "")
            is_paid = await _is_paid(ledger.nodes, payee, payment["payment_hash"])
            is_settled = payment["status"] == "settled"
            amounts_msat = payment["amount_msat"] + payment["fee_msat"], payment["amount_msat"]
            if HUB not in (payer, payee) and is_settled and payment["parts"] == 1:
                passed[amounts_msat] += 1
            # who fights for a payment on the chain has told the node beside him nothing
            if is_paid is not is_settled and payment["payment_hash"] not in ledger.contested:
                says = "was paid" if is_paid else "was not"
                yield (
                    f"payment {payment['payment_hash'][:8]} of {payment['amount_msat']:,} msat: "
                    f"{payer} says {payment['status']}, {payee} that it {says}"
                )
    async for clue in _forwards(ledger.nodes, passed):
        yield clue


async def _forwards(nodes: Mapping[str, Node], passed: Counter[tuple[int, int]]) -> AsyncIterator[str]:
    """What the node between them earned with, and no payer knows of; or the other way round."""
    told = await _listed(nodes[HUB], "forwards") if HUB in nodes else []
    for forward in told:
        passed[forward["in_msat"], forward["out_msat"]] -= 1
    for (in_msat, out_msat), count in passed.items():
        if count > 0:
            yield f"{HUB}: no forward of {in_msat:,} msat as {out_msat:,}, and such a payment settled"
    for forward in told:
        if passed[forward["in_msat"], forward["out_msat"]] < 0:
            ways = f"from {forward['in_channel']} to {forward['out_channel']}"
            yield f"{HUB}: a forward of {forward['in_msat']:,} msat {ways}, and no payment of one part that large"


async def _is_paid(nodes: Mapping[str, Node], payee: str, payment_hash: str) -> bool:
    try:
        return bool((await nodes[payee].call("received", payment_hash=payment_hash))["paid"])
    except (CallFailed, KeyError):  # nothing came, or it is nobody whom we can ask
        return False


async def _listed(node: Node, what: str) -> list[dict[str, Any]]:
    try:
        found: list[dict[str, Any]] = await node.call(what, count=MAX_ASKED)
    except CallFailed:
        return []
    return found
