# For a year peers, channels, invoices and gossip come and go: what the node holds and what its calls cost stay level.
duration_s: 7320
modes: [world]
topology:
  cluster:
    backend: {keep_expired_invoices_s: 604_800}
  graph: {channels: 30, nodes: 15}
  peers:
    shops: {count: 2, channels: {capacity_sat: 15_000_000}}
    movers: {count: 1, channels: {capacity_sat: 15_000_000}}
    visitors: {count: 4, listens: true}
    gossips: {count: 1}
workloads:
  # The node keeps its last 1,000 payments in memory.
  - {run: payments, name: fill, payers: [hub], payees: [shops], users: 24, count: 1_000, keysend: 1, amount_msat: [1_000, 2_000]}
  # Each day is 20 s of traffic, and then the clocks jump ahead by 24 hours and 144 blocks.
  - {run: skip_time, start_s: 20, every_s: 20, by_s: 1d}
  - {run: payments, payers: [shops, movers, hub], payees: [shops, movers, hub], rate_per_s: 0.5, keysend: 0.3, offers: 0.1, amount_msat: [100_000, 5_000_000]}
  - {run: gossip_storm, group: gossips, rate_per_s: 0.3}
  - {run: connection_churn, group: visitors, rate_per_s: 0.2}
  - {run: sync_storm, group: visitors, start_s: 25, every_s: 140}
  - {run: peer_offline, group: movers, start_s: 32, every_s: 100, for_s: 3}
  - {run: channel_churn, group: movers, start_s: 10, duration_s: 7100, rate_per_s: 0.0125, arrivals: fixed, capacity_sat: 100_000, open_for_s: 125, announce: true}
  - {run: withdraw, group: movers, start_s: 145, every_s: 240}
  - {run: growth, group: shops, start_s: 608, every_s: 240}
expect:
  - skipped.days >= 365
  - growth.worst_container < 10
  - growth.backend.tasks < 3
  - growth.frontends.tasks < 3
  - growth.backend.fds < 3
  - growth.frontends.fds < 3
  - growth.worst_call_share < 10%
  - growth.database.per_payment_bytes < 2000
  - soak.samples >= 25
  - payments.success_ratio >= 90%
  - channels.closed >= 80
