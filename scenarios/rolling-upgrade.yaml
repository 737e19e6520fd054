# Under 100 payments a second both frontends restart, and the backend between and after them: no msat is lost, no channel closes.
duration_s: 45
topology:
  cluster: {frontends: 2}
  peers:
    payers: {count: 8, channels: {each: 2, capacity_sat: 5_000_000}}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 100, max_in_flight: 300, amount_msat: [1_000, 100_000]}
  - {run: rolling_restart, start_s: 8, pause_s: 8, backend: true}
  - {run: restart, what: backend, start_s: 13}
expect:
  - payments.success_ratio >= 0.5
  - payments.dropped_ratio < 25%  # max_in_flight is reached while payments wait
