"""The values of an interactive transaction: its parameters, our contribution, and the negotiated result."""

from msgspec import Struct

from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.wire import bolt2
from node.wire.ids import ChannelId

VERSION = 2
MAX_ABORT_BYTES = 200
MAX_STRAY_ECHOES = 10

Outpoint = tuple[bytes, int]


class NegotiationFailed(Exception):  # noqa: N818 - the BOLT's "fail the negotiation"
    """The peer broke a rule of the negotiation. It is answered with tx_abort, and never closes a channel."""


def abort_message(channel_id: ChannelId, reason: str) -> bolt2.TxAbort:
    return bolt2.TxAbort(channel_id, reason.encode("ascii", "replace")[:MAX_ABORT_BYTES])


def is_echo_due(stray: bolt2.TxAbort, echoed_count: int) -> bool:
    """Whether to echo a tx_abort outside any negotiation. The peer may echo our echo, so this must end.

    Core Lightning sends one after each failed splice command, and waits for the echo. One without a reason is
    most likely an echo itself.
    """
    return echoed_count < (MAX_STRAY_ECHOES if stray.data else 1)


class SharedInput(Struct, frozen=True):
    """The funding output that a splice spends."""

    txid: bytes
    vout: int
    sat: int
    script: bytes = b""  # its scriptPubKey; a Taproot input of either side signs for it


class WalletInput(Struct, frozen=True):
    """A UTXO of our wallet, with the transaction that created it."""

    prevtx: bytes
    vout: int

    @property
    def outpoint(self) -> Outpoint:
        return txid_of(self.prevtx), self.vout

    @property
    def output(self) -> TxOut:
        return parse(self.prevtx).outputs[self.vout]


class Contribution(Struct, frozen=True):
    """What we add to the transaction, apart from the shared input and the funding output."""

    inputs: tuple[WalletInput, ...] = ()
    outputs: tuple[TxOut, ...] = ()
    has_unconfirmed_input: bool = False  # when the wallet selected them


class TxParameters(Struct, frozen=True):
    """What the two sides agreed before the first tx_add_input."""

    channel_id: ChannelId
    is_initiator: bool
    feerate_per_kw: int
    locktime: int
    dust_limit_sat: int
    funding_script: bytes  # the scriptPubKey
    local_sat: int  # our contribution to the funding output; negative for a splice-out
    remote_sat: int
    has_lower_node_id: bool
    shared_input: SharedInput | None = None
    requires_confirmed: bool = False  # we sent require_confirmed_inputs

    @property
    def funding_sat(self) -> int:
        return (self.shared_input.sat if self.shared_input else 0) + self.local_sat + self.remote_sat


class AddedInput(Struct, frozen=True):
    serial_id: int
    is_local: bool
    txid: bytes
    vout: int
    sequence: int
    spent: TxOut
    is_shared: bool = False

    @property
    def outpoint(self) -> Outpoint:
        return self.txid, self.vout


class AddedOutput(Struct, frozen=True):
    serial_id: int
    is_local: bool
    output: TxOut


class SharedTransaction(Struct, frozen=True):
    """A negotiated transaction, with its inputs and outputs in the order of their serial ids."""

    parameters: TxParameters
    inputs: tuple[AddedInput, ...]
    outputs: tuple[AddedOutput, ...]

    @property
    def transaction(self) -> Transaction:
        inputs = tuple(TxIn(each.txid, each.vout, each.sequence) for each in self.inputs)
        outputs = tuple(each.output for each in self.outputs)
        return Transaction(VERSION, inputs, outputs, self.parameters.locktime)

    @property
    def unsigned(self) -> bytes:
        return self.transaction.serialize()

    @property
    def txid(self) -> bytes:
        return txid_of(self.unsigned)

    @property
    def funding_index(self) -> int:
        return [each.output.script for each in self.outputs].index(self.parameters.funding_script)

    @property
    def shared_index(self) -> int | None:
        return next((index for index, each in enumerate(self.inputs) if each.is_shared), None)

    @property
    def local_inputs(self) -> tuple[AddedInput, ...]:
        """Our wallet's inputs, without the shared one."""
        return tuple(each for each in self.inputs if each.is_local and not each.is_shared)

    @property
    def remote_inputs(self) -> tuple[AddedInput, ...]:
        return tuple(each for each in self.inputs if not each.is_local and not each.is_shared)

    @property
    def local_outputs(self) -> tuple[TxOut, ...]:
        """Our outputs, without the funding output."""
        return self._outputs(is_local=True)

    @property
    def remote_outputs(self) -> tuple[TxOut, ...]:
        return self._outputs(is_local=False)

    @property
    def fee_sat(self) -> int:
        return sum(each.spent.sat for each in self.inputs) - sum(each.output.sat for each in self.outputs)

    @property
    def local_fee_sat(self) -> int:
        spent_sat = sum(each.spent.sat for each in self.local_inputs)
        return spent_sat - sum(each.sat for each in self.local_outputs) - self.parameters.local_sat

    @property
    def signs_first(self) -> bool:
        """Whether we send tx_signatures first. The shared input counts for the initiator, who added it."""
        # bolt2.tx_signatures.first
        surplus_sat = sum(each.spent.sat if each.is_local else -each.spent.sat for each in self.inputs)
        return surplus_sat < 0 if surplus_sat else self.parameters.has_lower_node_id

    def _outputs(self, *, is_local: bool) -> tuple[TxOut, ...]:
        funding = self.parameters.funding_script
        return tuple(
            each.output
            for each in self.outputs
            if each.is_local is is_local and each.output.script != funding
        )


class ContributionRequest(Struct, frozen=True):
    """What the wallet must pay for in an interactive transaction."""

    amount_sat: int  # into the funding output
    feerate_per_kw: int
    is_initiator: bool
    has_shared_input: bool = False
    outputs: tuple[TxOut, ...] = ()  # other outputs of ours; the wallet adds its change
    requires_confirmed: bool = False  # the peer sent require_confirmed_inputs
    previous: tuple[SharedTransaction, ...] = ()  # the attempts that this one replaces
    coins: tuple[Outpoint, ...] = ()  # these UTXOs and no others
    dust_limit_sat: int = 1_000  # smaller change goes to fees, since the peer would reject it
    max_fee_sat: int | None = None
    min_confirmations: int = 0
    is_for_peer: bool = False  # the peer began it, so the anchor reserve must stay out of the transaction
