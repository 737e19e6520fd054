"""What the API shows of things: plain dictionaries, ids in hex, amounts in msat and sat."""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any

from node.backend.api.channel_state import channel_state, channel_status
from node.backend.books.numbers import PER_S
from node.backend.books.totals import DAY_S
from node.backend.channels.channels import Channels, Record
from node.backend.link.links import FrontendLink
from node.backend.payments.intercepting import Held
from node.backend.payments.receiving import Received
from node.backend.peers.peer import Peer
from node.backend.store.tables import DayRow, EndedForwardRow
from node.bitcoin.transaction import txid
from node.channel.balance import expected_claims, is_close_confirmed, limbo_sat, owned_msat
from node.channel.limits import receivable_msat, spendable_msat
from node.channel.model import ENDED
from node.channel.onchain.claims import Claim
from node.channel.waiting import waits_for
from node.errors import ErrorCode
from node.gossip.graph import KnownChannel, KnownNode
from node.gossip.raw import node_addresses
from node.payment import send
from node.payment.bolt12 import origin
from node.payment.custom_records import CustomRecords
from node.payment.htlc import HtlcKey
from node.payment.invoice_htlcs import InvoiceHtlc
from node.payment.receive import Phase
from node.runtime.addresses import join_address
from node.wire.addresses import decode_addresses

View = dict[str, Any]


def short_channel_id(value: int | None) -> str | None:
    """BxTxO, as people write it."""
    return None if value is None else f"{value >> 40}x{value >> 16 & 0xFFFFFF}x{value & 0xFFFF}"


def channel(record: Record, channels: Channels) -> View:
    ch = record.channel
    usable = ch.is_usable
    return {
        "channel_id": ch.channel_id.hex(),
        "short_channel_id": short_channel_id(ch.short_channel_id),
        "alias": None if ch.is_recovered else short_channel_id(ch.alias),
        "remote_alias": short_channel_id(ch.remote_alias),
        "node_id": record.node_id.hex(),
        "phase": ch.phase.value,
        "state": channel_state(ch),
        "status": channel_status(ch),
        "link": ch.link.value,
        "is_opener": ch.is_opener,
        "announce": ch.announce,
        "type": ch.form.name,
        "scid_alias": ch.type.scid_alias,
        "zero_conf": ch.is_zero_conf,
        "capacity_sat": ch.funding_sat,
        "local_msat": ch.local_msat,
        "remote_msat": ch.remote_msat,
        "balance_msat": 0 if ch.is_pending or ch.phase in ENDED or is_close_confirmed(ch) else owned_msat(ch),
        "spendable_msat": spendable_msat(ch, channels.policy) if usable else 0,
        "receivable_msat": receivable_msat(ch) if usable else 0,
        "offered": len(ch.offered),
        "received": len(ch.received),
        "offered_msat": ch.local_view.offered_msat,
        "received_msat": ch.local_view.received_msat,
        "usable": usable,
        "depth": ch.depth,
        "funding_txid": ch.funding.txid[::-1].hex() if ch.funding else None,
        "closing_txid": txid(ch.closing.txs[-1])[::-1].hex() if ch.closing and ch.closing.txs else None,
        "failure": ch.failure or ch.to_close,
    }


def htlcs(record: Record, tied_to: Callable[[HtlcKey], HtlcKey | None], height: int) -> Iterator[View]:
    """Every HTLC of a channel: how far it is, what it waits for, and which other one it belongs to."""
    ch = record.channel
    for pending, offered in ((ch.offered, True), (ch.received, False)):
        for htlc in pending.values():
            other = tied_to(HtlcKey(ch.channel_id, offered, htlc.id))
            yield {
                "payment_hash": htlc.payment_hash.hex(),
                "channel_id": ch.channel_id.hex(),
                "node_id": record.node_id.hex(),
                "direction": "offered" if offered else "received",
                "id": htlc.id,
                "amount_msat": htlc.amount_msat,
                "cltv_expiry": htlc.cltv_expiry,
                "blocks_left": htlc.cltv_expiry - height,
                "state": htlc.state.name.lower(),
                "waits_for": waits_for(ch, htlc, offered=offered, tied=other is not None),
                "belongs_to": None if other is None else f"{other.channel_id.hex()}:{other.htlc_id}",
            }


