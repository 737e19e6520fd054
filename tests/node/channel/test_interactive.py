"""Interactive transactions: BOLT 3's vector, and each rule for what a peer sends."""

import json
from pathlib import Path

import pytest
from interactive_pair import (
    ALICE,
    BOB,
    CHANNEL,
    FUNDING_SCRIPT,
    OLD_FUNDING,
    SHARED,
    both_parameters,
    negotiate,
)
from msgspec.structs import replace

from node.bitcoin.scripts import p2wsh
from node.bitcoin.sighashes import Sighashes
from node.bitcoin.transaction import TxOut, parse_witness, serialize_witness
from node.channel.interactive import construction, fees, signatures
from node.channel.interactive.model import Contribution, NegotiationFailed
from node.channel.interactive.signatures import Signing
from node.crypto import schnorr
from node.crypto.keys import public_key
from node.wire import bolt2

VECTOR = json.loads((Path(__file__).parents[2] / "vectors" / "bolt3_dual_funding.json").read_text())
RBF = 0xFFFFFFFD
COMPLETE = bolt2.TxComplete(CHANNEL)
PREVTX = ALICE.utxo(1_000_000).prevtx


def add_input(serial_id=0, prevtx=PREVTX, vout=0, sequence=RBF, shared=None):
    return bolt2.TxAddInput(CHANNEL, serial_id, prevtx, vout, sequence, shared)


def add_output(serial_id=2, sat=300_000, script=FUNDING_SCRIPT):
    return bolt2.TxAddOutput(CHANNEL, serial_id, sat, script)


def fed(messages, parameters=None, contribution=None):
    """The transaction of a non-initiator that has received these messages."""
    state, _ = construction.start(
        parameters or both_parameters(other_sat=0)[1], contribution or Contribution(), b"s"
    )
    tx = None
    for message in messages:
        state, _, tx = construction.receive(state, message)
    return tx


def opened(feerate_per_kw=1_000, previous=((), ()), salt=0, bob_sat=5_000_000):
    contributions = (
        ALICE.contribute(300_000, feerate_per_kw, is_initiator=True, salt=salt),
        BOB.contribute(100_000, feerate_per_kw, is_initiator=False, salt=salt, sat=bob_sat),
    )
    return negotiate(both_parameters(feerate_per_kw=feerate_per_kw), contributions, previous)


@pytest.mark.parametrize("side", ["opener", "accepter"])
def test_the_vector_of_bolt_3(side):
    """Our serial ids are our own, so this side's part is put in with the vector's."""
    is_opener, prevtx = side == "opener", bytes.fromhex(VECTOR["prevtx"])
    script, sat = bytes.fromhex(VECTOR["funding_script"]), VECTOR["funding_satoshis"]
    parameters = [
        replace(each, funding_script=script) for each in both_parameters(sat, sat, VECTOR["feerate_per_kw"])
    ]

    def messages(name):
        part = VECTOR[name]
        yield add_input(part["input_serial_id"], prevtx, part["vout"])
        yield add_output(part["change_serial_id"], part["change_sat"], bytes.fromhex(part["change_script"]))
        if name == "opener":
            yield add_output(VECTOR["funding_serial_id"], 2 * sat, script)

    other = "accepter" if is_opener else "opener"
    ours = construction.Construction(parameters[is_opener], (), (), (), (), ())
    for message in messages(side):
        ours, _, _ = construction.receive(ours, message)
    inputs, outputs = (
        tuple(replace(each, is_local=True) for each in part) for part in (ours.inputs, ours.outputs)
    )
    state = construction.Construction(parameters[not is_opener], (), (), (), inputs, outputs)
    for message in (*messages(other), COMPLETE):
        state, _, tx = construction.receive(state, message)

    assert (tx.unsigned.hex(), tx.txid[::-1].hex()) == (VECTOR["unsigned"], VECTOR["txid"])
    assert tx.local_fee_sat == VECTOR[side]["fee_sat"]
    assert tx.local_fee_sat == fees.contribution_fee_sat(
        253, is_initiator=is_opener, has_shared_input=False, outputs=tx.local_outputs, inputs_weight=164 + 107
    )
    signing = Signing(tx, True, (parse_witness(bytes.fromhex(VECTOR[side]["witness"])),))
    signing = signatures.receive(
        signing, bolt2.TxSignatures(CHANNEL, tx.txid, (bytes.fromhex(VECTOR[other]["witness"]),))
    )
    signing, message = signatures.send(signing)
    assert [each.hex() for each in message.witnesses] == [
        VECTOR[side]["witness"]
    ]  # bolt2.tx_signatures.our_witnesses
    assert signatures.signed_tx(signing).hex() == VECTOR["signed"]


