"""Builds the result of `channeldetails` for one channel."""

from node.backend.api.channel_state import channel_info
from node.backend.api.formats import format_scid
from node.backend.api.handlers.forwards import policy_fields
from node.backend.api.handlers.graph import node_details
from node.backend.chain.wallet.fundings import outpoint_text
from node.backend.channels.channels import ChannelRecord
from node.backend.graph.policy_store import amounts_msat
from node.backend.node import Node
from node.bitcoin.addresses import address_of
from node.bitcoin.fees import commitment_fee_sat
from node.bitcoin.transaction import parse, txid_of, weight
from node.channel import commitments
from node.channel import views as sides
from node.channel.balance import limbo_sat
from node.channel.fundings import close_fee_sat
from node.channel.model import Channel, ChannelLifecycle, Htlc
from node.channel.onchain.resolutions import CloseOutputResolution, resolutions
from node.channel.parameters import PartyParams
from node.payment.htlc import HtlcKey
from node.schema.channels import (
    ChannelDetails,
    ChannelLimits,
    ChannelPolicies,
    CloseDetails,
    CommitmentHtlc,
    CommitmentInfo,
    LocalPolicy,
    OutputResolution,
)
from node.schema.graph import AnnouncedPolicy

FUNDING_WITNESS_WEIGHT = 224  # BOLT 3, expected weight of a commitment


def channel_details(record: ChannelRecord, node: Node) -> ChannelDetails:
    ch = record.channel
    funding, close_script = ch.funding, ch.local.upfront_shutdown_script
    uptime = node.uptime.lifetime_uptime(record)
    peer = node.graph.nodes.get(record.node_id)
    return {
        **channel_info(record, node),
        "former_short_channel_ids": [
            format_scid(each) or "" for each in ch.splicing.former_short_channel_ids
        ],
        "funding_height": funding.height if funding else 0,
        "first_height": funding.first_height if funding else 0,
        "minimum_depth": ch.minimum_depth,
        "height": node.chain.height,
        "chain_hash": ch.chain_hash[::-1].hex(),
        "peer_alias": node_details(peer)["alias"] if peer and peer.announcement else None,
        "memo": ch.memo,
        "push_msat": ch.push_msat,
        "sent_total_msat": ch.totals.sent_msat,
        "received_total_msat": ch.totals.received_msat,
        "uptime_s": int(uptime.online_s),
        "lifetime_s": int(uptime.observed_s),
        "aliases_negotiated": ch.features.scid_alias,
        "is_stale": ch.is_stale,
        "close_address": address_of(close_script, node.config.network) if close_script else None,
        "local_limits": _limits(ch.local, set_by=ch.remote),
        "remote_limits": _limits(ch.remote, set_by=ch.local),
        "commitment": _commitment(record),
        "htlcs": _htlcs(ch, node),
        "terms": _policies(record, node)
        if ch.ready.sent and ch.phase is not ChannelLifecycle.CLOSED
        else None,
        "close": _close(record, node),
    }


def _limits(party: PartyParams, *, set_by: PartyParams) -> ChannelLimits:
    """The limits that bind one side of the channel."""
    return {
        "to_self_delay": set_by.to_self_delay,
        "reserve_sat": set_by.channel_reserve_sat,
        "dust_limit_sat": party.dust_limit_sat,
        "htlc_minimum_msat": set_by.htlc_minimum_msat,
        "max_htlc_value_in_flight_msat": set_by.max_htlc_value_in_flight_msat,
        "max_accepted_htlcs": set_by.max_accepted_htlcs,
    }


def _commitment(record: ChannelRecord) -> CommitmentInfo | None:
    """Our latest commitment. The opener's balance is without the commitment fee and the anchors."""
    ch, commit = record.channel, record.channel.local_commit
    if commit is None or ch.remote_commit is None:
        return None
    built = commitments.local_commitment(ch, record.keys, commit)
    cost_msat = sides.cost_msat(ch, commit.feerate_per_kw, len(built.htlcs))
    return {
        "number": commit.number,
        "txid": commit.txid[::-1].hex(),
        "remote_txid": ch.remote_commit.txid[::-1].hex(),
        "remote_next_txid": ch.remote_next.txid[::-1].hex() if ch.remote_next else None,
        "feerate_per_kw": commit.feerate_per_kw,
        "weight": weight(built.tx) + FUNDING_WITNESS_WEIGHT,
        "base_fee_sat": commitment_fee_sat(ch.form, commit.feerate_per_kw, len(built.htlcs)),
        "remote_base_fee_sat": _remote_base_fee_sat(ch),
        "fee_sat": close_fee_sat(ch, built.tx),
        "local_msat": max(0, commit.local_msat - cost_msat * ch.is_opener),
        "remote_msat": max(0, commit.remote_msat - cost_msat * (not ch.is_opener)),
    }


def _remote_base_fee_sat(ch: Channel) -> int:
    feerate_per_kw = ch.funded.remote_commit.feerate_per_kw
    dust, (offered, received) = (
        sides.dust(ch, local=False, feerate_per_kw=feerate_per_kw),
        sides.select(ch, sides.UNREVOKED, local=False),
    )
    count = sum(each.amount_msat >= dust.offered_msat for each in offered)
    return commitment_fee_sat(
        ch.form, feerate_per_kw, count + sum(each.amount_msat >= dust.received_msat for each in received)
    )


