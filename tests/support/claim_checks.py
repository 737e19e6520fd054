"""A channel closed at a chosen point, and whether the consensus engine accepts our claims."""

from channel_pair import FEATURES, HEIGHT, Pair
from msgspec.structs import replace

from lnsim.chain.engine import ValidationEngine
from lnsim.chain.model import ChainUtxo
from node.bitcoin.transaction import Transaction, TxIn, TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.model import decode, encode
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import breach_awaiting_log
from node.channel.step import step

CLOSED_AT = HEIGHT + 10
WALLET = b"\0\x14" + bytes(20)


class Life:
    """A pair stopped after some messages, and every commitment that either side ever could publish."""

    def __init__(self, kind, offerer: str, outcome: str, messages: int) -> None:
        self.pair = Pair(features=replace(FEATURES, zero_fee=kind.zero_fee)).ready(kind)
        self.published = {end.name: {} for end in self.pair.ends}
        start = len(self.pair.transcript)
        sender = getattr(self.pair, offerer)
        receiver = self.pair.other(sender)
        ids = [
            self.pair.add(sender, amount_msat, seed) for seed, amount_msat in enumerate((30_000_000, 400_000))
        ]
        decided = outcome == "open"
        while len(self.pair.transcript) - start < messages:
            self._remember()
            before = len(self.pair.transcript)
            self.pair.settle(until=lambda before=before: len(self.pair.transcript) > before)
            if len(self.pair.transcript) == before:  # at rest
                if decided:
                    break
                decided = True
                for seed, htlc_id in enumerate(ids):
                    if outcome == "fulfilled":
                        self.pair.fulfill(receiver, htlc_id, seed)
                    else:
                        self.pair.fail(receiver, htlc_id)
        self._remember()
        self.ended = len(self.pair.transcript) - start < messages

    def _remember(self) -> None:
        for end in self.pair.ends:
            number = end.channel.local_commit.number
            self.published[end.name][number] = published(end.channel, end.keys)


class Seen:
    """One side after a block held a commitment. It goes on with a copy: the pair is asked about others as well."""

    def __init__(self, life: Life, end, tx: bytes) -> None:
        self.keys, self.policy, self.log = end.keys, end.policy, list(end.log)
        self.channel = decode(encode(end.channel))
        self.told: list[fx.Effect] = []
        self.do(ev.FundingSpent(tx, CLOSED_AT))
        if (number := breach_awaiting_log(self.channel)) is not None:
            rows = [e for e in self.log if isinstance(e, fx.StoreRevocationLog)]
            since = [e.data for e in rows if e.first_number <= number <= e.last_number]
            self.do(ev.RevocationLogLoaded(tuple(since)))

    def do(self, event) -> None:
        self.channel, effects = step(self.channel, event, self.keys, self.policy)
        self.channel = decode(encode(self.channel))  # a restart at any moment changes nothing
        self.told += effects

    @property
    def kind(self) -> str:
        return self.channel.spent.kind

    def claims(self):
        return claims(self.channel, self.keys)


def accepted(engine: ValidationEngine, seen: Seen, claim, outputs) -> bool:
    """Whether the engine takes what our witness opens."""
    paid = claim.pays or TxOut(claim.sat, WALLET)
    spent = TxIn(claim.txid, claim.output_index, claim.sequence)
    bare = Transaction(claim.version, (spent,), (paid,), claim.locktime).serialize()
    tx = signed(seen.channel, seen.keys, claim, bare, 0)
    output = outputs[claim.output_index]
    return not engine.refused_inputs(tx, [ChainUtxo(output.sat, output.script, CLOSED_AT, False)])
