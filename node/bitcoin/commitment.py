"""Builds commitment transactions (BOLT 3) for either side. The `holder` is the side that may broadcast."""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from struct import Struct as Layout

from msgspec import Struct

from node.bitcoin.fees import (
    HtlcOutput,
    commitment_fee_sat,
    is_trimmed,
    opener_cost_sat,
    trim_threshold_sat,
)
from node.bitcoin.formats import MAX_SHARED_ANCHOR_SAT, CommitmentFormat
from node.bitcoin.htlcs import NO_HTLC, CommitmentOutput, HtlcTransaction, htlc_transactions
from node.bitcoin.scripts import (
    PAY_TO_ANCHOR,
    anchor,
    funding_script,
    htlc_scripts,
    p2wsh,
    to_local,
)
from node.bitcoin.transaction import (
    SIGHASH_ALL,
    multisig_witness,
    script_signature,
    sighash,
    with_witness,
)
from node.crypto.derivation import derive_public_key, derive_revocation_public_key
from node.crypto.hashes import hash256, sha256
from node.errors import PeerFault

__all__ = [
    "CommitmentKeys",
    "CommitmentParams",
    "CommitmentTransaction",
    "HtlcOutput",
    "HtlcTransaction",
    "build_commitment",
    "commitment_fee_sat",
    "commitment_points",
    "holder_htlc_sighash",
    "holder_output",
    "is_trimmed",
    "signed_commitment",
    "signed_funding_spend",
    "signed_htlc",
]

# Both sides of every channel that one backend keeps busy; about 600 bytes each.
MAX_KNOWN_SIDES = 16_384
# Keys of closed channels are needed three times at every block; about 700 bytes each.
MAX_KNOWN_POINTS = 4_096

_HIGH_LOCKTIME, _HIGH_SEQUENCE = 0x20 << 24, 0x80 << 24
_LOW_24_BITS = (1 << 24) - 1
_LOW_48_BITS = (1 << 48) - 1

_pack_u32 = Layout("<I").pack
_pack_output = Layout("<QB").pack
# BIP 143 after the spent script: amount, sequence, hash of the outputs, locktime, kind
_pack_sighash_end = Layout("<QI32sII").pack


class CommitmentParams(Struct, frozen=True):
    """The static channel parameters from which one side's commitments are built."""

    form: CommitmentFormat
    funding_txid: bytes
    funding_output_index: int
    funding_sat: int
    holder_funding_point: bytes
    other_funding_point: bytes
    holder_is_opener: bool
    opener_payment_basepoint: bytes
    accepter_payment_basepoint: bytes
    other_payment_basepoint: bytes
    to_self_delay: int
    dust_limit_sat: int


class CommitmentKeys(Struct, frozen=True):
    """The public keys of one commitment, derived from its per-commitment point."""

    holder_htlc: bytes
    other_htlc: bytes
    holder_delayed: bytes
    revocation: bytes


class CommitmentTransaction(Struct, frozen=True):
    """An unsigned commitment transaction with its HTLC transactions, balances and fee."""

    tx: bytes
    txid: bytes
    sighash: bytes
    htlcs: tuple[HtlcTransaction, ...]  # of the untrimmed HTLCs, in output order
    holder_sat: int
    other_sat: int
    fee_sat: int


class _StaticCommitmentData(Struct, frozen=True):
    """What a side's commitments have in common, computed once."""

    obscuring_factor: int
    outpoint: bytes
    outpoint_hash: bytes
    funding_script: bytes
    to_remote_script: bytes
    holder_anchor_script: bytes
    other_anchor_script: bytes


def build_commitment(
    side: CommitmentParams,
    points: CommitmentKeys,
    number: int,
    feerate_per_kw: int,
    holder_msat: int,
    other_msat: int,
    htlcs: Sequence[HtlcOutput],
) -> CommitmentTransaction:
    """The holder's commitment `number` (counted up from 0) and its HTLC transactions.

    The balances are those before fee and anchors, which the opener pays as far as its balance goes;
    PeerFault when not even the anchors are covered, as no such transaction could be mined.
    """
    total_msat = holder_msat + other_msat + sum([htlc.amount_msat for htlc in htlcs])
    assert total_msat == side.funding_sat * 1000, (
        "a commitment hands out what the channel holds, no more, no less"
    )
    fixed = _static_data(side)
    outputs = _htlc_outputs(side, points, feerate_per_kw, htlcs) if htlcs else []
    holder_sat, other_sat = _payable_sat(side, feerate_per_kw, holder_msat, other_msat, len(outputs))
    delayed_script = p2wsh(to_local(points.revocation, side.to_self_delay, points.holder_delayed))
    if anchor_sat := side.form.anchor_sat:
        outputs += _anchor_outputs(fixed, anchor_sat, holder_sat, other_sat, has_htlcs=bool(outputs))
    outputs += _balance_outputs(fixed, delayed_script, holder_sat, other_sat)
    fee_sat = side.funding_sat - sum([output[0] for output in outputs])
    if fee_sat < 0:
        raise PeerFault("the opener cannot pay for the anchors of its commitment")
    if side.form.is_zero_fee:  # what is trimmed or rounded off; a dust anchor is relayed only without a fee
        shared_sat = min(fee_sat, MAX_SHARED_ANCHOR_SAT)  # bolt3.commitment.shared_anchor
        outputs.append((shared_sat, PAY_TO_ANCHOR, 0, NO_HTLC, b""))
        fee_sat -= shared_sat
    outputs.sort()
    tx, digest = _transaction(side, fixed, number, outputs)
    txid = hash256(tx)
    return CommitmentTransaction(
        tx=tx,
        txid=txid,
        sighash=digest,
        htlcs=htlc_transactions(
            txid, delayed_script, outputs, htlcs, form=side.form, feerate_per_kw=feerate_per_kw
        ),
        holder_sat=holder_sat,
        other_sat=other_sat,
        fee_sat=fee_sat,
    )


