# A peer breaches while both backends are down for longer than its delay: the tower punishes it, despite a crash and a reorg.
modes: [world]
duration_s: 20
topology:
  cluster: {standby: true, tower: true, channels: {to_self_delay: 12}}
  peers:
    shops: {count: 2, channels: {}}
    thieves: {count: 1, channels: {}}
workloads:
  - {run: payments, payers: [thieves, hub], payees: [shops, hub], rate_per_s: 5, amount_msat: [1_000_000, 20_000_000], duration_s: 9}
  - {run: kill, what: backend, start_s: 2}
  - {run: breach_while_down, group: thieves, start_s: 8, tower_down: true, reorg_depth: 1}
expect:
  - closes.punished_by_tower == 1
