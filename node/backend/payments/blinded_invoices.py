"""Issues invoices with blinded payment paths, storing nothing, and recognises the HTLCs that pay them."""

from collections.abc import Container, Iterator
from contextlib import suppress
from typing import Protocol

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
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
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.runtime.runtime import Runtime
from node.wire.blinding import BlindedPath, BlindedPayInfo
from node.wire.ids import NodeId

MAX_PATHS = 3
MAX_DUMMY_HOPS = 2  # of a path that begins at a peer
BALANCE_BITS = 6  # leading bits of a balance that an invoice may depend on: steps of 2% to 3%


class InboundPolicySource(Protocol):
    def inbound_hop(self, record: ChannelRecord) -> Bolt11RouteHintHop | None: ...
    def amounts_in_msat(self, record: ChannelRecord) -> tuple[int, int]: ...


class BlindedInvoiceIssuer:
    def __init__(
        self,
        runtime: Runtime,
        channels: ChannelRegistry,
        graph: NetworkGraph,
        terms: InboundPolicySource,
        node_secret: bytes,
        node_id: NodeId,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._graph = graph
        self._terms = terms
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
        named: Container[bytes] | None = None,
    ) -> BlindedInvoiceFields:
        """Issue an invoice. `named` are the peers that the offer reveals. Raises Refused."""
        if not 0 < amount_msat <= MAX_MSAT:
            raise Invalid(f"amount_msat: {amount_msat} is out of range; use 1 to {MAX_MSAT}")
        if len(origin) > MAX_ORIGIN_BYTES:
            raise Invalid(
                f"origin: {len(origin)} bytes do not fit into a path; use at most {MAX_ORIGIN_BYTES}"
            )
        usable = [record for record in self._channels.by_id.values() if record.channel.is_usable]
        if not usable:
            raise Refused(
                "no channel is usable, so nobody could pay the invoice; open one, or wait for a peer to reconnect",
                error_code=ErrorCode.NO_ROUTE,
            )
        ticket = StatelessInvoice(
            self._runtime.entropy(NONCE_SIZE), amount_msat, int(self._runtime.now()), expiry_s, origin
        )
        if named is not None or not hidden:
            usable = self._nameable(usable, named)
        paths, payinfos = zip(*self._paths(usable, ticket, height, hidden=hidden), strict=True)
        payment_hash = sha256(blinded_invoice.preimage(self.key, ticket.path_id))
        return BlindedInvoiceFields(payment_hash, ticket.created_at_s, expiry_s, paths, payinfos)

    def _nameable(self, records: list[ChannelRecord], named: Container[bytes] | None) -> list[ChannelRecord]:
        """The channels whose peer a path may name: public ones, those in the offer, or a wallet's LSP."""
        if named is None and not any(map(self._is_public, self._channels.by_id.values())):
            return records
        return [each for each in records if self._is_public(each) or each.node_id in (named or ())]

    def _is_public(self, record: ChannelRecord) -> bool:
        """Whether the channel's peer is a public node."""
        return (
            record.channel.announcement.remote_signatures is not None or record.node_id in self._graph.nodes
        )

    def _paths(
        self, usable: list[ChannelRecord], ticket: StatelessInvoice, height: int, *, hidden: bool
    ) -> list[tuple[BlindedPath, BlindedPayInfo]]:
        """Build the blinded paths.

        A path that begins at us costs the payer nothing and covers every announced channel, but reveals our
        node id.
        """
        entropy, node_id = self._runtime.entropy, self._node_id
        public = [] if hidden else [r for r in usable if r.channel.announcement.remote_signatures is not None]
        paths = []
        if public:
            paths.append(blinded_invoice.payment_path(entropy(32), node_id, ticket, height, None))
            if sum(_inbound_msat(record)[0] for record in public) >= ticket.amount_msat:
                return paths
            usable = [r for r in usable if r.channel.announcement.remote_signatures is None]
        dummy_hops = entropy(1)[0] % (MAX_DUMMY_HOPS + 1)
        for entrance in self._entrances(usable, ticket.amount_msat):
            with suppress(Refused):  # a peer whose fees cannot be encoded is left out
                paths.append(
                    blinded_invoice.payment_path(entropy(32), node_id, ticket, height, entrance, dummy_hops)
                )
            if len(paths) == MAX_PATHS:
                break
        return paths or [blinded_invoice.payment_path(entropy(32), node_id, ticket, height, None)]

    def _entrances(self, records: list[ChannelRecord], amount_msat: int) -> Iterator[IntroductionHop]:
        """Candidate introduction nodes: public peers first, then by inbound liquidity."""
        able = [(r, _inbound_msat(r)) for r in records if r.channel.features.route_blinding]
        able.sort(key=lambda each: (each[0].node_id in self._graph.nodes, each[1]), reverse=True)
        for record, (lower_msat, upper_msat) in able:
            hop = self._terms.inbound_hop(record)
            least_msat, most_msat = self._terms.amounts_in_msat(record)
            if upper_msat < amount_msat:  # only then is the balance revealed: the payer has to split
                most_msat = min(most_msat, lower_msat)
            if hop is not None and least_msat <= min(most_msat, amount_msat):
                yield IntroductionHop(hop, least_msat, most_msat)


def _inbound_msat(record: ChannelRecord) -> tuple[int, int]:
    """Rounded bounds of a channel's inbound liquidity.

    Anybody can request invoices, and an exact figure would reveal each payment.
    """
    exact_msat = receivable_msat(record.channel)
    step_msat = 1 << max(0, exact_msat.bit_length() - BALANCE_BITS)
    lower_msat = exact_msat - exact_msat % step_msat
    return lower_msat, lower_msat + step_msat - 1
