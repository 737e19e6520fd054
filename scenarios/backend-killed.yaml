# The backend is killed with 1,000 idle and 20 busy peers: none of the idle sessions is closed, no payment is lost.
duration_s: 45
modes: [cluster]
topology:
  cluster:
    backend: {handshakes_per_s: 1_000}
    channels: {max_peers_without_channels: 1_500}
  peers:
    busy: {count: 20, channels: {}}
    idle: {count: 1_000, ping_interval_s: 5, connect_per_s: 200}
workloads:
  - {run: payments, payers: [busy], payees: [busy], rate_per_s: 20, max_in_flight: 60, timeout_s: 20}
  - {run: kill, what: backend, start_s: 20}
expect:
  - swarm.lost == 0
  - payments.settled >= 300
  - payments.dropped_ratio < 40%  # max_in_flight is reached while payments wait
