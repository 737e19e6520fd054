"""Finding peers through DNS seeds. Only a seed on loopback is ever asked; the public ones are only chosen."""

from contextlib import AsyncExitStack

import dns.rcode
import msgspec
import pytest
from dns_seed import DOMAIN, DnsSeed, label_of
from gossip_pen import Pen
from ports import HOST, free_port
from waiting import until

from lnsim.chain.server import ChainServer, ChainServerOptions
from lnsim.process.waiting import wait_until
from node.backend.peers import seeds
from node.backend.peers.seeds import PUBLIC_SIGNET_CHALLENGE, is_public_chain, seed_queries
from node.config.loading import checked
from node.config.model import BackendConfig, BitcoindConfig, StandaloneConfig
from node.config.peers import BootstrapConfig
from node.errors import Refused
from node.runtime.runtime import SystemRuntime
from node.standalone import StandaloneNode
from node.wire.addresses import encode_address

NODE_ID = Pen().node("a").hex()
TOR_ONLY = {"only": True, "socks": "127.0.0.1:9050"}


def queries(*, is_public=True, **settings):
    return seed_queries(
        msgspec.convert({"network": "mainnet"} | settings, BackendConfig), is_public=is_public
    )


@pytest.mark.parametrize(
    ("network", "height", "challenge", "is_public"),
    [
        ("mainnet", 950_000, "", True),
        ("signet", 300_000, PUBLIC_SIGNET_CHALLENGE, True),
        ("regtest", 9_000_000, "", False),
        ("signet", 2_000_000, "51", False),
        ("signet", 5_000, "", False),
    ],
)
def test_a_private_chain_is_told_from_the_public_one(network, height, challenge, is_public):
    assert is_public_chain(network, height, challenge) is is_public


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"is_public": False}, "no public DNS seed"),
        ({"bootstrap": {"enabled": False}}, "bootstrap.enabled"),
        ({"tor": {"dns": "never"}}, "tor.dns"),
        ({"tor": TOR_ONLY, "bootstrap": {"seeds": [DOMAIN]}}, "need bootstrap.dns_server"),
    ],
)
def test_no_seed_is_asked(settings, why):
    with pytest.raises(Refused, match=why):
        queries(**settings)


@pytest.mark.parametrize("tor", [TOR_ONLY, {"socks": "127.0.0.1:9050", "ipv4": "proxy"}])
def test_a_node_that_hides_its_address_asks_through_the_proxy(tor):
    assert [query.proxy for query in queries()] == [None] * 3
    ways = [(query.proxy.address, query.server[-3:], query.fallback) for query in queries(tor=tor)]
    assert ways == [("127.0.0.1:9050", ":53", "")] * 2


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"peers": [NODE_ID]}, "peers: .* use NODE_ID@HOST:PORT"),
        ({"peers": [f"02{'ff' * 32}@127.0.0.1:1"]}, "peers: .* is not a peer"),
        ({"peers": [f"{NODE_ID}@127.0.0.1"]}, "peers: .* is not an address"),
        ({"peers": [f"{NODE_ID}@unix:/run/x"]}, "peers: .* cannot be dialled"),
        ({"bootstrap": {"seeds": ["https://seed.test"]}}, "bootstrap.seeds: .* is not a domain"),
        ({"bootstrap": {"dns_server": "ns.test:53"}}, "bootstrap.dns_server: .* use IP:PORT"),
    ],
)
def test_a_bad_setting_is_refused_with_its_field(settings, words):
    with pytest.raises(Refused, match=words):
        checked(BackendConfig, settings | {"bitcoind": {"user": "u", "password": "p"}}, "test")


