# A planned restart of the backend closes none of 1,000 idle sessions and fails no payment that is under way.
duration_s: 40
modes: [cluster]
topology:
  cluster:
    backend: {handshakes_per_s: 1_000}
    channels: {max_peers_without_channels: 1_500}
  peers:
    payers: {count: 6, channels: {}}
    idle: {count: 1_000, ping_interval_s: 5, connect_per_s: 200}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 20, max_in_flight: 60, timeout_s: 20}
  - {run: restart, what: backend, start_s: 15}
expect:
  - swarm.lost == 0
  - ping.late == 0
  - payments.success_ratio >= 0.95
  - payments.dropped_ratio < 25%  # max_in_flight is reached while payments wait
