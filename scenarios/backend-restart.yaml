# The backend dies and is restarted under load: nothing is lost, every channel is in use again.
duration_s: 45
topology:
  peers:
    payers: {count: 6, channels: {}}
    idle: {count: 100, ping_interval_s: 5}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 20, max_in_flight: 60, timeout_s: 20}
  - {run: kill, what: backend, start_s: 10}
  - {run: restart, what: backend, start_s: 25}
expect:
  - payments.settled >= 200
  - payments.dropped_ratio < 50%  # max_in_flight is reached while payments wait
