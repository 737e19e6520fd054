"""What each node says that it sent, received and earned, held against what the payments of the run were."""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from lnsim.process.api_client import CallFailed, Node
from lnsim.run.checks.ledger import Ledger


class Totals(Struct, frozen=True):
    """Of one node, since its first day."""

    sent_msat: int = 0
    sent_fees_msat: int = 0
    received_msat: int = 0
    forward_fees_msat: int = 0

    def since(self, before: "Totals") -> "Totals":
        return Totals(*(getattr(self, name) - getattr(before, name) for name in self.__struct_fields__))


async def read(nodes: Mapping[str, Node]) -> dict[str, Totals]:
    """By name; without those that keep no such books."""
    found = {}
    for name, node in nodes.items():
        try:
            days = await node.call("days")
        except CallFailed:
            continue
        found[name] = Totals(*(sum(day[field] for day in days) for field in Totals.__struct_fields__))
    return found


def attribute(before: Mapping[str, Totals], after: Mapping[str, Totals], ledger: Ledger) -> None:
    """In a network a payer does not know who took which part of its fee; who keeps books does."""
    for name in sorted(before.keys() & after.keys()) if not (ledger.hub_alone or ledger.forced) else ():
        ledger.earned(name, after[name].since(before[name]).forward_fees_msat)


def differences(before: Mapping[str, Totals], after: Mapping[str, Totals], ledger: Ledger) -> Iterator[str]:
    """Nothing is known of payments that were decided on the chain, or made by guests."""
    for name in sorted(before.keys() & after.keys()) if not (ledger.forced or ledger.has_guests) else ():
        told = after[name].since(before[name])
        for field, there in ledger.totals(name).items():
            if (here := getattr(told, field)) != there:
                yield f"{name}: {field} grew by {here:,}, and its payments make {there:,}"
