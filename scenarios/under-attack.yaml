# All DoS attacks that cost nothing run at once: payments continue, sessions hold, and new peers open channels.
duration_s: 60
modes: [cluster]  # what an attack costs is measured, not simulated
topology:
  cluster: {backend: {assume_channels_valid: false}}  # invented channels have to be looked up
  graph: {channels: 5_000, nodes: 1_500}
  chain: {block_interval_s: 3}
  peers:
    payers: {count: 3, channels: {}}
    newcomers: {count: 2, channels: {each: 0}}
    honest: {count: 50, ping_interval_s: 3}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 5}
  - {run: channel_churn, group: newcomers, start_s: 10, duration_s: 40, rate_per_s: 0.1}
  - {run: connection_churn, group: honest, rate_per_s: 1}
  - {run: rude, start_s: 5, rate_per_s: 30, max_open: 300}
expect:
  - payments.success_ratio >= 0.99
  - payments.p50_s < 1
  - payments.p99_s < 3
  - handshake.max_s < 5
  - channels.not_opened == 0
  - channels.never_usable == 0
  - ping.late == 0
