"""Logs, once each, the unknown request keys that LND ignores too, since they may be typos."""

from lndapi.errors import MAX_NAME_LENGTH
from node.inputs.text import printable
from node.runtime import logs

MAX_LOGGED = 1_000  # distinct keys per process

log = logs.get("lnd-api")

_logged: set[tuple[str, str]] = set()


def ignore(call: str, key: str) -> None:
    """Log an ignored key once, without its value, which may be a secret."""
    key = printable(key[:MAX_NAME_LENGTH])
    if (call, key) not in _logged and len(_logged) < MAX_LOGGED:
        _logged.add((call, key))
        log.warning("unknown_key_ignored", call=call, key=key)
