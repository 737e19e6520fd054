"""The turns of an interactive transaction, from the first tx_add_input to the second tx_complete.

Every message of the peer is answered by exactly one of ours, so neither side can speak out of turn.
"""

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.fees import script_dust_sat
from node.bitcoin.scripts import is_standard_output, is_witness_program
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, TxOut, parse, txid_of
from node.channel.interactive.fees import min_weight
from node.channel.interactive.model import (
    AddedInput,
    AddedOutput,
    Contribution,
    NegotiationFailed,
    SharedTransaction,
    TxParameters,
)
from node.crypto.hashes import sha256
from node.errors import MalformedMessage
from node.wire import bolt2

MAX_ADD_MESSAGES = 4_096  # of each kind, in one negotiation
MAX_INPUTS = MAX_OUTPUTS = 252
MAX_STANDARD_WEIGHT = 400_000
MAX_MONEY_SAT = 2_100_000_000_000_000
SEQUENCE_DISABLE_FLAG, SEQUENCE_MASK = 1 << 31, 0xFFFF
MAX_PREVTX_BYTES = 65_535 - 52  # what fits into tx_add_input


class Construction(Struct, frozen=True):
    """A negotiation under way. `inputs` and `outputs` include ours that are not sent yet."""

    parameters: TxParameters
    previous: tuple[SharedTransaction, ...]
    unsent_inputs: tuple[bolt2.TxAddInput, ...]
    unsent_outputs: tuple[bolt2.TxAddOutput, ...]
    inputs: tuple[AddedInput, ...]
    outputs: tuple[AddedOutput, ...]
    is_complete_sent: bool = False  # our last message was tx_complete
    received_inputs: int = 0
    received_outputs: int = 0


def start(
    parameters: TxParameters,
    contribution: Contribution,
    seed: bytes,
    previous: tuple[SharedTransaction, ...] = (),
) -> tuple[Construction, bolt2.TxConstruction | None]:
    """Begin a negotiation; the initiator gets its first message. `seed` is secret, and shuffles our part."""
    channel_id, shared = parameters.channel_id, parameters.shared_input
    wanted = contribution.outputs
    if parameters.is_initiator:  # bolt2.tx_add_output.funding
        wanted = (TxOut(parameters.funding_sat, parameters.funding_script), *wanted)
    serial_ids = iter(_serial_ids(parameters, seed, 1 + len(contribution.inputs) + len(wanted)))
    add_inputs, add_outputs = [], []
    inputs, outputs = [], []
    sequence = REPLACEABLE_SEQUENCE  # bolt2.tx_add_input.our_sequence
    if shared is not None and parameters.is_initiator:
        serial_id, spent = next(serial_ids), TxOut(shared.sat, shared.script)
        add_inputs.append(bolt2.TxAddInput(channel_id, serial_id, b"", shared.vout, sequence, shared.txid))
        inputs.append(AddedInput(serial_id, True, shared.txid, shared.vout, sequence, spent, is_shared=True))
    for each, serial_id in zip(contribution.inputs, serial_ids, strict=False):
        add_inputs.append(bolt2.TxAddInput(channel_id, serial_id, each.prevtx, each.vout, sequence))
        inputs.append(AddedInput(serial_id, True, *each.outpoint, sequence, each.output))
    for output, serial_id in zip(wanted, serial_ids, strict=False):
        add_outputs.append(bolt2.TxAddOutput(channel_id, serial_id, output.sat, output.script))
        outputs.append(AddedOutput(serial_id, True, output))
    state = Construction(
        parameters, previous, tuple(add_inputs), tuple(add_outputs), tuple(inputs), tuple(outputs)
    )
    return _our_turn(state) if parameters.is_initiator else (state, None)


def receive(
    state: Construction, message: bolt2.TxConstruction
) -> tuple[Construction, bolt2.TxConstruction | None, SharedTransaction | None]:
    """The next state, our reply, and the transaction once it is complete. Raises NegotiationFailed."""
    match message:
        case bolt2.TxAddInput():
            state = _add_input(state, message)
        case bolt2.TxAddOutput():
            state = _add_output(state, message)
        case bolt2.TxRemoveInput(serial_id=serial_id):
            _check_removable(state.inputs, serial_id)
            state = replace(state, inputs=tuple(each for each in state.inputs if each.serial_id != serial_id))
        case bolt2.TxRemoveOutput(serial_id=serial_id):
            _check_removable(state.outputs, serial_id)
            state = replace(
                state, outputs=tuple(each for each in state.outputs if each.serial_id != serial_id)
            )
        case bolt2.TxComplete() if state.is_complete_sent:  # bolt2.tx_complete.consecutive
            return state, None, _complete_transaction(state)
    state, reply = _our_turn(state)
    is_complete = state.is_complete_sent and isinstance(message, bolt2.TxComplete)
    return state, reply, _complete_transaction(state) if is_complete else None


