# The link between frontend and backend is clogged, delayed and cut: payments wait or fail, and none is lost.
duration_s: 60
topology:
  peers:
    payers: {count: 6, channels: {}}
workloads:
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 15, max_in_flight: 60}
  - {run: link, how: delay, start_s: 6, for_s: 6, delay_s: 0.1}
  - {run: link, how: clog, start_s: 18, for_s: 4}
  - {run: link, how: clog, start_s: 28, for_s: 13}
  - {run: link, how: cut, start_s: 46, for_s: 3}
expect:
  - payments.success_ratio >= 0.5
  - payments.dropped_ratio < 50%  # max_in_flight is reached while payments wait
