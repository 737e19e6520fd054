# Hold invoices exhaust the HTLC slots: other payments use what is left, and every hold invoice resolves correctly.
duration_s: 50
topology:
  peers:
    payers: {count: 4, channels: {each: 2}}
    holders: {count: 2, channels: {}}
workloads:
  - {run: hodl, payers: [payers], payees: [holders], start_s: 2, duration_s: 35, in_flight: 70, hold_s: 6}
  - {run: payments, payers: [payers], payees: [payers], rate_per_s: 5}
expect:
  - hodl.settled >= 50
  - payments.success_ratio >= 0.9
