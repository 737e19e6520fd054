"""What a database holds, in words and figures that do not depend on how it is stored: a manifest is made of it."""

import msgspec

from node.backend.api.formats import format_scid
from node.backend.chain.wallet.stored import stored_state, stored_transactions
from node.backend.offers.issuing import OwnOffer
from node.backend.offers.refunding import OwnRefund
from node.backend.payments.receiving import InvoiceRecord
from node.backend.store.identity import channel_seed
from node.backend.store.store import Store
from node.backend.store.tables import LIVE_CHANNELS
from node.backend.towers.records import SessionRecord, TowerRecord
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import Channel, Htlc, decode
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.step import step
from node.config.stored import RECORD, SettingsCodec, SettingsRecord
from node.crypto.derivation import channel_keys, node_secret
from node.payment.forward import ForwardCircuit
from node.payment.lsps.order import ChannelOrder
from node.payment.send import OutgoingPayment
from node.wire.bolt2 import ChannelReestablish
from node.wire.codec import encode


def inventory(store: Store, names: dict[bytes, str]) -> dict[str, list]:
    """`names`: of nodes, by their ids."""

    def blobs(table: str, kind: type) -> list:
        rows = store.rows(f"SELECT data FROM {table}")
        return [msgspec.msgpack.decode(data, type=kind) for (data,) in rows]

    channels = [decode(data) for (data,) in store.rows("SELECT data FROM channels ORDER BY key_index")]
    places = {channel.channel_id: names[channel.remote_node_id] for channel in channels}
    return {
        "channels": [_channel(channel, names) for channel in channels],
        "forwards": sorted(_forward(each, places) for each in blobs("forwards", ForwardCircuit)),
        "invoices": sorted(_invoice(each) for each in blobs("invoices", InvoiceRecord)),
        "payments": sorted(_payment(each, names) for each in blobs("payments", OutgoingPayment)),
        "publishes": sorted(str(why) for (why,) in store.rows("SELECT why FROM publishes")),
        "peers": sorted(names[node_id] for (node_id,) in store.rows("SELECT node_id FROM peers")),
        "sessions": sorted(names[node_id] for (node_id,) in store.rows("SELECT node_id FROM sessions")),
        "gossip": [f"{kind}: {n}" for kind, n in store.rows(GOSSIP)],
        "revoked": [f"{n} commitments" for (n,) in store.rows("SELECT count(*) FROM revoked")],
        "offers": sorted(_offer(each) for each in blobs("offers", OwnOffer)),
        "refunds": sorted(_refund(each) for each in blobs("refunds", OwnRefund)),
        "orders": sorted(_order(each, names) for each in blobs("lsp_orders", ChannelOrder)),
        "wallet": _wallet(store),
        "splices": [line for channel in channels for line in _splices(channel)],
        "towers": _towers(store, blobs("towers", TowerRecord), blobs("tower_sessions", SessionRecord)),
    }


GOSSIP = "SELECT kind, count(*) FROM gossip GROUP BY kind ORDER BY kind"


def _channel(ch: Channel, names: dict[bytes, str]) -> dict[str, object]:
    kind = "anchors" if ch.type.anchors else "static_remotekey"
    local, remote, following = ch.local_commit, ch.remote_commit, ch.remote_next
    return {
        "with": names[ch.remote_node_id],
        "phase": ch.phase.value,
        "type": f"{kind}, scid_alias" if ch.type.scid_alias else kind,
        "opened by us": ch.is_opener,
        "announced": ch.announce,
        "short_channel_id": format_scid(ch.short_channel_id),
        "capacity_sat": ch.funding_sat,
        "balance_msat": f"{ch.local_msat} ours, {ch.remote_msat} theirs",
        "htlcs_msat": f"{ch.local_view.offered_msat} offered, {ch.local_view.received_msat} received",
        "our commitment": local and _commitment(local),
        "their commitment": remote and _commitment(remote),
        "their next commitment": following and _commitment(following),
        "feerates_per_kw": {state.name: rate for state, rate in ch.feerates.items()},
        "offered": [_htlc(htlc) for htlc in ch.offered.values()],
        "received": [_htlc(htlc) for htlc in ch.received.values()],
        "closes signed": len(ch.closing.txs) if ch.closing else None,
        "spent by": ch.spent and ch.spent.kind,
        "failure": ch.failure,
    }


