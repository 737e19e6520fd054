"""An independent checker of BOLT 2's interactive transaction construction: turns, amounts, fees and signatures."""

from collections.abc import Iterable

from msgspec import Struct

from lnsim.conformance.violation import BoltViolation, require
from node.bitcoin.transaction import parse, txid_of
from node.crypto.hashes import hash256
from node.errors import MalformedMessage
from node.wire import bolt2

MAX_SEQUENCE = 0xFFFFFFFD
MAX_PARTS = 252  # inputs, and outputs
MAX_WEIGHT = 400_000
COMMON_WEIGHT, INPUT_WEIGHT = 42, 164  # BOLT 3, appendix A
# The lightest witnesses that a signer can count on.
P2WPKH_WEIGHT, KEY_PATH_WEIGHT, MULTISIG_WEIGHT = 107, 66, 218
P2WPKH_SIZE, SCHNORR_SIZE = 22, 64
SIGHASH_ALL = 1


class ObservedInput(Struct, frozen=True):
    by: int
    outpoint: bytes  # as serialized
    sequence: int
    sat: int
    witness_weight: int
    is_shared: bool = False


class ObservedOutput(Struct, frozen=True):
    by: int
    sat: int
    script: bytes

    @property
    def raw(self) -> bytes:
        return self.sat.to_bytes(8, "little") + bytes((len(self.script),)) + self.script


