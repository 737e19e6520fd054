"""Signs and sends our own gossip: channel_updates, public and private, and the node_announcement."""

from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct, msgpack
from msgspec.structs import replace

from node.backend.channels import inbound_channels
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.inbound_channels import InboundChannel
from node.backend.channels.summary import Trait
from node.backend.graph.graph_service import GraphService
from node.backend.graph.onion_addresses import OnionAddresses
from node.backend.graph.onion_file import onion_address
from node.backend.graph.policy_store import MAINTENANCE, RoutingPolicyStore, Scope, amounts_msat
from node.backend.link.session import Session
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import PEER_POLICIES, PeerPolicyRow
from node.channel import effects as fx
from node.channel.availability import GONE_AFTER_S, Availability
from node.channel.limits import receivable_msat, reserved_below_msat, spendable_msat
from node.channel.model import ENDED, Channel, ChannelLifecycle
from node.config.addresses import split_address
from node.config.model import BackendConfig
from node.crypto.hashes import hash256
from node.crypto.keys import sign
from node.gossip import raw as gossip
from node.gossip.graph import ChannelAdded, ChannelUpdated, NodeAnnounced
from node.gossip.validation import GossipVerdict, admit
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.relay import OutgoingChannel
from node.payment.routing_policy import NO_FEES, PolicyOverride, RoutingFees
from node.runtime.batched_iteration import in_batches, one_by_one
from node.runtime.runtime import Runtime
from node.wire.addresses import encode_address
from node.wire.bolt7 import ChannelUpdate, InboundFees, NodeAnnouncement, OwnChannelUpdate
from node.wire.codec import decode_as, encode
from node.wire.features import Features
from node.wire.ids import ChannelId, NodeId

DISABLE_AFTER_S = GONE_AFTER_S  # released under this name
RENEW_AFTER_S = 7 * 24 * 3600  # half of what makes a channel stale
# A node_announcement never goes stale. But a node that pruned our last channel dropped it, and so did one
# that did not know our new channel yet.
RENEW_NODE_AFTER_S = 24 * 3600.0
REPEAT_NODE_AFTER_S = 60.0  # a channel of ours was announced: by then others have flushed it on
MAX_HINTS = 3  # of an invoice, unless its amount needs more channels
CHANNELS_PER_YIELD = (
    200  # that are looked at: when all peers went away at once, each needs a signature, 0.1 ms
)
POLICIES_PER_COMMIT = 25  # each is signed and stored

MESSAGE_FLAGS = 1  # BOLT 7: htlc_maximum_msat is there


class PeerRoutingPolicy(Struct, frozen=True):
    """A peer's routing policy for forwards to us over an unannounced channel."""

    fee_base_msat: int
    fee_proportional_millionths: int
    cltv_expiry_delta: int
    htlc_minimum_msat: int = 0
    htlc_maximum_msat: int = 0
    disabled: bool = False
    updated_s: int = 0  # of the first update that said this