def test_both_sides_build_the_same_transaction():
    (first, second), said = opened()

    assert first.unsigned == second.unsigned
    assert first.outputs[first.funding_index].output.sat == 400_000  # bolt2.tx_add_output.funding
    assert first.local_fee_sat + second.local_fee_sat == first.fee_sat
    assert said[-2:] == [COMPLETE, COMPLETE]  # bolt2.tx_complete.consecutive
    # bolt2.tx_add_input.our_serial_id, bolt2.tx_add_input.our_sequence
    assert all(each.serial_id % 2 != each.is_local for each in (*first.inputs, *first.outputs))
    assert {each.sequence for each in first.inputs} == {RBF}


def test_a_splice_out_needs_no_wallet():
    paid = TxOut(50_000, ALICE.script)
    fee_sat = fees.contribution_fee_sat(1_000, is_initiator=True, has_shared_input=True, outputs=[paid])
    parameters = both_parameters(-50_000 - fee_sat, 0, shared=SHARED)

    (first, second), _ = negotiate(parameters, (Contribution(outputs=(paid,)), Contribution()))

    assert (first.fee_sat, first.local_fee_sat, second.local_fee_sat) == (fee_sat, fee_sat, 0)
    assert (second.shared_index, second.remote_outputs) == (0, (paid,))
    assert (first.signs_first, second.signs_first) == (False, True)


def test_what_was_removed_is_left_out():
    removed = [add_input(4, BOB.utxo(9_000).prevtx), add_output(4, 9_000, BOB.script)]
    removals = [bolt2.TxRemoveInput(CHANNEL, 4), bolt2.TxRemoveOutput(CHANNEL, 4)]
    assert fed([*removed, add_input(), add_output(), *removals, COMPLETE]) == fed(
        [add_input(), add_output(), COMPLETE]
    )


