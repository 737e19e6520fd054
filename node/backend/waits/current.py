"""Collects everything that is waiting now from the parts of the backend."""

from collections.abc import Iterator
from typing import Protocol

from msgspec.structs import replace

from node.backend.chain.chain_service import ChainService
from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.backend.graph.incoming import IncomingGossip
from node.backend.lsp.lsp import Lsp
from node.backend.lsp.orders import KEPT_S
from node.backend.payments.interceptor import HtlcInterceptor
from node.backend.payments.receiving import PaymentReceiver
from node.backend.payments.sending import PaymentSender
from node.backend.peers.acceptor import ChannelAcceptor
from node.backend.peers.dialler import Dialler
from node.backend.peers.switchboard import Switchboard
from node.backend.peers.uptime import UptimeRecorder
from node.channel.model import ENDED, ChannelLifecycle
from node.config.model import BackendConfig
from node.payment import receive
from node.payment.lsps.order import ChannelOrderState
from node.runtime.batched_iteration import in_batches
from node.runtime.runtime import Runtime
from node.waits.channel_waits import channel_waits
from node.waits.wait_table import WaitKind
from node.waits.waiting import PendingWait

SUBJECTS_PER_YIELD = 1_000  # some milliseconds
_DIALLED = frozenset({WaitKind.PEER_OFFLINE, WaitKind.RECOVERY})


class WaitSources(Protocol):
    runtime: Runtime
    config: BackendConfig
    chain: ChainService
    channels: ChannelRegistry
    switchboard: Switchboard
    dialler: Dialler
    openings: ChannelOpener
    acceptor: ChannelAcceptor
    sending: PaymentSender
    receiving: PaymentReceiver
    interceptor: HtlcInterceptor
    lsp: Lsp
    gossip: IncomingGossip
    uptime: UptimeRecorder


async def current_waits(node: WaitSources) -> list[PendingWait]:
    found: list[PendingWait] = []
    is_lsp, now_s = bool(node.config.lsp.protocols), node.runtime.now()
    psbts = {
        record: now_s + funding.left_s
        for funding in node.openings.external.waiting
        if funding.awaits_wallet
        for record, _ in funding.wants
    }
    async for records in in_batches(node.channels.by_id.values(), SUBJECTS_PER_YIELD):
        for record in records:
            for each in channel_waits(record.channel, is_lsp=is_lsp):
                if record in psbts and each.wait is WaitKind.FUNDING_TX:
                    found.append(replace(each, wait=WaitKind.FUNDING_PSBT, due_s=psbts[record]))
                elif each.wait in _DIALLED and not each.detail:
                    found.append(replace(each, detail=node.dialler.failure(record.node_id)))
                else:
                    found.append(each)
    return [
        *found,
        *_opens(node),
        *_dials(node),
        *_payments(node),
        *_forwards(node),
        *_orders(node),
        *_syncs(node),
    ]


def _opens(node: WaitSources) -> Iterator[PendingWait]:
    offset_s = node.runtime.now() - node.runtime.monotonic()
    for held in node.acceptor.held:
        channel_id, peer = held.message.temporary_channel_id, held.session.node_id
        yield PendingWait(WaitKind.CHANNEL_ACCEPTOR, channel_id, peer, due_s=held.due_s + offset_s)


def _dials(node: WaitSources) -> Iterator[PendingWait]:
    for number, node_id in node.switchboard.dialled.items():
        yield PendingWait(WaitKind.DIAL, node_id, node_id, number)
    for node_id in node.dialler.persistent:
        if node.switchboard.session_of(node_id) is None and node_id not in node.channels.by_peer:
            yield PendingWait(
                WaitKind.PERSISTENT_PEER, node_id, node_id, detail=node.dialler.failure(node_id)
            )


def _payments(node: WaitSources) -> Iterator[PendingWait]:
    for payment in node.sending.in_flight:
        yield PendingWait(WaitKind.PAYMENT, payment.payment_hash, due_s=payment.deadline_s)
    for row in node.receiving.with_htlcs:
        if row.state.phase is receive.IncomingPhase.HELD and row.state.release_height is not None:
            yield PendingWait(WaitKind.HOLD_INVOICE, row.payment_hash, due_height=row.state.release_height)
        elif row.state.deadline_s is not None:
            yield PendingWait(WaitKind.MPP_PARTS, row.payment_hash, due_s=row.state.deadline_s)


def _forwards(node: WaitSources) -> Iterator[PendingWait]:
    wait = WaitKind.INTERCEPTOR if node.interceptor.has_listener else WaitKind.INTERCEPTOR_RETURN
    for held in node.interceptor.held:
        due_height = held.release_height if wait is WaitKind.INTERCEPTOR else None
        yield PendingWait(wait, held.htlc.payment_hash, number=held.htlc.key.htlc_id, due_height=due_height)
    for held in node.lsp.jit.held:
        yield PendingWait(WaitKind.JIT_PAYMENT, held.htlc.payment_hash, number=held.htlc.key.htlc_id)
    offset_s = node.runtime.now() - node.runtime.monotonic()
    for client, held, until_s in node.lsp.holds.held:
        yield PendingWait(
            WaitKind.HELD_FORWARD, held.htlc.payment_hash, client, held.htlc.key.htlc_id, until_s + offset_s
        )


def _orders(node: WaitSources) -> Iterator[PendingWait]:
    now_s = node.runtime.now()
    for order in node.lsp.orders:
        order_id = bytes.fromhex(order.order_id)
        if order.state is ChannelOrderState.WAITING:
            if (
                not 0 <= now_s - order.expires_s <= KEPT_S
            ):  # else it has expired, and is only kept for its client
                yield PendingWait(WaitKind.ORDER_PAYMENT, order_id, order.node_id, due_s=order.expires_s)
        elif order.awaits_broadcast:
            due_s = order.opened_s + node.config.lsp.valid_s
            yield PendingWait(WaitKind.ORDER_FUNDING, order_id, order.node_id, due_s=due_s)
        elif order.state is ChannelOrderState.OPENED:
            yield PendingWait(WaitKind.ORDER_FEE, order_id, order.node_id, due_s=order.expires_s)
        elif order.state is ChannelOrderState.FAILED:
            record = node.lsp.orders.channel(order)
            if (
                record
                and record.channel.phase not in ENDED
                and record.channel.phase is not ChannelLifecycle.CLOSING
            ):
                yield PendingWait(
                    WaitKind.ORDER_CLOSE, order_id, order.node_id, since_height=order.failed_height
                )


def _syncs(node: WaitSources) -> Iterator[PendingWait]:
    if (peer := node.gossip.silent_source) is not None:
        yield PendingWait(WaitKind.GOSSIP_SYNC, peer=peer)
    if blocks := node.chain.health.lost_blocks:
        detail = f"it is at block {node.chain.height}, not {node.chain.height + blocks}"
        yield PendingWait(WaitKind.BITCOIND_HEIGHT, detail=detail)
