"""The command line of `lnnode`: options, prompts and output. `node.install` and `node.doctor` do the work on a host."""