def close(record: Record, claims: list[View]) -> View:
    """A channel that ended without the peer's consent."""
    ch, spent = record.channel, record.channel.spent
    return {
        "channel_id": ch.channel_id.hex(),
        "node_id": record.node_id.hex(),
        "phase": ch.phase.value,
        "reason": ch.failure,
        "commitment": spent.kind if spent else None if ch.is_stale else "local",
        "txid": spent.txid[::-1].hex() if spent else None,
        "depth": ch.height - spent.height + 1 if spent and spent.height else 0,
        "claims": claims,
        "short_channel_id": short_channel_id(ch.short_channel_id),
        "limbo_sat": limbo_sat(ch, record.keys),
        "expected": [_expected(each, ch.height) for each in expected_claims(ch, record.keys)],
    }


def _expected(claim: Claim, height: int) -> View:
    """An output of a commitment that is still unconfirmed."""
    delay = claim.from_height - height - 1
    if delay <= 1:
        state = "once the commitment confirms"
    elif claim.locktime:
        state = f"from block {claim.from_height}, once the commitment confirms"
    else:
        state = f"{delay} blocks after the commitment confirms"
    return {"what": claim.what, "sat": claim.sat, "state": state}


def peer(value: Peer, channels: int) -> View:
    session = value.session
    return {
        "node_id": value.node_id.hex(),
        "connected": session is not None,
        "frontend": session.link.frontend_id if session else None,
        "session": session.name if session else None,
        "address": value.address,
        "channels": channels,
    }


def frontend(link: FrontendLink) -> View:
    status = link.status
    return {
        "id": link.frontend_id,
        "version": link.version,
        "sessions": sum(1 for session in link.sessions.values() if session.node_id),
        "messages_in": status.messages_in if status else 0,
        "messages_out": status.messages_out if status else 0,
        "bytes_in": status.bytes_in if status else 0,
        "bytes_out": status.bytes_out if status else 0,
        "delay_ms": round(1_000 * link.delay_s, 3),
        "graph_sequence": status.graph_sequence if status else 0,
    }


def received(row: Received, now_s: float = 0.0) -> View:
    """`now_s`: a time at which the row was current, or before; without it, only what is marked counts as expired."""
    state, promise = row.state, row.state.promise
    return {
        "payment_hash": row.payment_hash.hex(),
        "bolt11": row.bolt11,
        "description": row.description,
        "amount_msat": promise.amount_msat if promise else None,
        "received_msat": row.received_msat,
        "state": "expired" if row.has_expired(now_s) else state.status,
        "paid": row.is_paid,
        "hold": promise is not None and promise.hold,
        "held_msat": state.amount_msat if state.status == Phase.HELD.value else 0,
        "stranded_msat": state.stranded_msat,
        "parts": len(state.parts),
        "release_height": state.release_height,
        "keysend": row.keysend,
        "number": row.made,
        "paid_number": row.paid,
        "created_s": row.created_s,
        "received_s": row.received_s,
        "preimage": state.preimage.hex() if state.preimage else None,  # once claimed, the payer has it too
        "expires_at_s": promise.expires_at_s if promise else None,
        "expired": row.has_expired(now_s),
        "lost_msat": state.lost_msat,
        "custom_records": _records(row.custom_records),
        "htlcs": [_invoice_htlc(each, row) for each in row.htlcs],
        **_origin(row.origin),
    }


def _origin(data: bytes) -> View:
    """Of a payment for one of our offers; a refund that we claimed has a `payer_id` alone."""
    found = origin.decode(data) if data else None
    of_offer = None if found is None or found.is_refund else found
    return {
        "offer_id": of_offer and of_offer.id.hex(),
        "payer_id": found and found.payer_id.hex(),
        "payer_note": of_offer.text if of_offer else "",
        "quantity": of_offer and of_offer.quantity,
    }


def _invoice_htlc(htlc: InvoiceHtlc, row: Received) -> View:
    state = "failed" if htlc.failed_s is not None else "settled" if row.is_paid else "accepted"
    return {
        "short_channel_id": short_channel_id(htlc.short_channel_id),
        "id": htlc.key.htlc_id,
        "amount_msat": htlc.amount_msat,
        "total_msat": htlc.total_msat,
        "cltv_expiry": htlc.cltv_expiry,
        "accepted_height": htlc.accepted_height,
        "accepted_s": htlc.accepted_s,
        "resolved_s": row.received_s if state == "settled" else htlc.failed_s,
        "state": state,
        "custom_records": _records(htlc.custom_records or row.custom_records),
        "accountable": htlc.accountable,
    }


