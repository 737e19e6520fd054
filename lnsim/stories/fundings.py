"""Follows a channel on the chain, through its splices to its close, without asking its nodes."""

from typing import Literal, NamedTuple

from lnsim.process.api_client import ChainRpcClient
from node.bitcoin.block import ChainTransaction, parse_block

COMMITMENT_LOCKTIME_BYTE = 0x20  # BOLT 3
P2WSH_PREFIX, P2WSH_BYTES = b"\x00\x20", 34

CloseKind = Literal["cooperative", "force"]


class StoryFunding(NamedTuple):
    """A channel's latest confirmed funding output, and the kind of close that has spent it, if any."""

    outpoint: str
    sat: int
    close: CloseKind | None


class FundingFollower:
    """The confirmed transactions of a story."""

    def __init__(self, rpc: ChainRpcClient, first_height: int) -> None:
        self._rpc = rpc
        self._first_height = first_height
        self._hashes: list[str] = []
        self._sats: dict[str, int] = {}  # by outpoint
        self._spenders: dict[str, ChainTransaction] = {}

    async def catch_up(self) -> None:
        height = await self._rpc.call("getblockcount")
        last = self._first_height + len(self._hashes) - 1
        if self._hashes and (last > height or await self._rpc.call("getblockhash", last) != self._hashes[-1]):
            self._hashes, self._sats, self._spenders = [], {}, {}
        while (next_height := self._first_height + len(self._hashes)) <= height:
            block_hash = await self._rpc.call("getblockhash", next_height)
            block = parse_block(bytes.fromhex(await self._rpc.call("getblock", block_hash, 0)))
            self._hashes.append(block_hash)
            for tx in block.transactions[1:]:
                self._sats |= {_outpoint(tx.txid, index): out.sat for index, out in enumerate(tx.outputs)}
                self._spenders |= {_outpoint(spent.txid, spent.vout): tx for spent in tx.inputs}

    def follow(self, outpoint: str) -> StoryFunding:
        """The wallets of a story have no P2WSH address, so a spend that has such an output is a splice."""
        close: CloseKind | None = None
        while close is None and (spender := self._spenders.get(outpoint)):
            scripts = [out.script for out in spender.outputs]
            funding = [
                i for i, s in enumerate(scripts) if len(s) == P2WSH_BYTES and s.startswith(P2WSH_PREFIX)
            ]
            if spender.locktime >> 24 == COMMITMENT_LOCKTIME_BYTE:
                close = "force"
            elif not funding:
                close = "cooperative"
            else:
                outpoint = _outpoint(spender.txid, funding[0])
        return StoryFunding(outpoint, self._sats.get(outpoint, 0), close)


def _outpoint(txid: bytes, index: int) -> str:
    return f"{txid[::-1].hex()}:{index}"
