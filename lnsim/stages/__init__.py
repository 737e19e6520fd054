"""The stages that a scenario runs on: real processes, a deterministic simulation, or external nodes."""
