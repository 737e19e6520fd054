"""The node's alarms, each with its remedy. Alerts on rates and durations are left to Prometheus."""

from collections.abc import Iterator, Sequence
from itertools import islice

from node.backend.api.bitcoinds import bitcoind_alarms
from node.backend.api.cause_alarms import ChainUnreachable, cause_alarms
from node.backend.api.exposure_alarms import exposure_alarms
from node.backend.api.member_alarms import member_alarms
from node.backend.api.network_alarms import network_alarms
from node.backend.api.offer_alarms import offer_alarms
from node.backend.api.penalty_alarms import penalty_alarms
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
from node.backend.channels.summary import Trait
from node.backend.node import Node
from node.channel.model import ENDED, SAT, ChannelLifecycle
from node.payment.lsps.order import ChannelOrderState
from node.runtime.diagnosis.alarm import Alarm, Subject, diagnose
from node.runtime.diagnosis.clock import ClockWrong
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.schema.status import AlarmInfo

LATE_BLOCKS = 12  # two hours: enough to pay more, little enough to wake somebody
LATE_FUNDING_S = 20.0  # of an LSP order: a broadcast takes a moment
MAX_NAMED = 5  # channels in one alarm
LATE_COMMITMENT_BLOCKS = 18  # its HTLC transactions have to confirm after it


def alarms(node: Node) -> Iterator[AlarmInfo]:
    """What no other alarm explains, the most urgent first."""
    return (alarm.info for alarm in diagnose(raised_alarms(node)))


def raised_alarms(node: Node) -> Iterator[Alarm]:
    """Every check. None may wait for the database, bitcoind or the disk."""
    yield from cause_alarms(node)
    yield from _chain(node)
    yield from _unreadable_chain(node)
    yield from _wallet(node)
    yield from _closes(node)
    yield from penalty_alarms(node)
    yield from _zero_conf(node)
    yield from _lsp(node)
    yield from offer_alarms(node)
    yield from _peers(node)
    yield from _maintenance(node)
    yield from _acceptor(node)
    yield from network_alarms(node)
    yield from bitcoind_alarms(node)
    yield from member_alarms(node)
    yield from wallet_alarms(node)
    yield from exposure_alarms(node)
    yield from node.settings.alarms()
    yield from tower_alarms(node)
    yield from _stale(node)
    yield from wait_alarms(node)
    yield from _backup(node)


class PeerSendsErrors(Alarm, subject=Subject.CHANNELS):
    """A peer keeps sending `error` or invalid messages for a channel, and does not force-close it.

    Read `peer_error` and `peer_fault` in the log. Contact its operator, or use `lnnode close --force`.
    """


def _peers(node: Node) -> Iterator[Alarm]:
    for node_id in node.switchboard.link_resets.persistent:
        yield PeerSendsErrors(
            f"peer {node_id.hex()} keeps sending errors or invalid messages for a channel that it has not closed",
            "`peer_error` and `peer_fault` in the backend's log have their text; contact its operator, or use `lnnode close --force`",
            urgent=False,
        )


class InMaintenance(Alarm, subject=Subject.CHANNELS):
    """The node is in maintenance: it forwards, sends and receives nothing, and keeps its channel peers disconnected.

    End that with `lnnode maintenance off`.
    """


def _maintenance(node: Node) -> Iterator[Alarm]:
    if node.maintenance.is_on:
        yield InMaintenance(
            "the node is in maintenance, and takes no HTLCs",
            "end that with `lnnode maintenance off`",
            urgent=False,
        )


class AcceptorOffline(Alarm, subject=Subject.CHANNELS):
    """Every channel that a peer opens is refused, because no [channel acceptor](admission.md) is connected.

    Start the program, or set `admission.without_acceptor` to `accept`.
    """


def _acceptor(node: Node) -> Iterator[Alarm]:
    if node.acceptor.refuses_all:
        yield AcceptorOffline(
            "no channel acceptor is connected, so every peer's open is refused",
            "start that program, or run `lnnode config set admission.without_acceptor accept`",
            urgent=False,
        )


