# A two-core machine carries 40 paying nodes, 2,000 idle peers, graph syncs, churn, and a frontend crash.
duration_s: 90
modes: [cluster]
topology:
  cluster:
    frontends: 2
    backend: {handshakes_per_s: 5_000}
    channels: {max_peers_without_channels: 3_000}
  graph: {channels: 5_000, nodes: 1_700}
  peers:
    payers: {count: 40, channels: {capacity_sat: 5_000_000, announce: true}}
    idle: {count: 2_000, ping_interval_s: 30, connect_per_s: 300}
    listeners: {count: 50, listens: true}
workloads:
  - {run: payments, payers: [payers], payees: [hub], rate_per_s: 60, ramp_s: 10, amount_msat: [1_000, 1_000_000]}
  - {run: connection_churn, group: idle, start_s: 10, duration_s: 60, rate_per_s: 20}
  - {run: sync_storm, group: listeners, start_s: 20}
  - {run: kill, what: frontend, start_s: 50}
expect:
  - payments.success_ratio >= 0.9
  - reconnect.p99_s < 20
  - payments.dropped_ratio < 50%  # a small machine is full at times
