"""Calls that sign a message with the node key, and that recover a message's signer."""

from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.crypto.signmessage import speaker
from node.errors import Invalid

MAX_TEXT = 4_096  # characters that are signed; bytes, if given in hex


class SigningCalls(Calls):
    async def signmessage(self, *, text: str, is_hex: bool = False, single_hash: bool = False) -> View:
        """Sign a message with the node key, in the format of LND and Core Lightning.

        With `is_hex`, `text` holds the message's bytes in hex. `single_hash` signs its SHA-256 instead of the
        double SHA-256 that `verifymessage` expects.
        """
        message = _message(text, is_hex=is_hex)
        if len(message) > MAX_TEXT:
            raise Invalid(f"text: has {len(message)} characters; use at most {MAX_TEXT}")
        return {"signature": self._node.sign_text(message, single_hash=single_hash)}

    async def verifymessage(self, *, text: str, signature: str, is_hex: bool = False) -> View:
        """Recover the signer of a message. Any signature yields some key, so check `node_id` or `known`."""
        node_id = speaker(_message(text, is_hex=is_hex), signature)
        if node_id is None:
            raise Invalid("signature: not a valid `signmessage` signature")
        return {"node_id": node_id.hex(), "known": node_id in self._node.graph.nodes}


def _message(text: str, *, is_hex: bool) -> str | bytes:
    try:
        return bytes.fromhex(text) if is_hex else text
    except ValueError as error:
        raise Invalid("text: is not hex; leave out is_hex for plain text") from error
