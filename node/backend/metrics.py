"""The backend's Prometheus metrics, gathered at each scrape."""

from collections import Counter
from collections.abc import Iterator
from operator import attrgetter

from prometheus_client.metrics_core import Metric

from node.backend.api.bitcoinds import statuses
from node.backend.api.cause_alarms import cause_alarms
from node.backend.api.handlers.cluster import graph_sequence, sessions
from node.backend.api.handlers.lsp import state_of
from node.backend.api.member_alarms import member_host_alarms
from node.backend.api.tower_alarms import tower_state
from node.backend.backend import Backend
from node.backend.channels.summary import Trait
from node.backend.health import readiness_problems
from node.chain.failover import STANDINGS
from node.chain.sync_health import CAUSES
from node.channel.model import SAT
from node.payment.exposure import Cause
from node.runtime.diagnosis.alarm import Subject
from node.runtime.metrics import certificate_expiry, counter, counters, gauge, gauges, histogram
from node.waits.wait_table import WaitKind

Rows = list[tuple[tuple[str, ...], float]]


def gather(node: Backend) -> Iterator[Metric]:
    labels = ("node_id", "network", "version")
    row = ((node.node_id.hex(), node.config.network, node.version), 1.0)
    yield gauges("lnnode_backend_info", "identity of the backend", labels, [row])
    yield gauge("lnnode_backend_ready", "1 if the backend is ready", not readiness_problems(node))
    yield gauge("lnnode_epoch", "leadership epoch of the backend", node.epoch)
    lease_s = node.store.lease_left_s
    if lease_s is not None:
        yield gauge("lnnode_lease_left_seconds", "time until the lease expires", lease_s)
    if not node.running:  # a standby, or one on its way
        return
    yield from _links(node)
    yield from _members(node)
    yield from _towers(node)
    yield from _peers(node)
    yield from _channels(node)
    yield from _payments(node)
    yield from _lsp(node)
    yield from _store_and_chain(node)
    yield from _bitcoinds(node)
    yield from _closes(node)
    yield from _stress(node)
    yield from _exposure(node)
    yield from _graph(node)
    hosts = (*cause_alarms(node), *member_host_alarms(node))
    count = sum(alarm.subject in (Subject.DISK, Subject.CLOCK) for alarm in hosts)
    yield gauge("lnnode_host_alarms", "alarms for the disk or the clock of any member", count)
    overdue = node.waits.overdue_counts
    rows: Rows = [((wait.label,), overdue[wait]) for wait in WaitKind]
    yield gauges("lnnode_waits_overdue", "waits that have an alarm, by kind", ("wait",), rows)


def _members(node: Backend) -> Iterator[Metric]:
    if node.tls is not None:
        yield certificate_expiry(node.tls.expires_s)
    rows, by = node.membership.registry.active, ("member", "role")
    expiries: Rows = [((row.name, row.role), row.expires_s) for row in rows]
    about = "when each member's certificate expires"
    yield gauges("lnnode_member_certificate_expiry_timestamp_seconds", about, by, expiries)
    states = [(row, node.membership.state(row)) for row in rows]
    up: Rows = [((row.name, row.role), state != "down") for row, state in states if state != "unknown"]
    yield gauges("lnnode_member_up", "1 if the member is in touch with the leader", by, up)


def _towers(node: Backend) -> Iterator[Metric]:
    towers = {(each.name,): each for each in node.towers.by_key.values() if each.record.is_active}
    up: Rows = [(key, tower_state(node, each)[0] == "ok") for key, each in towers.items()]
    yield gauges("lnnode_watchtower_up", "1 if the tower answers and keeps up", ("tower",), up)
    waiting: Rows = [(key, each.backlog) for key, each in towers.items()]
    yield gauges("lnnode_watchtower_backlog", "revoked states that wait for the tower", ("tower",), waiting)
    missed: Rows = [(key, each.record.missed) for key, each in towers.items()]
    yield counters(
        "lnnode_watchtower_missed", "revoked states that the tower lacks for good", ("tower",), missed
    )


