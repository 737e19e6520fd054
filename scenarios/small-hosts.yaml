# On hosts of a fifth of a core each, payments stay under a second while two frontends serve a gossip and sync storm.
duration_s: 16
warmup_s: 2
modes: [cluster]
topology:
  cluster:
    frontends: 2
    hosts: {backend_cores: 0.2, frontend_cores: 0.2, link_delay_s: 0.001}  # needs cgroups
  graph: {channels: 2_000}
  peers:
    gossips: {count: 16}
    syncers: {count: 16}
    shops: {count: 2, channels: {capacity_sat: 5_000_000}}
workloads:
  - {run: gossip_storm, group: gossips, rate_per_s: 500, duplicate: 0.95, invalid: 0.01}
  - {run: sync_storm, group: syncers, start_s: 2}
  - {run: payments, payers: [shops], payees: [shops], rate_per_s: 3, arrivals: fixed, prepared: true}
expect:
  - payments.success_ratio >= 99%
  - payments.p99_s < 1
  - sync.incomplete == 0
