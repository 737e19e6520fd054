"""BOLT 3's zero-fee commitment and HTLC transactions, to the byte: both signatures included."""

import json
from pathlib import Path

import pytest

from node.bitcoin.commitment import (
    CommitmentParams,
    HtlcOutput,
    build_commitment,
    commitment_points,
    holder_htlc_sighash,
    signed_commitment,
    signed_htlc,
)
from node.bitcoin.fees import commitment_weight
from node.bitcoin.formats import ZERO_FEE
from node.bitcoin.transaction import MAX_TRUC_WEIGHT, weight
from node.crypto.derivation import derive_secret
from node.crypto.keys import public_key, sign

VECTORS = json.loads((Path(__file__).parents[2] / "vectors" / "bolt3_commitments_zero_fee.json").read_bytes())
POINT = bytes.fromhex(VECTORS["per_commitment_point"])
FUNDING = [bytes.fromhex(VECTORS[f"{who}_funding_priv"]) for who in ("local", "remote")]


def secret(name):
    return bytes.fromhex(VECTORS[f"{name}_basepoint_secret"])


KEYS = commitment_points(
    POINT,
    *(public_key(secret(name)) for name in ("local_htlc", "remote_htlc", "local_delayed_payment")),
    bytes.fromhex(VECTORS["revocation_basepoint"]),
)


def side(dust_limit_sat):
    return CommitmentParams(
        form=ZERO_FEE,
        funding_txid=bytes.fromhex(VECTORS["funding_txid"])[::-1],
        funding_output_index=VECTORS["funding_index"],
        funding_sat=VECTORS["funding_amount_satoshis"],
        holder_funding_point=public_key(FUNDING[0]),
        other_funding_point=public_key(FUNDING[1]),
        holder_is_opener=True,
        opener_payment_basepoint=public_key(secret("local_payment")),
        accepter_payment_basepoint=public_key(secret("remote_payment")),
        other_payment_basepoint=public_key(secret("remote_payment")),
        to_self_delay=VECTORS["to_self_delay"],
        dust_limit_sat=dust_limit_sat,
    )


@pytest.mark.parametrize("case", VECTORS["tests"], ids=lambda case: case["name"])
def test_zero_fee_transactions_are_those_of_the_bolt(case):
    params = side(case["dust_limit_satoshis"])
    htlcs = [
        HtlcOutput(is_offered, each["amount_msat"], bytes.fromhex(each["payment_hash"]), each["cltv_expiry"])
        for name, is_offered in (("incoming_htlcs", False), ("outgoing_htlcs", True))
        for each in case.get(name, ())
    ]
    number = VECTORS["commitment_number"]
    built = build_commitment(params, KEYS, number, 0, case["to_local_msat"], case["to_remote_msat"], htlcs)
    tx = signed_commitment(built, params, *(sign(each, built.sighash) for each in FUNDING))
    assert tx.hex() == case["signed_commit_tx"]
    assert weight(tx) <= commitment_weight(ZERO_FEE, len(built.htlcs))
    found = {True: [], False: []}
    for each in built.htlcs:
        htlc = htlcs[each.htlc_index]
        digest = holder_htlc_sighash(each, params, htlc.amount_msat // 1_000)
        ours = sign(derive_secret(secret("local_htlc"), POINT), digest)
        theirs = sign(derive_secret(secret("remote_htlc"), POINT), each.sighash)
        preimage = "" if htlc.offered else VECTORS["payment_hash_to_preimage"][htlc.payment_hash.hex()]
        found[htlc.offered].append(signed_htlc(each, params, ours, theirs, bytes.fromhex(preimage)).hex())
    assert found[False] == case.get("signed_htlc_success_txs", [])
    assert found[True] == case.get("signed_htlc_timeout_txs", [])


def test_the_fullest_commitment_is_within_the_limit_of_version_3():
    most = 2 * ZERO_FEE.max_accepted_htlcs
    assert commitment_weight(ZERO_FEE, most) <= MAX_TRUC_WEIGHT < commitment_weight(ZERO_FEE, most + 2)
