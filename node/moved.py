"""Keeps the module paths of earlier releases importable, with a DeprecationWarning."""

import sys
import warnings
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, ModuleType

# A package stands for all its modules that have no line of their own. A tuple names the parts of a module that was split.
# Where that module had become a package, the first part is the package.
MOVED: dict[str, str | tuple[str, ...]] = {
    "lndapi.codec.plain": "lndapi.codec.json_mapping",
    "lndapi.gate": "lndapi.authorization",
    "lndapi.handlers.ends": "lndapi.handlers.request_fields",
    "lndapi.handlers.terms": "lndapi.handlers.request_fields",
    "lndapi.keyring": "lndapi.credentials",
    "lndapi.messages": "lndapi.protos",
    "lndapi.messages.backup": "lndapi.protos.lightning_pb2",
    "lndapi.messages.channels": ("lndapi.protos.lightning_pb2", "lndapi.protos.router_pb2"),
    "lndapi.messages.fees": "lndapi.protos.lightning_pb2",
    "lndapi.messages.forwards": "lndapi.protos.router_pb2",
    "lndapi.messages.graph": "lndapi.protos.lightning_pb2",
    "lndapi.messages.invoices": ("lndapi.protos.lightning_pb2", "lndapi.protos.invoices_pb2"),
    "lndapi.messages.node": (
        "lndapi.protos.lightning_pb2",
        "lndapi.protos.walletkit_pb2",
        "lndapi.protos.version_pb2",
        "lndapi.protos.chainnotifier_pb2",
    ),
    "lndapi.messages.payments": ("lndapi.protos.router_pb2", "lndapi.protos.lightning_pb2"),
    "lndapi.news": "lndapi.events",
    "lnsim.api_client": "lnsim.process.api_client",
    "lnsim.background_graph": "lnsim.scenario.background_graph",
    "lnsim.bench": "lnsim.commands.bench",
    "lnsim.bench.channels": "lnsim.commands.bench.internal.scale",
    "lnsim.bench.closes": "lnsim.commands.bench.internal.closes",
    "lnsim.bench.closing_channels": "lnsim.commands.bench.fixtures.channels",
    "lnsim.bench.gossip_verify": "lnsim.commands.bench.internal.primitives",
    "lnsim.bench.graph_dump": "lnsim.commands.bench.internal.frontend",
    "lnsim.bench.graph_load": "lnsim.commands.bench.internal.frontend",
    "lnsim.bench.handshakes": "lnsim.commands.bench.internal.primitives",
    "lnsim.bench.history": "lnsim.commands.bench.internal.scale",
    "lnsim.bench.idle_peer": "lnsim.commands.bench.internal.frontend",
    "lnsim.bench.link": "lnsim.commands.bench.internal.link",
    "lnsim.bench.link_sender": "lnsim.commands.bench.internal.link",
    "lnsim.bench.loop": "lnsim.process.loop",
    "lnsim.bench.peer_socket": "lnsim.peers.peer_socket",
    "lnsim.bench.relay_table": "lnsim.commands.bench.relay",
    "lnsim.bench.restarts": "lnsim.commands.bench.internal.scale",
    "lnsim.bench.route": "lnsim.commands.bench.internal.route",
    "lnsim.bench.stand_in": "lnsim.commands.bench.fixtures.stub_backend",
    "lnsim.bench.stored_channels": "lnsim.commands.bench.fixtures.channels",
    "lnsim.bench.table": "lnsim.commands.bench.command",
    "lnsim.bench.transport": "lnsim.commands.bench.internal.primitives",
    "lnsim.bench.watch": "lnsim.commands.bench.fixtures.watched_backend",
    "lnsim.bench.watched_backend": "lnsim.commands.bench.fixtures.watched_backend",
    "lnsim.bitcoin_cli": "lnsim.chain.bitcoin_cli",
    "lnsim.chain.family": "lnsim.chain.ancestor_limits",
    "lnsim.chain.ledger": "lnsim.chain.chainstate",
    "lnsim.chain.left_on_chain": "lnsim.chain.close_outputs",
    "lnsim.chain_control": "lnsim.chain.chain_control",
    "lnsim.cli": "lnsim.commands.cli",
    "lnsim.cluster": "lnsim.stages.cluster",
    "lnsim.cluster.certs": "lnsim.peers.hub",
    "lnsim.cluster.cluster": (
        "lnsim.stages.cluster.cluster",
        "lnsim.peers.hub",
        "lnsim.process.waiting",
        "lnsim.chain.model",
    ),
    "lnsim.cluster.gauges": "lnsim.peers.gauges",
    "lnsim.cluster.generator": "lnsim.peers.gauges",
    "lnsim.cluster.others": "lnsim.stages.cluster.stage",
    "lnsim.cluster.page": "lnsim.peers.hub",
    "lnsim.cluster.peer": ("lnsim.peers.hub", "lnsim.stages.cluster.cluster"),
    "lnsim.cluster.ports": "lnsim.process.ports",
    "lnsim.cluster.process": "lnsim.process.process",
    "lnsim.clustered_peer": "lnsim.peers.worker.pool",
    "lnsim.commands.bench.attribution": "lnsim.commands.bench.internal.attribution",
    "lnsim.commands.bench.closes": "lnsim.commands.bench.internal.closes",
    "lnsim.commands.bench.fixtures.stand_in": "lnsim.commands.bench.fixtures.stub_backend",
    "lnsim.commands.bench.frontend": "lnsim.commands.bench.internal.frontend",
    "lnsim.commands.bench.link": "lnsim.commands.bench.internal.link",
    "lnsim.commands.bench.onion_flood": "lnsim.commands.bench.internal.onion_flood",
    "lnsim.commands.bench.onion_replay": "lnsim.commands.bench.internal.onion_replay",
    "lnsim.commands.bench.primitives": "lnsim.commands.bench.internal.primitives",
    "lnsim.commands.bench.route": "lnsim.commands.bench.internal.route",
    "lnsim.commands.bench.scale": "lnsim.commands.bench.internal.scale",
    "lnsim.commands.bench.wallet": "lnsim.commands.bench.internal.wallet",
    "lnsim.commands.demo.theft": "lnsim.commands.demo.breach",
    "lnsim.commands.explore.draw": "lnsim.commands.explore.generate",
    "lnsim.demo": "lnsim.commands.demo",
    "lnsim.demo.monitor": "lnsim.commands.demo.watch",
    "lnsim.demo.network": "lnsim.run.builder",
    "lnsim.demo.onion": "lnsim.commands.demo.watch",
    "lnsim.demo.place": "lnsim.process.run_directory",
    "lnsim.demo.state": "lnsim.commands.view.scene",
    "lnsim.demo.theft": "lnsim.commands.demo.breach",
    "lnsim.demo.traffic": "lnsim.run.workloads.payments",
    "lnsim.devnet.host_faults": "lnsim.stages.cluster.host_faults",
    "lnsim.entry": "lnsim.commands.entry",
    "lnsim.explore": "lnsim.commands.explore",
    "lnsim.explore.draw": "lnsim.commands.explore.generate",
    "lnsim.explore.shrink": "lnsim.commands.explore.search",
    "lnsim.foreign": "lnsim.peers.foreign",
    "lnsim.foreign.gossip_feed": "lnsim.peers.foreign.electrum",
    "lnsim.foreign.neighbourhood": "lnsim.peers.foreign.external_nodes",
    "lnsim.foreign.process": "lnsim.process.process",
    "lnsim.foreign.programs": "lnsim.peers.foreign.driver",
    "lnsim.foreign.proxy": "lnsim.peers.foreign.electrum",
    "lnsim.foreign.wallet": "lnsim.peers.foreign.driver",
    "lnsim.graph_generator": "lnsim.scenario.graph_generator",
    "lnsim.json_lines": "lnsim.process.json_lines",
    "lnsim.left_on_chain": "lnsim.chain.close_outputs",
    "lnsim.link_proxy": "lnsim.stages.cluster.link_proxy",
    "lnsim.metrics.window": "lnsim.metrics.recorder",
    "lnsim.neighbour": "lnsim.conformance",
    "lnsim.neighbour.forwards": "lnsim.conformance.listener",
    "lnsim.neighbour.half": "lnsim.conformance.channel",
    "lnsim.onion": "lnsim.stages.onion",
    "lnsim.onion.figures": "lnsim.stages.onion.probe",
    "lnsim.onion.keeper": "lnsim.stages.onion.site",
    "lnsim.onion.tors": "lnsim.stages.onion.site",
    "lnsim.outage": "lnsim.stages.outage",
    "lnsim.peer_load": "lnsim.run.workloads.payments",
    "lnsim.peers.foreign.neighbourhood": "lnsim.peers.foreign.external_nodes",
    "lnsim.peers.swarm.crowd": "lnsim.peers.swarm.light_peers",
    "lnsim.peers.swarm.rude": "lnsim.peers.swarm.misbehaving_peers",
    "lnsim.peers.swarm.rude_ways": "lnsim.peers.swarm.misbehaviours",
    "lnsim.peers.worker.cheater": "lnsim.peers.worker.breaching_peer",
    "lnsim.peers.worker.courier": "lnsim.peers.worker.prepared_payments",
    "lnsim.peers.worker.express": "lnsim.peers.worker.fast_path",
    "lnsim.peers.worker.offer": "lnsim.peers.worker.raw_htlc",
    "lnsim.peers.worker.rival": "lnsim.peers.worker.htlc_attacker",
    "lnsim.process.place": "lnsim.process.run_directory",
    "lnsim.record": "lnsim.commands.record",
    "lnsim.report.command": "lnsim.commands.report",
    "lnsim.report.noise": "lnsim.report.statistics",
    "lnsim.report.overlay": "lnsim.report.compare_page",
    "lnsim.report.parts": "lnsim.report.breakdowns",
    "lnsim.run.accounts": "lnsim.run.checks.invariants",
    "lnsim.run.afterwards": "lnsim.run.checks.afterwards",
    "lnsim.run.blocks": "lnsim.run.workloads.blocks",
    "lnsim.run.books": "lnsim.run.checks.balances",
    "lnsim.run.burial": "lnsim.run.checks.close_resolution",
    "lnsim.run.by_force": "lnsim.run.workloads.force_closes",
    "lnsim.run.cashier": "lnsim.run.payment_runner",
    "lnsim.run.channel_churn": "lnsim.run.workloads.channel_churn",
    "lnsim.run.checks.books": "lnsim.run.checks.balances",
    "lnsim.run.checks.burial": "lnsim.run.checks.close_resolution",
    "lnsim.run.clues": "lnsim.run.checks.invariants",
    "lnsim.run.command": "lnsim.commands.run.command",
    "lnsim.run.execute": "lnsim.commands.run.execute",
    "lnsim.run.faults": "lnsim.run.workloads.faults",
    "lnsim.run.figures": "lnsim.run.derived_metrics",
    "lnsim.run.hodl": "lnsim.run.workloads.hold_invoices",
    "lnsim.run.invariants": "lnsim.run.checks.invariants",
    "lnsim.run.judge": "lnsim.run.expectations",
    "lnsim.run.leaks": "lnsim.run.checks.afterwards",
    "lnsim.run.ledger": "lnsim.run.checks.ledger",
    "lnsim.run.light": "lnsim.run.workloads.light",
    "lnsim.run.onion": "lnsim.run.workloads.faults",
    "lnsim.run.payments": "lnsim.run.workloads.payments",
    "lnsim.run.screen": "lnsim.commands.view.view",
    "lnsim.run.show": "lnsim.commands.run.show",
    "lnsim.run.totals": "lnsim.run.checks.reports",
    "lnsim.slow_backend": "lnsim.stages.cluster.faulty_node",
    "lnsim.stage": "lnsim.scenario.stage",
    "lnsim.stages.cluster.slow_backend": "lnsim.stages.cluster.faulty_node",
    "lnsim.stages.world.checks.inside": "lnsim.stages.world.checks.internal_state",
    "lnsim.stages.world.checks.overheard": "lnsim.stages.world.checks.log_check",
    "lnsim.stages.world.checks.rehearsal": "lnsim.stages.world.checks.close_dry_run",
    "lnsim.swarm": "lnsim.peers.swarm",
    "lnsim.swarm.attacks": "lnsim.peers.swarm.misbehaviours",
    "lnsim.swarm.crowd": "lnsim.peers.swarm.light_peers",
    "lnsim.swarm.invented": "lnsim.peers.swarm.misbehaviours",
    "lnsim.swarm.peer": "lnsim.peers.swarm.light_peers",
    "lnsim.swarm.pings": "lnsim.peers.swarm.light_peers",
    "lnsim.swarm.rude": "lnsim.peers.swarm.misbehaving_peers",
    "lnsim.swarm.rude_peer": "lnsim.peers.swarm.misbehaviours",
    "lnsim.swarm.rude_ways": "lnsim.peers.swarm.misbehaviours",
    "lnsim.swarm.syncs": "lnsim.peers.swarm.swarm",
    "lnsim.swarm.updates": "lnsim.peers.swarm.storm",
    "lnsim.target": "lnsim.stages.target",
    "lnsim.target.chain": "lnsim.stages.target.stage",
    "lnsim.target.relay_process": "lnsim.stages.target.target",
    "lnsim.view": "lnsim.commands.view",
    "lnsim.view.canvas": "lnsim.commands.view.topology",
    "lnsim.view.time_left": "lnsim.report.time_left",
    "lnsim.worker": "lnsim.peers.worker",
    "lnsim.worker.cheater": "lnsim.peers.worker.breaching_peer",
    "lnsim.worker.courier": "lnsim.peers.worker.prepared_payments",
    "lnsim.worker.express": "lnsim.peers.worker.fast_path",
    "lnsim.worker.handles": "lnsim.peers.worker.pool",
    "lnsim.worker.many_hosts": "lnsim.peers.worker.light_runtime",
    "lnsim.worker.ray_actor": "lnsim.peers.worker.process",
    "lnsim.worker.rival": "lnsim.peers.worker.htlc_attacker",
    "lnsim.world": "lnsim.stages.world",
    "lnsim.world.audit": "lnsim.stages.world.checks.audit",
    "lnsim.world.coherent": "lnsim.stages.world.checks.audit",
    "lnsim.world.departed": "lnsim.stages.world.checks.internal_state",
    "lnsim.world.fence": "lnsim.stages.world.cluster",
    "lnsim.world.idle": "lnsim.stages.world.checks.internal_state",
    "lnsim.world.inside": "lnsim.stages.world.checks.internal_state",
    "lnsim.world.main": "lnsim.commands.world_run",
    "lnsim.world.overheard": "lnsim.stages.world.checks.log_check",
    "lnsim.world.patience": "lnsim.stages.world.loop",
    "lnsim.world.rehearsal": "lnsim.stages.world.checks.close_dry_run",
    "lnsim.world.sizes": "lnsim.stages.world.checks.sizes",
    "lnsim.world.store": "lnsim.stages.world.database",
    "lnsim.world.stored": "lnsim.stages.world.checks.audit",
    "lnsim.world.stutter": "lnsim.stages.world.cluster",
    "lnsim.world.waiting": "lnsim.stages.world.loop",
    "node.backend.api.api": "node.backend.api.server",
    "node.backend.api.calls": "node.backend.api.handlers",
    "node.backend.api.calls.attempt_calls": "node.backend.api.handlers.attempts",
    "node.backend.api.calls.backup_calls": "node.backend.api.handlers.backup",
    "node.backend.api.calls.book_calls": "node.backend.api.handlers.forwards",
    "node.backend.api.calls.calls": "node.backend.api.handlers.base",
    "node.backend.api.calls.channel_calls": "node.backend.api.handlers.opening",
    "node.backend.api.calls.cluster_calls": "node.backend.api.handlers.status",
    "node.backend.api.calls.coin_calls": "node.backend.api.handlers.transactions",
    "node.backend.api.calls.detail_calls": "node.backend.api.handlers.channels",
    "node.backend.api.calls.fee_calls": "node.backend.api.handlers.forwards",
    "node.backend.api.calls.forward_calls": "node.backend.api.handlers.forwards",
    "node.backend.api.calls.ledger_calls": "node.backend.api.handlers.accounting",
    "node.backend.api.calls.lookup_calls": "node.backend.api.handlers.graph",
    "node.backend.api.calls.lsp_calls": "node.backend.api.handlers.lsp",
    "node.backend.api.calls.member_calls": "node.backend.api.handlers.members",
    "node.backend.api.calls.message_calls": "node.backend.api.handlers.peers",
    "node.backend.api.calls.offer_calls": "node.backend.api.handlers.offers",
    "node.backend.api.calls.pair_calls": "node.backend.api.handlers.routes",
    "node.backend.api.calls.payment_calls": "node.backend.api.handlers.payments",
    "node.backend.api.calls.psbt_calls": "node.backend.api.handlers.opening",
    "node.backend.api.calls.refund_calls": "node.backend.api.handlers.offers",
    "node.backend.api.calls.route_calls": "node.backend.api.handlers.routes",
    "node.backend.api.calls.signing_calls": "node.backend.api.handlers.signing",
    "node.backend.api.calls.upkeep_calls": "node.backend.api.handlers.wallet",
    "node.backend.api.calls.wallet_calls": "node.backend.api.handlers.transactions",
    "node.backend.api.cluster": "node.backend.api.handlers.cluster",
    "node.backend.api.given": "node.backend.api.arguments",
    "node.backend.api.given_routes": "node.backend.api.route_arguments",
    "node.backend.api.graph_details": "node.backend.api.handlers.graph",
    "node.backend.api.htlc_views": "node.backend.api.handlers.attempts",
    "node.backend.api.listing": "node.backend.api.chunked",
    "node.backend.api.lsp_views": "node.backend.api.handlers.lsp",
    "node.backend.api.members": ("node.backend.api.handlers.members", "node.backend.api.member_alarms"),
    "node.backend.api.news": "node.backend.api.handlers.events",
    "node.backend.api.node": "node.backend.node",
    "node.backend.api.offer_views": "node.backend.api.handlers.offers",
    "node.backend.api.page": "node.backend.api.web_page",
    "node.backend.api.spending": "node.backend.api.payer",
    "node.backend.api.views": "node.backend.api.formats",
    "node.backend.api.wanted": ("node.schema.opening", "node.backend.api.funding_arguments"),
    "node.backend.books.closes": "node.accounting.closes",
    "node.backend.books.entries": "node.accounting.entries",
    "node.backend.books.htlc_events": "node.payment.htlc_events",
    "node.backend.books.numbers": "node.backend.books.sequence_numbers",
    "node.backend.books.once": "node.backend.books.idempotency",
    "node.backend.chain.bidder": "node.backend.chain.feebump.fee_bumper",
    "node.backend.chain.bitcoind": "node.backend.chain.bitcoind.client",
    "node.backend.chain.bitcoind.failover": "node.chain.failover",
    "node.backend.chain.bitcoind.fee_bounds": "node.chain.fee_bounds",
    "node.backend.chain.bitcoind_rpc": "node.backend.chain.bitcoind.rpc",
    "node.backend.chain.block_follower": "node.backend.chain.watch.block_follower",
    "node.backend.chain.chain_client": "node.backend.chain.bitcoind.chain_client",
    "node.backend.chain.chain_watcher": "node.backend.chain.watch.chain_watcher",
    "node.backend.chain.channels_on_chain": "node.backend.chain.chain_service",
    "node.backend.chain.fundings": "node.backend.chain.wallet.fundings",
    "node.backend.chain.mempool_turns": "node.backend.chain.watch.mempool_polling",
    "node.backend.chain.outlook": "node.backend.chain.chain_health",
    "node.backend.chain.pusher": ("node.feebump.requests", "node.feebump.planner.caps"),
    "node.backend.chain.recall": "node.backend.chain.watch.offline_reorgs",
    "node.backend.chain.reserve": "node.backend.chain.wallet.reserve",
    "node.backend.chain.sweep": "node.backend.chain.feebump",
    "node.backend.chain.sweep.anchor_cpfp": ("node.feebump.requests", "node.feebump.planner.caps"),
    "node.backend.chain.sweep.bids": "node.backend.chain.feebump.sweep_txs",
    "node.backend.chain.sweep.htlc_fee_bumper": "node.backend.chain.feebump.wallet_bumps",
    "node.backend.chain.sweep.requests": "node.feebump.requests",
    "node.backend.chain.sweeper": "node.backend.chain.feebump.sweeper",
    "node.backend.chain.trail": "node.backend.chain.watch.recent_blocks",
    "node.backend.chain.wallet.fee_wallet": "node.backend.chain.wallet.fee_coins",
    "node.backend.chain.wallet.funding_cpfp": "node.backend.chain.feebump.funding_cpfp",
    "node.backend.chain.wallet.precedence": "node.backend.chain.wallet.spend_priority",
    "node.backend.chain.wallet.replaced_withdrawals": "node.backend.chain.feebump.replaced_withdrawals",
    "node.backend.chain.watch.look_back": "node.backend.chain.watch.rescan",
    "node.backend.chain.watch.mempool_turns": "node.backend.chain.watch.mempool_polling",
    "node.backend.chain.watch.recall": "node.backend.chain.watch.offline_reorgs",
    "node.backend.chain.watch.trail": "node.backend.chain.watch.recent_blocks",
    "node.backend.chain.watches": "node.backend.chain.watch.watches",
    "node.backend.channels.arrears": "node.backend.waits.monitor",
    "node.backend.channels.htlcs": "node.backend.relay.htlcs",
    "node.backend.channels.past": "node.backend.channels.revocation_log_pruner",
    "node.backend.channels.places": "node.backend.channels.pending_open_limiter",
    "node.backend.channels.ties": "node.backend.relay.circuits",
    "node.backend.deliveries": "node.backend.listeners",
    "node.backend.graph.graph_keeper": "node.backend.graph.graph_service",
    "node.backend.graph.onions": "node.backend.graph.onion_addresses",
    "node.backend.graph.own_terms": "node.backend.graph.policy_store",
    "node.backend.graph.sources": "node.backend.graph.sync_peers",
    "node.backend.link.turns": "node.backend.link.scheduler",
    "node.backend.lsp.held": "node.backend.lsp.held_forwards",
    "node.backend.lsp.supply": "node.backend.lsp.order_channels",
    "node.backend.offers.front_door": "node.backend.offers.inbound_gate",
    "node.backend.offers.parts": "node.backend.offers.context",
    "node.backend.offers.reach": "node.backend.offers.reachability",
    "node.backend.offers.shelf": "node.backend.offers.offer_table",
    "node.backend.payments.intercepting": "node.backend.payments.interceptor",
    "node.backend.payments.learned": "node.backend.payments.mission_control",
    "node.backend.peers.message_ways": "node.backend.peers.message_paths",
    "node.backend.peers.offers": "node.backend.peers.open_rate_limiter",
    "node.backend.peers.placing": "node.backend.peers.frontend_choice",
    "node.backend.recovery.depot": "node.backend.recovery.peer_storage",
    "node.backend.store.term": "node.backend.store.lease_deadline",
    "node.backend.wait_table": "node.waits.wait_table",
    "node.backend.waits.channel_waits": "node.waits.channel_waits",
    "node.backend.waits.waiting": "node.waits.waiting",
    "node.channel.caution": "node.channel.size_scaling",
    "node.channel.claim_fees": "node.feebump.claim_fees",
    "node.channel.claim_witness": "node.channel.onchain.claim_witness",
    "node.channel.claims": "node.channel.onchain.claims",
    "node.channel.closing": "node.channel.closing.shutdown",
    "node.channel.closing_legacy": "node.channel.closing.legacy",
    "node.channel.closing_model": "node.channel.closing.model",
    "node.channel.closing_simple": "node.channel.closing.simple",
    "node.channel.losses": "node.channel.onchain.losses",
    "node.channel.onchain": "node.channel.onchain.spends",
    "node.channel.onchain.claim_fees": "node.feebump.claim_fees",
    "node.channel.onchain.fee_inputs": "node.feebump.fee_inputs",
    "node.channel.onchain.funding_fees": "node.feebump.funding_fees",
    "node.channel.revoked": "node.channel.onchain.revoked",
    "node.channel.waiting": "node.channel.htlc_status",
    "node.crypto.spoken": "node.crypto.signmessage",
    "node.frontend.answers": "node.frontend.query_replies",
    "node.frontend.door": "node.frontend.proxy_protocol",
    "node.frontend.endings": "node.frontend.disconnect_counts",
    "node.frontend.goodbye": "node.frontend.graceful_close",
    "node.frontend.inbox": "node.frontend.gossip_inbox",
    "node.frontend.onion_gate": "node.frontend.onion_message_limiter",
    "node.frontend.queue": "node.frontend.stranger_queue",
    "node.frontend.shaking": "node.frontend.pending_handshakes",
    "node.frontend.turns": "node.frontend.read_scheduler",
    "node.gossip.along": "node.pathfinding.build_route",
    "node.gossip.claims": "node.pathfinding.failure_updates",
    "node.gossip.early": "node.gossip.premature_announcements",
    "node.gossip.liquidity": "node.pathfinding.liquidity",
    "node.gossip.renewals": "node.gossip.rate_limit",
    "node.gossip.repairs": "node.gossip.missed_gossip",
    "node.gossip.revival": "node.gossip.zombie_channels",
    "node.gossip.routes": "node.pathfinding.routes",
    "node.gossip.search": "node.pathfinding.search",
    "node.gossip.topology": "node.pathfinding.topology",
    "node.link.beats": "node.link.heartbeats",
    "node.link.presenting": "node.link.held_sessions",
    "node.operations.asking": "node.operations.node_options",
    "node.operations.beanstalk": "node.install.beanstalk",
    "node.operations.care": "node.operations.maintenance",
    "node.operations.doctor": ("node.doctor", "node.doctor.checks"),
    "node.operations.doctor.balancer": "node.install.balancer_checks",
    "node.operations.doctor.command": "node.operations.doctor_command",
    "node.operations.doctor_backend": ("node.doctor.backend", "node.doctor.database"),
    "node.operations.doctor_tor": "node.doctor.tor",
    "node.operations.durations": "node.inputs.durations",
    "node.operations.finding": "node.doctor.finding",
    "node.operations.host_services": "node.install.host_services",
    "node.operations.launch": "node.install",
    "node.operations.launch.commands": "node.operations.setup_commands",
    "node.operations.launch.host_commands": "node.operations.host_commands",
    "node.operations.layout": "node.operations.terminal_tables",
    "node.operations.probe": "node.access.probe",
    "node.operations.records": "node.operations.custom_records",
    "node.operations.render": "node.install.render",
    "node.operations.render.commands": "node.operations.render_commands",
    "node.operations.self_check": "node.doctor.self_check",
    "node.operations.table": "node.operations.frontend_table",
    "node.operations.templating": "node.install.templating",
    "node.operations.units": "node.install.units",
    "node.pathfinding.along": "node.pathfinding.build_route",
    "node.pathfinding.records": "node.pathfinding.score_table",
    "node.payment.attributed": "node.payment.attribution_analysis",
    "node.payment.blame": "node.payment.failure_analysis",
    "node.payment.blinded_blame": "node.payment.blinded_failures",
    "node.payment.blinded_order": "node.payment.usable_paths",
    "node.payment.order": "node.payment.builders",
    "node.payment.terms": "node.payment.routing_policy",
    "node.runtime.addresses": "node.config.addresses",
    "node.runtime.admin": "node.runtime.http.admin",
    "node.runtime.allowance_config": "node.config.allowance",
    "node.runtime.api_client": "node.runtime.http.api_client",
    "node.runtime.backup_config": "node.config.backup",
    "node.runtime.bucket": "node.runtime.token_bucket",
    "node.runtime.certificates": "node.runtime.tls.certificates",
    "node.runtime.collector": "node.runtime.gc_freeze",
    "node.runtime.config": ("node.config", "node.config.model", "node.config.loading"),
    "node.runtime.config.on_host": "node.membership.host_checks",
    "node.runtime.documented": "node.inputs.settings",
    "node.runtime.environment": "node.config.environment",
    "node.runtime.http.callers": "node.runtime.http.connection_limits",
    "node.runtime.http_body": "node.runtime.http.body",
    "node.runtime.http_callers": "node.runtime.http.connection_limits",
    "node.runtime.http_client": "node.runtime.http.client",
    "node.runtime.http_server": "node.runtime.http.server",
    "node.runtime.in_turns": "node.runtime.batched_iteration",
    "node.runtime.lane": "node.runtime.worker_thread",
    "node.runtime.limits_config": "node.config.limits",
    "node.runtime.membership": "node.membership",
    "node.runtime.pulse": "node.runtime.periodic_thread",
    "node.runtime.section": "node.config.section",
    "node.runtime.standby": "node.membership.standby",
    "node.runtime.tls": "node.runtime.tls.mutual",
    "node.runtime.tls_listener": "node.runtime.tls.listener",
    "node.runtime.tor_config": "node.config.tor",
    "node.runtime.web_config": "node.config.web",
    "node.wallet.forecast": "node.feebump.forecast",
    "node.wallet.planner": "node.feebump.planner",
    "tor.elsewhere": "tor.duplicate_check",
    "tor.keeper": "tor.service_state",
    "tor.newcomer": "tor.first_start",
    "tor.ours": "tor.descriptor_tracking",
    "tor.plan": "tor.service_options",
}
# Classes that were renamed when their module was split.
RENAMED = {"node.backend.api.wanted": {"Options": "ChannelOptions", "Wanted": "ChannelRequest"}}


