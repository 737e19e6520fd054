"""API schema: signing and verifying messages, with the node key or a wallet address."""

from typing import TypedDict

from node.schema.call import Permission, call


class MessageSignature(TypedDict):
    """The signature of a message."""

    signature: str


class MessageSigner(TypedDict):
    """The key that signed a message, and whether the public graph has that node."""

    node_id: str
    known: bool


class SignatureCheck(TypedDict):
    """Whether the address's key signed a message, and the key that did."""

    valid: bool
    public_key: str


class SigningCalls:
    """Signed messages."""

    @call(Permission.ADMIN)
    def signmessage(self, *, text: str, is_hex: bool = False, single_hash: bool = False) -> MessageSignature:
        """Sign a message with the node key, in the format of LND and Core Lightning.

        With `is_hex`, `text` holds the message's bytes in hex. `single_hash` signs its SHA-256 instead of the
        double SHA-256 that `verifymessage` expects.
        """

    @call(Permission.ADMIN)
    def signbytes(self, *, message: str) -> MessageSignature:
        """Sign the SHA-256 of a message, given in hex, with the node key and without a prefix, as keysend messages are signed.

        The signature is r, s and the recovery id, in hex. A message of 32 bytes, or one that begins like a BOLT 11
        invoice, is refused: its signature could pass for that of gossip or of an invoice.
        """

    @call(Permission.READ)
    def verifymessage(self, *, text: str, signature: str, is_hex: bool = False) -> MessageSigner:
        """Recover the signer of a message. Any signature yields some key, so check `node_id` or `known`."""

    @call(Permission.ADMIN)
    def signwithaddress(self, *, address: str, text: str, is_hex: bool = False) -> MessageSignature:
        """Sign a message with the key of one of the wallet's addresses, as mining pools ask for.

        The signature is a "Bitcoin Signed Message" in base64, as LND and Electrum make it. `is_hex` is as for `signmessage`.
        """

    @call(Permission.READ)
    def verifywithaddress(
        self, *, address: str, text: str, signature: str, is_hex: bool = False
    ) -> SignatureCheck:
        """Check a "Bitcoin Signed Message" against any P2PKH, P2WPKH, nested P2WPKH or P2TR address."""