def _htlcs(ch: Channel, node: Node) -> list[CommitmentHtlc]:
    """The HTLCs of our latest commitment."""
    ours, theirs = sides.select(ch, sides.SIGNED, local=True), sides.select(ch, sides.UNREVOKED, local=False)
    found = []
    for is_offered, htlcs, in_theirs in zip((True, False), ours, theirs, strict=True):
        ids = {each.id for each in in_theirs}
        for htlc in htlcs:
            key = HtlcKey(ch.channel_id, is_offered, htlc.id)
            found.append(_htlc(htlc, key, node, is_in_both=htlc.id in ids))
    return found


def _htlc(htlc: Htlc, key: HtlcKey, node: Node, *, is_in_both: bool) -> CommitmentHtlc:
    other = node.htlcs.paired_htlc(key)
    record = None if other is None else node.channels.by_id.get(other.channel_id)
    number = None if record is None else record.channel.short_channel_id or record.channel.alias
    return {
        "direction": "offered" if key.offered else "received",
        "id": htlc.id,
        "payment_hash": htlc.payment_hash.hex(),
        "amount_msat": htlc.amount_msat,
        "cltv_expiry": htlc.cltv_expiry,
        "forward_channel": format_scid(number),
        "forward_id": None if other is None else other.htlc_id,
        "in_both_commitments": is_in_both,
    }


def _policies(record: ChannelRecord, node: Node) -> ChannelPolicies:
    """Both routing policies; the peer's only as it told us directly, which it does while the channel is unannounced."""
    ours, theirs = node.announcer.own_policies.of(record), node.announcer.peer_policy(record)
    least_msat, most_msat = amounts_msat(record, ours)
    local: LocalPolicy = {
        **policy_fields(ours),
        "htlc_minimum_msat": least_msat,
        "htlc_maximum_msat": most_msat,
        "updated_s": node.announcer.signed_s(record),
    }
    if theirs is None:
        return {"local": local, "remote": None}
    remote: AnnouncedPolicy = {
        "base_msat": theirs.fee_base_msat,
        "ppm": theirs.fee_proportional_millionths,
        "cltv_delta": theirs.cltv_expiry_delta,
        "htlc_minimum_msat": theirs.htlc_minimum_msat,
        "htlc_maximum_msat": theirs.htlc_maximum_msat,
        "disabled": theirs.disabled,
        "updated_s": theirs.updated_s,
    }
    return {"local": local, "remote": remote}


def _close(record: ChannelRecord, node: Node) -> CloseDetails | None:
    """None until a close has begun."""
    ch, spent, closing = record.channel, record.channel.spent, record.channel.closing
    kind, tx = _closing_tx(record)
    if kind is None:
        return None
    height = spent.height if spent else 0
    paid = {output.script: output.sat for output in parse(tx).outputs} if tx else {}
    is_live = ch.channel_id in node.channels.by_id
    return {
        "kind": kind,
        "txid": txid_of(tx)[::-1].hex() if tx else None,
        "tx": tx.hex(),
        "weight": weight(tx) if tx else 0,
        "fee_sat": close_fee_sat(ch, tx) if tx else 0,
        "height": height,
        "depth": max(0, node.chain.height - height + 1) if height else 0,
        "cooperative": None
        if closing is None
        else {
            "begun_by_us": closing.is_ours,
            "local_script": closing.local_script.hex(),
            "remote_script": closing.remote_script.hex(),
            "local_sat": paid.get(closing.local_script, 0),
            "remote_sat": paid.get(closing.remote_script, 0),
            "feerate_per_kw": closing.feerates.preferred_per_kw,
        },
        "limbo_sat": limbo_sat(ch, record.keys) if is_live else 0,
        "outputs": [_resolution(each) for each in resolutions(ch, record.keys)],
        "sweeps": node.chain.sweeper.pending(record) if is_live else [],
    }


def _closing_tx(record: ChannelRecord) -> tuple[str | None, bytes]:
    """Its kind as in `FundingSpend`, and the transaction that was seen, or else our newest."""
    ch = record.channel
    if ch.spent is not None:
        return ch.spent.kind, ch.spent.tx
    if ch.phase is ChannelLifecycle.DATA_LOSS or (
        ch.phase is ChannelLifecycle.FORCE_CLOSED and ch.is_broadcast_unsafe
    ):
        return "awaited", b""  # our commitment may be revoked, so it is not signed
    if ch.phase is ChannelLifecycle.FORCE_CLOSED:
        return "local", commitments.published(ch, record.keys)
    if ch.closing is not None:
        return "mutual", ch.closing.txs[-1] if ch.closing.txs else b""
    return None, b""


def _resolution(each: CloseOutputResolution) -> OutputResolution:
    return {
        "what": each.what,
        "outpoint": outpoint_text((each.txid, each.output_index)),
        "sat": each.sat,
        "direction": each.direction,
        "stage": 2 if each.is_second_stage else 1,
        "maturity_height": each.maturity_height,
        "outcome": each.outcome.value,
        "spending_txid": each.spender[::-1].hex() or None,
    }