class ChannelBackupFails(Alarm, subject=Subject.BACKUPS, caused_by=CANNOT_COMMIT):
    """The static channel backup cannot be written. Payments continue, but newer channels may have no backup.

    Fix `channel_backup.file` or `channel_backup.command`. The node retries.
    """


def _backup(node: Node) -> Iterator[Alarm]:
    if failure := node.recovery.backups.failure:
        yield ChannelBackupFails(
            f"the static channel backup cannot be written: {failure}",
            "fix `channel_backup.file` or `channel_backup.command`",
            urgent=False,
        )


class ZeroConfFundingLate(Alarm, subject=Subject.CHANNELS):
    """Our funding of a zero-conf channel is still unconfirmed.

    Speed it up by CPFP with `lnnode bump-tx`. Never replace it.
    """


class ZeroConfCpfpShort(Alarm, subject=Subject.CHANNELS):
    """HTLCs near their expiry need a zero-conf funding to confirm, and the CPFP does not pay enough.

    Fund the wallet, or pay more with `lnnode bump-tx`. Never replace the funding.
    """


class ZeroConfBalanceAtRisk(Alarm, subject=Subject.CHANNELS):
    """We have a balance in a peer's zero-conf channel whose funding is still unconfirmed, and may be double-spent.

    Spend the balance, and take the peer out of `channels.zero_conf_peers`.
    """


def _zero_conf(node: Node) -> Iterator[Alarm]:
    channels = (record.channel for record in node.channels.summary[Trait.UNCONFIRMED])
    late = [ch for ch in channels if ch.unconfirmed_blocks >= LATE_BLOCKS and ch.is_zero_conf]
    if ours := [ch for ch in late if ch.is_opener]:
        yield ZeroConfFundingLate(
            f"our funding of {len(ours)} zero-conf channels is unconfirmed after {LATE_BLOCKS} blocks: "
            + _format_ids([ch.channel_id for ch in ours]),
            "`lnnode bump-tx` speeds it up by CPFP; never replace it",
            urgent=False,
        )
    for txid, why in islice(node.chain.funding_cpfp.delay_reasons.items(), MAX_NAMED):
        yield ZeroConfCpfpShort(
            f"HTLCs near their expiry need our funding {txid[::-1].hex()} to confirm, and CPFP falls short: {why}",
            "the node tries again with each block; `lnnode bump-tx` can pay more. Never replace it",
        )
    if theirs := [ch for ch in late if not ch.is_opener and ch.local_msat]:
        yield ZeroConfBalanceAtRisk(
            f"{sum(ch.local_msat for ch in theirs) // SAT:,} sat of ours are in zero-conf channels whose funding is "
            f"unconfirmed after {LATE_BLOCKS} blocks, and may be double-spent: "
            + _format_ids([ch.channel_id for ch in theirs]),
            "spend the balance over these channels, and take their peers out of channels.zero_conf_peers",
        )


class LspFundingRejected(Alarm, subject=Subject.CHANNELS, caused_by=(ChainUnreachable,)):
    """bitcoind has not accepted the funding of an LSP order. The client is not charged meanwhile.

    Read `not_published` in the log. The node retries with each block.
    """


class LspUnpaidLimit(Alarm, subject=Subject.CHANNELS):
    """So many JIT channels went unpaid that no more are opened.

    List them with `lnnode lsp orders --state failed`. Set `lsp.tokens`, or raise `lsp.max_unpaid_channels`.
    """


def _lsp(node: Node) -> Iterator[Alarm]:
    late_s = node.runtime.now() - LATE_FUNDING_S
    if late := [o for o in node.lsp.orders.unpaid.values() if o.awaits_broadcast and o.opened_s < late_s]:
        yield LspFundingRejected(
            f"bitcoind has not accepted the fundings of {len(late)} LSP orders, which are not charged meanwhile: "
            + _format_ids([bytes.fromhex(order.order_id) for order in late]),
            "`not_published` in the backend's log has the reason; the node retries with each block, and refunds "
            "an LSPS1 order after lsp.valid_s",
            urgent=False,
        )
    failed = sum(order.state is ChannelOrderState.FAILED for order in node.lsp.orders.unpaid.values())
    if failed >= node.config.lsp.max_unpaid_channels:
        yield LspUnpaidLimit(
            f"no JIT channels are opened: clients have not paid for {failed}, which is lsp.max_unpaid_channels",
            "`lnnode lsp orders --state failed` shows them; each counts for a day. Set lsp.tokens, or raise the limit",
            urgent=False,
        )


