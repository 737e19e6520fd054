# Frontends absorb a gossip and sync storm, and leave the backend's CPU to payments.
duration_s: 16
warmup_s: 2
modes: [cluster]
topology:
  cluster: {frontends: 2}  # 0 is a standalone node
  graph: {channels: 8_000, nodes: 2_700}
  peers:
    gossips: {count: 16}
    syncers: {count: 24}
    shops: {count: 2, channels: {capacity_sat: 5_000_000}}
workloads:
  - {run: gossip_storm, group: gossips, rate_per_s: 2_000, duplicate: 0.9, invalid: 0.02}
  - {run: sync_storm, group: syncers, start_s: 2}
  - {run: payments, payers: [shops], payees: [shops], rate_per_s: 10, arrivals: fixed, prepared: true}
expect:
  - payments.success_ratio >= 99%
  - payments.p99_s < 2
  - backend.cpu_share.mean < 90%
  - sync.incomplete == 0
