"""API handlers: signing and verifying messages, with the node key or a wallet address."""

from node.backend.api.handlers.base import Handlers
from node.bitcoin import signed_messages
from node.bitcoin.addresses import script_of
from node.crypto.signmessage import recover_signer
from node.errors import Invalid
from node.inputs.text import quoted
from node.schema.signing import MessageSignature, MessageSigner, SignatureCheck

MAX_TEXT = 4_096  # characters that are signed; bytes, if given in hex
MAX_ADDRESS_TEXT_BYTES = 65_535  # a pool's message repeats a whole offer


class SigningHandlers(Handlers):
    async def signmessage(self, *, text: str, is_hex: bool, single_hash: bool) -> MessageSignature:
        message = _message(text, is_hex=is_hex)
        if len(message) > MAX_TEXT:
            raise Invalid(f"text: has {len(message)} characters; use at most {MAX_TEXT}")
        return {"signature": self._node.sign_text(message, single_hash=single_hash)}

    async def signbytes(self, *, message: str) -> MessageSignature:
        try:
            data = bytes.fromhex(message)
        except ValueError as error:
            raise Invalid("message: is not hex; give its bytes in hex") from error
        if len(data) > MAX_TEXT:
            raise Invalid(f"message: has {len(data)} bytes; use at most {MAX_TEXT}")
        return {"signature": self._node.sign_bytes(data).hex()}

    async def verifymessage(self, *, text: str, signature: str, is_hex: bool) -> MessageSigner:
        node_id = recover_signer(_message(text, is_hex=is_hex), signature)
        if node_id is None:
            raise Invalid("signature: not a valid `signmessage` signature")
        return {"node_id": node_id.hex(), "known": node_id in self._node.graph.nodes}

    async def signwithaddress(self, *, address: str, text: str, is_hex: bool) -> MessageSignature:
        self._script(address)
        signature = await self._node.wallet.sign_message(address.strip(), _bytes(text, is_hex=is_hex))
        if signature is None:
            raise Invalid(f"address: {quoted(address)} is not this wallet's; use one from `lnnode address`")
        return {"signature": signature}

    async def verifywithaddress(
        self, *, address: str, text: str, signature: str, is_hex: bool
    ) -> SignatureCheck:
        script = self._script(address)
        point = signed_messages.signer(_bytes(text, is_hex=is_hex), signature.strip())
        if point is None:
            raise Invalid(
                "signature: is not the 65 bytes in base64 of a signed message; BIP 322 is not supported"
            )
        return {"valid": script in signed_messages.scripts_of(point), "public_key": point.hex()}

    def _script(self, address: str) -> bytes:
        network = self._node.config.network
        if (script := script_of(address.strip(), network)) is None:
            raise Invalid(f"address: {quoted(address)} is not a valid address on {network}")
        return script


def _bytes(text: str, *, is_hex: bool) -> bytes:
    message = _message(text, is_hex=is_hex)
    try:
        data = message.encode() if isinstance(message, str) else message
    except UnicodeEncodeError as error:
        raise Invalid("text: is not valid Unicode; give its bytes in hex, with is_hex") from error
    if len(data) > MAX_ADDRESS_TEXT_BYTES:
        raise Invalid(f"text: has {len(data)} bytes; use at most {MAX_ADDRESS_TEXT_BYTES}")
    return data


def _message(text: str, *, is_hex: bool) -> str | bytes:
    try:
        return bytes.fromhex(text) if is_hex else text
    except ValueError as error:
        raise Invalid("text: is not hex; leave out is_hex for plain text") from error
