# Of 400 payments offered per second, all that the machine can start settle.
duration_s: 20
modes: [cluster]
topology:
  cluster: {channels: {max_accepted_htlcs: 483}}
  peers:
    payers: {count: 2, channels: {capacity_sat: 16_000_000, balance: 0.1}}
    payees: {count: 2, channels: {capacity_sat: 16_000_000, balance: 0.9}}
workloads:
  - run: payments
    payers: [payers]
    payees: [payees]
    prepared: true
    rate_per_s: 400
    max_in_flight: 150
    amount_msat: [1_000_000, 1_000_000]
expect:
  - payments.success_ratio >= 0.999
  - payments.settled_per_s > 30
  - payments.dropped_ratio < 95%  # more is offered than a small machine can start
