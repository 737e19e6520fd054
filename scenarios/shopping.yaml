# Customers scripted in shopping.py pay several shops each, and none has to give up.
duration_s: 20
topology:
  peers:
    customers: {count: 4, channels: {capacity_sat: 5_000_000, balance: 0.2}}
    shops: {count: 4, channels: {capacity_sat: 5_000_000, balance: 0.8}}
workloads:
  - {run: python, file: shopping.py, payers: [customers], users: 12, options: {stops: 3}}
expect:
  - shopping.gave_up == 0
  - shopping.tour.count >= 30
  - shopping.tour.p95_s < 5
