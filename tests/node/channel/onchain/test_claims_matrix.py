"""Every commitment that can end a channel, at every moment of an HTLC's life, seen from both sides.

Bitcoin Core's engine judges each witness. What is asserted is BOLT 5 in one sentence each: who may take an output can,
nobody has an output without an owner, a cheater keeps nothing, and an HTLC that came to nothing is told once.
"""

from itertools import product

import pytest
from channel_pair import ANCHORS, STATIC, ZERO_FEE
from claim_checks import CLOSED_AT, WALLET, Life, Seen, accepted
from msgspec.structs import replace

from node.bitcoin.scripts import PAY_TO_ANCHOR, anchor, p2wsh
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.onchain.spends import SETTLED_BLOCKS

MAX_STEPS = 40  # an HTLC that comes and goes takes 12 messages


def owned(seen: Seen, tx: bytes) -> set[int]:
    """The outputs that are somebody's: all but the anchors."""
    channel = seen.channel
    anchors = {
        PAY_TO_ANCHOR,
        *(p2wsh(anchor(party.funding_pubkey)) for party in (channel.local, channel.remote)),
    }
    return {index for index, output in enumerate(parse(tx).outputs) if output.script not in anchors}


def told_once(seen: Seen, life: Life) -> None:
    """What became of the HTLCs that this side had offered, once their outputs are gone without a preimage."""
    for claim in seen.claims():
        spend = Transaction(2, (TxIn(claim.txid, claim.output_index, witness=(b"s", b"", b"s")),), (), 0)
        seen.do(ev.OutputSpent(claim.output_index, _with_output(spend), CLOSED_AT + 1))
    for height in range(CLOSED_AT, CLOSED_AT + SETTLED_BLOCKS + 3):
        seen.do(ev.NewBlock(height))
    failed = [e.htlc_id for e in seen.told if isinstance(e, fx.HtlcFailed | fx.HtlcDropped)]
    before = [e.htlc_id for e in seen.log if isinstance(e, fx.HtlcFulfilled | fx.HtlcFailed | fx.HtlcDropped)]
    assert len(failed) == len(set(failed)), "told once"
    assert not set(failed) & set(before), "nothing that was decided before is decided again"
    if seen.kind != "own_old":
        assert set(failed) | set(before) >= set(seen.channel.offered), "and nothing is forgotten"


def _with_output(tx: Transaction) -> bytes:
    return replace(tx, outputs=(TxOut(1_000, WALLET),)).serialize()


# bolt5.general.resolve, bolt5.theirs.either
@pytest.mark.parametrize("kind", [ANCHORS, STATIC, ZERO_FEE], ids=["anchors", "static_remotekey", "zero_fee"])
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
                assert all(claim.txid == txid_of(tx) for claim in ours.claims())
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
