"""Carries out the sweeps and fee bumps that `node.feebump` decides: reads the mempool, signs and broadcasts."""