def holder_output(
    side: CommitmentParams, feerate_per_kw: int, holder_msat: int, other_msat: int, htlcs_sat: Sequence[int]
) -> tuple[int | None, int]:
    """The index and amount of to_local, without building the commitment. `htlcs_sat`: of the untrimmed HTLCs.

    Outputs are sorted by amount first, so the index is None where another output may have the same.
    """
    holder_sat, other_sat = _payable_sat(side, feerate_per_kw, holder_msat, other_msat, len(htlcs_sat))
    others = [*htlcs_sat, other_sat] if other_sat else htlcs_sat
    if holder_sat in others or holder_sat <= max(side.form.anchor_sat, MAX_SHARED_ANCHOR_SAT):
        return None, holder_sat
    anchors = 1 + bool(others) if side.form.anchor_sat else int(side.form.is_zero_fee)
    return anchors + sum([sat < holder_sat for sat in others]), holder_sat


@lru_cache(maxsize=MAX_KNOWN_POINTS)
def commitment_points(
    per_commitment_point: bytes,
    holder_htlc_basepoint: bytes,
    other_htlc_basepoint: bytes,
    holder_delayed_basepoint: bytes,
    other_revocation_basepoint: bytes,
    *,
    has_htlcs: bool = True,
    revocation_base_secret: bytes = b"",
    per_commitment_secret: bytes = b"",
) -> CommitmentKeys:
    """Derive the keys of the holder's commitment from the holder's per-commitment point.

    Without HTLC outputs, the two HTLC keys are left empty. A secret only saves time.
    """
    return CommitmentKeys(
        holder_htlc=derive_public_key(holder_htlc_basepoint, per_commitment_point) if has_htlcs else b"",
        other_htlc=derive_public_key(other_htlc_basepoint, per_commitment_point) if has_htlcs else b"",
        holder_delayed=derive_public_key(holder_delayed_basepoint, per_commitment_point),
        revocation=derive_revocation_public_key(
            other_revocation_basepoint, per_commitment_point, revocation_base_secret, per_commitment_secret
        ),
    )


def signed_commitment(
    commitment: CommitmentTransaction, side: CommitmentParams, holder_signature: bytes, other_signature: bytes
) -> bytes:
    return signed_funding_spend(commitment.tx, side, holder_signature, other_signature)


def signed_funding_spend(
    tx: bytes, side: CommitmentParams, holder_signature: bytes, other_signature: bytes
) -> bytes:
    """A transaction whose one input is the funding output, with both signatures put in."""
    signatures = {side.holder_funding_point: holder_signature, side.other_funding_point: other_signature}
    return with_witness(tx, 0, multisig_witness(_static_data(side).funding_script, signatures))


def signed_htlc(
    htlc: HtlcTransaction,
    side: CommitmentParams,
    holder_signature: bytes,
    other_signature: bytes,
    preimage: bytes = b"",
) -> bytes:
    """The HTLC transaction ready to publish; without a preimage it is the timeout of an offered one."""
    witness = (
        b"",
        script_signature(other_signature, side.form.other_sighash),
        script_signature(holder_signature),
        preimage,
        htlc.script,
    )
    return with_witness(htlc.tx, 0, witness)


def holder_htlc_sighash(htlc: HtlcTransaction, side: CommitmentParams, amount_sat: int) -> bytes:
    """The holder's own sighash, SIGHASH_ALL even with anchors. The amount is that of the spent output."""
    if side.form.other_sighash == SIGHASH_ALL:
        return htlc.sighash
    return sighash(htlc.tx, 0, htlc.script, amount_sat)


@lru_cache(maxsize=MAX_KNOWN_SIDES)
def _static_data(side: CommitmentParams) -> _StaticCommitmentData:
    remote = side.other_payment_basepoint
    outpoint = side.funding_txid + _pack_u32(side.funding_output_index)
    return _StaticCommitmentData(
        obscuring_factor=int.from_bytes(
            sha256(side.opener_payment_basepoint + side.accepter_payment_basepoint)[-6:], "big"
        ),
        outpoint=outpoint,
        outpoint_hash=hash256(outpoint),
        funding_script=funding_script(side.holder_funding_point, side.other_funding_point),
        to_remote_script=side.form.to_remote(remote)[1],
        holder_anchor_script=p2wsh(anchor(side.holder_funding_point)),
        other_anchor_script=p2wsh(anchor(side.other_funding_point)),
    )


