"""Steps of a pure channel after a force close."""

import pytest
from channel_pair import ANCHORS, STATIC, Pair
from claim_checks import CLOSED_AT

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import breach_awaiting_log

TYPES = pytest.mark.parametrize("kind", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])


def whats(end) -> list[str]:
    return sorted(claim.what for claim in claims(end.channel, end.keys))


def confirm(end, tx: bytes, height: int = CLOSED_AT) -> None:
    end.do(ev.FundingSpent(tx, height))
    if (number := breach_awaiting_log(end.channel)) is not None:
        gone = [e.data for e in end.told(fx.StoreRevocationLog) if e.first_number <= number <= e.last_number]
        end.do(ev.RevocationLogLoaded(tuple(gone)))


def later(end, blocks: int) -> None:
    start = end.channel.height
    for height in range(start + 1, start + blocks + 1):
        end.do(ev.NewBlock(height))


def pending(pair: Pair, *amounts_msat: int, seed: int = 1) -> list[int]:
    """HTLCs from Alice to Bob, one hash for all, irrevocably committed."""
    ids = [pair.add(pair.alice, amount_msat, seed) for amount_msat in amounts_msat]
    pair.settle()
    return ids
