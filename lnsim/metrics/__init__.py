"""A run's measurements: counters, mergeable latency histograms, time series and event marks."""
