"""Alarms about the built-in wallet and the migration to it, each as text, remedy and whether it is urgent."""

from collections.abc import Iterator

from node.backend.api.node import Node


def wallet_troubles(node: Node) -> Iterator[tuple[str, str, bool]]:
    builtin, migration = node.wallets.builtin, node.migration
    if builtin is not None and (progress := builtin.progress).failure:
        yield (
            f"the wallet's rescan is stalled at block {progress.rescan_next}: {progress.failure}",
            "use a bitcoind that has this block, or skip it with `lnnode rescan --from HEIGHT`; the node retries",
            False,
        )
    elif builtin is not None and progress.unread_height is not None:
        yield (
            f"the wallet skipped blocks from {progress.unread_height} on, so its balance may be incomplete",
            f"run `lnnode rescan --from {progress.unread_height}` with a bitcoind that is not pruned",
            False,
        )
    if migration.stage is not None and migration.failure:
        yield (
            f"the migration from bitcoind's wallet is held up: {migration.failure}",
            "the node retries; if that wallet is empty and gone for good, run `lnnode migrate-wallet --finish`",
            False,
        )
