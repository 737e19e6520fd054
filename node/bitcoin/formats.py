"""The commitment formats of BOLT 3, static_remotekey and anchors, and all that differs between them."""

from msgspec import Struct

from node.bitcoin.scripts import p2wpkh, p2wsh, to_remote_anchors
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, SIGHASH_ALL, SIGHASH_SINGLE_ANYONECANPAY


class CommitmentFormat(Struct, frozen=True, kw_only=True):
    """The weights, anchor value, CSV delay and sighash type of one commitment format."""

    name: str  # as the API shows it
    weight: int  # without HTLCs
    # of the HTLC transactions, which pay the commitment's feerate; 0: zero-fee, the broadcaster adds the fee
    timeout_weight: int
    success_weight: int
    anchor_sat: int  # one for each side; 0: no anchors, and so no CPFP
    delay_blocks: int  # CSV delay on all outputs but the anchors, so that they cannot be used for pinning
    other_sighash: int  # the counterparty's sighash type on HTLC transactions

    @property
    def has_anchors(self) -> bool:
        """Whether the fees of the commitment and its HTLC transactions can be added at broadcast time."""
        return self.anchor_sat > 0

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
