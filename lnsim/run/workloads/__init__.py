"""Traffic and faults: one module for each kind of workload."""
