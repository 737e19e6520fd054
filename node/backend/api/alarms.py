"""The node's alarms, each with its remedy. Alerts on rates and durations are left to Prometheus."""

from collections.abc import Iterator, Sequence
from itertools import islice

from node.backend.api.bitcoinds import bitcoind_alarms
from node.backend.api.member_alarms import member_alarms
from node.backend.api.offer_alarms import offer_alarms
from node.backend.api.tower_alarms import tower_alarms
from node.backend.api.wait_alarms import wait_alarms
from node.backend.api.wallet_alarms import reserve_remedy, wallet_alarms
from node.backend.chain.chain_start import (
    BLOCKS_ONLY,
    NO_ZMQ_WARNING,
    RELAY_TRANSACTIONS,
    UPGRADE_BITCOIND,
    ZMQ_REMEDY,
)
from node.backend.node import Node
from node.channel.model import ENDED, SAT, ChannelLifecycle
from node.payment.lsps.order import ChannelOrderState
from node.schema.status import AlarmInfo

LATE_BLOCKS = 12  # two hours: enough to pay more, little enough to wake somebody
LATE_FUNDING_S = 20.0  # of an LSP order: a broadcast takes a moment
MAX_NAMED = 5  # channels in one alarm
LATE_COMMITMENT_BLOCKS = 18  # its HTLC transactions have to confirm after it


def alarms(node: Node) -> Iterator[AlarmInfo]:
    """`urgent`: money may be lost, or nothing works."""
    yield from _chain(node)
    yield from _unreadable_chain(node)
    yield from _wallet(node)
    yield from _closes(node)
    yield from _zero_conf(node)
    yield from _lsp(node)
    yield from (_alarm(text, remedy, urgent=urgent) for text, remedy, urgent in offer_alarms(node))
    for node_id in node.switchboard.link_resets.persistent:
        yield _alarm(
            f"peer {node_id.hex()} keeps sending errors for a channel that it has not closed",
            "`peer_error` in the backend's log has their text; contact its operator, or use `lnnode close --force`",
            urgent=False,
        )
    if not node.switchboard.links:
        yield _alarm("no frontend is connected: no peer can reach the node", "start `lnnode frontend`")
    for text, remedy, is_urgent in (*bitcoind_alarms(node), *member_alarms(node), *wallet_alarms(node)):
        yield _alarm(text, remedy, urgent=is_urgent)
    for text, remedy, is_urgent in (*node.settings.troubles(), *tower_alarms(node)):
        yield _alarm(text, remedy, urgent=is_urgent)
    yield from _stale(node)
    for text, remedy, is_urgent in wait_alarms(node):
        yield _alarm(text, remedy, urgent=is_urgent)
    if failure := node.recovery.backups.failure:
        yield _alarm(
            f"the static channel backup cannot be written: {failure}",
            "fix `channel_backup.file` or `channel_backup.command`",
            urgent=False,
        )


def _zero_conf(node: Node) -> Iterator[AlarmInfo]:
    channels = (record.channel for record in node.channels.by_id.values())
    late = [ch for ch in channels if ch.unconfirmed_blocks >= LATE_BLOCKS and ch.is_zero_conf]
    if ours := [ch for ch in late if ch.is_opener]:
        yield _alarm(
            f"our funding of {len(ours)} zero-conf channels is unconfirmed after {LATE_BLOCKS} blocks: "
            + _named([ch.channel_id for ch in ours]),
            "`lnnode bump-tx` speeds it up by CPFP; never replace it",
            urgent=False,
        )
    for name, why in islice(node.chain.funding_cpfp.obstacles.items(), MAX_NAMED):
        yield _alarm(
            f"HTLCs near their expiry need our funding {name[::-1].hex()} to confirm, and CPFP falls short: {why}",
            "the node tries again with each block; `lnnode bump-tx` can pay more. Never replace it",
        )
    if theirs := [ch for ch in late if not ch.is_opener and ch.local_msat]:
        yield _alarm(
            f"{sum(ch.local_msat for ch in theirs) // SAT:,} sat of ours are in zero-conf channels whose funding is "
            f"unconfirmed after {LATE_BLOCKS} blocks, and may be double-spent: "
            + _named([ch.channel_id for ch in theirs]),
            "spend the balance over these channels, and take their peers out of channels.zero_conf_peers",
        )


