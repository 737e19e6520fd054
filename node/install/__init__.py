"""The installer: from a fresh host to a running member, with its services, balancer, firewall and deployment files."""
