"""Sweeping the outputs of force closes, with RBF and anchor CPFP."""