def _format_ids(ids: Sequence[bytes]) -> str:
    return ", ".join(each.hex() for each in ids[:MAX_NAMED]) + (", ..." if len(ids) > MAX_NAMED else "")


class DataLoss(Alarm, subject=Subject.BACKUPS):
    """A peer has proved in `channel_reestablish` that the database is stale.

    Put a newer copy of the database back, if one exists; otherwise the peer force-closes. Read [backup and
    recovery](backup-recovery.md) first.
    """


class ChannelsUnverified(Alarm, subject=Subject.BACKUPS):
    """The node runs on an older database, and some peers have not yet shown where their channels stand. We cannot
    force-close these.

    See in `lnnode waits` why the peers are not connected. `lnnode connect` gives a new address.
    """


class ChannelBackupPaused(Alarm, subject=Subject.BACKUPS):
    """The database is stale, so `channel_backup.command` is not run: its last copy may have channels that the node
    lacks.

    Fetch that copy, and give it to `lnnode recover`.
    """


def _stale(node: Node) -> Iterator[Alarm]:
    summary = node.channels.summary
    channels = [record.channel for record in {*summary[Trait.STALE], *summary[ChannelLifecycle.DATA_LOSS]}]
    if any(ch.phase is ChannelLifecycle.DATA_LOSS or (ch.phase in ENDED and ch.is_stale) for ch in channels):
        yield DataLoss(
            "data loss: a peer has proved that the database is stale",
            "restore a newer database if one exists (docs/operate/backup-recovery.md); otherwise the peer "
            "force-closes the channel",
        )
    if waiting := sum(ch.restart.is_old_copy and ch.phase not in ENDED for ch in channels):
        yield ChannelsUnverified(
            f"the database is stale, and {waiting} channels are unconfirmed by their peers: they cannot be "
            "force-closed by us, not even for an expiring HTLC",
            "the node dials their peers; `lnnode waits` shows why that fails, and `lnnode connect NODE_ID@HOST:PORT` "
            "gives a new address. A channel that has not changed since the copy goes on",
        )
    if node.recovery.backups.is_paused:
        yield ChannelBackupPaused(
            "`channel_backup.command` is paused: the database is stale, and the command's last copy may have "
            "channels that this node lacks",
            f"fetch that copy and run `lnnode recover CONFIG FILE`; if it is lost, name {node.recovery.backups.file}",
        )


class ChainBehind(Alarm, subject=Subject.CHAIN, caused_by=(ChainUnreachable, ClockWrong)):
    """bitcoind is syncing, or no block has come for too long. New channels and payments are refused.

    Check bitcoind's peers, log and disk. The node resumes by itself.
    """


class MempoolNotPublished(Alarm, subject=Subject.CHAIN):
    """bitcoind does not publish transactions over ZMQ, so a preimage in the mempool may be missed.

    Set `zmqpubrawtx` in bitcoin.conf, and `bitcoind.zmq` to the same address.
    """


class ZeroFeeUnsupported(Alarm, subject=Subject.CHAIN):
    """bitcoind cannot relay zero-fee commitments, so such channels can be neither opened nor force-closed.

    Upgrade bitcoind.
    """


class ReserveLow(Alarm, subject=Subject.WALLET):
    """The wallet holds less than the anchor reserve, so a force close may lack the UTXOs for CPFP.

    Send funds to `lnnode address`, or bump or abandon the transaction that the alarm names.
    """


class ReserveUnusable(Alarm, subject=Subject.WALLET):
    """Part of the anchor reserve is unconfirmed change, or in UTXOs that are too small for the feerate.

    Speed the unconfirmed transaction up with `lnnode bump-tx`, or send funds to `lnnode address`.
    """


