"""Calls about what pathfinding has learned from past payments (LND: mission control)."""

from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import asdict

from node.backend.api import given_routes
from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.errors import Invalid
from node.pathfinding.pair_history import MAX_PAIRS, Pair, PairResult
from node.payment.invoice import MAX_AMOUNT_MSAT

Amount = Annotated[int, Meta(ge=0, le=MAX_AMOUNT_MSAT)]
Time = Annotated[float, Meta(ge=0)]


class GivenPair(Struct, frozen=True, forbid_unknown_fields=True):
    """As `pairs` shows it."""

    source: str
    target: str
    success_msat: Amount = 0
    success_s: Time = 0.0
    failure_msat: Amount = 0
    failure_s: Time = 0.0


class PairCalls(Calls):
    async def pairs(self) -> list[View]:
        """List the last success and failure of this node's HTLCs between two nodes (mission control).

        A time of 0 means never, and a failure of 0 msat holds for any amount.
        """
        return await listed(_shown(*each) for each in tuple(self._node.sending.history.results.items()))

    async def importpairs(self, *, pairs: list[GivenPair], force: bool = False) -> View:
        """Add results to `pairs`, and weigh routes by them. Without `force`, only those newer than the node's own count."""
        if len(pairs) > MAX_PAIRS:
            raise Invalid(f"pairs: {len(pairs)} entries given; use at most {MAX_PAIRS}")
        results = [(given_routes.pair(each.source, each.target, "pairs"), _result(each)) for each in pairs]
        await self._refresh_topology()
        await listed(self._import(pair, result, force=force) for pair, result in results)
        return {}

    def _import(self, pair: Pair, result: PairResult, *, force: bool) -> View:
        history = self._node.sending.history
        (history.put if force else history.merge)(pair, result)
        self._node.pathfinding.believe(pair, history.get(pair))
        return {}  # `listed` spreads the work over turns of the loop

    async def resetpairs(self) -> View:
        """Forget all that past payments and `importpairs` showed about other nodes' channels."""
        self._node.learned.forget()
        return {}

    async def probability(self, *, source: str, target: str, amount_msat: int) -> View:
        """Estimate the chance that one node can forward an amount to another: 0 if they have no public channel."""
        pair = given_routes.pair(source, target, "source and target")
        await self._refresh_topology()
        return {
            "probability": self._probability(pair, amount_msat) or 0.0,
            **_shown(pair, self._node.sending.history.get(pair)),
        }


def _result(pair: GivenPair) -> PairResult:
    return PairResult(
        success_msat=pair.success_msat,
        success_s=pair.success_s,
        failure_msat=pair.failure_msat,
        failure_s=pair.failure_s,
    )


def _shown(pair: Pair, result: PairResult) -> View:
    return {"source": pair[0].hex(), "target": pair[1].hex(), **asdict(result)}
