"""The on-chain wallet: channel funding, the anchor reserve and fee inputs."""
