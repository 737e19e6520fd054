# Two thousand connections are cut at once, twice: all reconnect within seconds, while payments continue.
duration_s: 50
topology:
  cluster:
    backend: {handshakes_per_s: 5_000}
    channels: {max_peers_without_channels: 2_500}
  peers:
    payers: {count: 4, channels: {}}
    crowd: {count: 2_000, ping_interval_s: 30, connect_per_s: 400}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 10}
  - {run: reconnect_storm, group: crowd, start_s: 10, every_s: 20}
expect:
  - payments.success_ratio >= 0.95
  - reconnect.count >= 4_000
  - reconnect.p99_s < 15
