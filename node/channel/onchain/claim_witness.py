"""Signs the input that spends a claimable output, and builds its witness."""

from collections.abc import Sequence
from typing import assert_never

from node.bitcoin.scripts import OP_CHECKSIG, OP_DUP, OP_EQUALVERIFY, OP_HASH160, PUSH_20
from node.bitcoin.transaction import (
    script_signature,
    sighash,
    with_witness,
)
from node.channel.model import Channel
from node.channel.onchain.claims import ClaimableOutput, ClaimKey
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, derive_revocation_secret, derive_secret


def signed(ch: Channel, keys: ChannelKeys, claim: ClaimableOutput, tx: bytes, index: int) -> bytes:
    """Add the witness of input `index`, which spends the claim. Only witnesses may change afterwards."""
    if (secret := _secret(keys, claim)) is None:  # pay-to-anchor: the witness stays empty
        return tx
    if (
        claim.signer is ClaimKey.PAYMENT and not ch.form.delay_blocks
    ):  # P2WPKH: BIP 143 signs it as a P2PKH script
        code = OP_DUP + OP_HASH160 + PUSH_20 + claim.script[2:] + OP_EQUALVERIFY + OP_CHECKSIG
        signature = script_signature(secp.sign(secret, sighash(tx, index, code, claim.sat)))
        return with_witness(tx, index, (signature, secp.public_key(secret)))
    # bolt5.htlc_txs.our_signature
    signature = script_signature(secp.sign(secret, sighash(tx, index, claim.script, claim.sat)))
    if claim.pays is None:
        return with_witness(tx, index, (signature, *claim.items, claim.script))
    # BOLT 3, HTLC transactions: with anchors, the peer's sighash flag lets us add fee inputs and change
    theirs = script_signature(claim.signature, ch.form.other_sighash)
    return with_witness(tx, index, (b"", theirs, signature, *claim.items, claim.script))


def _secret(keys: ChannelKeys, claim: ClaimableOutput) -> bytes | None:
    match claim.signer:
        case ClaimKey.DELAYED:
            return derive_secret(keys.delayed_payment_base_secret, claim.point)
        case ClaimKey.PAYMENT:
            return keys.payment_base_secret
        case ClaimKey.HTLC:
            return derive_secret(keys.htlc_base_secret, claim.point)
        case ClaimKey.REVOCATION:
            return derive_revocation_secret(keys.revocation_base_secret, claim.point)
        case ClaimKey.FUNDING:
            return keys.funding_secret
        case ClaimKey.NONE:
            return None
        case _:
            assert_never(claim.signer)


def is_ours(claim: ClaimableOutput, witness: Sequence[bytes]) -> bool:
    """Whether a spend of the claimed output takes the branch of the script that only we can sign for."""
    if witness[-1:] != (claim.script,):  # P2WPKH has no other
        return claim.signer is ClaimKey.PAYMENT
    signatures = 1 if claim.pays is None else 3
    return len(witness) == signatures + len(claim.items) + 1 and tuple(witness[signatures:-1]) == claim.items
