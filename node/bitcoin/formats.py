"""The commitment formats of BOLT 3, static_remotekey, anchors and zero-fee, and all that differs between them."""

from msgspec import Struct

from node.bitcoin.scripts import p2wpkh, p2wsh, to_remote_anchors
from node.bitcoin.transaction import (
    REPLACEABLE_SEQUENCE,
    SIGHASH_ALL,
    SIGHASH_SINGLE_ANYONECANPAY,
    TRUC_VERSION,
)

MAX_SHARED_ANCHOR_SAT = 240  # the dust limit of pay-to-anchor: from there on the commitment may pay a fee


class CommitmentFormat(Struct, frozen=True, kw_only=True, cache_hash=True):  # a key of the fee caches
    """The weights, anchor value, CSV delay and sighash type of one commitment format."""

    name: str  # as the API shows it
    weight: int  # without HTLCs
    # of the HTLC transactions, which pay the commitment's feerate; 0: zero-fee, the broadcaster adds the fee
    timeout_weight: int
    success_weight: int
    anchor_sat: int  # of the keyed anchor of each side; 0: there are none
    delay_blocks: int  # CSV delay on all outputs but the anchors, so that they cannot be used for pinning
    other_sighash: int  # the counterparty's sighash type on HTLC transactions
    version: int = 2  # of the commitment and its HTLC transactions
    max_accepted_htlcs: int = 483
    is_zero_fee: bool = False  # no feerate and no update_fee; one shared anchor, which anyone can spend

    @property
    def has_keyed_anchors(self) -> bool:
        """Whether each side has an anchor that its funding key spends."""
        return self.anchor_sat > 0

    @property
    def needs_fee_input(self) -> bool:
        """Whether the fees of the commitment and its HTLC transactions are added at broadcast time."""
        return self.has_keyed_anchors or self.is_zero_fee

    has_anchors = needs_fee_input  # keyed or shared

    @property
    def sequence(self) -> int:
        """The nSequence of an input that spends an output of the counterparty's commitment."""
        return self.delay_blocks or REPLACEABLE_SEQUENCE

    def to_remote(self, point: bytes) -> tuple[bytes, bytes]:
        """The to_remote output: (the witness script or the key that spends it, the output script)."""
        if not self.delay_blocks:
            paid = p2wpkh(point)
            return paid, paid
        script = to_remote_anchors(point)
        return script, p2wsh(script)


STATIC_REMOTEKEY = CommitmentFormat(
    name="static_remotekey",
    weight=724,
    timeout_weight=663,
    success_weight=703,
    anchor_sat=0,
    delay_blocks=0,
    other_sighash=SIGHASH_ALL,
)
ANCHORS = CommitmentFormat(  # anchors_zero_fee_htlc_tx
    name="anchors",
    weight=1124,
    timeout_weight=0,
    success_weight=0,
    anchor_sat=330,
    delay_blocks=1,
    other_sighash=SIGHASH_SINGLE_ANYONECANPAY,  # bolt5.htlc_txs.their_signature
)
ZERO_FEE = CommitmentFormat(
    name="zero_fee_commitments",
    weight=776,
    timeout_weight=0,
    success_weight=0,
    anchor_sat=0,
    delay_blocks=0,  # version 3 rules out pinning by descendants
    other_sighash=SIGHASH_SINGLE_ANYONECANPAY,
    version=TRUC_VERSION,
    max_accepted_htlcs=114,  # of each side, so that the commitment is within version 3's 10,000 vB
    is_zero_fee=True,
)
