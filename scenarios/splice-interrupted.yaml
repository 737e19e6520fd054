# After each message of a splice and its RBF, the connection is cut, the frontend is killed, or the standby takes over: the channel goes on.
modes: [world]
duration_s: 1  # each workload goes on until it has tried every message
topology:
  cluster: {standby: true, backend: {lease_s: 1}, wallet: {utxos: 40, utxo_sat: 1_000_000}}
  peers:
    payers: {count: 1, channels: {capacity_sat: 10_000_000}}
workloads:
  - {run: splice, group: payers, by: hub, direction: in, amount_sat: [20_000, 30_000], bumps: 1, interruptions: [disconnect, frontend, backend], after_each_message: true}
  - {run: splice, group: payers, by: peer, direction: out, amount_sat: [10_000, 15_000], bumps: 1, interruptions: [disconnect, frontend, backend], after_each_message: true}
expect:
  - splices.interrupted >= 240
  - splices.completed >= 246
