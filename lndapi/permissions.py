"""Macaroon permissions as LND has them: "entity:action", or "uri:/package.Service/Method" for one call."""

from collections.abc import Collection

ENTITIES = ("onchain", "offchain", "address", "message", "peers", "info", "invoices", "signer", "macaroon")
ACTIONS = ("read", "write", "generate")

_READ = frozenset(f"{entity}:read" for entity in ENTITIES)
_WRITE = frozenset(f"{entity}:write" for entity in ENTITIES if entity != "signer")
_INVOICE = frozenset({"invoices:read", "invoices:write", "address:read", "address:write", "onchain:read"})

# The default macaroons, by their names: LND's, and two calls that earlier releases allowed besides.
ROLES = {
    "admin": _READ | _WRITE | {"signer:generate", "macaroon:generate"},
    "invoice": _INVOICE | {"uri:/verrpc.Versioner/GetVersion"},
    "readonly": _READ | {"uri:/invoicesrpc.Invoices/LookupInvoiceV2"},
}


def allows(held: Collection[str], uri: str, needed: Collection[str]) -> bool:
    return f"uri:{uri}" in held or all(permission in held for permission in needed)
