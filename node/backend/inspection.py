"""A read-only view of a backend's state in memory, for the simulator's audit."""

from collections.abc import Collection, Mapping

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.graph.announcer import PeerRoutingPolicy
from node.backend.node import Node
from node.backend.payments.receiving import InvoiceRecord
from node.backend.payments.sending import PaymentRecord
from node.payment.forward import ForwardCircuit
from node.payment.htlc import HtlcKey
from node.payment.routing_policy import PolicyHistory, PolicyOverride
from node.wire.ids import ChannelId, NodeId


class Inspection(Struct, frozen=True, kw_only=True):
    """Valid until the event loop runs again. Channels, peers and the graph are public attributes of `Node`."""

    # who owns an offered HTLC
    forwards: Mapping[HtlcKey, ForwardCircuit]
    payment_parts: Mapping[HtlcKey, tuple[PaymentRecord, int]]  # the payment, and the part's id

    # received HTLCs
    owned_received: Collection[HtlcKey]  # forwarded, in an invoice's set, or held by a part that will decide
    waiting_for_reestablish: Collection[HtlcKey]
    delayed_failures: Collection[HtlcKey]  # decided, and not sent yet: at the start of a blinded path

    invoices: Mapping[bytes, InvoiceRecord]  # those that can still change, by payment hash
    payments: Mapping[bytes, PaymentRecord]  # in flight, by payment hash
    peer_addresses: Mapping[NodeId, str]
    peer_policies: Mapping[ChannelId, PeerRoutingPolicy]
    own_policies: Mapping[ChannelId, PolicyHistory]
    fee_settings: Mapping[bytes, PolicyOverride]
    unsent_graph_changes: Mapping[str, int]  # by frontend, where no flush is due
    locked_utxos: Collection[Outpoint]  # of the built-in wallet


def inspect(node: Node) -> Inspection:
    htlcs, builtin = node.htlcs, node.wallets.builtin
    return Inspection(
        forwards=node.circuits.by_downstream,
        payment_parts=node.sending.parts,
        owned_received=_owned_received(node),
        waiting_for_reestablish=htlcs.waiting_for_reestablish,
        delayed_failures=htlcs.delayed_failures,
        invoices=node.receiving.open_invoices,
        payments=node.sending.by_hash,
        peer_addresses=node.dialler.stored_addresses,
        peer_policies=node.announcer.peer_policies,
        own_policies=node.announcer.own_policies.histories,
        fee_settings=node.announcer.own_policies.settings,
        unsent_graph_changes=node.graph_service.unsent,
        locked_utxos=() if builtin is None else builtin.locked_utxos,
    )


def _owned_received(node: Node) -> set[HtlcKey]:
    held = (*node.interceptor.held, *node.lsp.jit.held, *(each for _, each, _ in node.lsp.holds.held))
    return {
        *node.circuits.upstream_keys,
        *node.htlcs.waiting_for_peer,
        *node.receiving.unchecked,
        *(each.htlc.key for each in held),
        *(part.key for row in node.receiving.open_invoices.values() for part in row.state.parts),
    }
