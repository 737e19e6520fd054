# Channels are force-closed and breached on pending, replaced and locked splices, through reorgs: every output is claimed.
duration_s: 30
topology:
  cluster: {channels: {to_self_delay: 20}}
  peers:  # a group for each splice, since one that draws a peer whose channel is closed does nothing
    anna: {count: 1, channels: {}}
    bert: {count: 1, channels: {}}
    cleo: {count: 1, channels: {}}
    dora: {count: 1, channels: {}}
    emil: {count: 1, channels: {}}
    others: {count: 1, channels: {}}
  chain: {block_interval_s: 1}
workloads:
  - run: hodl
    payers: [anna, bert, cleo, dora, emil, others]
    payees: [anna, bert, cleo, dora, emil, others, hub]
    in_flight: 6
    hold_s: 3
    amount_msat: [2_000_000, 20_000_000]
  - {run: splice, group: anna, start_s: 1, close: hub, close_when: pending}
  - {run: splice, group: bert, start_s: 5, close: peer, close_when: confirmed, bumps: 1, confirms: replaced, reorg: true}
  - {run: splice, group: cleo, start_s: 10, close: breach, close_when: pending, reorg: true}
  - {run: splice, group: dora, start_s: 15, close: breach, close_when: confirmed, bumps: 1, confirms: replaced}
  - {run: splice, group: emil, start_s: 20, close: breach, close_when: locked}
expect:
  - closes.forced == 2
  - closes.cheated == 3