@pytest.mark.parametrize(
    ("messages", "why"),
    [
        ([add_input(sequence=RBF + 1)], "does not signal RBF"),  # bolt2.tx_add_input.sequence
        ([add_input(prevtx=b"")], "needs a prevtx"),
        ([add_input(prevtx=PREVTX[:-1])], "not a transaction"),  # bolt2.tx_add_input.prevtx
        ([add_input(vout=1)], "prevtx has 1 outputs"),
        ([add_input(prevtx=ALICE.utxo(9, b"\x51").prevtx)], "segwit"),
        ([add_input(), add_input(2)], "same output"),  # bolt2.tx_add_input.duplicate
        ([add_input(1)], "parity"),  # bolt2.tx_add_input.serial_id
        ([add_output(1)], "parity"),
        ([add_input(), add_input(0, BOB.utxo(9).prevtx)], "in use"),
        ([add_output(), add_output()], "in use"),
        ([add_output(sat=545)], "not within 546"),  # bolt2.tx_add_output.amount
        ([add_output(sat=21 * 10**14 + 1)], "not within"),
        ([add_output(script=b"\x51")], "not standard"),  # bolt2.tx_add_output.script
        ([bolt2.TxRemoveInput(CHANNEL, 0)], "nothing that the peer has added"),  # bolt2.tx_remove.own
        ([add_input(), bolt2.TxRemoveOutput(CHANNEL, 0)], "nothing that the peer has added"),
        ([add_input(), COMPLETE], "exactly one funding output"),  # bolt2.tx_complete.funding_output
        ([add_input(), add_output(sat=299_999), COMPLETE], "exactly one funding output"),
        ([add_input(), add_output(), add_output(4), COMPLETE], "exactly one funding output"),
        ([add_output(), COMPLETE], "300000 sat short"),  # bolt2.tx_complete.amounts
        # bolt2.tx_complete.fee
        ([add_input(), add_output(), add_output(4, 699_392, ALICE.script), COMPLETE], "608 sat.* needs 609"),
        ([add_output(2 * n) for n in range(253)], "252 outputs"),  # bolt2.tx_complete.counts
        ([add_input(2 * n, ALICE.utxo(n).prevtx) for n in range(253)], "252 inputs"),
        (
            [add_input(), bolt2.TxRemoveInput(CHANNEL, 0)] * 4_096,
            "4096 tx_add_input",
        ),  # bolt2.tx_add_input.count
        (
            [add_output(), bolt2.TxRemoveOutput(CHANNEL, 2)] * 4_096,
            "4096 tx_add_output",
        ),  # bolt2.tx_add_output.count
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_broken_rule_fails_the_negotiation(messages, why):
    with pytest.raises(NegotiationFailed, match=why):
        fed(messages)


SHARED_INPUT = add_input(4, b"", shared=SHARED.txid)


@pytest.mark.parametrize(
    ("messages", "why"),
    [
        ([add_input(prevtx=OLD_FUNDING)], "of the peer's own"),
        ([add_input(prevtx=OLD_FUNDING, shared=SHARED.txid)], "without a prevtx"),
        ([replace(SHARED_INPUT, prevtx_vout=1)], "not the funding output"),  # bolt2.tx_add_input.shared
        ([replace(SHARED_INPUT, shared_input_txid=bytes(32))], "not the funding output"),
        ([SHARED_INPUT, replace(SHARED_INPUT, serial_id=6)], "same output"),
        ([add_input(), add_output(sat=800_000), COMPLETE], "shared input is missing"),
        ([SHARED_INPUT, add_output(sat=800_000), COMPLETE], "300000 sat short"),
        ([SHARED_INPUT, add_input(sequence=2), add_output(sat=800_000), COMPLETE], "relative timelock"),
    ],
)
def test_the_shared_input_is_never_the_peers_own(messages, why):
    with pytest.raises(NegotiationFailed, match=why):
        fed(messages, both_parameters(other_sat=0, shared=SHARED)[1])


def test_the_peer_can_neither_add_nor_remove_our_input():
    ours = BOB.contribute(100_000, 1_000, is_initiator=False)
    state, _ = construction.start(both_parameters()[1], ours, b"s")
    with pytest.raises(NegotiationFailed, match="same output"):
        construction.receive(state, add_input(prevtx=ours.inputs[0].prevtx))  # before we have sent it
    state, sent, _ = construction.receive(state, add_input())
    with pytest.raises(NegotiationFailed, match="nothing that the peer has added"):
        construction.receive(state, bolt2.TxRemoveInput(CHANNEL, sent.serial_id))


def test_a_replacement_pays_more_and_conflicts_with_every_attempt():  # bolt2.tx_complete.rbf
    previous = [(tx,) for tx in opened()[0]]
    assert opened(1_100, previous)[0][0].fee_sat > previous[0][0].fee_sat
    with pytest.raises(NegotiationFailed, match="below the last attempt's"):
        opened(900, previous)
    with pytest.raises(NegotiationFailed, match="does not double-spend"):
        opened(1_100, previous, salt=1)


def test_the_feerate_of_a_replacement():  # bolt2.tx_init_rbf.feerate, bolt2.tx_init_rbf.our_feerate
    fees.check_rbf_feerate(520, 541)
    with pytest.raises(NegotiationFailed, match="below 541"):
        fees.check_rbf_feerate(520, 540)
    assert [fees.min_rbf_feerate_per_kw(each) for each in (253, 2_400)] == [278, 2_500]


@pytest.mark.parametrize(
    ("bob_sat", "is_alice_first"), [(5_000_000, False), (20_000_000, True), (20_000_001, True)]
)
def test_the_lower_input_total_signs_first(bob_sat, is_alice_first):  # bolt2.tx_signatures.first
    (alice, bob), _ = opened(bob_sat=bob_sat)
    assert (alice.signs_first, bob.signs_first) == (is_alice_first, not is_alice_first)


def test_signatures_wait_for_the_commitment_the_wallet_and_their_turn():
    (alice_tx, bob_tx), _ = opened()
    # bolt2.tx_signatures.after_commitment
    assert not Signing(bob_tx, local_witnesses=BOB.sign(bob_tx)).may_send
    assert not Signing(bob_tx, has_commitment=True).may_send
    bob, first = signatures.send(Signing(bob_tx, True, BOB.sign(bob_tx)))
    alice = Signing(alice_tx, True, ALICE.sign(alice_tx))
    assert not alice.may_send
    with pytest.raises(NegotiationFailed, match="before commitment_signed"):
        signatures.receive(Signing(alice_tx), first)

    alice, second = signatures.send(signatures.receive(alice, first))  # bolt2.tx_signatures.reply

    assert signatures.signed_tx(alice) == signatures.signed_tx(signatures.receive(bob, second))


def test_bad_witnesses_fail_the_negotiation():  # bolt2.tx_signatures.witnesses
    (tx, bob_tx), _ = opened()
    ((signature, point),) = BOB.sign(bob_tx)
    good = bolt2.TxSignatures(CHANNEL, tx.txid, (serialize_witness((signature, point)),))
    stacks = [
        (),
        (signature,),
        (signature[:-1] + b"\x81", point),
        (ALICE.sign(tx)[0][0], point),
        ALICE.sign(tx)[0],
    ]
    witnesses = [b"", b"\2\5", good.witnesses[0] + b"\0", *map(serialize_witness, stacks)]
    bad = [
        replace(good, txid=bytes(32)),
        replace(good, witnesses=()),
        replace(good, witnesses=good.witnesses * 2),
    ]
    for message in (*bad, *(replace(good, witnesses=(each,)) for each in witnesses)):
        with pytest.raises(NegotiationFailed):
            signatures.receive(Signing(tx, True), message)


def test_taproot_and_script_witnesses():
    def is_accepted(script, witness_of):
        tx = fed([add_input(prevtx=ALICE.utxo(400_000, script).prevtx), add_output(), COMPLETE])
        witness = witness_of(Sighashes(tx.unsigned, [tx.inputs[0].spent]))
        try:
            signatures.receive(
                Signing(tx, True), bolt2.TxSignatures(CHANNEL, tx.txid, (serialize_witness(witness),))
            )
        except NegotiationFailed:
            return False
        return True

    def key_spend(kind, flag):
        return lambda sighashes: [schnorr.sign(ALICE.secret, sighashes.p2tr(0, kind)) + flag]

    taproot = b"\x51\x20" + public_key(ALICE.secret)[1:]
    assert is_accepted(taproot, key_spend(0, b""))
    assert is_accepted(taproot, key_spend(1, b"\1"))
    assert not is_accepted(taproot, key_spend(1, b""))
    assert not is_accepted(taproot, key_spend(2, b"\2"))
    assert is_accepted(p2wsh(b"\x75\x51"), lambda _: [bytes(80), b"\x75\x51"])
    assert not is_accepted(p2wsh(b"\x75\x51"), lambda _: [bytes(81), b"\x75\x51"])
    assert not is_accepted(p2wsh(b"\x75\x51"), lambda _: [b"\x51"])
