"""Fuzz target: a peer's messages in an interactive transaction, from tx_add_input to tx_signatures."""

from interactive_pair import ALICE, BOB, SHARED, both_parameters, negotiate

from node.channel.interactive import construction, signatures
from node.channel.interactive.model import NegotiationFailed
from node.errors import MalformedMessage
from node.wire import bolt2, codec
from node.wire.fields import LengthPrefixedArray

PARAMETERS = both_parameters(shared=SHARED)
CONTRIBUTIONS = (
    ALICE.contribute(300_000, 1_000, is_initiator=True, has_shared_input=True),
    BOB.contribute(100_000, 1_000, is_initiator=False),
)


def interactive(data: bytes) -> None:
    state, _ = construction.start(PARAMETERS[1], CONTRIBUTIONS[1], b"seed")
    tx = None
    try:
        for message in map(codec.decode, LengthPrefixedArray().decode(data, 0)[0]):
            if tx is None and isinstance(message, bolt2.TxConstruction):
                state, _, tx = construction.receive(state, message)
            elif tx is not None and isinstance(message, bolt2.TxSignatures):
                signing = signatures.receive(signatures.Signing(tx, True, BOB.sign(tx)), message)
                signatures.signed_tx(signing, (b"",))
    except (MalformedMessage, NegotiationFailed):
        return
    if tx is not None:
        assert tx.local_outputs == CONTRIBUTIONS[1].outputs
        assert tx.fee_sat > tx.local_fee_sat


def _honest() -> bytes:
    (tx, _), said = negotiate(PARAMETERS, CONTRIBUTIONS)
    signing = signatures.Signing(tx, True, ALICE.sign(tx), bolt2.TxSignatures(bytes(32), tx.txid, ()))
    return LengthPrefixedArray().encode(tuple(map(codec.encode, [*said[::2], signatures.send(signing)[1]])))


SEEDS = {"interactive": [_honest()]}
