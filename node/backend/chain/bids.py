"""The sweep that is out for each output, what the mempool holds in its place, and what replacing that costs (RBF).

The mempool is the authority. A bid counts once bitcoind has answered, and a replacement is priced by the fee of what it
replaces, so neither a restart nor a slow disk makes us outbid ourselves.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from msgspec import Struct

from node.backend.chain.chain_client import ChainClient, MempoolEntry, Outpoint, RpcError
from node.backend.chain.publisher import Publisher
from node.backend.channels.channels import Record
from node.bitcoin.transaction import txid
from node.channel.claim_fees import INCREMENT_PER_KW, TARGETS, fee_sat, is_worth_bumping, paced
from node.channel.claims import Claim
from node.errors import Refused
from node.runtime import logs

log = logs.get("claim")


class Bid(Struct, frozen=True):
    """What bitcoind has accepted for an output."""

    txid: bytes
    feerate_per_kw: int


class Due(Struct, frozen=True):
    """An output that the next block may give us."""

    record: Record
    claim: Claim
    spender: bytes | None  # in the mempool


class Offer(Struct, frozen=True):
    """The feerate to bid, and what the mempool takes at least in place of what it has."""

    feerate_per_kw: int
    least_per_kw: int = 0
    least_fee_sat: int = 0


class Bids:
    def __init__(self, client: ChainClient, publisher: Publisher) -> None:
        self._client = client
        self._publisher = publisher
        self._bids: dict[Outpoint, Bid] = {}
        self._offered: dict[
            Outpoint, tuple[int, int]
        ] = {}  # the last feerate, accepted or not, and its height
        self._wished: dict[bytes, int] = {}  # by channel: the least that an operator wants to pay
        self.obstacles: dict[Outpoint, str] = {}  # why an output has no bid, for people

    def get(self, outpoint: Outpoint) -> Bid | None:
        return self._bids.get(outpoint)

    def is_ours(self, outpoint: Outpoint, spender: bytes | None) -> bool:
        known = self._bids.get(outpoint)
        return known is not None and known.txid == spender

    def wish(self, record: Record, feerate_per_kw: int) -> None:
        """Nothing of this channel is bid less until the next restart."""
        self._wished[record.channel.channel_id] = feerate_per_kw

    def wished(self, record: Record) -> int:
        return self._wished.get(record.channel.channel_id, 0)

    def keep(self, outpoints: Collection[Outpoint]) -> None:
        """Forget all others: a block has spent them, or a reorg has removed them."""
        for known in (self._bids, self._offered, self.obstacles):
            for outpoint in known.keys() - outpoints:
                del known[outpoint]

    async def refresh(self, claims: Sequence[tuple[Record, Claim]]) -> list[Due]:
        """Those that no block has spent, each with its spender. Bids that left the mempool are broadcast again.

        Raises ChainUnavailable where that is impossible. A lookup that fails only costs a needless broadcast.
        """
        outpoints = [claim.outpoint for _, claim in claims]
        spenders: dict[Outpoint, bytes | None] = dict.fromkeys(outpoints)
        with suppress(Refused):
            spenders |= zip(outpoints, await self._client.mempool_spenders(outpoints), strict=True)
        idle = [outpoint for outpoint, spender in spenders.items() if spender is None]
        with suppress(Refused):
            for outpoint, is_unspent in zip(idle, await self._client.unspent(idle), strict=True):
                if not is_unspent:  # by a block that we are yet to process
                    del spenders[outpoint]
        again: dict[bytes, bool] = {}
        for outpoint in spenders:
            if spenders[outpoint] is None:
                spenders[outpoint] = await self._broadcast_again(outpoint, again)
            await self._note(outpoint, spenders[outpoint])
        return [
            Due(record, claim, spenders[claim.outpoint])
            for record, claim in claims
            if claim.outpoint in spenders
        ]

    async def _broadcast_again(self, outpoint: Outpoint, tried: dict[bytes, bool]) -> bytes | None:
        """It is signed already, so this works with a locked wallet too."""
        for name in self._publisher.claims_of(outpoint):
            if name not in tried:
                tried[name] = await self._publisher.resend_claim(name)
            if tried[name]:
                return name
        return None

    async def _note(self, outpoint: Outpoint, spender: bytes | None) -> None:
        """Adopt a stored bid that the mempool has, and give up those that it has not."""
        if spender is not None and self.is_ours(outpoint, spender):
            return
        stored = self._publisher.claims_of(outpoint)
        self._publisher.drop_claims(name for name in stored if name != spender)
        if (known := self._bids.pop(outpoint, None)) is not None:
            self._offered.setdefault(outpoint, (known.feerate_per_kw, 0))
        if spender is not None and spender in stored:
            entry = await self.entry(spender)
            self.adopt(outpoint, Bid(spender, 0 if entry is None else entry.feerate_per_kw))

    def adopt(self, outpoint: Outpoint, bid: Bid) -> None:
        """One that was made before a restart."""
        self._bids[outpoint] = bid
        self._offered.setdefault(outpoint, (bid.feerate_per_kw, 0))

    async def entry(self, name: bytes) -> MempoolEntry | None:
        """None also where bitcoind does not say: then it is bitcoind that judges our replacement."""
        try:
            return await self._client.mempool_entry(name)
        except Refused as error:
            log.warning("mempool_entry_unknown", txid=name[::-1].hex(), error=str(error))
            return None

    def paced(self, outpoint: Outpoint, wanted: int, height: int, estimates: Mapping[int, int]) -> int:
        """As much of `wanted` as the last offer's failure to confirm justifies."""
        last, last_height = self._offered.get(outpoint, (0, height))
        return paced(wanted, estimates[TARGETS[0]], last, is_next_block=height > last_height)

    def offered(self, outpoint: Outpoint, feerate_per_kw: int, height: int) -> None:
        last, last_height = self._offered.get(outpoint, (0, height))
        self._offered[outpoint] = feerate_per_kw, height if feerate_per_kw > last else last_height

    async def offer(self, due: Due, wanted: int, most: int, weight: int) -> Offer | None:
        """The next bid, of about `weight`; None where the one that is out will do, or a rival pays more than `most`."""
        outpoint = due.claim.outpoint
        if due.spender is None:  # whoever evicts a bid must not reset its feerate
            return Offer(max(wanted, min(most, self._offered.get(outpoint, (0, 0))[0])))
        is_ours = self.is_ours(outpoint, due.spender)
        if is_ours and not is_worth_bumping(self._bids[outpoint].feerate_per_kw, wanted):
            return None
        entry = await self.entry(due.spender)
        if entry is None:
            return Offer(wanted)
        least_fee_sat = entry.descendant_fee_sat + fee_sat(INCREMENT_PER_KW, weight)
        least = entry.feerate_per_kw + INCREMENT_PER_KW
        needed = max(least, -(-least_fee_sat * 1_000 // weight))
        if needed > max(wanted, 0 if is_ours else most):
            if not is_ours:
                self.obstacles[outpoint] = "outbid by the peer"
                log.warning("not_worth_more", what=due.claim.what, sat=due.claim.sat, feerate_per_kw=needed)
            return None
        return Offer(max(wanted, needed), least, least_fee_sat)

    async def place(self, claims: Sequence[Claim], tx: bytes, feerate_per_kw: int, height: int) -> None:
        """Store and broadcast a bid. Raises Refused; the one before stays in force then."""
        for claim in claims:
            self.offered(claim.outpoint, feerate_per_kw, height)
        try:
            await self._publisher.send_claim(tx)
        except RpcError as error:
            self.obstacles |= {claim.outpoint: f"rejected by bitcoind: {error}" for claim in claims}
            raise
        bid = Bid(txid(tx), feerate_per_kw)
        for claim in claims:
            self._bids[claim.outpoint] = bid
            self.obstacles.pop(claim.outpoint, None)
        log.info(
            "claim",
            what=claims[0].what,
            outputs=len(claims),
            sat=sum(claim.sat for claim in claims),
            txid=bid.txid[::-1].hex(),
            feerate_per_kw=feerate_per_kw,
            deadline_height=claims[0].deadline_height,
        )