def places_of(old: str) -> tuple[str, ...]:
    """Where the module is today; empty if it has not moved."""
    package = old
    while package and package not in MOVED:
        package = package.rpartition(".")[0]
    if not package or (package != old and _became_package(package)):
        return ()
    places = _listed(package)
    return places if package == old else (places[0] + old.removeprefix(package),)


def _listed(old: str) -> tuple[str, ...]:
    places = MOVED[old]
    return (places,) if isinstance(places, str) else places


def _became_package(old: str) -> bool:
    return any(place.startswith(f"{old}.") for place in _listed(old))


def _warn(old: str, new: str) -> None:
    """Blames the first caller outside this file; `warnings` itself skips importlib's frames."""
    warnings.warn(f"{old} has moved: import {new}", DeprecationWarning, stacklevel=3)


def _lookup(old: str, places: Sequence[str], *, warns: bool) -> Callable[[str], object]:
    """A module's `__getattr__`. It leaves submodules to the import system."""

    def find(name: str) -> object:
        if not name.startswith("__") and not (warns and find_spec(f"{old}.{name}")):
            new_name = RENAMED.get(old, {}).get(name, name)
            for module in map(import_module, places):
                if hasattr(module, new_name):
                    if warns:
                        _warn(f"{old}.{name}", f"it from {module.__name__}")
                    return getattr(module, new_name)
        raise AttributeError(f"module {old!r} has no attribute {name!r}")

    return find