def _chain(node: Node) -> Iterator[Alarm]:
    chain_problem, reserve = node.chain.health.problem, node.chain.reserve
    if chain_problem:
        yield ChainBehind(
            f"no new channels and payments: {chain_problem.text}",
            "check bitcoind's peers and free disk space, and the clock",
        )
    if not node.chain.health.sees_mempool:
        yield MempoolNotPublished(NO_ZMQ_WARNING, ZMQ_REMEDY)
    if problem := node.chain.health.zero_fee_problem:
        count = len(node.channels.summary[Trait.ZERO_FEE])
        text = f"{problem}: no zero-fee channel is opened, and the {count} that exist cannot be force-closed"
        yield ZeroFeeUnsupported(text, UPGRADE_BITCOIND, urgent=count > 0)
    wanted_sat = reserve.wanted_sat()
    if reserve.wallet_sat is not None and reserve.wallet_sat < wanted_sat:
        cause, remedy = reserve_remedy(node)
        yield ReserveLow(
            f"the wallet has {reserve.wallet_sat:,} sat, below the anchor reserve of {wanted_sat:,} sat{cause}",
            remedy,
            urgent=False,
        )
    elif (
        reserve.wallet_sat is not None
        and (usable_sat := reserve.wallet_sat - reserve.unusable_sat) < wanted_sat
    ):
        yield ReserveUnusable(
            f"only {max(0, usable_sat):,} sat of the anchor reserve of {wanted_sat:,} sat could pay for a force close "
            "now; the rest is change of a cheap unconfirmed transaction, or in UTXOs too small for the feerate",
            "speed that transaction up with `lnnode bump-tx`, or send on-chain funds to `lnnode address`",
            urgent=False,
        )


class BitcoindBlocksOnly(Alarm, subject=Subject.CHAIN):
    """bitcoind runs with `-blocksonly`, so it has no mempool and no fee estimates.

    Remove that option, and restart bitcoind.
    """


class MempoolUnreadable(Alarm, subject=Subject.CHAIN, caused_by=(ChainUnreachable,)):
    """bitcoind's mempool cannot be read, so a peer's claim may be seen only once it confirms.

    Check bitcoind's log and its `rpcwhitelist`.
    """


class BlocksUnreadable(Alarm, subject=Subject.CHAIN, caused_by=(ChainUnreachable,)):
    """bitcoind does not serve past blocks that may hold the funding or the close of a channel.

    Use a bitcoind that is not pruned, or fetch the blocks with `bitcoin-cli getblockfrompeer`. The node retries.
    """


def _unreadable_chain(node: Node) -> Iterator[Alarm]:
    """Alarms for a mempool or blocks that the node cannot read."""
    if node.chain.health.is_blocks_only:
        yield BitcoindBlocksOnly(BLOCKS_ONLY, RELAY_TRANSACTIONS)
    if failure := node.chain.mempool_failure:
        yield MempoolUnreadable(
            f"bitcoind's mempool can't be read, so a peer's claim may be seen only once it confirms: {failure}",
            "check bitcoind's log, and that rpcwhitelist allows gettxspendingprevout and getrawtransaction",
        )
    if (unread := node.chain.unread) is not None:
        ids = sorted({key[1] for key in unread.keys if isinstance(key, tuple) and isinstance(key[1], bytes)})
        yield BlocksUnreadable(
            f"blocks between {unread.lowest_height} and {unread.highest_height} can't be read ({unread.error}), "
            f"and may hold the funding or the close of {len(ids)} channels, whose funds are at risk: {_format_ids(ids)}",
            "point bitcoind.url at a bitcoind that is not pruned, or fetch the blocks with `bitcoin-cli "
            "getblockfrompeer`, or restart bitcoind with -prune=0 -reindex; the node retries by itself",
        )


class WalletUnusable(Alarm, subject=Subject.WALLET):
    """bitcoind's wallet is locked, missing or cannot sign. Penalties continue, but CPFP and HTLC transactions wait.

    Unlock or load the wallet, as the alarm says.
    """


class WalletReplaced(Alarm, subject=Subject.WALLET):
    """bitcoind's wallet is not the one that earlier closes and sweeps pay to.

    Keep the former wallet until they have confirmed, or correct `bitcoind.wallet`.
    """


