"""The tower's justice transactions: broadcast at every block, until the output is spent and buried."""

from collections.abc import Sequence
from functools import partial

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainClient, Outpoint
from node.bitcoin.transaction import txid_of
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.tower.sessions import LANE
from node.tower.store import Penalty, TowerStore

REBROADCAST_S = 60.0  # between blocks too: bitcoind may have restarted, or its mempool has room again
BURIED_BLOCKS = 100

log = logs.get("tower")


class PenaltyBroadcaster:
    def __init__(self, runtime: Runtime, client: ChainClient, store: TowerStore) -> None:
        self._runtime = runtime
        self._client = client
        self._store = store
        self._stored = {(each.breach, each.output_index): each for each in store.penalties()}
        self.by_outpoint: dict[Outpoint, Penalty] = dict(self._stored)
        self.rejected: dict[Outpoint, str] = {}
        self.found = self.confirmed = 0  # since the start
        self.is_due = True
        self._next_s = 0.0

    @property
    def pending(self) -> list[Penalty]:
        return [each for each in self.by_outpoint.values() if not each.spent_height]

    def add(self, penalty: Penalty) -> None:
        """Of several for one output, that with the highest fee stays. Only the channel's owner can sign one."""
        outpoint = penalty.breach, penalty.output_index
        known = self.by_outpoint.get(outpoint)
        if known is None:
            self.found += 1
            log.warning(
                "tower_breach", breach=penalty.breach[::-1], height=penalty.breach_height, sat=penalty.sat
            )
        best = penalty if known is None or penalty.fee_sat > known.fee_sat else known
        self.by_outpoint[outpoint] = best._replace(breach_height=penalty.breach_height, spent_height=0)
        self.is_due = True

    def note_confirmed(self, txids: Sequence[bytes]) -> None:
        if ours := {txid_of(each.tx): each for each in self.pending}:
            for each in (ours[name] for name in txids if name in ours):
                self.confirmed += 1
                log.info("tower_penalty_confirmed", txid=txid_of(each.tx)[::-1], sat=each.sat)

    async def broadcast(self, height: int) -> None:
        """Send those whose output is unspent, which a reorg may make true again. Raises ChainUnavailable."""
        if not (self.is_due or self._runtime.monotonic() >= self._next_s):
            return
        outpoints = sorted(self.by_outpoint, key=lambda each: self.by_outpoint[each].is_public)
        for outpoint, is_unspent in zip(outpoints, await self._client.unspent(outpoints), strict=True):
            penalty = self.by_outpoint[outpoint]
            spent_height = 0 if is_unspent else penalty.spent_height or max(height, 1)
            self.by_outpoint[outpoint] = penalty._replace(spent_height=spent_height)
            if is_unspent:
                await self._send(outpoint, penalty)
                continue
            self.rejected.pop(outpoint, None)
            if height - spent_height >= BURIED_BLOCKS:
                del self.by_outpoint[outpoint]
        self.is_due, self._next_s = False, self._runtime.monotonic() + REBROADCAST_S

    async def _send(self, outpoint: Outpoint, penalty: Penalty) -> None:
        try:
            # as a child, so that bitcoind's cap on the feerate does not overrule the client
            await self._client.send_raw_transaction(penalty.tx, is_child=True)
        except BitcoindRpcError as error:
            if self.rejected.get(outpoint) != str(error):
                log.warning("tower_penalty_rejected", txid=txid_of(penalty.tx)[::-1], error=str(error))
            self.rejected[outpoint] = str(error)
        else:
            self.rejected.pop(outpoint, None)

    async def store(self) -> None:
        """Write what has changed. Raises Refused."""
        for outpoint, penalty in list(self.by_outpoint.items()):
            if self._stored.get(outpoint) != penalty:
                await self._runtime.run_blocking(LANE, partial(self._store.keep, penalty))
                self._stored[outpoint] = penalty
        for outpoint in [each for each in self._stored if each not in self.by_outpoint]:
            await self._runtime.run_blocking(LANE, partial(self._store.forget, self._stored[outpoint]))
            del self._stored[outpoint]