def _records(records: CustomRecords) -> dict[str, str]:
    return {str(number): value.hex() for number, value in records}


def held_forward(held: Held) -> View:
    """What a payer asks for, and somebody decides about."""
    ch, htlc, payload = held.record.channel, held.htlc, held.opened.payload
    return {
        "channel_id": ch.channel_id.hex(),
        "in_channel": short_channel_id(ch.short_channel_id or ch.alias),
        "htlc_id": htlc.key.htlc_id,
        "payment_hash": htlc.payment_hash.hex(),
        "in_msat": htlc.amount_msat,
        "in_expiry": htlc.cltv_expiry,
        "out_channel": short_channel_id(payload.short_channel_id),
        "out_msat": payload.amt_to_forward,
        "out_expiry": payload.outgoing_cltv_value,
        "release_height": held.release_height,
    }


def ended_forward(row: EndedForwardRow) -> View:
    return {
        "number": row.number,
        "ended_s": (row.ended_us or row.number) / PER_S,
        "in_channel": short_channel_id(row.in_channel or None),
        "out_channel": short_channel_id(row.out_channel or None),
        "in_msat": row.in_msat,
        "out_msat": row.out_msat,
        "fee_msat": row.in_msat - row.out_msat,
        "took_ms": row.took_ms,
        "status": "failed" if row.failure else "settled",
        "reason": row.failure,
        "in_htlc_id": None if row.in_htlc_id < 0 else row.in_htlc_id,
        "out_htlc_id": None if row.out_htlc_id < 0 else row.out_htlc_id,
    }


def day(row: DayRow) -> View:
    date = datetime.fromtimestamp(row.day * DAY_S, UTC).date()
    return {"date": date.isoformat(), **row._asdict()}


def known_channel(channel: KnownChannel) -> View:
    return {
        "short_channel_id": short_channel_id(channel.short_channel_id),
        "node_1": channel.node_id_1.hex(),
        "node_2": channel.node_id_2.hex(),
        "capacity_sat": channel.capacity_sat,
        "updates": [channel.timestamp(0), channel.timestamp(1)],
    }


def known_node(node: KnownNode) -> View:
    return {
        "node_id": node.node_id.hex(),
        "announced": node.announcement is not None,
        "addresses": announced_addresses(node),
    }


def announced_addresses(node: KnownNode) -> list[str]:
    """HOST:PORT each, as far as they can be dialled."""
    if node.announcement is None:
        return []
    return [join_address(*each) for each in decode_addresses(node_addresses(node.announcement))]


def payment(value: send.Payment, number: int) -> View:
    return {
        "number": number,
        "begun_s": value.begun_s,
        "payment_hash": value.payment_hash.hex(),
        "status": value.phase.value,
        "destination": value.destination.hex(),
        "to_ourselves": value.destination == value.source,
        "amount_msat": value.amount_msat,
        "fee_msat": value.fee_msat,
        "parts": value.sent_parts,
        "pending_parts": len(value.parts),
        "preimage": value.preimage.hex() if value.preimage else None,
        "reason": value.last_reason if value.phase is send.Phase.FAILED else "",
        **payment_failure(value),
        "attempt_id": value.attempt_id,
        "index": value.index,
        "ended_s": value.ended_s,
        "bolt11": value.bolt11,
        "description": value.description,
        "custom_records": _records(value.custom_records),
        "offer_id": value.offer_id.hex() or None,
        "bolt12": value.bolt12,
    }


def payment_failure(value: send.Payment) -> View:
    """Why a payment failed, for programs; all None unless it has."""
    is_failed = value.phase is send.Phase.FAILED
    onion = value.onion_failure if is_failed else None
    return {
        "failure_code": (value.failure_code or ErrorCode.PAYMENT_ERROR).value if is_failed else None,
        "onion_failure": None if onion is None else onion.name,
        "failed_hop": None if onion is None else onion.hop,
    }