class WalletCannotPayFees(Alarm, subject=Subject.WALLET):
    """Force closes that are under way need more fees than the wallet has.

    Send funds to `lnnode address` now.
    """


def _wallet(node: Node) -> Iterator[Alarm]:
    wallet = node.chain.wallet
    if wallet.problem is not None:
        what, remedy = wallet.problem.value
        cost = "commitments cannot be fee-bumped by CPFP, nor HTLCs claimed from ours"
        yield WalletUnusable(f'the wallet "{wallet.name}" {what}: {cost}', remedy)
    if wallet.replaced_height is not None:
        yield WalletReplaced(
            f'the wallet "{wallet.name}" was replaced; closes and sweeps made before pay to the former one',
            "keep the former wallet until they have confirmed, or correct bitcoind.wallet",
            urgent=False,
        )
    if lacking_sat := node.chain.sweeper.open.lacking_sat:
        yield WalletCannotPayFees(
            f"the wallet cannot pay the {lacking_sat:,} sat of fees that force closes need at today's feerate",
            "send on-chain funds to `lnnode address`",
        )


class CommitmentUnconfirmed(Alarm, subject=Subject.CLOSES):
    """A commitment is still unconfirmed while its HTLCs near their expiry.

    Find it in `lnnode closes`, and raise its feerate with `lnnode bump`. Fund the wallet if it is short.
    """


class FeeBumpingFailed(Alarm, subject=Subject.CLOSES):
    """An internal error keeps force closes from being fee-bumped.

    Restart the backend, and report `internal_error` from its log.
    """


class SweepRejected(Alarm, subject=Subject.CLOSES):
    """bitcoind rejects a sweep or fee bump near its deadline.

    Read `not_claimed` in the log.
    """


class SweepLate(Alarm, subject=Subject.CLOSES):
    """An output of a force close is unswept, and the peer can claim it soon.

    Find it in `lnnode closes`, and raise its feerate with `lnnode bump`.
    """


class Breach(Alarm, subject=Subject.CLOSES):
    """A peer has broadcast a revoked commitment, and the node is penalizing it.

    Check in `lnnode closes` that the penalty confirms.
    """


class MoneyLost(Alarm, subject=Subject.CLOSES):
    """Somebody else has recently claimed funds of ours on-chain.

    Find the channel in the log event `money_lost`. Usual causes are long downtime and an empty wallet.
    """


def _closes(node: Node) -> Iterator[Alarm]:
    found = node.chain.sweeper.open
    deadline = found.unconfirmed_deadline_height
    if deadline is not None and deadline - node.chain.height < LATE_COMMITMENT_BLOCKS:
        yield CommitmentUnconfirmed(
            f"commitments with {found.unconfirmed_sat:,} sat in HTLCs are still unconfirmed; the first HTLC "
            f"may be lost in {max(0, deadline - node.chain.height)} blocks",
            "`lnnode closes` shows them; `lnnode bump` raises the feerate by CPFP, or says why it cannot",
        )
    if found.has_failed:
        yield FeeBumpingFailed(
            "an internal error keeps force closes from being fee-bumped",
            "restart the backend, and report `internal_error` from its log",
        )
    if found.rejected:
        yield SweepRejected(
            f"bitcoind rejects the sweep or fee bump of {found.rejected} outputs near their deadline",
            "`not_claimed` in the backend's log has its reason",
        )
    left = None if found.deadline_height is None else found.deadline_height - node.chain.height
    if left is not None and left < LATE_BLOCKS:
        yield SweepLate(
            f"{found.sat:,} sat from force-closed channels is unswept; the first output becomes "
            f"claimable by the peer in {max(0, left)} blocks",
            "`lnnode closes` shows each output, and `lnnode bump` raises the feerate",
        )
    if breaches := node.chain.sweeper.breaches:
        yield Breach(
            f"breach: peers broadcast {breaches} revoked commitments, which the node is penalizing",
            "check in `lnnode closes` that the penalty transactions confirm",
        )
    if lost_sat := node.books.totals.today.lost_sat + node.chain.watches.lost_sat:
        yield MoneyLost(
            f"{lost_sat:,} sat of ours was recently claimed on-chain by others",
            "`money_lost` in the backend's log names the channels",
        )
