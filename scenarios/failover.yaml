# The leader is killed, and later its successor freezes: the standby takes over each time, and no idle peer notices.
duration_s: 30
topology:
  cluster: {standby: true, backend: {lease_s: 2}}
  peers:
    shops: {count: 4, channels: {capacity_sat: 2_000_000}}
    idle: {count: 100}
workloads:
  - {run: payments, payers: [shops], payees: [shops], rate_per_s: 10}
  - {run: kill, what: backend, start_s: 5}
  - {run: pause, what: backend, start_s: 14, for_s: 6}
expect:
  - backend.takeovers == 2
  - swarm.lost == 0
  - payments.success_ratio >= 0.95 between 25s and 30s