def _lsp(node: Node) -> Iterator[AlarmInfo]:
    late_s = node.runtime.now() - LATE_FUNDING_S
    if late := [o for o in node.lsp.orders.unpaid.values() if o.awaits_broadcast and o.opened_s < late_s]:
        yield _alarm(
            f"bitcoind has not accepted the fundings of {len(late)} LSP orders, which are not charged meanwhile: "
            + _named([bytes.fromhex(order.order_id) for order in late]),
            "`not_published` in the backend's log has the reason; the node retries with each block, and refunds "
            "an LSPS1 order after lsp.valid_s",
            urgent=False,
        )
    failed = sum(order.state is ChannelOrderState.FAILED for order in node.lsp.orders.unpaid.values())
    if failed >= node.config.lsp.max_unpaid_channels:
        yield _alarm(
            f"no JIT channels are opened: clients have not paid for {failed}, which is lsp.max_unpaid_channels",
            "`lnnode lsp orders --state failed` shows them; each counts for a day. Set lsp.tokens, or raise the limit",
            urgent=False,
        )


def _named(ids: Sequence[bytes]) -> str:
    return ", ".join(each.hex() for each in ids[:MAX_NAMED]) + (", ..." if len(ids) > MAX_NAMED else "")


def _stale(node: Node) -> Iterator[AlarmInfo]:
    channels = [record.channel for record in node.channels.by_id.values()]
    if any(ch.phase is ChannelLifecycle.DATA_LOSS or (ch.phase in ENDED and ch.is_stale) for ch in channels):
        yield _alarm(
            "data loss: a peer has proved that the database is stale",
            "restore a newer database if one exists (docs/operate/backup-recovery.md); otherwise the peer "
            "force-closes the channel",
        )
    if waiting := sum(ch.restart.is_old_copy and ch.phase not in ENDED for ch in channels):
        yield _alarm(
            f"the database is stale, and {waiting} channels are unconfirmed by their peers: they cannot be "
            "force-closed by us, not even for an expiring HTLC",
            "the node dials their peers; `lnnode waits` shows why that fails, and `lnnode connect NODE_ID@HOST:PORT` "
            "gives a new address. A channel that has not changed since the copy goes on",
        )
    if node.recovery.backups.is_paused:
        yield _alarm(
            "`channel_backup.command` is paused: the database is stale, and the command's last copy may have "
            "channels that this node lacks",
            f"fetch that copy and run `lnnode recover CONFIG FILE`; if it is lost, name {node.recovery.backups.file}",
        )


def _chain(node: Node) -> Iterator[AlarmInfo]:
    trouble, reserve = node.chain.health.trouble, node.chain.reserve
    if node.chain.failure:
        yield _alarm(
            f"the chain can't be followed: {node.chain.failure}",
            "check that bitcoind is running and reachable",
        )
    elif trouble:
        yield _alarm(
            f"no new channels and payments: {trouble.text}", "check bitcoind's peers and free disk space"
        )
    if not node.chain.health.sees_mempool:
        yield _alarm(NO_ZMQ_WARNING, ZMQ_REMEDY)
    if obstacle := node.chain.health.zero_fee_obstacle:
        count = sum(record.channel.type.zero_fee for record in node.channels.by_id.values())
        text = f"{obstacle}: no zero-fee channel is opened, and the {count} that exist cannot be force-closed"
        yield _alarm(text, UPGRADE_BITCOIND, urgent=count > 0)
    wanted_sat = reserve.wanted_sat()
    if reserve.wallet_sat is not None and reserve.wallet_sat < wanted_sat:
        cause, remedy = reserve_remedy(node)
        yield _alarm(
            f"the wallet has {reserve.wallet_sat:,} sat, below the anchor reserve of {wanted_sat:,} sat{cause}",
            remedy,
            urgent=False,
        )
    elif (
        reserve.wallet_sat is not None
        and (usable_sat := reserve.wallet_sat - reserve.unusable_sat) < wanted_sat
    ):
        yield _alarm(
            f"only {max(0, usable_sat):,} sat of the anchor reserve of {wanted_sat:,} sat could pay for a force close "
            "now; the rest is change of a cheap unconfirmed transaction, or in UTXOs too small for the feerate",
            "speed that transaction up with `lnnode bump-tx`, or send on-chain funds to `lnnode address`",
            urgent=False,
        )