def _links(node: Backend) -> Iterator[Metric]:
    links, name, by = list(node.switchboard.links.values()), "lnnode_link", ("frontend",)
    versions = {node.version, *(link.version for link in links)}
    yield gauge("lnnode_frontends", "frontends that are connected", len(links))
    yield gauge(
        "lnnode_versions", "distinct versions in the cluster; 1 except during upgrades", len(versions)
    )
    about = "version and link protocol of each frontend"
    rows: Rows = [((link.frontend_id, link.version, str(link.protocol)), 1.0) for link in links]
    yield gauges(f"{name}_info", about, ("frontend", "version", "protocol"), rows)
    now_s, sequence = node.runtime.monotonic(), node.graph.sequence
    ages = node.graph_ages
    figures: dict[str, tuple[str, list[float]]] = {
        "sessions": ("peer sessions on the frontend", [sessions(link) for link in links]),
        "draining": ("1 if the frontend is draining", [link.draining for link in links]),
        "delay_seconds": ("round-trip time of the link", [link.delay_s for link in links]),
        "silence_seconds": (
            "time since the frontend's last message",
            [now_s - link.heard_s for link in links],
        ),
        "queue_bytes": ("bytes queued for the frontend", [link.queue_bytes for link in links]),
        "graph_behind": (
            "graph updates that the frontend lacks",
            [sequence - graph_sequence(each) for each in links],
        ),
        "graph_age_seconds": (
            "age of the oldest graph update that the frontend lacks",
            [ages.age_s(now_s, graph_sequence(each)) for each in links],
        ),
    }
    for figure, (about, values) in figures.items():
        rows = [((link.frontend_id,), value) for link, value in zip(links, values, strict=True)]
        yield gauges(f"{name}_{figure}", about, by, rows)


def _peers(node: Backend) -> Iterator[Metric]:
    board = node.switchboard
    connected = len(board.connected)
    yield gauge("lnnode_peers_connected", "connected peers", connected)
    yield gauge("lnnode_peers_held", "sessions that frontends may hold for this backend", board.held.total())
    yield gauge("lnnode_peers_without_channels", "connected peers without channels", board.strangers)
    yield gauge("lnnode_dials", "outbound connections in progress", board.dials)
    yield gauge("lnnode_handshakes_waiting", "queued BOLT 8 handshake acts", node.handshakes.waiting)
    yield counter(
        "lnnode_handshakes_refused", "handshakes refused by the rate limit", node.handshakes.refused
    )
    name, messenger = "lnnode_onion_messages", node.messenger
    yield counters(name, "onion messages relayed, received and sent", ("role",), _rows(messenger.handled))
    about = "onion messages that the backend dropped"
    yield counters(f"{name}_dropped", about, ("cause",), _rows(messenger.dropped))


def _channels(node: Backend) -> Iterator[Metric]:
    htlcs, amounts = Counter(offered=0, received=0), Counter(offered=0, received=0)
    summary = node.channels.summary
    phases, usable = Counter(summary.phases), len(summary[Trait.USABLE])
    # in C, since a scrape cannot yield to the event loop
    funded = filter(attrgetter("local_commit"), map(attrgetter("channel"), node.channels.by_id.values()))
    views = list(map(attrgetter("local_view"), funded))
    local_msat, remote_msat = (sum(map(attrgetter(side), views)) for side in ("local_msat", "remote_msat"))
    for channel in (record.channel for record in summary.with_htlcs):
        htlcs.update(offered=len(channel.offered), received=len(channel.received))
        amounts.update(offered=channel.local_view.offered_msat, received=channel.local_view.received_msat)
    yield gauges("lnnode_channels", "channels by phase", ("phase",), _rows(phases))
    yield gauge("lnnode_channels_usable", "channels that can carry payments now", usable)
    sides: Rows = [(("local",), local_msat), (("remote",), remote_msat)]
    yield gauges("lnnode_channels_balance_msat", "total channel balance of each side", ("side",), sides)
    yield gauges("lnnode_htlcs_in_flight", "pending HTLCs", ("direction",), _rows(htlcs))
    yield gauges("lnnode_htlcs_in_flight_msat", "value of pending HTLCs", ("direction",), _rows(amounts))