def _htlc_outputs(
    side: CommitmentParams, points: CommitmentKeys, feerate_per_kw: int, htlcs: Sequence[HtlcOutput]
) -> list[CommitmentOutput]:
    """The outputs of the HTLCs that are not trimmed, in the order given."""
    offered_min_sat = trim_threshold_sat(side.dust_limit_sat, side.form, feerate_per_kw, offered=True)
    received_min_sat = trim_threshold_sat(side.dust_limit_sat, side.form, feerate_per_kw, offered=False)
    scripts = htlc_scripts(
        points.revocation, points.holder_htlc, points.other_htlc, is_delayed=side.form.delay_blocks > 0
    )
    outputs = []
    for index, htlc in enumerate(htlcs):
        amount_sat = htlc.amount_msat // 1000  # bolt3.commitment.whole_satoshis
        if amount_sat < (offered_min_sat if htlc.offered else received_min_sat):  # bolt3.commitment.htlcs
            continue
        if htlc.offered:
            script = scripts.offered(htlc.payment_hash)  # bolt3.commitment.offered_script
        else:
            script = scripts.received(htlc.payment_hash, htlc.cltv_expiry)  # bolt3.commitment.received_script
        outputs.append((amount_sat, p2wsh(script), htlc.cltv_expiry, index, script))
    return outputs


def _payable_sat(
    side: CommitmentParams, feerate_per_kw: int, holder_msat: int, other_msat: int, untrimmed_count: int
) -> tuple[int, int]:
    """Both balances after the opener has paid the fee and anchors; 0 for one below the dust limit."""
    cost_sat = opener_cost_sat(side.form, feerate_per_kw, untrimmed_count)  # bolt3.commitment.opener_pays
    holder_sat = holder_msat // 1000 - (cost_sat if side.holder_is_opener else 0)
    other_sat = other_msat // 1000 - (0 if side.holder_is_opener else cost_sat)
    dust_sat = max(side.dust_limit_sat, 1)
    # bolt3.commitment.balances
    return holder_sat if holder_sat >= dust_sat else 0, other_sat if other_sat >= dust_sat else 0


def _balance_outputs(
    fixed: _StaticCommitmentData, delayed_script: bytes, holder_sat: int, other_sat: int
) -> list[CommitmentOutput]:
    paid = ((holder_sat, delayed_script), (other_sat, fixed.to_remote_script))
    return [(sat, script, 0, NO_HTLC, b"") for sat, script in paid if sat]


def _anchor_outputs(
    fixed: _StaticCommitmentData, anchor_sat: int, holder_sat: int, other_sat: int, has_htlcs: bool
) -> list[CommitmentOutput]:
    """An anchor for each side that has a balance output, or for both if there are HTLC outputs."""
    anchors = ((holder_sat, fixed.holder_anchor_script), (other_sat, fixed.other_anchor_script))
    return [(anchor_sat, script, 0, NO_HTLC, b"") for sat, script in anchors if sat or has_htlcs]


def _transaction(
    side: CommitmentParams, fixed: _StaticCommitmentData, number: int, outputs: Sequence[CommitmentOutput]
) -> tuple[bytes, bytes]:
    """The unsigned transaction and its BIP 143 sighash."""
    obscured = (number ^ fixed.obscuring_factor) & _LOW_48_BITS
    sequence = _HIGH_SEQUENCE | obscured >> 24
    locktime = _HIGH_LOCKTIME | obscured & _LOW_24_BITS
    version, paid = _pack_u32(side.form.version), _serialized_outputs(outputs)
    tx = b"".join(
        (
            *(version, b"\x01", fixed.outpoint, b"\0", _pack_u32(sequence)),
            *(_compact_size(len(outputs)), paid, _pack_u32(locktime)),
        )
    )
    signed = b"".join(
        (
            *(version, fixed.outpoint_hash, hash256(_pack_u32(sequence)), fixed.outpoint),
            *(bytes((len(fixed.funding_script),)), fixed.funding_script),
            # bolt3.signatures.all
            _pack_sighash_end(side.funding_sat, sequence, hash256(paid), locktime, SIGHASH_ALL),
        )
    )
    return tx, hash256(signed)


def _serialized_outputs(outputs: Iterable[CommitmentOutput]) -> bytes:
    return b"".join([_pack_output(sat, len(script)) + script for sat, script, _, _, _ in outputs])


def _compact_size(count: int) -> bytes:
    """Counts up to 65,535; a commitment has at most 970 outputs."""
    return bytes((count,)) if count < 0xFD else b"\xfd" + count.to_bytes(2, "little")