def _unreadable_chain(node: Node) -> Iterator[AlarmInfo]:
    """Alarms for a mempool or blocks that the node cannot read."""
    if node.chain.health.is_blocks_only:
        yield _alarm(BLOCKS_ONLY, RELAY_TRANSACTIONS)
    if (failure := node.chain.mempool_failure) and not node.chain.failure:
        yield _alarm(
            f"bitcoind's mempool can't be read, so a peer's claim may be seen only once it confirms: {failure}",
            "check bitcoind's log, and that rpcwhitelist allows gettxspendingprevout and getrawtransaction",
        )
    if (unread := node.chain.unread) is not None:
        ids = sorted({key[1] for key in unread.keys if isinstance(key, tuple) and isinstance(key[1], bytes)})
        yield _alarm(
            f"blocks between {unread.lowest_height} and {unread.highest_height} can't be read ({unread.error}), "
            f"and may hold the funding or the close of {len(ids)} channels, whose funds are at risk: {_named(ids)}",
            "point bitcoind.url at a bitcoind that is not pruned, or fetch the blocks with `bitcoin-cli "
            "getblockfrompeer`, or restart bitcoind with -prune=0 -reindex; the node retries by itself",
        )


def _wallet(node: Node) -> Iterator[AlarmInfo]:
    wallet = node.chain.wallet
    if wallet.trouble is not None:
        what, remedy = wallet.trouble.value
        cost = "commitments cannot be fee-bumped by CPFP, nor HTLCs claimed from ours"
        yield _alarm(f'the wallet "{wallet.name}" {what}: {cost}', remedy)
    if wallet.replaced_height is not None:
        yield _alarm(
            f'the wallet "{wallet.name}" was replaced; closes and sweeps made before pay to the former one',
            "keep the former wallet until they have confirmed, or correct bitcoind.wallet",
            urgent=False,
        )
    if lacking_sat := node.chain.sweeper.open.lacking_sat:
        yield _alarm(
            f"the wallet cannot pay the {lacking_sat:,} sat of fees that force closes need at today's feerate",
            "send on-chain funds to `lnnode address`",
        )


def _closes(node: Node) -> Iterator[AlarmInfo]:
    found = node.chain.sweeper.open
    deadline = found.unconfirmed_deadline_height
    if deadline is not None and deadline - node.chain.height < LATE_COMMITMENT_BLOCKS:
        yield _alarm(
            f"commitments with {found.unconfirmed_sat:,} sat in HTLCs are still unconfirmed; the first HTLC "
            f"may be lost in {max(0, deadline - node.chain.height)} blocks",
            "`lnnode closes` shows them, and `lnnode bump` raises the feerate by CPFP",
        )
    if found.has_failed:
        yield _alarm(
            "an internal error keeps force closes from being fee-bumped",
            "restart the backend, and report `internal_error` from its log",
        )
    if found.rejected:
        yield _alarm(
            f"bitcoind rejects the sweep or fee bump of {found.rejected} outputs near their deadline",
            "`not_claimed` in the backend's log has its reason",
        )
    left = None if found.deadline_height is None else found.deadline_height - node.chain.height
    if left is not None and left < LATE_BLOCKS:
        yield _alarm(
            f"{found.sat:,} sat from force-closed channels is unswept; the first output becomes "
            f"claimable by the peer in {max(0, left)} blocks",
            "`lnnode closes` shows each output, and `lnnode bump` raises the feerate",
        )
    if cheated := node.chain.sweeper.cheated:
        yield _alarm(
            f"breach: peers broadcast {cheated} revoked commitments, which the node is penalizing",
            "check in `lnnode closes` that the penalty transactions confirm",
        )
    if lost_sat := node.books.totals.today.lost_sat + node.chain.watches.lost_sat:
        yield _alarm(
            f"{lost_sat:,} sat of ours was recently claimed on-chain by others",
            "`money_lost` in the backend's log names the channels",
        )


def _alarm(text: str, remedy: str, *, urgent: bool = True) -> AlarmInfo:
    return {"text": text, "remedy": remedy, "urgent": urgent}
