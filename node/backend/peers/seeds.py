"""Which DNS seeds a node asks, and by which way."""

from msgspec import Struct

from node.backend.peers.frontend_choice import dialling
from node.config.model import BackendConfig
from node.errors import Refused
from node.runtime.socks import SocksProxy


class DnsSeed(Struct, frozen=True):
    domain: str
    nameserver: str = ""  # its authoritative one, for when a resolver fails or must not be used


_WIKI = "soa.nodes.lightning.wiki:53"
PUBLIC_SEEDS = {
    "mainnet": (
        DnsSeed("nodes.lightning.wiki", _WIKI),
        DnsSeed("nodes.lightning.directory", "soa.nodes.lightning.directory:53"),
        DnsSeed("lseed.bitcoinstats.com"),
    ),
    "testnet": (DnsSeed("test.nodes.lightning.wiki", _WIKI),),
    "testnet4": (DnsSeed("test4.nodes.lightning.wiki", _WIKI),),
    "signet": (DnsSeed("signet.nodes.lightning.wiki", _WIKI),),
}
# Private chains share a public one's genesis block, but not its nodes. The public ones are past these heights.
PUBLIC_HEIGHTS = {"mainnet": 900_000, "testnet": 4_000_000, "testnet4": 80_000, "signet": 250_000}
PUBLIC_SIGNET_CHALLENGE = (
    "512103ad5e0edad18cb1f0fc0d28a3d4f1f3e445640337489abb10404f2d1e086be430"
    "210359ef5021964fe22d6f8e05b2463c9540ce96883fe3b278760f048f5189f2e6c452ae"
)


class SeedQuery(Struct, frozen=True):
    domain: str
    server: str  # empty: this host's resolver
    proxy: SocksProxy | None
    fallback: str = ""  # a name server to ask over TCP if that gives no peer


def is_public_chain(network: str, height: int, signet_challenge: str) -> bool:
    """`signet_challenge` is empty if bitcoind does not tell it."""
    is_custom = signet_challenge not in ("", PUBLIC_SIGNET_CHALLENGE)
    return network in PUBLIC_HEIGHTS and height >= PUBLIC_HEIGHTS[network] and not is_custom


def seed_queries(config: BackendConfig, *, is_public: bool) -> list[SeedQuery]:
    """Raises Refused, with the reason, if no seed may be asked."""
    bootstrap, policy = config.bootstrap, dialling(config.tor)
    if not bootstrap.enabled:
        raise Refused("bootstrap.enabled is false")
    seeds = [*map(DnsSeed, bootstrap.seeds)] or [*(PUBLIC_SEEDS[config.network] if is_public else ())]
    if not seeds:
        raise Refused("this chain has no public DNS seed, and bootstrap.seeds is empty")
    if policy.dns == "never":
        raise Refused("tor.dns is never, so no DNS seed is asked")
    if "proxy" not in (policy.dns, policy.ipv4, policy.ipv6):
        return [SeedQuery(seed.domain, bootstrap.dns_server, None, seed.nameserver) for seed in seeds]
    # A node that hides its address from peers must not show it to a resolver.
    login = "dns-seed" if policy.isolate else ""
    proxy = SocksProxy(config.towers.socks or config.tor.socks, login, login)
    queries = [SeedQuery(seed.domain, bootstrap.dns_server or seed.nameserver, proxy) for seed in seeds]
    if not any(query.server for query in queries):
        raise Refused("through the proxy, bootstrap.seeds need bootstrap.dns_server")
    return [query for query in queries if query.server]
