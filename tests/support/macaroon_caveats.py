"""A caveat that a client adds to a macaroon."""

import hmac


def narrowed(macaroon: bytes, caveat: bytes) -> bytes:
    """As a client does it, without the key: the caveat goes before the end, and into the signature."""
    body, signature = macaroon[:-35], macaroon[-32:]
    return (
        body
        + bytes([2, len(caveat)])
        + caveat
        + bytes([0, 0, 6, 32])
        + hmac.digest(signature, caveat, "sha256")
    )