class InteractiveTx:
    """One transaction, as its messages build it. Every method that checks raises BoltViolation."""

    def __init__(self, initiator: int, feerate_per_kw: int, locktime: int, dust_limit_sat: int) -> None:
        self.initiator = initiator
        self.feerate_per_kw = feerate_per_kw
        self._locktime = locktime
        self._dust_limit_sat = dust_limit_sat
        self._inputs: dict[int, ObservedInput] = {}  # by serial id
        self._outputs: dict[int, ObservedOutput] = {}
        self._turn = initiator
        self._completes = 0  # consecutive ones

    @property
    def is_complete(self) -> bool:
        return self._completes == 2

    @property
    def inputs(self) -> list[ObservedInput]:
        return [self._inputs[serial_id] for serial_id in sorted(self._inputs)]

    @property
    def outputs(self) -> list[ObservedOutput]:
        return [self._outputs[serial_id] for serial_id in sorted(self._outputs)]

    @property
    def fee_sat(self) -> int:
        return sum(each.sat for each in self.inputs) - sum(each.sat for each in self.outputs)

    @property
    def txid(self) -> bytes:
        inputs = (each.outpoint + b"\0" + _u32(each.sequence) for each in self.inputs)
        return hash256(
            b"".join((_u32(2), bytes((len(self._inputs),)), *inputs, bytes((len(self._outputs),))))
            + b"".join(each.raw for each in self.outputs)
            + _u32(self._locktime)
        )

    # construction

    def hear(self, by: int, message: bolt2.TxConstruction, shared_sat: int = 0) -> None:
        """`shared_sat`: the value of the funding output that a splice spends."""
        require(not self.is_complete, f"{type(message).__name__} after both tx_complete")
        require(by == self._turn, f"{type(message).__name__} out of turn")
        self._turn = 1 - by
        self._completes = self._completes + 1 if isinstance(message, bolt2.TxComplete) else 0
        match message:
            case bolt2.TxAddInput():
                self._check_serial_id(by, message.serial_id, self._inputs)
                self._inputs[message.serial_id] = self._input(by, message, shared_sat)
            case bolt2.TxAddOutput():
                self._check_serial_id(by, message.serial_id, self._outputs)
                require(
                    message.sats >= self._dust_limit_sat, f"an output of {message.sats} sat, which is dust"
                )
                self._outputs[message.serial_id] = ObservedOutput(by, message.sats, message.script)
            case bolt2.TxRemoveInput() | bolt2.TxRemoveOutput():
                parts = self._inputs if isinstance(message, bolt2.TxRemoveInput) else self._outputs
                removed = parts.pop(message.serial_id, None)
                require(
                    removed is not None and removed.by == by,
                    f"{type(message).__name__} of what it has not added",
                )

    def _check_serial_id(self, by: int, serial_id: int, taken: Iterable[int]) -> None:
        require(serial_id % 2 == (by != self.initiator), "a serial_id with the other side's parity")
        require(serial_id not in taken, "a serial_id that is in the transaction")

    def _input(self, by: int, message: bolt2.TxAddInput, shared_sat: int) -> ObservedInput:
        require(message.sequence <= MAX_SEQUENCE, "an input that does not signal RBF")
        vout = _u32(message.prevtx_vout)
        if message.shared_input_txid is not None:
            require(not message.prevtx, "the shared input with a prevtx")
            outpoint = message.shared_input_txid + vout
            added = ObservedInput(by, outpoint, message.sequence, shared_sat, MULTISIG_WEIGHT, is_shared=True)
        else:
            try:
                spent = parse(message.prevtx).outputs[message.prevtx_vout]
            except (MalformedMessage, IndexError):
                raise BoltViolation("an input whose prevtx has no such output") from None
            require(_is_segwit(spent.script), "an input that is not segwit")
            weight = P2WPKH_WEIGHT if len(spent.script) == P2WPKH_SIZE else KEY_PATH_WEIGHT
            added = ObservedInput(by, txid_of(message.prevtx) + vout, message.sequence, spent.sat, weight)
        require(all(each.outpoint != added.outpoint for each in self.inputs), "an input for the second time")
        return added

    # the complete transaction

    def funding_index(self, script: bytes, sat: int) -> int:
        found = [(index, each) for index, each in enumerate(self.outputs) if each.script == script]
        require(len(found) == 1, f"a signature for a transaction with {len(found)} funding outputs")
        ((index, output),) = found
        require(output.by == self.initiator, "a signature for a funding output of the non-initiator")
        require(output.sat == sat, f"a signature for a funding of {output.sat} sat, and {sat} were agreed")
        return index

    def check_fees(self, contributions_sat: tuple[int, int], funding_index: int) -> None:
        """Each side pays for what it has added, and the initiator for the common fields."""
        require(max(len(self._inputs), len(self._outputs)) <= MAX_PARTS, "too many inputs or outputs")
        weights = [0, 0]
        paid_sat = [-each for each in contributions_sat]
        weights[self.initiator] = COMMON_WEIGHT
        for spent in self.inputs:
            weights[spent.by] += INPUT_WEIGHT + spent.witness_weight
            paid_sat[spent.by] += 0 if spent.is_shared else spent.sat
        for index, output in enumerate(self.outputs):
            weights[output.by] += 4 * len(output.raw)
            paid_sat[output.by] -= 0 if index == funding_index else output.sat
        require(sum(weights) <= MAX_WEIGHT, f"a signature for a transaction of {sum(weights)} WU")
        for side, weight in enumerate(weights):
            who = "initiator" if side == self.initiator else "non-initiator"
            due_sat = weight * self.feerate_per_kw // 1_000
            require(
                paid_sat[side] >= due_sat,
                f"a signature for a transaction whose {who} pays {paid_sat[side]} of {due_sat} sat of fees",
            )

    def check_replaces(self, earlier: "list[InteractiveTx]") -> None:
        outpoints = {each.outpoint for each in self.inputs}
        for other in earlier:
            conflicts = any(each.outpoint in outpoints for each in other.inputs)
            require(conflicts, "a signature for an RBF attempt that can confirm beside an earlier one")
        if earlier:
            require(self.fee_sat >= earlier[-1].fee_sat, "a signature for an RBF attempt with a lower fee")

    # tx_signatures

    def first_signer(self, lower_node_id: int) -> int:
        """The side whose inputs are worth less. The shared input counts for the initiator."""
        ours, theirs = (sum(each.sat for each in self.inputs if each.by == side) for side in (0, 1))
        return lower_node_id if ours == theirs else int(theirs < ours)

    def check_witnesses(self, by: int, witnesses: tuple[bytes, ...]) -> None:
        own = [each for each in self.inputs if each.by == by and not each.is_shared]
        require(len(witnesses) == len(own), f"{len(witnesses)} witnesses for {len(own)} inputs")
        for witness in witnesses:
            require(len(witness) > 2 and witness[0] > 0, "an empty witness")
            signature = witness[2 : 2 + witness[1]]
            is_all = len(signature) == SCHNORR_SIZE or signature[-1:] == bytes((SIGHASH_ALL,))
            require(is_all, "a signature that is not SIGHASH_ALL")

    def shared_digest(self, script: bytes) -> bytes:
        """BIP 143, of the shared input, whose witness script this is."""
        (shared,) = (each for each in self.inputs if each.is_shared)
        signed = (
            _u32(2),
            hash256(b"".join(each.outpoint for each in self.inputs)),
            hash256(b"".join(_u32(each.sequence) for each in self.inputs)),
            *(shared.outpoint, bytes((len(script),)), script, shared.sat.to_bytes(8, "little")),
            _u32(shared.sequence),
            hash256(b"".join(each.raw for each in self.outputs)),
            *(_u32(self._locktime), _u32(SIGHASH_ALL)),
        )
        return hash256(b"".join(signed))


def _is_segwit(script: bytes) -> bool:
    return 4 <= len(script) <= 42 and script[0] in (0, *range(0x51, 0x61)) and script[1] == len(script) - 2


def _u32(number: int) -> bytes:
    return number.to_bytes(4, "little")