def _serial_ids(parameters: TxParameters, seed: bytes, count: int) -> list[int]:
    """Distinct, in an order that an observer cannot predict, and even for the initiator."""
    # bolt2.tx_add_input.our_serial_id
    salt = seed + parameters.funding_script + parameters.feerate_per_kw.to_bytes(4, "big")
    drawn = (int.from_bytes(sha256(salt + n.to_bytes(2, "big"))[:5], "big") for n in range(count))
    return [(high << 16 | n) << 1 | (not parameters.is_initiator) for n, high in enumerate(drawn)]


def _our_turn(state: Construction) -> tuple[Construction, bolt2.TxConstruction]:
    if state.unsent_inputs:
        return replace(state, unsent_inputs=state.unsent_inputs[1:]), state.unsent_inputs[0]
    if state.unsent_outputs:
        return replace(state, unsent_outputs=state.unsent_outputs[1:]), state.unsent_outputs[0]
    return replace(state, is_complete_sent=True), bolt2.TxComplete(state.parameters.channel_id)


def _add_input(state: Construction, message: bolt2.TxAddInput) -> Construction:
    if state.received_inputs + 1 >= MAX_ADD_MESSAGES:  # bolt2.tx_add_input.count
        raise NegotiationFailed(f"{MAX_ADD_MESSAGES} tx_add_input messages in one negotiation")
    _check_serial_id(state, state.inputs, message.serial_id)
    if message.sequence > REPLACEABLE_SEQUENCE:  # bolt2.tx_add_input.sequence
        raise NegotiationFailed(f"sequence {message.sequence:#x} does not signal RBF")
    is_shared = message.shared_input_txid is not None or not message.prevtx
    added = (_shared_input if is_shared else _wallet_input)(state.parameters, message)
    if any(each.outpoint == added.outpoint for each in state.inputs):  # bolt2.tx_add_input.duplicate
        raise NegotiationFailed(f"input {message.serial_id} spends the same output as another")
    if len(state.inputs) >= MAX_INPUTS:  # bolt2.tx_complete.counts
        raise NegotiationFailed(f"more than {MAX_INPUTS} inputs")
    return replace(state, inputs=(*state.inputs, added), received_inputs=state.received_inputs + 1)


def _shared_input(parameters: TxParameters, message: bolt2.TxAddInput) -> AddedInput:
    # bolt2.tx_add_input.shared
    shared = parameters.shared_input
    if shared is None or (message.shared_input_txid, message.prevtx_vout) != (shared.txid, shared.vout):
        raise NegotiationFailed(
            f"input {message.serial_id} needs a prevtx, since it is not the funding output"
        )
    if message.prevtx or parameters.is_initiator:
        raise NegotiationFailed("only the initiator adds the shared input, and without a prevtx")
    spent = TxOut(shared.sat, shared.script)
    return AddedInput(message.serial_id, False, shared.txid, shared.vout, message.sequence, spent, True)


def _wallet_input(parameters: TxParameters, message: bolt2.TxAddInput) -> AddedInput:
    # bolt2.tx_add_input.prevtx
    try:
        outputs, previous_txid = parse(message.prevtx).outputs, txid_of(message.prevtx)
    except MalformedMessage:
        raise NegotiationFailed(f"the prevtx of input {message.serial_id} is not a transaction") from None
    if message.prevtx_vout >= len(outputs):
        raise NegotiationFailed(
            f"prevtx_vout is {message.prevtx_vout}, but prevtx has {len(outputs)} outputs"
        )
    spent, shared = outputs[message.prevtx_vout], parameters.shared_input
    if not is_witness_program(spent.script):
        raise NegotiationFailed(f"input {message.serial_id} does not spend a segwit output")
    if not 0 <= spent.sat <= MAX_MONEY_SAT:
        raise NegotiationFailed(f"input {message.serial_id} spends {spent.sat} sat")
    if shared is not None and (previous_txid, message.prevtx_vout) == (shared.txid, shared.vout):
        # the whole channel would count as the peer's contribution
        raise NegotiationFailed("the funding output was added as an input of the peer's own")
    return AddedInput(message.serial_id, False, previous_txid, message.prevtx_vout, message.sequence, spent)


