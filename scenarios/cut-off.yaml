# A frontend freezes for 20 s: the backend drops it within 5 s, and its peers reconnect through the other.
duration_s: 45
topology:
  peers:
    payers: {count: 6, channels: {}}
    idle: {count: 100, ping_interval_s: 5}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 15, max_in_flight: 60, timeout_s: 20}
  - {run: pause, what: f1, start_s: 12, for_s: 20}
expect:
  - payments.success_ratio >= 0.4
  - reconnect.count >= 20
  - reconnect.max_s < 20
  - payments.dropped_ratio < 50%  # max_in_flight is reached while payments wait
