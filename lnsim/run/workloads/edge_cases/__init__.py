"""The workload `edge_cases`: commands and HTLCs at the limits of the node's rules, each with its expected outcome."""