class _PackageLoader(SourceFileLoader):
    """Loads a package that took a module's name, and gives it that module's attributes."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = _lookup(self.name, places_of(self.name), warns=True)


class _AliasLoader(SourceFileLoader):
    """Loads an old path. `python -m` runs the file of its first place."""

    def get_code(self, fullname: str) -> CodeType | None:
        return super().get_code(self.name)

    def exec_module(self, module: ModuleType) -> None:
        places = places_of(self.name)
        _warn(self.name, " or ".join(places))
        if len(places) == 1 and not hasattr(module, "__path__"):
            sys.modules[self.name] = import_module(places[0])  # the same object, so that patching it works
        else:
            vars(module)["__getattr__"] = _lookup(self.name, places, warns=False)


class OldPaths:
    """A finder for `sys.meta_path`."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: object = None, /) -> ModuleSpec | None:
        if not (places := places_of(name)):
            return None
        if name in MOVED and _became_package(name):
            if (spec := PathFinder.find_spec(name, path)) and spec.origin:
                spec.loader = _PackageLoader(name, spec.origin)
            return spec
        new = find_spec(places[0])
        if new is None or new.origin is None:
            return None
        was_package = new.submodule_search_locations is not None or any(
            old.startswith(f"{name}.") for old in MOVED
        )
        spec = ModuleSpec(name, _AliasLoader(name, new.origin), origin=new.origin, is_package=was_package)
        spec.has_location = True
        return spec
