"""The hashes of the last fully processed blocks, stored with the changes that they caused.

After a restart, the newest of them that is still in the chain shows where to resume, and which confirmations
were reorged.
"""

from msgspec import Struct, msgpack

from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient
from node.backend.store.store import Store

KEY = "trail"
MAX_TRAIL = 100  # BOLT 5: what is that deep is irrevocable; the row stays small, as every block writes it


class ProcessedBlocks(Struct, frozen=True, array_like=True):
    blocks: tuple[BlockId, ...] = ()  # ascending, of one branch, gaps allowed
    unread_height: int | None = None  # from here up, bitcoind did not serve some blocks that a channel needs

    def to(self, tip: BlockId) -> "ProcessedBlocks":
        """The list after connecting or disconnecting blocks to reach `tip`."""
        below = tuple(block for block in self.blocks if block.height < tip.height)
        return ProcessedBlocks((*below, tip)[-MAX_TRAIL:])

    async def standing(self, client: ChainClient) -> "ProcessedBlocks":
        """The part that is still in the chain; raises ChainUnavailable."""
        now = await client.block_hashes([block.height for block in self.blocks])
        blocks = tuple(b for b, digest in zip(self.blocks, now, strict=True) if b.hash == digest)
        return ProcessedBlocks(blocks, self.unread_height)

    @property
    def height(self) -> int | None:
        return self.blocks[-1].height if self.blocks else None

    @property
    def read_height(self) -> int | None:
        """The height up to which no block has to be read again."""
        if self.height is None or self.unread_height is None:
            return self.height
        return min(self.height, self.unread_height - 1)


NOWHERE = ProcessedBlocks()


def load(store: Store) -> ProcessedBlocks:
    """The stored list. Empty if no backend, or only an earlier release, has followed the chain."""
    data = store.meta(KEY)
    return NOWHERE if data is None else msgpack.decode(data, type=ProcessedBlocks)


def encode(trail: ProcessedBlocks) -> bytes:
    return msgpack.encode(trail)
