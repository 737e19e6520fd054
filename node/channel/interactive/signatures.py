"""The exchange of tx_signatures: who sends first, and the checks of the peer's witnesses."""

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.scripts import is_p2tr, is_p2wpkh, is_p2wsh, p2wpkh, p2wsh
from node.bitcoin.sighashes import SIGHASH_DEFAULT, Sighashes
from node.bitcoin.transaction import (
    SIGHASH_ALL,
    compact_signature,
    parse_witness,
    script_signature,
    serialize_witness,
    sighash,
)
from node.channel.interactive.construction import MAX_STANDARD_WEIGHT
from node.channel.interactive.model import NegotiationFailed, SharedTransaction
from node.crypto import schnorr
from node.crypto.keys import verify_once
from node.errors import MalformedMessage
from node.wire import bolt2

# Bitcoin Core's relay policy
MAX_STACK_ITEMS, MAX_STACK_ITEM_BYTES, MAX_SCRIPT_BYTES = 100, 80, 3_600
ANNEX = b"\x50"

Witness = tuple[bytes, ...]


class Signing(Struct, frozen=True):
    """A negotiated transaction from our commitment_signed on."""

    tx: SharedTransaction
    has_commitment: bool = False  # the peer's commitment_signed is verified
    local_witnesses: tuple[Witness, ...] | None = None  # of `tx.local_inputs`
    remote: bolt2.TxSignatures | None = None
    is_sent: bool = False  # from here on the peer may be able to publish it
    is_early: bool = False  # we sign first although it is the peer's turn

    @property
    def needs_wallet(self) -> bool:
        return self.local_witnesses is None and bool(self.tx.local_inputs)

    @property
    def may_send(self) -> bool:
        """Whether we may send tx_signatures, or send them again."""
        # bolt2.tx_signatures.after_commitment, bolt2.tx_signatures.reply
        return (
            self.has_commitment
            and not self.needs_wallet
            and (self.remote is not None or self.is_early or self.tx.signs_first)
        )

    @property
    def is_complete(self) -> bool:
        return self.is_sent and self.remote is not None


def with_commitment(signing: Signing) -> Signing:
    return replace(signing, has_commitment=True)


def with_witnesses(signing: Signing, witnesses: tuple[Witness, ...]) -> Signing:
    assert len(witnesses) == len(signing.tx.local_inputs), "the wallet signs each of its inputs"
    return replace(signing, local_witnesses=witnesses)


def send(signing: Signing, shared_input_signature: bytes | None = None) -> tuple[Signing, bolt2.TxSignatures]:
    assert signing.may_send, "without the peer's commitment_signed, our funds would depend on its goodwill"
    tx = signing.tx
    witnesses = tuple(
        map(serialize_witness, signing.local_witnesses or ())
    )  # bolt2.tx_signatures.our_witnesses
    message = bolt2.TxSignatures(tx.parameters.channel_id, tx.txid, witnesses, shared_input_signature)
    return replace(signing, is_sent=True), message


def receive(signing: Signing, message: bolt2.TxSignatures) -> Signing:
    """Check the peer's witnesses, but not its shared_input_signature. Raises NegotiationFailed."""
    # bolt2.tx_signatures.witnesses
    tx = signing.tx
    if message.txid != tx.txid:
        raise NegotiationFailed(f"tx_signatures is for {message.txid[::-1].hex()}, another transaction")
    if not signing.has_commitment:
        raise NegotiationFailed("tx_signatures came before commitment_signed")
    indexes = [index for index, each in enumerate(tx.inputs) if not each.is_local and not each.is_shared]
    if len(message.witnesses) != len(indexes):
        raise NegotiationFailed(f"{len(message.witnesses)} witnesses for {len(indexes)} inputs")
    unsigned = tx.unsigned
    if 4 * len(unsigned) + sum(map(len, message.witnesses)) > MAX_STANDARD_WEIGHT:
        raise NegotiationFailed(f"the signed transaction's weight is above {MAX_STANDARD_WEIGHT}")
    sighashes = Sighashes(unsigned, [each.spent if each.spent.script else None for each in tx.inputs])
    for index, data in zip(indexes, message.witnesses, strict=True):
        try:
            witness = parse_witness(data)
        except MalformedMessage:
            witness = ()
        if not witness or not _is_acceptable(tx, sighashes, index, witness):
            raise NegotiationFailed(
                f"the witness of input {index} is invalid, non-standard or not SIGHASH_ALL"
            )
    return replace(signing, remote=message)


def has_only_key_spends(signing: Signing) -> bool:
    """Whether `receive` has verified all of the peer's witnesses in full."""
    assert signing.remote is not None, "the peer has not signed"
    pairs = zip(signing.tx.remote_inputs, map(parse_witness, signing.remote.witnesses), strict=True)
    return all(
        is_p2wpkh(each.spent.script) or (is_p2tr(each.spent.script) and len(witness) == 1)
        for each, witness in pairs
    )


def shared_sighash(tx: SharedTransaction, witness_script: bytes) -> bytes:
    """What each side signs with the funding key of the shared input."""
    index = tx.shared_index
    assert index is not None, "only a splice has a shared input"
    return sighash(tx.unsigned, index, witness_script, tx.inputs[index].spent.sat)


def signed_tx(signing: Signing, shared_witness: Witness = ()) -> bytes:
    assert signing.remote is not None, "the peer has not signed"
    ours, theirs = iter(signing.local_witnesses or ()), map(parse_witness, signing.remote.witnesses)
    bare = signing.tx.transaction
    inputs = tuple(
        replace(
            spend, witness=shared_witness if added.is_shared else next(ours if added.is_local else theirs)
        )
        for spend, added in zip(bare.inputs, signing.tx.inputs, strict=True)
    )
    return replace(bare, inputs=inputs).serialize()


def _is_acceptable(tx: SharedTransaction, sighashes: Sighashes, index: int, witness: Witness) -> bool:
    """Key spends are verified. Scripts are not run: an invalid one only keeps the transaction from confirming."""
    script = tx.inputs[index].spent.script
    if is_p2wpkh(script):
        if len(witness) != 2 or len(witness[1]) != 33 or p2wpkh(witness[1]) != script:
            return False
        signature = compact_signature(witness[0])
        is_canonical = bool(signature) and script_signature(signature) == witness[0]
        return is_canonical and verify_once(witness[1], sighashes.p2wpkh(index, script), signature)
    if is_p2wsh(script):
        stack = witness[:-1]
        return (
            p2wsh(witness[-1]) == script
            and len(witness[-1]) <= MAX_SCRIPT_BYTES
            and len(stack) <= MAX_STACK_ITEMS
            and all(len(item) <= MAX_STACK_ITEM_BYTES for item in stack)
            and all(item[-1] == SIGHASH_ALL for item in stack if item and compact_signature(item))
        )
    if not is_p2tr(script):
        return False  # no other witness program can be spent by a standard transaction with a witness
    if len(witness) > 1:
        return witness[-1][:1] != ANNEX and all(len(item) <= MAX_STACK_ITEM_BYTES for item in witness[:-2])
    signature, flag = witness[0][:64], witness[0][64:]
    if len(signature) != 64 or flag not in (b"", bytes([SIGHASH_ALL])):  # SIGHASH_DEFAULT signs the same data
        return False
    if not all(each.spent.script for each in tx.inputs):
        return True
    digest = sighashes.p2tr(index, SIGHASH_ALL if flag else SIGHASH_DEFAULT)
    return schnorr.verify(b"\2" + script[2:], digest, signature)
