"""A kit is signed without building the commitment, so each is checked here against the peer's real transaction."""

import random

import pytest
from channel_pair import Pair

from node.bitcoin import justice
from node.bitcoin.block import parse_transaction
from node.bitcoin.commitment import (
    CommitmentParams,
    HtlcOutput,
    build_commitment,
    commitment_points,
    holder_output,
    is_trimmed,
)
from node.bitcoin.formats import ANCHORS, STATIC_REMOTEKEY, ZERO_FEE
from node.bitcoin.scripts import p2wsh, to_local
from node.bitcoin.transaction import parse
from node.channel.commitments import published
from node.channel.onchain.tower_kits import BLOB_TYPE, revoked_states
from node.crypto.keys import public_key

POINTS = [public_key(bytes([number]) * 32) for number in range(1, 8)]
SCRIPT = b"\0\x14" + bytes(20)


@pytest.mark.parametrize("form", [STATIC_REMOTEKEY, ANCHORS, ZERO_FEE], ids=lambda form: form.name)
def test_the_index_of_to_local_is_that_in_the_commitment(form):
    draw, points, indices = random.Random(1), commitment_points(*POINTS[:5]), set()
    script, rate = (
        p2wsh(to_local(points.revocation, 144, points.holder_delayed)),
        0 if form.is_zero_fee else 1_000,
    )
    for _ in range(300):
        amounts = (0, 300_000, 354_000, 1_030_999, 5_000_000, 5_000_500, 9_000_000)
        htlcs = [
            HtlcOutput(draw.random() < 0.5, draw.choice(amounts[1:]), bytes(32), 9)
            for _ in range(draw.randrange(4))
        ]
        is_opener, rich, any_msat = draw.random() < 0.5, draw.choice(amounts[4:]), draw.choice(amounts)
        holder_msat, other_msat = (rich, any_msat) if is_opener else (any_msat, rich)
        total_msat = holder_msat + other_msat + sum(each.amount_msat for each in htlcs)
        other_msat += -total_msat % 1_000
        sat = -(-total_msat // 1_000)
        side = CommitmentParams(form, bytes(32), 0, sat, *POINTS[:2], is_opener, *POINTS[4:], 144, 354)
        built = build_commitment(side, points, 1, rate, holder_msat, other_msat, htlcs)
        kept = [
            h.amount_msat // 1_000 for h in htlcs if not is_trimmed(354, form, rate, h.offered, h.amount_msat)
        ]
        index, holder_sat = holder_output(side, rate, holder_msat, other_msat, kept)
        assert holder_sat == built.holder_sat
        assert index is None or parse(built.tx).outputs[index].script == script
        indices.add(index)
    assert len(indices) > 4


def test_every_revocation_gives_a_kit_that_spends_the_revoked_commitment():
    """With HTLCs both ways, a trimmed one, and one of exactly the peer's balance."""
    pair = Pair().ready(push_msat=200_000_000)
    (us, peer), commitments, checked = pair.ends, {}, []

    def settle():
        while us.outbox or peer.outbox or us.channel.wants_to_sign or peer.channel.wants_to_sign:
            tx, before, steps = (
                parse_transaction(published(peer.channel, peer.keys)),
                us.channel,
                iter((False, True)),
            )
            commitments[tx.txid] = tx
            pair.settle(until=lambda steps=steps: next(steps))
            if before.remote_commit is not us.channel.remote_commit:
                (state,) = revoked_states(before, us.channel, us.keys, SCRIPT, 2_500)
                checked.append(justice.justice(state.kit, commitments[state.txid], BLOB_TYPE, 2_500))

    for seed, (end, amount_msat) in enumerate(
        ((us, 200_000_000), (peer, 7_000_000), (us, 1_000), (peer, 90_000_000))
    ):
        pair.add(end, amount_msat, seed=seed)
        settle()
    assert len(checked) == us.channel.remote_commit.number >= 4