def _add_output(state: Construction, message: bolt2.TxAddOutput) -> Construction:
    if state.received_outputs + 1 >= MAX_ADD_MESSAGES:  # bolt2.tx_add_output.count
        raise NegotiationFailed(f"{MAX_ADD_MESSAGES} tx_add_output messages in one negotiation")
    _check_serial_id(state, state.outputs, message.serial_id)
    if not is_standard_output(message.script):  # bolt2.tx_add_output.script
        raise NegotiationFailed(f"the script of output {message.serial_id} is not standard")
    least_sat = max(state.parameters.dust_limit_sat, script_dust_sat(message.script))
    if not least_sat <= message.sats <= MAX_MONEY_SAT:  # bolt2.tx_add_output.amount
        raise NegotiationFailed(
            f"an output of {message.sats} sat is not within {least_sat} and {MAX_MONEY_SAT}"
        )
    if len(state.outputs) >= MAX_OUTPUTS:
        raise NegotiationFailed(f"more than {MAX_OUTPUTS} outputs")
    added = AddedOutput(message.serial_id, False, TxOut(message.sats, message.script))
    return replace(state, outputs=(*state.outputs, added), received_outputs=state.received_outputs + 1)


def _check_serial_id(
    state: Construction, added: tuple[AddedInput, ...] | tuple[AddedOutput, ...], serial_id: int
) -> None:
    # bolt2.tx_add_input.serial_id
    if serial_id % 2 != state.parameters.is_initiator:
        raise NegotiationFailed(f"serial_id {serial_id} has the wrong parity")
    if any(each.serial_id == serial_id for each in added):
        raise NegotiationFailed(f"serial_id {serial_id} is in use")


def _check_removable(added: tuple[AddedInput, ...] | tuple[AddedOutput, ...], serial_id: int) -> None:
    if not any(each.serial_id == serial_id and not each.is_local for each in added):  # bolt2.tx_remove.own
        raise NegotiationFailed(f"serial_id {serial_id} is nothing that the peer has added")


def _complete_transaction(state: Construction) -> SharedTransaction:
    parameters = state.parameters
    tx = SharedTransaction(
        parameters,
        tuple(sorted(state.inputs, key=lambda each: each.serial_id)),
        tuple(sorted(state.outputs, key=lambda each: each.serial_id)),
    )
    # bolt2.tx_complete.funding_output
    funding = [each.output.sat for each in tx.outputs if each.output.script == parameters.funding_script]
    if funding != [parameters.funding_sat]:
        raise NegotiationFailed(f"there must be exactly one funding output, of {parameters.funding_sat} sat")
    if parameters.shared_input is not None and tx.shared_index is None:
        raise NegotiationFailed("the shared input is missing")
    remote_weight = min_weight(tx, is_local=False)
    paid_sat, due_sat = tx.fee_sat - tx.local_fee_sat, remote_weight * parameters.feerate_per_kw // 1000
    if paid_sat < 0:  # bolt2.tx_complete.amounts
        raise NegotiationFailed(
            f"the peer's inputs are {-paid_sat} sat short of its outputs and contribution"
        )
    if paid_sat < due_sat:  # bolt2.tx_complete.fee
        raise NegotiationFailed(f"the peer pays a fee of {paid_sat} sat, and the feerate needs {due_sat}")
    if remote_weight + min_weight(tx, is_local=True) > MAX_STANDARD_WEIGHT:  # bolt2.tx_complete.weight
        raise NegotiationFailed(f"the transaction's weight is above {MAX_STANDARD_WEIGHT}")
    _check_replaces(tx, state.previous)
    if tx.local_inputs or parameters.shared_input is not None:
        _check_no_timelock(tx)
    return tx


def _check_no_timelock(tx: SharedTransaction) -> None:
    """A relative timelock (BIP 68) would hold our funds up. One block is allowed: anchor channels' outputs need it."""
    for each in tx.inputs:
        if not each.sequence & SEQUENCE_DISABLE_FLAG and each.sequence & SEQUENCE_MASK > 1:
            raise NegotiationFailed(f"input {each.serial_id} has a relative timelock")


def _check_replaces(tx: SharedTransaction, previous: tuple[SharedTransaction, ...]) -> None:
    # bolt2.tx_complete.rbf
    if previous and tx.fee_sat < previous[-1].fee_sat:
        raise NegotiationFailed(
            f"the fee of {tx.fee_sat} sat is below the last attempt's {previous[-1].fee_sat}"
        )
    spent = {each.outpoint for each in tx.inputs}
    if any(spent.isdisjoint(each.outpoint for each in attempt.inputs) for attempt in previous):
        raise NegotiationFailed("the replacement does not double-spend every earlier attempt")
