"""The opponent: channel peers and a payee that try to take the node's money in the mempool of a regtest chain."""
