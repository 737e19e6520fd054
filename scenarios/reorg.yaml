# The chain reorgs and stalls: channels stay open, and payments continue.
duration_s: 45
topology:
  peers:
    payers: {count: 5, channels: {}}
  chain: {block_interval_s: 4}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 10}
  - {run: reorg, start_s: 8, depth: 1}
  - {run: reorg, start_s: 18, depth: 3}
  - {run: block_stall, start_s: 25, for_s: 10}
  - {run: reorg, start_s: 38, depth: 6}
expect:
  - payments.success_ratio >= 0.98
