"""The operator's commands of `lnnode`: setup, daily use, maintenance and diagnosis."""
