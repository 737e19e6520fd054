"""The mempool rules in which the supported releases of Bitcoin Core differ."""

from msgspec import Struct


class MempoolPolicy(Struct, frozen=True, kw_only=True):
    version: int  # the major release that `getnetworkinfo` reports
    # ancestor and descendant limits with the CPFP carve-out, BIP 125, and package RBF of at most two transactions
    has_ancestor_rules: bool
    has_cluster_rules: bool  # cluster limits, and RBF by the feerate diagram
    relays_ephemeral_dust: bool
    package_needs_all_parents: bool


CORE_POLICIES = {
    version: MempoolPolicy(
        version=version,
        has_ancestor_rules=version < 31,
        has_cluster_rules=version >= 31,
        relays_ephemeral_dust=version >= 29,
        package_needs_all_parents=version < 30,
    )
    for version in (28, 29, 30, 31)
}
# What this accepts, Core 29 to 31 accept. It refuses some of an attacker's transactions too, so it hides pins.
STRICTEST = MempoolPolicy(
    version=31,
    has_ancestor_rules=True,
    has_cluster_rules=True,
    relays_ephemeral_dust=True,
    package_needs_all_parents=True,
)
