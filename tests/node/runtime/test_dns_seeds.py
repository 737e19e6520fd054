"""Queries of a DNS seed on loopback (BOLT 10)."""

import random

import dns.rcode
import dns.rrset
import pytest
from dns_seed import DOMAIN, DnsSeed, label_of
from gossip_pen import Pen
from socks_server import SocksServer

from node.errors import Refused
from node.runtime.dns_seeds import MAX_NODES, SeedClient
from node.runtime.socks import SocksProxy


def listed(count):
    return {
        Pen().node(str(number)).hex(): f"127.0.0.{number + 1}:{9_000 + number}" for number in range(count)
    }


def seed_of(nodes, **options):
    return DnsSeed({label_of(node_id): address for node_id, address in nodes.items()}, **options)


async def ask(client):
    return {node_id.hex(): address async for node_id, address in client.nodes(DOMAIN, random.Random(1))}


async def test_addresses_that_the_answer_lacks_are_looked_up():
    async with seed_of(listed(3)) as seed:
        assert await ask(SeedClient(seed.address)) == listed(3)


async def test_a_long_answer_comes_over_tcp_and_is_cut():
    async with seed_of(listed(40), has_additional=True) as seed:
        nodes = await ask(SeedClient(seed.address))
    assert len(nodes) == MAX_NODES
    assert nodes.items() <= listed(40).items()
    assert [transport for _, transport in seed.asked] == ["udp", "tcp"]


async def test_a_seed_without_the_alias_is_asked_at_its_root():
    async with seed_of(listed(1)) as seed:
        seed.names = {DOMAIN}
        assert await ask(SeedClient(seed.address)) == listed(1)


async def test_records_that_name_no_node_are_skipped():
    async with seed_of(listed(1) | {"02" + "ff" * 32: "127.0.0.1:1", "0203": "127.0.0.1:1"}) as seed:
        seed.nodes["www"] = "127.0.0.1:1"
        assert await ask(SeedClient(seed.address)) == listed(1)


async def test_the_example_of_bolt_10_names_a_node():
    label = "ln1qwktpe6jxltmpphyl578eax6fcjc2m807qalr76a5gfmx7k9qqfjwy4mctz"
    async with DnsSeed({label: "127.0.0.1:6331"}) as seed:
        ((node_id, address),) = (await ask(SeedClient(seed.address))).items()
    assert (node_id[:8], address) == ("03acb0e7", "127.0.0.1:6331")


async def test_through_a_proxy_nothing_goes_elsewhere():
    async with seed_of(listed(2)) as seed, SocksServer(target=seed.address) as proxy:
        client = SeedClient("ns.seed.test:53", SocksProxy(proxy.address))
        assert await ask(client) == listed(2)
        assert {(asked.host, asked.port) for asked in proxy.asked} == {("ns.seed.test", 53)}
        assert [transport for _, transport in seed.asked] == ["tcp"] * len(proxy.asked)
        seed.rcode = dns.rcode.SERVFAIL
        with pytest.raises(Refused, match="SERVFAIL"):
            await ask(client)


async def test_the_resolver_only_finds_the_seeds_own_server():
    async with seed_of(listed(2)) as own, DnsSeed({"soa": own.address}) as resolver:
        client = SeedClient(resolver.address, nameserver=f"soa.{DOMAIN}:{own.address.split(':')[1]}")
        assert await ask(client) == listed(2)
        assert {name for name, _ in resolver.asked} == {f"soa.{DOMAIN}"}
        resolver.nodes.clear()
        with pytest.raises(Refused, match="does not resolve"):
            await ask(client)


async def test_answers_of_other_types_are_skipped():
    class Mixed(DnsSeed):
        def _reply(self, raw, transport):
            reply = super()._reply(raw, transport)
            reply.answer.insert(0, dns.rrset.from_text(reply.question[0].name, 60, "IN", "TXT", "hello"))
            return reply

    nodes = listed(2)
    async with Mixed({label_of(node_id): address for node_id, address in nodes.items()}) as seed:
        assert await ask(SeedClient(seed.address)) == nodes
