# Peers that send garbage, stall, flood and over-query do not harm well-behaved peers.
duration_s: 45
modes: [cluster]  # what a flood costs is measured, not simulated
topology:
  graph: {channels: 500, nodes: 200}
  peers:
    payers: {count: 5, channels: {}}
    idle: {count: 50, ping_interval_s: 3}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 10}
  - {run: rude, start_s: 5, duration_s: 35, rate_per_s: 20}
expect:
  - payments.success_ratio >= 0.99
  - payments.p99_s < 2
  - ping.late == 0
  - frontend.rss_mb.max < 300
