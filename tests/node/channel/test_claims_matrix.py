"""Every commitment that can end a channel, at every moment of an HTLC's life, seen from both sides.

Bitcoin Core's engine judges each witness. What is asserted is BOLT 5 in one sentence each: who may take an output can,
nobody has an output without an owner, a cheater keeps nothing, and an HTLC that came to nothing is told once.
"""

from itertools import product

import pytest
from channel_pair import ANCHORS, HEIGHT, STATIC, Pair
from msgspec.structs import replace

from lnsim.chain.engine import Engine
from lnsim.chain.model import Coin
from node.bitcoin.scripts import anchor, p2wsh
from node.bitcoin.transaction import Input, Output, Transaction, parse, txid
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.model import decode, encode
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import SETTLED_BLOCKS, revoked_unread
from node.channel.step import step

CLOSED_AT = HEIGHT + 10
WALLET = b"\0\x14" + bytes(20)
MAX_STEPS = 40  # an HTLC that comes and goes takes 12 messages


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    return Engine(tmp_path_factory.mktemp("engine"))


class Life:
    """A pair stopped after some messages, and every commitment that either side ever could publish."""

    def __init__(self, kind, offerer: str, outcome: str, messages: int) -> None:
        self.pair = Pair().ready(kind)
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
        if (number := revoked_unread(self.channel)) is not None:
            rows = [e for e in self.log if isinstance(e, fx.StoreGone)]
            since = [e.data for e in rows if e.first_number <= number <= e.last_number]
            self.do(ev.RevokedFound(tuple(since)))

    def do(self, event) -> None:
        self.channel, effects = step(self.channel, event, self.keys, self.policy)
        self.channel = decode(encode(self.channel))  # a restart at any moment changes nothing
        self.told += effects

    @property
    def kind(self) -> str:
        return self.channel.spent.kind

    def claims(self):
        return claims(self.channel, self.keys)


def accepted(engine: Engine, seen: Seen, claim, outputs) -> bool:
    """Whether the engine takes what our witness opens."""
    paid = claim.pays or Output(claim.sat, WALLET)
    spent = Input(claim.txid, claim.output_index, claim.sequence)
    bare = Transaction(2, (spent,), (paid,), claim.locktime).serialize()
    tx = signed(seen.channel, seen.keys, claim, bare, 0)
    output = outputs[claim.output_index]
    return not engine.refused_inputs(tx, [Coin(output.sat, output.script, CLOSED_AT, False)])


def owned(seen: Seen, tx: bytes) -> set[int]:
    """The outputs that are somebody's: all but the anchors."""
    channel = seen.channel
    anchors = {p2wsh(anchor(party.funding_pubkey)) for party in (channel.local, channel.remote)}
    return {index for index, output in enumerate(parse(tx).outputs) if output.script not in anchors}


def told_once(seen: Seen, life: Life) -> None:
    """What became of the HTLCs that this side had offered, once their outputs are gone without a preimage."""
    for claim in seen.claims():
        spend = Transaction(2, (Input(claim.txid, claim.output_index, witness=(b"s", b"", b"s")),), (), 0)
        seen.do(ev.OutputSpent(claim.output_index, _with_output(spend), CLOSED_AT + 1))
    for height in range(CLOSED_AT, CLOSED_AT + SETTLED_BLOCKS + 3):
        seen.do(ev.Block(height))
    failed = [e.htlc_id for e in seen.told if isinstance(e, fx.HtlcFailed | fx.HtlcDropped)]
    before = [e.htlc_id for e in seen.log if isinstance(e, fx.HtlcFulfilled | fx.HtlcFailed | fx.HtlcDropped)]
    assert len(failed) == len(set(failed)), "told once"
    assert not set(failed) & set(before), "nothing that was decided before is decided again"
    if seen.kind != "own_old":
        assert set(failed) | set(before) >= set(seen.channel.offered), "and nothing is forgotten"


def _with_output(tx: Transaction) -> bytes:
    return replace(tx, outputs=(Output(1_000, WALLET),)).serialize()


# bolt5.general.resolve, bolt5.theirs.either
@pytest.mark.parametrize("kind", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
@pytest.mark.parametrize("offerer", ["alice", "bob"])
@pytest.mark.parametrize("outcome", ["open", "fulfilled", "failed"])
def test_whatever_ends_a_channel_everybody_gets_what_is_theirs(engine, kind, offerer, outcome) -> None:
    combinations = 0
    for messages in range(MAX_STEPS):
        life = Life(kind, offerer, outcome, messages)
        for holder in life.pair.ends:
            other = life.pair.other(holder)
            newest = max(life.published[holder.name])
            for number, tx in life.published[holder.name].items():
                ours, theirs = Seen(life, holder, tx), Seen(life, other, tx)
                assert ours.kind == ("local" if number == newest else "own_old")
                assert theirs.kind in {"remote", "remote_next", "revoked"}
                outputs = parse(tx).outputs
                taken = {}
                for name, seen in (("holder", ours), ("other", theirs)):
                    mine = seen.claims()
                    assert all(accepted(engine, seen, claim, outputs) for claim in mine), (
                        messages,
                        seen.kind,
                    )
                    taken[name] = {claim.output_index for claim in mine}
                everything = owned(ours, tx)
                if theirs.kind == "revoked":
                    assert taken["other"] == everything, "a cheater keeps nothing"
                elif number == newest:
                    assert taken["holder"] | taken["other"] == everything, "each output has an owner"
                assert all(claim.txid == txid(tx) for claim in ours.claims())
                for seen in (ours, theirs):
                    told_once(seen, life)
                combinations += 2
        if life.ended:
            break
    print(f"{combinations} combinations")
    assert combinations > 40


def test_there_is_nothing_that_was_not_tried() -> None:  # bolt5.theirs.either
    """Kinds of commitments that a run above meets, by both sides."""
    met = set()
    for messages, offerer in product(range(8), ("alice", "bob")):
        life = Life(ANCHORS, offerer, "open", messages)
        for holder in life.pair.ends:
            for tx in life.published[holder.name].values():
                met |= {Seen(life, holder, tx).kind, Seen(life, life.pair.other(holder), tx).kind}
    assert met == {"local", "own_old", "remote", "remote_next", "revoked"}
