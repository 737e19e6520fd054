"""A channel's summary, and its state in words. `ChannelLifecycle` alone ignores the chain and the peer's connection."""

from collections.abc import Iterator

from node.backend.api.formats import format_scid
from node.backend.chain.wallet.fundings import outpoint_text
from node.backend.channels.channels import ChannelRecord
from node.backend.node import Node
from node.bitcoin.transaction import txid_of
from node.channel.balance import is_close_confirmed, owned_msat
from node.channel.interactive.model import SharedTransaction
from node.channel.limits import receivable_msat, spendable_msat
from node.channel.model import ENDED, OPENING, Channel, ChannelLifecycle, PeerConnectivity
from node.schema.channels import ChannelInfo, PendingSplice
from node.waits.channel_waits import channel_waits

COOPERATIVE = frozenset({ChannelLifecycle.SHUTTING_DOWN, ChannelLifecycle.NEGOTIATING})


def channel_state(ch: Channel) -> str:
    return _describe_end(ch) or _closing(ch) or _opening(ch) or ("normal" if ch.is_usable else _absence(ch))


def channel_status(ch: Channel) -> str:
    """What it waits for; empty if nothing."""
    return next((each.status for each in channel_waits(ch)), "")


def _absence(ch: Channel) -> str:
    if ch.revocations.has_log_gap:
        return "gap in the revocation log"
    if ch.link is PeerConnectivity.ONLINE and ch.is_stalled:
        return "stalled by a splice"
    return "reestablishing" if ch.link is PeerConnectivity.SYNCING else "peer offline"


def _describe_end(ch: Channel) -> str:
    if ch.phase is ChannelLifecycle.FORGOTTEN or (ch.phase is ChannelLifecycle.CLOSED and ch.spent is None):
        return "abandoned"
    if ch.spent is not None and is_close_confirmed(ch):
        return "closed" if ch.spent.kind == "mutual" else "force closed"
    if ch.phase is ChannelLifecycle.DATA_LOSS:
        return "recovering"
    if ch.phase is ChannelLifecycle.FORCE_CLOSED or (ch.spent is not None and ch.spent.kind != "mutual"):
        return "force closing"
    return "close unconfirmed" if ch.phase is ChannelLifecycle.CLOSING else ""


def _closing(ch: Channel) -> str:
    if ch.restart.deferred_close_reason:
        return "force close deferred"
    if ch.phase not in COOPERATIVE:
        return ""
    if ch.link is not PeerConnectivity.ONLINE:
        return f"closing, {_absence(ch)}"
    return "closing, HTLCs pending" if ch.offered or ch.received else "negotiating close"


def _opening(ch: Channel) -> str:
    if ch.phase in OPENING:
        return "negotiating open"
    if ch.is_funding_overdue:
        return "funding overdue"
    if not ch.depth and not ch.is_zero_conf:
        return "opening"
    if ch.depth < ch.minimum_depth:
        return f"opening, {ch.depth}/{ch.minimum_depth} blocks"
    return "awaiting peer" if ch.phase is ChannelLifecycle.FUNDING_CONFIRMED else ""


def channel_info(record: ChannelRecord, node: Node) -> ChannelInfo:
    ch, limit = record.channel, node.chain.htlc_limit
    usable = ch.is_usable
    return {
        "channel_id": ch.channel_id.hex(),
        "short_channel_id": format_scid(ch.short_channel_id),
        "alias": None if ch.is_recovered else format_scid(ch.alias),
        "remote_alias": format_scid(ch.ready.remote_alias),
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
        "balance_msat": 0
        if ch.is_pending_inbound or ch.phase in ENDED or is_close_confirmed(ch)
        else owned_msat(ch),
        "spendable_msat": spendable_msat(ch, node.channels.policy) if usable else 0,
        "receivable_msat": receivable_msat(ch) if usable else 0,
        "offered": len(ch.offered),
        "received": len(ch.received),
        "offered_msat": ch.local_view.offered_msat,
        "received_msat": ch.local_view.received_msat,
        "usable": usable,
        "depth": ch.depth,
        "funding_txid": ch.funding.txid[::-1].hex() if ch.funding else None,
        "funding_outpoint": outpoint_text((ch.funding.txid, ch.funding.output_index)) if ch.funding else None,
        "closing_txid": txid_of(ch.closing.txs[-1])[::-1].hex() if ch.closing and ch.closing.txs else None,
        "failure": ch.failure or ch.restart.deferred_close_reason,
        "quiescent": ch.quiescence is not None,
        "splices": list(_pending_splices(ch)),
        "contributed_sat": ch.contributed_sat,
        "funding_candidates": [
            outpoint_text(e.outpoint) for e in ch.splicing.inactive if not (ch.depth or ch.splicing.index)
        ],
        "exposure_msat": limit.of_channel_msat(ch.channel_id),
        "peer_exposure_msat": limit.of_peer_msat(record.node_id),
    }


def _pending_splices(ch: Channel) -> Iterator[PendingSplice]:
    candidates, attempt = ch.splicing.candidates, ch.splicing.attempt
    has_winner = any(each.info.height for each in candidates)
    for each in candidates:
        if each.splice is None:
            continue
        if each.info.height:
            yield _splice(each.splice.shared, "confirmed", max(1, ch.height - each.info.height + 1))
        elif has_winner or each.splice.is_double_spent or each.splice.conflict_height:
            yield _splice(each.splice.shared, "conflicted")
        elif each.is_abandoned:
            yield _splice(each.splice.shared, "aborted")
        else:
            yield _splice(each.splice.shared, "unconfirmed" if each.splice.tx else "signing")
    if attempt is not None and attempt.signing is not None:
        yield _splice(attempt.signing.tx, "signing")


def _splice(tx: SharedTransaction, state: str, depth: int = 0) -> PendingSplice:
    return {
        "txid": tx.txid[::-1].hex(),
        "output_index": tx.funding_index,
        "capacity_sat": tx.parameters.funding_sat,
        "amount_sat": tx.parameters.local_sat,
        "fee_sat": tx.local_fee_sat,
        "feerate_per_kw": tx.parameters.feerate_per_kw,
        "is_initiator": tx.parameters.is_initiator,
        "depth": depth,
        "state": state,
    }
