"""Two sides of an interactive transaction, each with a wallet of one key."""

from msgspec.structs import replace

from node.bitcoin.scripts import p2wpkh, p2wsh
from node.bitcoin.sighashes import Sighashes
from node.bitcoin.transaction import Transaction, TxIn, TxOut, script_signature, txid_of
from node.channel.interactive import construction
from node.channel.interactive.fees import WALLET_INPUT_WEIGHT, contribution_fee_sat
from node.channel.interactive.model import Contribution, SharedInput, TxParameters, WalletInput
from node.crypto.keys import public_key, sign

CHANNEL = bytes(range(32))
FUNDING_SCRIPT = p2wsh(b"new funding")
OLD_FUNDING = Transaction(2, (TxIn(b"f" * 32, 0),), (TxOut(500_000, p2wsh(b"old funding")),), 0).serialize()
SHARED = SharedInput(txid_of(OLD_FUNDING), 0, 500_000, p2wsh(b"old funding"))


class KeyWallet:
    """Answers Contribute and SignContribution with made-up UTXOs."""

    def __init__(self, name: bytes):
        self.secret = name.ljust(32, b"k")
        self.script = p2wpkh(public_key(self.secret))

    def utxo(self, sat, script=None, salt=0):
        outputs = (TxOut(sat, script or self.script),)
        return WalletInput(Transaction(2, (TxIn(self.secret, salt),), outputs, 0).serialize(), 0)

    def contribute(
        self, amount_sat, feerate_per_kw, *, is_initiator, has_shared_input=False, sat=20_000_000, salt=0
    ):
        fee_sat = contribution_fee_sat(
            feerate_per_kw,
            is_initiator=is_initiator,
            has_shared_input=has_shared_input,
            outputs=[TxOut(0, self.script)],
            inputs_weight=WALLET_INPUT_WEIGHT,
        )
        return Contribution((self.utxo(sat, salt=salt),), (TxOut(sat - amount_sat - fee_sat, self.script),))

    def sign(self, tx):
        sighashes = Sighashes(tx.unsigned, [each.spent for each in tx.inputs])
        digests = (sighashes.p2wpkh(tx.inputs.index(each), self.script) for each in tx.local_inputs)
        return tuple((script_signature(sign(self.secret, each)), public_key(self.secret)) for each in digests)


ALICE, BOB = KeyWallet(b"alice"), KeyWallet(b"bob")


def both_parameters(initiator_sat=300_000, other_sat=100_000, feerate_per_kw=1_000, shared=None):
    first = TxParameters(
        CHANNEL, True, feerate_per_kw, 120, 354, FUNDING_SCRIPT, initiator_sat, other_sat, True, shared
    )
    second = replace(
        first,
        is_initiator=False,
        local_sat=other_sat,
        remote_sat=initiator_sat,
        has_lower_node_id=False,
        dust_limit_sat=546,
    )
    return first, second


def negotiate(parameters, contributions, previous=((), ())):
    """Both sides' transactions, and the messages between them."""
    started = [
        construction.start(*each[:2], b"seed", each[2])
        for each in zip(parameters, contributions, previous, strict=True)
    ]
    states, message = [state for state, _ in started], started[0][1]
    done, said = [None, None], []
    while message is not None:
        said.append(message)
        side = len(said) % 2
        states[side], message, done[side] = construction.receive(states[side], message)
    return done, said
