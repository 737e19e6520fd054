"""The parts of a backend that API handlers use."""

from asyncio import Event
from typing import Protocol

from node.backend.books.books import Books
from node.backend.books.idempotency import Once
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.chain.wallet.choice import Wallets
from node.backend.chain.wallet.interface import Wallet
from node.backend.chain.wallet.migration import Migration
from node.backend.channels.channels import Channels
from node.backend.channels.openings import Openings
from node.backend.graph.announcer import Announcer
from node.backend.graph.graph_ages import GraphAges
from node.backend.lsp.lsp import Lsp
from node.backend.members.membership import Membership
from node.backend.offers.offers import Offers
from node.backend.payments.intercepting import Intercepting
from node.backend.payments.learned import Learned
from node.backend.payments.pathfinding import Pathfinding
from node.backend.payments.receiving import Receiving
from node.backend.payments.sending import Sending
from node.backend.peers.dialler import Dialler
from node.backend.peers.switchboard import Switchboard
from node.backend.recovery.recovery import Recovery
from node.backend.relay.htlcs import Htlcs
from node.backend.settings import Settings
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.waits.monitor import WaitMonitor
from node.gossip.graph import Graph
from node.runtime.config.model import BackendConfig
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId


class Node(Protocol):
    """What `Backend` builds; nothing here can be missing once it has started."""

    runtime: Runtime
    config: BackendConfig  # in force: replaced when a setting changes
    settings: Settings
    node_id: NodeId
    features: bytes
    version: str
    epoch: int
    invoice_network: str
    stop_requested: Event
    client: ChainClient
    wallets: Wallets
    migration: Migration
    store: Store
    journal: Journal
    chain: ChannelsOnChain
    channels: Channels
    switchboard: Switchboard
    dialler: Dialler
    openings: Openings
    books: Books
    once: Once
    htlcs: Htlcs
    sending: Sending
    receiving: Receiving
    intercepting: Intercepting
    lsp: Lsp
    offers: Offers
    graph: Graph
    graph_ages: GraphAges
    pathfinding: Pathfinding
    learned: Learned
    announcer: Announcer
    recovery: Recovery
    membership: Membership
    waits: WaitMonitor

    @property
    def wallet(self) -> Wallet: ...

    def sign_text(self, text: str | bytes, *, single_hash: bool = False) -> str: ...

    def may_speak(self) -> bool:
        """Whether it leads."""
        ...
