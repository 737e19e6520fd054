# Payments cross three clusters in a row while each of them loses a process, and nobody loses a msat.
duration_s: 30
topology:
  peers:
    customers: {count: 2}
    east: {count: 1, frontends: 2}
    west: {count: 1, frontends: 2}
    shops: {count: 2}
  channels:
    - {of: [customers, east, hub, west, shops], capacity_sat: 10_000_000}
workloads:
  - {run: payments, payers: [customers], payees: [shops], rate_per_s: 10}
  - {run: kill, what: east1.f1, start_s: 5}
  - {run: kill, what: west1.backend, start_s: 10}
  - {run: kill, what: frontend, start_s: 18}
expect:
  - payments.success_ratio >= 0.7
  - payments.success_ratio >= 0.95 between 25s and 30s
