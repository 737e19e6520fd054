"""Alarms about the built-in wallet and the migration to it."""

from collections.abc import Iterator

from node.backend.api.cause_alarms import ChainUnreachable
from node.backend.node import Node
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.runtime.diagnosis.alarm import Alarm, Subject

DEPOSIT = "send on-chain funds to `lnnode address`"


def reserve_remedy(node: Node) -> tuple[str, str]:
    """For a wallet below the anchor reserve: the evicted transaction that holds its UTXOs, if any, and what helps."""
    if (builtin := node.wallets.builtin) is None:
        return "", DEPOSIT
    tracker = builtin.tracker
    evicted = [each for each in tracker.evicted() if each not in builtin.sync.on_way]
    for name in (each[::-1].hex() for each in evicted if not tracker.funds_channel(each)):
        return (
            f"; the withdrawal {name} is not in the mempool, and holds its UTXOs",
            f"run `lnnode bump-tx {name} FEERATE` or `lnnode abandon {name}`, or {DEPOSIT}",
        )
    for name in (each[::-1].hex() for each in evicted if tracker.is_held(each)):
        return (
            f"; the funding {name} is not in the mempool, and no fee bump may spend its inputs",
            f"run `lnnode bump-tx {name} FEERATE`, or {DEPOSIT}",
        )
    return "", DEPOSIT


class RescanStalled(Alarm, subject=Subject.WALLET, caused_by=(ChainUnreachable,)):
    """The wallet's rescan cannot read a block.

    Use a bitcoind that has the block, or skip it with `lnnode rescan --from HEIGHT`.
    """


class RescanIncomplete(Alarm, subject=Subject.WALLET):
    """The wallet has skipped blocks, so its balance may be incomplete.

    Run `lnnode rescan --from HEIGHT` with a bitcoind that is not pruned.
    """


class WalletShortOfFeeSpike(Alarm, subject=Subject.WALLET):
    """Force closes in a fee spike would lose HTLCs for lack of fees.

    Deposit what [`lnnode stress`](fee-spikes.md) asks for.
    """


class FundingDoubleSpent(Alarm, subject=Subject.WALLET):
    """A block conflicts with a funding transaction of ours, so its channels never open.

    Open them again. The other inputs are free.
    """


class WalletMigrationStalled(Alarm, subject=Subject.WALLET, caused_by=(ChainUnreachable,)):
    """The migration from bitcoind's wallet is held up.

    The node retries. If that wallet is empty and gone for good, run `lnnode migrate-wallet --finish`.
    """


def wallet_alarms(node: Node) -> Iterator[Alarm]:
    builtin, migration = node.wallets.builtin, node.migration
    if builtin is not None and (progress := builtin.progress).failure:
        yield RescanStalled(
            f"the wallet's rescan is stalled at block {progress.rescan_next}: {progress.failure}",
            "use a bitcoind that has this block, or skip it with `lnnode rescan --from HEIGHT`; the node retries",
            urgent=False,
        )
    elif builtin is not None and progress.unread_height is not None:
        yield RescanIncomplete(
            f"the wallet skipped blocks from {progress.unread_height} on, so its balance may be incomplete",
            f"run `lnnode rescan --from {progress.unread_height}` with a bitcoind that is not pruned",
            urgent=False,
        )
    if (stress := node.chain.stress.last) is not None and stress.deposit_sat:
        yield WalletShortOfFeeSpike(
            f"force closes at {node.config.stress.sat_per_vbyte} sat/vB would lose {stress.unfunded_sat:,} sat of HTLCs for lack of fees",
            f"send {stress.deposit_sat:,} sat to `lnnode address`; `lnnode stress` has the details",
            urgent=False,
        )
    for txid, height in node.chain.conflicts.heights.items():
        yield FundingDoubleSpent(
            f"the funding transaction {txid[::-1].hex()} was double-spent in block {height}, so its channels never open",
            f"its other inputs are free, so open them again; the node drops the old ones after {IRREVOCABLE_BLOCKS} blocks",
            urgent=False,
        )
    if migration.stage is not None and migration.failure:
        yield WalletMigrationStalled(
            f"the migration from bitcoind's wallet is held up: {migration.failure}",
            "the node retries; if that wallet is empty and gone for good, run `lnnode migrate-wallet --finish`",
            urgent=False,
        )