class Announcer:
    """Creates and refreshes our announcements, and indexes our channels by SCID and alias."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        keeper: GraphService,
        config: BackendConfig,
        node_secret: bytes,
        node_id: NodeId,
        features: Features,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._keeper = keeper
        self._config = config
        self.own_policies = RoutingPolicyStore(runtime.now, journal, config.fees)
        self._secret = node_secret
        self._node_id = node_id
        self._features = features
        self._updates: dict[ChannelId, bytes] = {}  # our latest public channel_update, by channel id
        self._named: dict[int, bytes] = {}  # what failures quote where an onion names a channel by another id
        self._signed_s: dict[ChannelId, int] = {}  # of our newest channel_update, by channel id
        self._peer_policies: dict[ChannelId, PeerRoutingPolicy] = {}  # the peer's, by channel id
        self._early_updates: dict[ChannelId, bytes] = {}  # the peer's, until the channel is in the graph
        self._by_scid: dict[int, ChannelRecord] = {}
        self._indexed: dict[ChannelRecord, tuple[int, ...]] = {}  # its keys there
        self.shortlist = inbound_channels.InboundShortlist(channels, self.inbound)
        self._onions = OnionAddresses(runtime, journal, config.tor)
        self._node = b""  # our latest node_announcement
        self._repeat_node_s = 0.0

    @property
    def peer_policies(self) -> Mapping[ChannelId, PeerRoutingPolicy]:
        return self._peer_policies

    def load(self, store: Store) -> None:
        for row in PEER_POLICIES.all.read(store):
            self._peer_policies[row.channel_id] = msgpack.decode(row.data, type=PeerRoutingPolicy)
        self._onions.load(store)
        self.own_policies.load(store)

    # lookups

    def index(self, record: ChannelRecord) -> None:
        """Find the channel by its real id and by the alias that we gave the peer."""
        channel = record.channel
        if channel.is_recovered:
            return
        self.own_policies.renew(record)
        self._indexed[record] = tuple(
            {*self._indexed.get(record, ()), *channel.short_channel_ids, channel.alias}
        )
        self._by_scid[channel.alias] = record  # bolt2.channel_ready.alias_known
        # BOLT 2, option_scid_alias: the real id must not be known to forward over
        # bolt2.channel_ready.alias_only
        if not channel.type.scid_alias:
            # BOLT 7: payers use the ids from before a splice until its announcement reaches them
            for known in filter(None, (*channel.splicing.former_short_channel_ids, channel.short_channel_id)):
                self._by_scid[known] = record

    def spliced(self, record: ChannelRecord, session: Session | None) -> None:
        """The channel has another capacity and id. Its next public update follows its next announcement."""
        channel = record.channel
        if channel.phase in ENDED:
            return
        self._updates.pop(channel.channel_id, None)
        self.own_policies.resized(channel.channel_id)
        self.index(record)
        self._forget_quotes(record)
        if session is not None:
            self._send_private_update(record, session)

    def forget(self, record: ChannelRecord) -> None:
        self.shortlist.forget(record)
        for short_channel_id in [
            scid for scid in self._indexed.pop(record, ()) if self._by_scid.get(scid) is record
        ]:
            del self._by_scid[short_channel_id]
            self._named.pop(short_channel_id, None)
        self._updates.pop(record.channel.channel_id, None)
        self._signed_s.pop(record.channel.channel_id, None)
        self._early_updates.pop(record.channel.channel_id, None)
        self.own_policies.forget(record.channel.channel_id)
        if self._peer_policies.pop(record.channel.channel_id, None) is not None:
            self._journal.write(PEER_POLICIES.delete, record.channel.channel_id)

    def channel_of(self, short_channel_id: int) -> ChannelId | None:
        record = self._by_scid.get(short_channel_id)
        return None if record is None else record.channel.channel_id

    def short_channel_id(self, alias: int) -> int:
        """Of the channel with this alias; the alias itself while there is none."""
        record = self._by_scid.get(alias)
        return alias if record is None else record.channel.short_channel_id or alias

    def lookup(self, short_channel_id: int, came_by: ChannelId) -> tuple[OutgoingChannel, ...]:
        """The channels with the peer that a forward names, the named one first (`relay.Lookup`)."""
        named = self._by_scid.get(short_channel_id)
        if named is None:
            return ()
        discounts = self.own_policies.discounts(came_by)
        first = self._outgoing(named, discounts, self._update_for_failure(named, short_channel_id))
        if len(peers := self._channels.by_peer.get(named.node_id, {})) == 1:
            return (first,)
        others = (
            record for record in peers.values() if record is not named and not record.channel.is_recovered
        )
        return (first, *(self._outgoing(record, discounts) for record in others))

    def _update_for_failure(self, record: ChannelRecord, short_channel_id: int) -> bytes:
        """Our channel_update for a failure, under the id that the onion used (BOLT 4)."""
        update = self._updates.get(record.channel.channel_id)
        if update is not None and gossip.update_channel(update) == short_channel_id.to_bytes(8, "big"):
            return update
        if short_channel_id not in self._named:
            private = self._sign_update(record, short_channel_id, private=True)
            self._named[short_channel_id] = encode(private)
        return self._named[short_channel_id]

    def _forget_quotes(self, record: ChannelRecord) -> None:
        """Failures quote a new channel_update from now on, under every id of the channel."""
        for short_channel_id in record.channel.short_channel_ids:
            self._named.pop(short_channel_id, None)

    def _outgoing(
        self, record: ChannelRecord, discounts: tuple[RoutingFees, ...], update: bytes = b""
    ) -> OutgoingChannel:
        channel = record.channel
        usable = self._channels.availability(record) is Availability.USABLE
        return replace(
            self.own_policies.offer(record),
            discounts=discounts,
            usable=usable,
            spendable_msat=spendable_msat(channel, self._channels.policy) if usable else 0,
            reserved_below_msat=reserved_below_msat(channel),
            channel_update=update,
        )

    def route_hints(self, amount_msat: int | None = None) -> tuple[tuple[Bolt11RouteHintHop, ...], ...]:
        """How to reach us while no announced channel is usable. A public one is announced after six blocks."""
        graph, announced = self._keeper.graph, self._channels.summary[Trait.ANNOUNCED]
        records, is_announced = self.shortlist.records(), not all(map(self._is_gone, announced))
        if is_announced and inbound_channels.is_reached_only_privately(graph, self._channels, records):
            records = [r for r in records if r.node_id in graph.nodes]  # no private customers
        elif is_announced:
            if any(record.channel.is_usable for record in announced):
                return ()
            # payers find the announced ones, and a restart must not reveal all the others
            records = [record for record in records if record.channel.is_usable]
        channels = inbound_channels.without_dead_ends(self.inbound(records), amount_msat or 0)
        named = inbound_channels.enough(channels, amount_msat or 0, MAX_HINTS)
        return tuple((channel.hop,) for channel in named)  # bolt11.fields.hints

    def inbound(self, records: Iterable[ChannelRecord]) -> list[InboundChannel]:
        """Those of these channels that an invoice can name, the most promising first."""
        return inbound_channels.ranked(
            InboundChannel(
                record,
                hop,
                availability,
                receivable_msat(record.channel),
                inbound_channels.is_dead_end(self._keeper.graph, self._channels, record.node_id),
                self._is_disabled_by_peer(record),
            )
            for record in records
            if (availability := self._channels.availability(record)) is not Availability.GONE
            and (hop := self.inbound_hop(record)) is not None
        )

    def _is_disabled_by_peer(self, record: ChannelRecord) -> bool:
        if (announced := self._announced_policy(record)) is not None:
            return bool(announced.channel_flags & gossip.DISABLE)
        policy = self.peer_policy(record)
        return policy is not None and policy.disabled

    def _hint(self, record: ChannelRecord) -> Bolt11RouteHintHop | None:
        channel, peer_policy = record.channel, self._peer_policies.get(record.channel.channel_id)
        short_channel_id = _shown_id(channel)
        if short_channel_id is None or peer_policy is None:
            return None
        return Bolt11RouteHintHop(
            node_id=record.node_id,
            short_channel_id=short_channel_id,
            fee_base_msat=peer_policy.fee_base_msat,
            fee_proportional_millionths=peer_policy.fee_proportional_millionths,
            cltv_expiry_delta=peer_policy.cltv_expiry_delta,
        )

    def inbound_hop(self, record: ChannelRecord) -> Bolt11RouteHintHop | None:
        """The channel as the last hop of a payment to us; None until the peer has sent its policy."""
        said = self._announced_policy(record)
        if said is None:
            return self._hint(record)
        return Bolt11RouteHintHop(
            node_id=record.node_id,
            short_channel_id=said.short_channel_id,
            fee_base_msat=said.fee_base_msat,
            fee_proportional_millionths=said.fee_proportional_millionths,
            cltv_expiry_delta=said.cltv_expiry_delta,
        )

    def amounts_in_msat(self, record: ChannelRecord) -> tuple[int, int]:
        """The smallest and the largest HTLC that the peer forwards to us."""
        ours = record.channel.local
        least_msat, most_msat = max(1, ours.htlc_minimum_msat), ours.max_htlc_value_in_flight_msat
        said = self._announced_policy(record) or self.peer_policy(record)
        if said is None:
            return least_msat, most_msat
        return max(least_msat, said.htlc_minimum_msat), min(most_msat, said.htlc_maximum_msat or most_msat)

    def _announced_policy(self, record: ChannelRecord) -> gossip.ChannelUpdateFields | None:
        known = self._keeper.graph.channels.get(record.channel.short_channel_id or 0)
        raw = None if known is None else known.update(int(record.node_id > self._node_id))
        return None if raw is None else gossip.update_fields(raw)

    def peer_policy(self, record: ChannelRecord) -> PeerRoutingPolicy | None:
        return self._peer_policies.get(record.channel.channel_id)

    def signed_s(self, record: ChannelRecord) -> int:
        """The timestamp of our last channel_update since the start; 0 if there was none."""
        return self._signed_s.get(record.channel.channel_id, 0)

    def learn_peer_policy(self, record: ChannelRecord, message: ChannelUpdate) -> None:
        """Store the peer's policy for our unannounced channel, for the route hints of our invoices."""
        channel_id = record.channel.channel_id
        peer_policy = PeerRoutingPolicy(
            message.fee_base_msat,
            message.fee_proportional_millionths,
            message.cltv_expiry_delta,
            message.htlc_minimum_msat,
            message.htlc_maximum_msat,
            disabled=bool(message.channel_flags & gossip.DISABLE),
            updated_s=message.timestamp,
        )
        known = self._peer_policies.get(channel_id)
        # kept: not every peer says it again after a restart
        if known is None or replace(known, updated_s=peer_policy.updated_s) != peer_policy:
            self._peer_policies[channel_id] = peer_policy  # bolt7.channel_update.own
            self._journal.write(PEER_POLICIES.put, *PeerPolicyRow(channel_id, msgpack.encode(peer_policy)))
            self.shortlist.consider(record)

    def learn_public_update(self, record: ChannelRecord, raw: bytes) -> None:
        """Add a peer's channel_update that came before the frontend knew the channel. It is not sent twice."""
        if record.channel.announcement.remote_signatures is None:
            return
        verdict = admit(self._keeper.graph, raw, int(self._runtime.now()))
        if verdict is GossipVerdict.ACCEPTED:
            self._keeper.change(ChannelUpdated(raw))
        elif verdict is GossipVerdict.UNKNOWN_CHANNEL:
            self._early_updates[record.channel.channel_id] = raw

    # announcements

    def announced(self, record: ChannelRecord, effect: fx.AnnounceChannel) -> None:
        """Publish a completed channel_announcement, and our channel_update for it."""
        self.index(record)
        raw = encode(effect.message)
        self._keeper.change(ChannelAdded(raw, record.channel.funding_sat))
        if early_update := self._early_updates.pop(record.channel.channel_id, None):
            self.learn_public_update(record, early_update)
        # LND drops a node with the block that closes its last channel; our own graph keeps both for a while
        was_dropped = bool(self._node) and not any(map(self._is_open, self._updates))
        self._update(record, effect.message.short_channel_id)
        self._announce_node(again=was_dropped)
        session = self._channels.delivery.session_of(record.node_id)
        if session is not None and was_dropped:  # the peer knows the channel, and need not wait for a flush
            session.post(self._journal, decode_as(NodeAnnouncement, self._node))
        self._repeat_node_s = min(self._repeat_node_s, self._runtime.now() + REPEAT_NODE_AFTER_S)

    def _is_open(self, channel_id: ChannelId) -> bool:
        record = self._channels.by_id.get(channel_id)
        return record is not None and record.channel.phase is ChannelLifecycle.NORMAL

    def ready(self, record: ChannelRecord, session: Session | None) -> None:
        """Send the peer our policy, so that the channel can be used before or without an announcement."""
        self.shortlist.consider(record)
        self.index(record)
        if session is not None:
            self._send_private_update(record, session)

    def greet(self, session: Session) -> None:
        """Send a reconnected peer our channel_updates and node_announcement, which it may lack."""
        records = [
            r for r in self._channels.of_peer(session.node_id) if r.channel.phase is ChannelLifecycle.NORMAL
        ]
        for record in records:
            if not self._is_gone(record):  # else it would say "disabled": `returned` sends it
                self._send_private_update(record, session)
            # perhaps signed while the peer was offline: one that does not sync with us would never relay it
            if (raw := self._updates.get(record.channel.channel_id)) is not None:
                session.post(self._journal, decode_as(OwnChannelUpdate, raw))
        if records and self._node:
            session.post(self._journal, decode_as(NodeAnnouncement, self._node))

    def returned(self, record: ChannelRecord, session: Session | None) -> None:
        """Enable a channel that was gone."""
        self._forget_quotes(record)
        self._renew((record.channel.channel_id,), self._runtime.now())
        if session is not None:
            self._send_private_update(record, session)

    def _send_private_update(self, record: ChannelRecord, session: Session) -> None:
        channel = record.channel
        short_channel_id = _shown_id(channel)
        if short_channel_id is not None and channel.announcement.remote_signatures is None:
            session.post(self._journal, self._sign_update(record, short_channel_id, private=True))

    async def set_policy(self, scope: Scope, setting: PolicyOverride) -> list[ChannelRecord]:
        """Set an override and announce it. Returns the channels whose policy changed."""
        self.own_policies.set(scope, setting)
        if scope is None or scope == MAINTENANCE:
            return await self._renew_policies(self._indexed)
        record = self._channels.by_id.get(ChannelId(scope))
        return await self._renew_policies([record] if record else self._channels.of_peer(NodeId(scope)))

    def configure(self, config: BackendConfig, session_of: Callable[[NodeId], Session | None]) -> None:
        """Announce changed fees, alias, color and addresses. Channel peers get them before the next flush."""
        has_new_fees, self._config, before = config.fees != self._config.fees, config, self._node
        self.own_policies.configure(config.fees)
        self._announce_node()
        is_node_new = self._node != before

        async def announce() -> None:
            await self._renew_policies(self._indexed if has_new_fees else ())
            async for peer in one_by_one(self._channels.by_peer if is_node_new else (), POLICIES_PER_COMMIT):
                if (session := session_of(peer)) is not None:
                    session.post(self._journal, decode_as(NodeAnnouncement, self._node))

        if has_new_fees or is_node_new:
            self._runtime.spawn(announce(), "announce settings")

    async def _renew_policies(self, records: Iterable[ChannelRecord]) -> list[ChannelRecord]:
        """If the backend stops halfway, its next start renews the rest."""
        changed, is_first = [], True
        async for batch in in_batches(records, POLICIES_PER_COMMIT):
            if not is_first:
                await self._journal.stored()
            is_first = False
            for record in batch:
                if (
                    record in self._indexed
                    and self.own_policies.renew(record)
                    and record.channel.phase not in ENDED
                ):
                    self.renewed(record, self._channels.delivery.session_of(record.node_id))
                    changed.append(record)
        return changed

    def renewed(self, record: ChannelRecord, session: Session | None) -> None:
        """Send a channel_update for a channel whose policy has just changed."""
        self._forget_quotes(record)
        if record.channel.channel_id in self._updates:
            self._update(record)
        if session is not None:
            self._send_private_update(record, session)

    def phase_changed(self, record: ChannelRecord) -> None:
        """Disable a closing channel before the chain shows its close."""
        raw = self._updates.get(record.channel.channel_id)
        if raw is not None and self._is_gone(record) and not raw[111] & gossip.DISABLE:
            self._update(record)

    async def on_tick(self) -> None:
        """Disable or enable channels whose peer went offline or came back, and refresh old updates."""
        now_s = self._runtime.now()
        async for part in in_batches(self._updates, CHANNELS_PER_YIELD):
            self._renew(part, now_s)
        self._renew_node(now_s)
        await self.shortlist.on_tick()

    def _renew_node(self, now_s: float) -> None:
        if self._onions.is_due:
            self._runtime.spawn(self._look_for_onions(), "onion addresses")
        if now_s >= self._repeat_node_s:
            self._announce_node(again=True)

    def _renew(self, channel_ids: Iterable[ChannelId], now_s: float) -> None:
        for channel_id in channel_ids:
            record, raw = self._channels.by_id.get(channel_id), self._updates.get(channel_id)
            if record is None or raw is None:
                continue
            disabled = bool(raw[111] & gossip.DISABLE)
            if disabled != self._is_disabled(record) or now_s - gossip.update_timestamp(raw) > RENEW_AFTER_S:
                self._update(record)

    def resume(self, records: Iterable[ChannelRecord]) -> None:
        """After a restart: announce what the stored graph lacks, and what is configured otherwise by now."""
        for record in records:
            self.index(record)
            known = self._keeper.graph.channels.get(record.channel.short_channel_id or 0)
            if record.channel.announce and known is not None:
                self._resume_update(record, known.update(int(self._node_id > record.node_id)))
        node = self._keeper.graph.nodes.get(self._node_id)
        if node is not None and node.announcement is not None:
            self._node = node.announcement
            self._repeat_node_s = gossip.node_timestamp(self._node) + RENEW_NODE_AFTER_S
        now_s = self._runtime.now()
        self._renew(list(self._updates), now_s)
        self._renew_node(now_s)
        if self._updates:
            self._announce_node()

    def _resume_update(self, record: ChannelRecord, ours: bytes | None) -> None:
        channel = record.channel
        if ours is None:
            self._update(record, channel.short_channel_id)
            return
        assert channel.short_channel_id is not None
        self._updates[channel.channel_id] = ours
        if (
            ours[111] & gossip.DISABLE
            and record.offline_since_s is not None
            and not self.own_policies.of(record).disabled
        ):
            record.offline_since_s = 0.0  # no peer reconnected during our own downtime
        now = self._unsigned_update(record, channel.short_channel_id, gossip.update_timestamp(ours))
        # bolt7.channel_update.redundant
        if encode(now)[gossip.SIGNATURE_END :] != ours[gossip.SIGNATURE_END :]:
            self._update(record)

    def _is_disabled(self, record: ChannelRecord) -> bool:
        return self._is_gone(record) or self.own_policies.of(record).disabled

    def _is_gone(self, record: ChannelRecord) -> bool:
        return self._channels.availability(record) is Availability.GONE

    def _update(self, record: ChannelRecord, short_channel_id: int | None = None) -> None:
        """By default under the id of the last update: after a splice or a reorg, the channel's own may be unannounced or gone."""
        if short_channel_id is None:
            short_channel_id = int.from_bytes(gossip.update_channel(self._updates[record.channel.channel_id]))
        raw = encode(self._sign_update(record, short_channel_id, private=False))
        self._updates[record.channel.channel_id] = raw
        self._forget_quotes(record)
        self._keeper.say(ChannelUpdated(raw))

    def _sign_update(self, record: ChannelRecord, short_channel_id: int, *, private: bool) -> ChannelUpdate:
        channel_id = record.channel.channel_id
        known = self._updates.get(channel_id)
        newest = 0 if known is None else gossip.update_timestamp(known)
        # BOLT 7, channel_update: later ones have greater timestamps, and the peer counts those for it alone as well
        # bolt7.channel_update.timestamp
        timestamp = max(int(self._runtime.now()), newest + 1, self._signed_s.get(channel_id, 0) + 1)
        self._signed_s[channel_id] = timestamp
        unsigned = self._unsigned_update(record, short_channel_id, timestamp, private=private)
        signature = sign(self._secret, hash256(encode(unsigned)[gossip.SIGNATURE_END :]))
        return replace(unsigned, signature=signature)

    def _unsigned_update(
        self, record: ChannelRecord, short_channel_id: int, timestamp: int, *, private: bool = False
    ) -> ChannelUpdate:
        direction = int(self._node_id > record.node_id)
        policy = self.own_policies.of(record)
        least_msat, most_msat = amounts_msat(record, policy)
        disable = gossip.DISABLE if self._is_disabled(record) else 0
        return OwnChannelUpdate(
            signature=bytes(64),
            chain_hash=record.channel.chain_hash,
            short_channel_id=short_channel_id,
            timestamp=timestamp,
            # bolt7.channel_update.private
            message_flags=MESSAGE_FLAGS | (gossip.DONT_FORWARD if private else 0),
            channel_flags=direction | disable,  # bolt7.channel_update.origin
            cltv_expiry_delta=policy.cltv_delta,
            htlc_minimum_msat=least_msat,  # bolt7.channel_update.terms
            fee_base_msat=policy.base_msat,  # bolt7.channel_update.terms
            fee_proportional_millionths=policy.ppm,
            # LND relays no update that repeats one from the last day, even a private one, so ours differ by 1
            # msat
            htlc_maximum_msat=max(least_msat, most_msat - private),
            inbound_fees=_inbound_fees(policy.discount),
        )

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses in our node_announcement."""
        return tuple(dict.fromkeys((*self._config.announce_addresses, *self._onions.addresses)))

    def set_onion_address(self, address: str, *, announce: bool) -> bool:
        """Add or withdraw an onion address for lntor. Returns whether it is announced. Raises Refused."""
        onions = self._onions
        if not address:
            onions.check(announce=announce)
            return False
        if onions.hear(address) if announce else onions.withdraw(address):
            self._announce_node()
        return onion_address(address) in map(str.lower, self.addresses)

    async def _look_for_onions(self) -> None:
        if await self._onions.look():
            self._announce_node()

    def _announce_node(self, *, again: bool = False) -> None:
        """Send a node_announcement if it has changed, or in any case with `again`."""
        node = self._keeper.graph.nodes.get(self._node_id)
        if node is None:
            return
        now_s = self._runtime.now()
        newest = gossip.node_timestamp(self._node) if self._node else 0
        same = node.announcement is not None and self._node[66:] == self._node_announcement(newest)[66:]
        if same and not again:
            return
        self._repeat_node_s = now_s + RENEW_NODE_AFTER_S
        self._node = self._node_announcement(max(int(now_s), newest + 1))  # bolt7.node_announcement.timestamp
        self._keeper.say(NodeAnnounced(self._node))

    def _node_announcement(self, timestamp: int) -> bytes:
        config = self._config
        unsigned = NodeAnnouncement(
            signature=bytes(64),
            features=self._features.to_bytes(),
            timestamp=timestamp,
            node_id=self._node_id,
            rgb_color=bytes.fromhex(config.color),
            # bolt7.node_announcement.alias
            alias=config.alias.encode()[:32].decode(errors="ignore").encode().ljust(32, b"\0"),
            addresses=b"".join(sorted(map(_descriptor, self.addresses))),  # bolt7.node_announcement.addresses
        )
        raw = encode(unsigned)
        return raw[:2] + sign(self._secret, hash256(raw[66:])) + raw[66:]  # bolt7.node_announcement.signature


def _shown_id(channel: Channel) -> int | None:
    """How the peer and those who pay us name the channel; None where only an alias may, and the peer gave none."""
    # bolt2.channel_ready.alias_in_invoice
    return channel.ready.remote_alias or (None if channel.type.scid_alias else channel.short_channel_id)


def _inbound_fees(discount: RoutingFees) -> InboundFees | None:
    """None where there is no discount: older software may stumble over what it does not know."""
    return InboundFees(-discount.base_msat, -discount.ppm) if discount != NO_FEES else None


def _descriptor(address: str) -> bytes:
    _, host, port = split_address(address)
    return encode_address(host, port)
