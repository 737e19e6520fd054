"""Describes the progress of a wallet rescan or migration in one line."""

from node.inputs.text import printable
from node.schema.wallet import MigrationInfo, RescanProgress


def rescan_text(rescan: RescanProgress) -> str:
    how = "by block filters" if rescan["uses_filters"] else "reading every block"
    stalled = f"; stalled: {printable(rescan['failure'])}" if rescan["failure"] else ""
    return f"{rescan['percent']}%, at block {rescan['height']:,} of {rescan['to_height']:,}, {how}{stalled}"


def migration_text(migration: MigrationInfo) -> str:
    texts = {
        "funding_reserve": "moving the anchor reserve first; bitcoind's wallet is in use until that has confirmed",
        "sweeping": "the built-in wallet is in use; the rest of bitcoind's is on its way",
        "watching": "the built-in wallet is in use; whatever bitcoind's wallet still receives is swept to it",
    }
    failure_text = f"; held up: {printable(migration['failure'])}" if migration["failure"] else ""
    sent = f" ({', '.join(migration['txids'])})" if migration["txids"] else ""
    return texts[migration["state"]] + sent + failure_text
