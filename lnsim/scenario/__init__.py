"""Scenarios: YAML files that describe a network, its workloads and the expected results."""
