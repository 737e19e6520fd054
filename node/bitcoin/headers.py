"""Validates block headers as a light client does: parent links, proof of work and difficulty."""

from collections.abc import Iterable, Iterator

from msgspec import Struct

from node.bitcoin.block import HEADER_SIZE
from node.crypto.hashes import hash256
from node.errors import MalformedMessage

RETARGET_BLOCKS = 2_016
MAX_RETARGET = 4  # the factor by which one adjustment can lower the difficulty


class ConsensusParams(Struct, frozen=True):
    """A network's proof-of-work limit and halving interval."""

    easiest_bits: int
    allows_easiest: bool = False  # for any block, as test networks do
    halving_blocks: int = 210_000


CONSENSUS = {
    "mainnet": ConsensusParams(0x1D00FFFF),
    "testnet": ConsensusParams(0x1D00FFFF, allows_easiest=True),
    "testnet4": ConsensusParams(0x1D00FFFF, allows_easiest=True),
    "signet": ConsensusParams(0x1E0377AE),
    "regtest": ConsensusParams(0x207FFFFF, allows_easiest=True, halving_blocks=150),
}


class BlockHeader(Struct, frozen=True, gc=False):
    """A validated header with its height and work."""

    height: int
    hash: bytes
    previous: bytes
    bits: int
    work: int  # of the branch up to here, counted from the first header that we have


def target_of(bits: int) -> int:
    """The target for these compact bits. Zero for a negative one, which no hash meets."""
    return 0 if bits & 0x800000 else (bits & 0x7FFFFF) << 8 * (bits >> 24) >> 24


def first_header(raw: bytes, height: int, consensus: ConsensusParams) -> BlockHeader:
    """Parse a header whose parent is unknown. Raises MalformedMessage."""
    digest, bits = hash256(raw), int.from_bytes(raw[72:76], "little")
    target = target_of(bits)
    is_met = int.from_bytes(digest, "little") <= target <= target_of(consensus.easiest_bits)
    if len(raw) != HEADER_SIZE or not is_met:
        raise MalformedMessage(f"header {height} lacks its proof of work")
    return BlockHeader(height, digest, raw[4:36], bits, (1 << 256) // (target + 1))


def extend(parent: BlockHeader, raws: Iterable[bytes], consensus: ConsensusParams) -> Iterator[BlockHeader]:
    """The headers that follow `parent`, in order. Raises MalformedMessage."""
    for raw in raws:
        alone = first_header(raw, parent.height + 1, consensus)
        if alone.previous != parent.hash:
            raise MalformedMessage(f"header {alone.height} does not follow the one before")
        if alone.height % RETARGET_BLOCKS:
            is_hard_enough = alone.bits == parent.bits
        else:
            is_hard_enough = target_of(alone.bits) <= MAX_RETARGET * target_of(parent.bits)
        if not (is_hard_enough or consensus.allows_easiest):
            raise MalformedMessage(f"header {alone.height} has the wrong difficulty")
        parent = BlockHeader(alone.height, alone.hash, alone.previous, alone.bits, parent.work + alone.work)
        yield parent


class HeaderTree:
    """The recent headers of all branches. Mutable."""

    def __init__(self, headers: Iterable[BlockHeader] = ()) -> None:
        self.by_hash = {header.hash: header for header in headers}
        self.lowest_height = min((header.height for header in self.by_hash.values()), default=0)

    def add(self, headers: Iterable[BlockHeader]) -> None:
        self.by_hash |= {header.hash: header for header in headers}

    def branch(self, tip: BlockHeader, lowest_height: int = 0) -> Iterator[BlockHeader]:
        """From `tip` down, as far as it is known."""
        header: BlockHeader | None = tip
        while header is not None and header.height >= lowest_height:
            yield header
            header = self.by_hash.get(header.previous)

    def contains(self, tip: BlockHeader, header: BlockHeader) -> bool:
        return header in self.branch(tip, header.height)

    def keep(self, tips: Iterable[BlockHeader], lowest_height: int) -> None:
        """Prune the lower headers, and the branches that lead to none of `tips`."""
        self.lowest_height = max(self.lowest_height, lowest_height)
        self.by_hash = {each.hash: each for tip in tips for each in self.branch(tip, lowest_height)}
