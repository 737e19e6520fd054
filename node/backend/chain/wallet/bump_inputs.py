"""The wallet's UTXOs in every fee bump that may still confirm, also one that was evicted or replaced.

Other mempools may keep such a bump. If it confirmed, a funding that spends one of these would never open its channel.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct, msgpack

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META

KEY = "fee_bump_inputs"
MEMPOOL_EXPIRY_BLOCKS = 2_016  # Bitcoin Core's two weeks


class BumpInput(Struct, frozen=True, array_like=True):
    outpoint: Outpoint  # the wallet's
    claimed: Outpoint  # the anchor or an HTLC that the bump spends with it
    channel_id: bytes
    height: int  # of its last broadcast


class BumpInputs:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._known: dict[tuple[Outpoint, Outpoint], BumpInput] = {}

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self._known = {(e.outpoint, e.claimed): e for e in msgpack.decode(data, type=list[BumpInput])}

    @property
    def outpoints(self) -> frozenset[Outpoint]:
        return frozenset(outpoint for outpoint, _ in self._known)

    @property
    def all(self) -> list[BumpInput]:
        return list(self._known.values())

    def set(self, inputs: Iterable[BumpInput]) -> None:
        """Replace the set. The caller waits for the journal before it broadcasts."""
        known = {(each.outpoint, each.claimed): each for each in inputs}
        if known != self._known:
            self._known = known
            self._journal.write(META.put, KEY, msgpack.encode(self.all))

    async def prune(
        self, client: ChainClient, height: int, claimed: Collection[Outpoint], waiting: Collection[bytes]
    ) -> None:
        """Forget the inputs of bumps that can no longer confirm. Raises Refused.

        `claimed` are the outputs still to be swept, and `waiting` the channels with an unconfirmed
        commitment. A child stays valid when its commitment confirms without it.
        """
        done = [each for each in self.all if each.claimed not in claimed and each.channel_id not in waiting]
        if not done:
            return
        outpoints = list({outpoint: None for each in done for outpoint in (each.outpoint, each.claimed)})
        is_unspent = dict(zip(outpoints, await client.unspent(outpoints), strict=True))
        dead = {
            each
            for each in done
            if not (is_unspent[each.outpoint] and is_unspent[each.claimed])
            or height >= each.height + MEMPOOL_EXPIRY_BLOCKS
        }
        self.set(each for each in self.all if each not in dead)
