"""Issues invoices with blinded payment paths, storing nothing, and recognises the HTLCs that pay them."""

from collections.abc import Collection, Container, Iterable
from itertools import chain, islice
from typing import Protocol

from node.backend.channels import inbound_channels
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.inbound_channels import SHORTLISTED, InboundChannel, InboundShortlist
from node.backend.channels.summary import Trait
from node.channel.availability import Availability
from node.channel.limits import receivable_msat
from node.crypto.hashes import hkdf, sha256
from node.errors import ErrorCode, Invalid, Refused
from node.gossip.graph import NetworkGraph
from node.payment import blinded_invoice
from node.payment.blinded_invoice import (
    MAX_MSAT,
    MAX_ORIGIN_BYTES,
    NONCE_SIZE,
    BlindedInvoiceFields,
    IntroductionHop,
    StatelessInvoice,
)
from node.runtime.runtime import Runtime
from node.wire.blinding import BlindedPath, BlindedPayInfo
from node.wire.ids import NodeId

MAX_PATHS = 3  # unless the amount needs more channels
MAX_DUMMY_HOPS = 2  # of a path that begins at a peer
BALANCE_BITS = 6  # leading bits of a balance that an invoice may depend on: steps of 2% to 3%


class InboundPolicySource(Protocol):
    shortlist: InboundShortlist

    def inbound(self, records: Iterable[ChannelRecord]) -> list[InboundChannel]: ...
    def amounts_in_msat(self, record: ChannelRecord) -> tuple[int, int]: ...


class BlindedInvoiceIssuer:
    def __init__(
        self,
        runtime: Runtime,
        channels: ChannelRegistry,
        graph: NetworkGraph,
        policies: InboundPolicySource,
        node_secret: bytes,
        node_id: NodeId,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._graph = graph
        self._policies = policies
        self._node_id = node_id
        self.key = hkdf(node_secret, b"blinded invoice preimage")

    def issue(
        self,
        amount_msat: int,
        expiry_s: int,
        origin: bytes,
        height: int,
        *,
        hidden: bool,
        named: Collection[bytes] | None = None,
    ) -> BlindedInvoiceFields:
        """Issue an invoice. `named` are the peers that the offer reveals. Raises Refused."""
        if not 0 < amount_msat <= MAX_MSAT:
            raise Invalid(f"amount_msat: {amount_msat} is out of range; use 1 to {MAX_MSAT}")
        if len(origin) > MAX_ORIGIN_BYTES:
            raise Invalid(
                f"origin: {len(origin)} bytes do not fit into a path; use at most {MAX_ORIGIN_BYTES}"
            )
        channels = self._channels
        announced = channels.summary[Trait.ANNOUNCED]
        of_offer = (record for peer in sorted(named or ()) for record in channels.of_peer(NodeId(peer)))
        more = (r for r in chain(of_offer, announced) if channels.availability(r) is not Availability.GONE)
        records = list(dict.fromkeys((*self._policies.shortlist.records(), *islice(more, SHORTLISTED))))
        # absences before the start are not stored: without a sign of any peer, we may be cut off for good
        if not records or not channels.has_been_usable:
            raise Refused(
                "no channel is usable, so nobody could pay the invoice; open one, or wait for a peer to reconnect",
                error_code=ErrorCode.NO_ROUTE,
            )
        ticket = StatelessInvoice(
            self._runtime.entropy(NONCE_SIZE), amount_msat, int(self._runtime.now()), expiry_s, origin
        )
        if named is not None or not hidden:
            records = self._nameable(records, named)
        paths, payinfos = zip(*self._paths(records, ticket, height, hidden=hidden), strict=True)
        payment_hash = sha256(blinded_invoice.preimage(self.key, ticket.path_id))
        return BlindedInvoiceFields(payment_hash, ticket.created_at_s, expiry_s, paths, payinfos)

    def _nameable(self, records: list[ChannelRecord], named: Container[bytes] | None) -> list[ChannelRecord]:
        """The channels whose peer a path may name: public ones, those in the offer, or a wallet's LSP."""
        if named is None and not any(map(self._is_public, chain(records, self._channels.by_id.values()))):
            return records
        return [each for each in records if self._is_public(each) or each.node_id in (named or ())]

    def _is_public(self, record: ChannelRecord) -> bool:
        """Whether the channel's peer is a public node."""
        return (
            record.channel.announcement.remote_signatures is not None or record.node_id in self._graph.nodes
        )

    def _paths(
        self, records: list[ChannelRecord], ticket: StatelessInvoice, height: int, *, hidden: bool
    ) -> list[tuple[BlindedPath, BlindedPayInfo]]:
        """Build the blinded paths.

        A path that begins at us costs the payer nothing and covers every announced channel, but reveals our
        node id.
        """
        entropy, node_id = self._runtime.entropy, self._node_id
        public = (
            [] if hidden else [r for r in records if r.channel.announcement.remote_signatures is not None]
        )
        paths = []
        if public:
            paths.append(blinded_invoice.payment_path(entropy(32), node_id, ticket, height, None))
            if sum(
                _inbound_msat(record)[0] for record in public if record.channel.is_usable
            ) >= ticket.amount_msat and not inbound_channels.is_reached_only_privately(
                self._graph, self._channels, self._policies.shortlist.records()
            ):
                return paths
            records = [r for r in records if r.channel.announcement.remote_signatures is None]
        dummy_hops = entropy(1)[0] % (MAX_DUMMY_HOPS + 1)
        paths += [
            blinded_invoice.payment_path(entropy(32), node_id, ticket, height, entrance, dummy_hops)
            for entrance in self._entrances(records, ticket.amount_msat, MAX_PATHS - len(paths))
        ]
        return paths or [blinded_invoice.payment_path(entropy(32), node_id, ticket, height, None)]

    def _entrances(self, records: list[ChannelRecord], amount_msat: int, count: int) -> list[IntroductionHop]:
        """`count` introduction nodes, the most promising first, and more if the amount needs them and they suffice."""
        entrances: dict[ChannelRecord, IntroductionHop] = {}
        candidates = []
        for channel in self._policies.inbound(r for r in records if r.channel.features.route_blinding):
            lower_msat, upper_msat = _inbound_msat(channel.record)
            least_msat, most_msat = self._policies.amounts_in_msat(channel.record)
            if upper_msat < amount_msat:  # only then is the balance revealed: the payer has to split
                most_msat = min(most_msat, lower_msat)
            if least_msat <= min(most_msat, amount_msat) and blinded_invoice.is_encodable(channel.hop):
                entrances[channel.record] = IntroductionHop(channel.hop, least_msat, most_msat)
                candidates.append(channel._replace(receivable_msat=lower_msat))
        named = inbound_channels.enough(candidates, amount_msat, count)
        if sum(channel.receivable_msat for channel in named) < amount_msat:
            named = named[:count]
        return [entrances[channel.record] for channel in named]


def _inbound_msat(record: ChannelRecord) -> tuple[int, int]:
    """Rounded bounds of a channel's inbound liquidity.

    Anybody can request invoices, and an exact figure would reveal each payment.
    """
    exact_msat = receivable_msat(record.channel)
    step_msat = 1 << max(0, exact_msat.bit_length() - BALANCE_BITS)
    lower_msat = exact_msat - exact_msat % step_msat
    return lower_msat, lower_msat + step_msat - 1