def _splices(ch: Channel) -> list[str]:
    splicing = ch.splicing
    return [
        *(f"was {format_scid(former)}" for former in splicing.former_short_channel_ids),
        *(
            f"{kind} {funding.info.txid[::-1].hex()}: {funding.sat} sat, {funding.local_spliced_sat} spliced by us"
            for kind, fundings in (("candidate", splicing.candidates), ("inactive", splicing.inactive))
            for funding in fundings
        ),
    ]


def _towers(store: Store, towers: list[TowerRecord], sessions: list[SessionRecord]) -> list[str]:
    return [
        *sorted(f"{tower.key.hex()}: {tower.backed_up} states backed up" for tower in towers),
        *sorted(f"session of {s.applied} states at {s.feerate_per_kw} sat/kw" for s in sessions),
        *(f"queued {hint.hex()}" for (hint,) in store.rows("SELECT hint FROM tower_queue ORDER BY number")),
    ]


def _commitment(commit) -> str:
    balance = f"{commit.local_msat} ours, {commit.remote_msat} theirs"
    return f"{commit.number}: {balance}, {commit.feerate_per_kw} sat/kw, {commit.txid[::-1].hex()}"


def _htlc(htlc: Htlc) -> str:
    end = f", {htlc.resolution.__struct_config__.tag.lower()}" if htlc.resolution else ""
    return f"{htlc.id}: {htlc.amount_msat} msat until {htlc.cltv_expiry}, {htlc.state.name}{end}"


def _forward(forward: ForwardCircuit, places: dict[bytes, str]) -> str:
    ends = [
        f"{places[key.channel_id]} {key.htlc_id}" for key in (forward.upstream, forward.downstream) if key
    ]
    return f"{' to '.join(ends)}: {forward.amount_in_msat} for {forward.amount_out_msat} msat"


def _invoice(row: InvoiceRecord) -> str:
    asked = row.state.promise.amount_msat if row.state.promise else None
    what = "keysend" if row.keysend else row.description
    return f"{row.payment_hash.hex()}: {what}: {row.state.status}, {row.received_msat} of {asked} msat"


def _payment(payment: OutgoingPayment, names: dict[bytes, str]) -> str:
    parts = f"{len(payment.parts)} of {payment.sent_parts} parts pending"
    to = names.get(payment.destination, "a blinded path")
    return f"{payment.payment_hash.hex()}: {payment.phase.value}, {payment.amount_msat} msat to {to}, {parts}"


def _offer(offer: OwnOffer) -> str:
    return f"{offer.id.hex()}: paid {offer.payments} times, disabled: {offer.disabled_s is not None}"


def _refund(refund: OwnRefund) -> str:
    return f"{refund.id.hex()}: claimed by {refund.payment_hash.hex() if refund.payment_hash else 'nobody'}"


def _order(order: ChannelOrder, names: dict[bytes, str]) -> str:
    what = f"{order.protocol} of {names[order.node_id]}"
    return (
        f"{order.order_id}: {what}, {order.state.value}, {order.capacity_sat} sat for {order.paid_msat} msat"
    )


def _wallet(store: Store) -> list[str]:
    """The built-in one's."""
    if (state := stored_state(store)) is None:
        return []
    known = [f"{each.tx.txid[::-1].hex()} at {each.height}" for each in stored_transactions(store)]
    labels = sorted(str(label) for (label,) in store.rows("SELECT label FROM labels"))
    return [f"born at {state.birthday_height}, addresses {list(state.issued)}", *known, *labels]


def greetings(store: Store, seed: str) -> dict[str, str]:
    """By channel, the channel_reestablish with which this node comes back to its peer, as bytes on the wire."""
    secret = bytes.fromhex(seed.strip())
    found = {}
    for row in LIVE_CHANNELS.read(store):
        keys = channel_keys(channel_seed(secret), row.key_index, node_secret(secret))
        channel, _ = step(decode(row.data), ev.PeerDisconnected(), keys, ChannelAcceptanceLimits())
        _, effects = step(channel, ev.PeerConnected(channel.features), keys, ChannelAcceptanceLimits())
        for effect in effects:
            if isinstance(effect, fx.SendMessage) and isinstance(effect.message, ChannelReestablish):
                found[row.channel_id.hex()] = encode(effect.message).hex()
    return found


def settings(store: Store, seed: str) -> list[str]:
    """The stored settings, and the changes that led to them."""
    record = SettingsCodec(bytes.fromhex(seed.strip())).decode(store.meta(RECORD), SettingsRecord)
    if record is None:
        return []
    changes = [f"version {change.version}: {sorted(change.values)}" for change in record.history]
    return [*(f"{key} = {value}" for key, value in sorted(record.values.items())), *changes]
