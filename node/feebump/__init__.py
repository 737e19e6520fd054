"""Fee bumps (RBF, CPFP) and sweeps of force closes: feerates, input selection, the planner and its forecast. No IO."""