def _payments(node: Backend) -> Iterator[Metric]:
    since = node.books.totals.sum
    rows: Rows = [(("settled",), since.forwarded), (("failed",), since.not_forwarded)]
    yield counters("lnnode_forwards", "completed forwards", ("outcome",), rows)
    yield counter("lnnode_forwards_fee_msat", "routing fees earned", since.forward_fees_msat)
    yield gauge("lnnode_forwards_pending", "forwards in flight", node.htlcs.pending_forwards)
    rows = [(("settled",), since.sent), (("failed",), since.not_sent)]
    yield counters("lnnode_payments_sent", "completed outgoing payments", ("outcome",), rows)
    yield gauge("lnnode_payments_pending", "outgoing payments in flight", node.sending.pending)
    yield counter("lnnode_payments_received", "payments received", since.received)
    yield counter("lnnode_payments_received_msat", "value of payments received", since.received_msat)


def _lsp(node: Backend) -> Iterator[Metric]:
    lsp, now_s = node.lsp, node.runtime.now()
    states = Counter((order.protocol, state_of(order, now_s)) for order in lsp.orders)
    yield gauges("lnnode_lsp_orders", "orders of wallets", ("protocol", "state"), list(states.items()))
    about = "channels opened for wallets and not paid for"
    yield gauge("lnnode_lsp_unpaid_channels", about, len(lsp.orders.unpaid))
    yield counters("lnnode_lsp_fee_msat", "opening fees earned", ("protocol",), _rows(lsp.orders.earned_msat))
    yield counters("lnnode_lsp_requests", "LSPS requests", ("outcome",), _rows(lsp.transport.outcomes))
    held: Rows = [(("channel",), len(lsp.jit)), (("peer",), len(lsp.holds))]
    yield gauges(
        "lnnode_lsp_held_htlcs", "HTLCs that wait for a JIT channel or an offline peer", ("waits_for",), held
    )
    about = "forwards that were held for an offline peer"
    yield counters("lnnode_lsp_holds", about, ("outcome",), _rows(lsp.holds.outcomes))


def _store_and_chain(node: Backend) -> Iterator[Metric]:
    chain = node.chain
    yield counter("lnnode_commits", "database commits", node.store.commits)
    yield histogram(
        "lnnode_commit_seconds", "duration of a database commit, including its sync", node.journal.commit_s
    )
    failed = bool(node.recovery.backups.failure)
    yield gauge("lnnode_channel_backup_failed", "1 if the last static channel backup failed", failed)
    problem = chain.health.problem
    causes: Rows = [((cause,), problem is not None and problem.cause == cause) for cause in CAUSES]
    yield gauge("lnnode_chain_height", "height of the chain tip", chain.height)
    yield gauge("lnnode_chain_age_seconds", "time since the last block", chain.health.block_age_s)
    yield gauges("lnnode_chain_trouble", "1 for the cause that blocks new channels", ("cause",), causes)
    yield gauge("lnnode_chain_up", "1 if bitcoind is reachable", chain.failure is None)
    yield gauge("lnnode_chain_feerate_per_kw", "current feerate estimate", chain.feerate_per_kw)
    yield gauge("lnnode_chain_unconfirmed", "our unconfirmed transactions", chain.unconfirmed)


def _bitcoinds(node: Backend) -> Iterator[Metric]:
    found, name, by = statuses(node), "lnnode_bitcoind", ("url",)
    rows: Rows = [((each.url, kind), each.standing == kind) for each in found for kind in STANDINGS]
    about = "with several bitcoinds, 1 for the standing of each: synced, behind, forked, away or faulty"
    yield gauges(f"{name}_standing", about, ("url", "standing"), rows)
    rows = [((each.url,), each.is_in_use) for each in found]
    yield gauges(f"{name}_in_use", "1 for the bitcoind whose mempool and fee estimates are used", by, rows)
    rows = [((each.url,), each.height) for each in found if each.height is not None]
    yield gauges(f"{name}_height", "the height that each bitcoind last reported", by, rows)
    switches = 0 if node.bitcoinds is None else node.bitcoinds.switches
    yield counter(f"{name}_switches", "changes of the bitcoind in use", switches)


