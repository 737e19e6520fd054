# For two hours peers, channels, invoices and gossip come and go: memory, descriptors and the cost of calls stay level.
duration_s: 2h
modes: [cluster]
topology:
  cluster:
    backend: {flush_interval_s: 60, keep_expired_invoices_s: 120}
  graph: {channels: 500, nodes: 150}
  peers:
    shops: {count: 2, channels: {capacity_sat: 15_000_000}}
    movers: {count: 2, channels: {capacity_sat: 15_000_000}}
    visitors: {count: 20, listens: true}
    gossips: {count: 4}
  chain: {block_interval_s: 5}
workloads:
  # The first minutes fill the node's bounded caches: keys and scripts, its last 1,000 payments, and its last 50,000 graph changes.
  - {run: payments, name: fill, payers: [shops], payees: [shops], users: 24, count: 15_000, keysend: 1, amount_msat: [1_000_000, 2_000_000]}
  - {run: payments, name: fill_own, payers: [hub], payees: [shops], users: 4, count: 1_100, keysend: 1, amount_msat: [1_000, 2_000]}
  - {run: gossip_storm, group: gossips, duration_s: 14m, rate_per_s: 110, duplicate: 0, invalid: 0}
  - {run: gossip_storm, group: gossips, start_s: 15m, rate_per_s: 2}
  - run: payments
    name: steady
    payers: [shops, movers, hub]
    payees: [shops, movers, hub]
    rate_per_s: 0.8
    keysend: 0.3
    offers: 0.1
    amount_msat: [100_000, 5_000_000]
  - {run: connection_churn, group: visitors, rate_per_s: 0.5}
  - {run: sync_storm, group: visitors, start_s: 1m, every_s: 5m}
  - {run: peer_offline, group: movers, start_s: 30, every_s: 2m, for_s: 5}
  - {run: channel_churn, group: movers, duration_s: 118m, rate_per_s: 2/min, arrivals: fixed, capacity_sat: 100_000, open_for_s: 60, announce: true}
  - {run: withdraw, group: movers, start_s: 100, every_s: 3m}
  - {run: growth, group: shops, start_s: 16m, every_s: 1m}
expect:
  - growth.backend.memory_mb < 2MB
  - growth.frontends.memory_mb < 2MB
  - growth.backend.fds < 3
  - growth.frontends.fds < 3
  - growth.worst_call_share < 40%
  - growth.database.per_payment_bytes < 2000
  - soak.samples >= 100
  - steady.payments.success_ratio >= 90%
  - channels.closed >= 200