@pytest.fixture
async def start(tmp_path):
    """Starts a node, and returns it with its entry for a seed."""
    failures = []
    async with AsyncExitStack() as stack:
        chain = await stack.enter_async_context(ChainServer(lambda: 1.76e9, ChainServerOptions(blocks=1)))
        bitcoind = BitcoindConfig(chain.endpoint.rpc_url, chain.endpoint.user, chain.endpoint.password)

        async def start(name, **settings):
            config = BackendConfig(data_dir=str(tmp_path / name), bitcoind=bitcoind, **settings)
            address, runtime = f"{HOST}:{free_port()}", SystemRuntime(lambda _, error: failures.append(error))
            node = StandaloneNode(StandaloneConfig(listen=address, backend=config), runtime)
            await node.start()
            stack.push_async_callback(node.stop)
            return node, {label_of(node.backend.node_id.hex()): address}

        yield start
    assert not failures


async def test_a_new_node_finds_its_peers_and_says_why_it_cannot(start):
    async with DnsSeed({label_of(NODE_ID): f"{HOST}:{free_port()}"}) as seed:
        (node, own), (_, first), (_, second) = [await start(name) for name in "abc"]
        bootstrap = node.backend.bootstrap

        async def has_failed():
            bootstrap.on_tick()
            return "none of its nodes answers" in bootstrap.failure

        async def has_peer():
            bootstrap.on_tick()
            return (await node.commands.getinfo())["peers"] and not bootstrap._is_running

        await node.commands.setconfig(
            values={"bootstrap.dns_server": seed.address, "bootstrap.seeds": DOMAIN}
        )
        await wait_until(has_failed, 30, "the dead node was dialled", pause_s=0.02)
        seed.nodes |= own | first | second
        await node.commands.setconfig(values={"bootstrap.min_peers": 1, "bootstrap.seeds": f"{DOMAIN}."})
        await wait_until(has_peer, 30, "a peer", pause_s=0.02)
        (peer,) = await node.commands.peers()
        assert label_of(peer["node_id"]) in first | second
        assert not bootstrap.failure


async def round_on_a_public_chain(node, passes_for_public=True):
    bootstrap = node.backend.bootstrap
    bootstrap.is_public_chain = True
    if passes_for_public:
        bootstrap.is_public_address = lambda address: address.startswith(HOST)
    await until(lambda: bootstrap.on_tick() or bootstrap._next_s > bootstrap._runtime.monotonic())


@pytest.mark.parametrize("rcode", [dns.rcode.SERVFAIL, dns.rcode.NXDOMAIN, dns.rcode.NOERROR])
async def test_after_a_failed_or_empty_answer_the_seeds_own_server_gives_a_peer(start, rcode, monkeypatch):
    _, listed = await start("peer")
    async with DnsSeed({}) as resolver, DnsSeed(listed) as own:
        resolver.rcode = rcode
        monkeypatch.setitem(seeds.PUBLIC_SEEDS, "regtest", (seeds.DnsSeed(DOMAIN, own.address),))
        node, _ = await start("node", bootstrap=BootstrapConfig(dns_server=resolver.address))
        await round_on_a_public_chain(node)
    assert [label_of(peer["node_id"]) for peer in await node.commands.peers()] == list(listed)
    assert resolver.asked
    assert {transport for _, transport in own.asked} == {"tcp"}


@pytest.mark.parametrize("passes_for_public", [True, False])
async def test_the_stored_graph_comes_before_the_seeds(start, passes_for_public, monkeypatch):
    peer, listed = await start("peer")
    async with DnsSeed({}) as resolver:
        monkeypatch.setitem(seeds.PUBLIC_SEEDS, "regtest", (seeds.DnsSeed(DOMAIN),))
        node, _ = await start("node", bootstrap=BootstrapConfig(dns_server=resolver.address, min_peers=1))
        pen, port = Pen(), int(listed.popitem()[1].split(":")[1])
        pen.node = lambda name: peer.backend.node_id if name == "peer" else Pen().node(name)
        node.backend.graph.add_channel(pen.channel(1, "peer", "other"), 1_000)
        node.backend.graph.add_node(pen.announce("peer", addresses=encode_address(HOST, port)))
        await round_on_a_public_chain(node, passes_for_public)
    assert len(await node.commands.peers()) == passes_for_public
    assert bool(resolver.asked) != passes_for_public
