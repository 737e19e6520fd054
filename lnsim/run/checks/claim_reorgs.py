"""Reorgs the blocks that confirm a force close's claims, to check that each node claims them again."""

from collections.abc import Awaitable, Callable, Iterator, Sequence

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.waiting import wait_until
from lnsim.scenario.stage import StageChain
from node.schema.closing import ForceCloseInfo, SweepInfo

ROOM_BLOCKS = 16  # before any deadline: nodes reckon with 12 to confirm, and a reorg takes 4 more
NOTICE_TIMEOUT_S = 60.0
POLL_S = 0.05

Views = Sequence[ForceCloseInfo]


class ClaimReorger:
    """Undoes each claim at most once."""

    def __init__(self, chain: StageChain, count: int, recorder: MetricsRecorder) -> None:
        self._chain = chain
        self._count = count
        self._recorder = recorder
        self._undone = set[str]()
        recorder.count("closes.claim_reorgs", 0)

    async def undo(
        self, before: Views, closes: Callable[[], Awaitable[Views | None]], blocks: int, height: int
    ) -> int:
        """Reorg out the last `blocks` if they confirmed a claim that was pending `before`.

        Returns the height.

        Raises CallFailed if a node still treats the claim as confirmed.
        """
        if not self._count or not all(close["depth"] for close in before):
            return height
        deadlines = (claim["deadline_height"] for claim in _claims(before))
        if any(each is not None and each < height + ROOM_BLOCKS for each in deadlines):
            return height
        after = await closes()
        if after is None or [each["depth"] - blocks for each in after] != [each["depth"] for each in before]:
            return height  # a node lags, or other blocks came too
        confirmed = {claim["outpoint"] for claim in _claims(before) if claim["txid"]} - _outpoints(after)
        if confirmed <= self._undone:
            return height
        self._count -= 1
        self._undone |= confirmed
        self._recorder.count("closes.claim_reorgs")
        self._recorder.mark("fault", f"reorg of {blocks} with {len(confirmed)} claims")
        height = await self._chain.reorg(blocks, empty=True)
        # an HTLC may stay decided: a preimage counts once it was seen
        wanted = confirmed & {each["outpoint"] for each in _claims(before) if each["deadline_height"] is None}

        async def are_open_again() -> bool:
            # another workload's block confirms them again
            return wanted <= _outpoints(await closes() or ()) or await self._chain.height() > height

        told = f"claims that a reorg took back are open again ({', '.join(sorted(wanted))})"
        await wait_until(are_open_again, NOTICE_TIMEOUT_S, told, POLL_S)
        return height


def _claims(closes: Views) -> Iterator[SweepInfo]:
    return (claim for close in closes for claim in close["claims"])


def _outpoints(closes: Views) -> set[str]:
    return {claim["outpoint"] for claim in _claims(closes)}
