"""Runs a scenario in any mode: builds the network, drives the workloads and checks the invariants."""