def _closes(node: Backend) -> Iterator[Metric]:
    reserve, sweeper = node.chain.reserve, node.chain.sweeper
    found = sweeper.open
    about = "unconfirmed commitment transactions"
    yield gauge("lnnode_closes_unconfirmed", about, found.unconfirmed)
    yield gauge("lnnode_claims", "force-close outputs that can be swept now", found.claims)
    yield gauge("lnnode_claims_sat", "value of those outputs", found.sat)
    deadline = min(filter(None, (found.deadline_height, found.unconfirmed_deadline_height)), default=None)
    left: Rows = [] if deadline is None else [((), float(deadline - node.chain.height))]
    yield gauges(
        "lnnode_claims_blocks_left", "blocks until a peer can claim the first unswept output", (), left
    )
    yield counter("lnnode_cheated", "breaches: revoked commitments that peers broadcast", sweeper.breaches)
    losses: Rows = [(("forward",), node.books.totals.sum.lost_sat), (("close",), node.chain.watches.lost_sat)]
    yield counters("lnnode_lost_sat", "our funds that others claimed on-chain", ("where",), losses)
    yield gauge(
        "lnnode_wallet_reserve_sat",
        "anchor reserve: on-chain funds kept for fee bumping",
        reserve.wanted_sat(),
    )
    about = "1 if bitcoind's wallet is loaded and can sign"
    yield gauge("lnnode_wallet_usable", about, node.chain.wallet.problem is None)
    wallet: Rows = [] if reserve.wallet_sat is None else [((), float(reserve.wallet_sat))]
    yield gauges("lnnode_wallet_sat", "spendable on-chain balance", (), wallet)


def _stress(node: Backend) -> Iterator[Metric]:
    stress, name, by = node.chain.stress, "lnnode_stress", ("case",)
    outcomes = {} if stress.last is None else stress.last.outcomes
    yield gauge(f"{name}_feerate_per_kw", "feerate of the stress test", stress.feerate_per_kw)
    rows: Rows = [((case,), each.expected.fee_sat) for case, each in outcomes.items()]
    yield gauges(f"{name}_fee_sat", "fees if all channels were force-closed at that feerate", by, rows)
    rows = [((case,), each.worst.lost_sat) for case, each in outcomes.items()]
    yield gauges(f"{name}_lost_sat", "HTLCs that those force closes would lose", by, rows)
    rows = [] if stress.last is None else [((), stress.last.deposit_sat)]
    yield gauges(
        f"{name}_deposit_sat", "deposit that would prevent the avoidable part of that loss", (), rows
    )
    refused = stress.limit.refused
    yield counter(
        f"{name}_htlcs_refused", "HTLCs failed because the wallet could not pay for their claim", refused
    )


def _exposure(node: Backend) -> Iterator[Metric]:
    limit, name, by = node.chain.htlc_limit, "lnnode_exposure", ("scope",)
    peers_msat, rules = limit.of_peers_msat, limit.rules
    rows: Rows = [(("node",), sum(peers_msat) // SAT), (("peer",), max(peers_msat, default=0) // SAT)]
    yield gauges(
        f"{name}_sat", "unenforceable HTLCs and recent losses: in all, and the most with one peer", by, rows
    )
    rows = [(("node",), rules.node_msat // SAT), (("peer",), rules.peer_msat // SAT)]
    yield gauges(f"{name}_limit_sat", "limits on those", by, rows)
    yield gauge(f"{name}_enforced", "1 if exposure.enforce is on", int(limit.is_enforced))
    yield gauge(
        f"{name}_wallet_needed_sat", "wallet funds that the HTLCs in flight count on", limit.needed_sat
    )
    rows = [((cause.name.lower(),), limit.refusals[cause]) for cause in Cause]
    yield counters(f"{name}_refused", "HTLCs refused as unenforceable", ("cause",), rows)


def _graph(node: Backend) -> Iterator[Metric]:
    graph, keeper = node.graph, node.graph_service
    yield gauge("lnnode_graph_channels", "public channels", len(graph.channels))
    yield gauge("lnnode_graph_nodes", "public nodes", len(graph.nodes))
    yield gauge("lnnode_graph_sequence", "sequence number of the last graph update", graph.sequence)
    yield gauge("lnnode_graph_lookups", "announcements awaiting a funding output lookup", keeper.lookups)
    record = keeper.sync_record
    yield gauge(
        "lnnode_graph_synced", "1 if the graph is compared with a peer's and verified", record.is_synced
    )
    yield gauge(
        "lnnode_graph_unverified_channels", "channels that bitcoind could not look up", record.unverified
    )
    rows = [((verdict.name.lower(),), float(count)) for verdict, count in keeper.verdicts.items()]
    yield counters("lnnode_gossip", "frontends' announcements by verdict", ("verdict",), rows)


def _rows(counts: Counter[str]) -> Rows:
    return [((name,), float(count)) for name, count in counts.items()]
