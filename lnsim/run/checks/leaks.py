"""What payments leave behind: the same few are made again and again, and whatever grows with each round is a leak."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise, permutations

from lnsim.run.checks.afterwards import Channels, can_pay, pay
from lnsim.run.checks.ledger import Ledger
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import HUB

REST_S = 2.0  # a payment is over for its payer before both ends of each channel are
ROUNDS = 4  # the first one fills what is empty after a start
# What is meant to grow: history, and what is bounded elsewhere.
HISTORY = frozenset(
    {
        *("table invoices", "table payments", "table forwarded", "table not_forwarded", "table gone_htlcs"),
        "Sending._ended",  # the newest thousand
        "GraphAges._samples",  # the newest 600, one for each second in which the graph changed
        *("table seen_onions", "ReplayLog._entries"),  # until the blocks at which their HTLCs expire
        "Depot._blobs",  # one of each peer with channels, which has it kept when it comes to that
    }
)


async def leaks(stage: Stage, ledger: Ledger, channels: Channels) -> list[str]:
    """In words; nothing where nobody can look inside."""
    peers = [name for name in channels if name != HUB and can_pay(name, HUB, channels)]
    pairs = [(HUB, name) for name in peers[:1] if can_pay(HUB, name, channels)]
    pairs += [(name, HUB) for name in peers[:1]]
    pairs += [pair for pair in permutations(peers[:2], 2) if can_pay(*pair, channels)]
    seen = [await stage.sizes()]
    if not (pairs and seen[0]):
        return []
    for _ in range(ROUNDS):
        for payer, payee in pairs:
            await pay(ledger, payer, payee)
        await asyncio.sleep(REST_S)
        seen.append(await stage.sizes())
    return list(_growing(seen))


def _growing(seen: Sequence[Counter[str]]) -> Iterator[str]:
    """By the same in each round."""
    for name in sorted(seen[-1].keys() - HISTORY):
        steps = {after[name] - before[name] for before, after in pairwise(seen[1:])}
        if len(steps) == 1 and (more := steps.pop()) > 0:
            yield f"hub: {name} grows by {more} with every few payments, and is {seen[-1][name]} long"
