# Two hundred peers connect through the onion service: after a frontend crash and a Tor restart, all are back.
duration_s: 60
modes: [cluster]
topology:
  cluster:
    frontends: 3
    tor: {}
  peers:
    onions: {count: 200, through: onion, connect_per_s: 10_000, ping_interval_s: 3}
    payers: {count: 3, through: onion, channels: {}}
workloads:
  - {run: payments, payers: [payers], payees: [payers, hub], rate_per_s: 5}
  - {run: kill, what: frontend, start_s: 5}
  - {run: tor_restart, start_s: 20}
expect:
  - payments.settled >= 100
  - handshake.count >= 200
  - onion.failing.max_s <= 2
  - onion.put_back.max_s <= 2
  - onion.reachable.max_s <= 15
  - onion.address_changes == 0
  - swarm.onions.ready.last == 200
