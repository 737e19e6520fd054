# Many peers without channels connect, sync and churn, some of them misbehaving, and all well-behaved peers are served.
duration_s: 30
topology:
  peers:
    strangers: {count: 100, ping_interval_s: 5}
workloads:
  - {run: connection_churn, group: strangers, start_s: 2, rate_per_s: 5}
  - {run: sync_storm, group: strangers, start_s: 8}
  - {run: rude, start_s: 5, duration_s: 20, rate_per_s: 5}
expect:
  - ping.late == 0
