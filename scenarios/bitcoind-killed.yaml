# The bitcoind in use dies, and later hangs, during force closes: the second takes over, and only fees are lost.
modes: [world]
duration_s: 30
topology:
  cluster: {bitcoinds: 2, channels: {to_self_delay: 12}}
  peers:
    payers: {count: 3, channels: {each: 2}}
  chain: {block_interval_s: 3}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 5, amount_msat: [1_000_000, 50_000_000], timeout_s: 20}
  - {run: force_close, group: payers, start_s: 4, every_s: 8}
  - {run: bitcoind_restart, start_s: 4, for_s: 8}
  - {run: bitcoind_restart, start_s: 19, for_s: 10, freezes: true}
expect:
  - closes.forced >= 3
  - bitcoind.failovers >= 2
