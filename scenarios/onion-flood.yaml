# Strangers flood the node with onion messages: it relays no more than its limit, and offers are still fetched and paid.
duration_s: 20
topology:
  cluster: {backend: {limits: {onion_messages_per_s: 40}}}
  peers:
    flooders: {count: 20}
    shops: {count: 3, channels: {}}
workloads:
  - {run: onion_flood, group: flooders, rate_per_s: 300}
  - {run: payments, payers: [shops], payees: [shops], rate_per_s: 4, keysend: 0, offers: 0.5}
expect:
  - onion_messages.sent >= 5_000
  - onion_messages.received >= 10
  - onion_messages.received <= 880
  - payments.to_offers >= 20
  - payments.success_ratio >= 0.95
