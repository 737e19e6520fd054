"""Queries a DNS seed for nodes (BOLT 10): through a resolver, at its own name server, or through a SOCKS proxy."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing
from random import Random

import bech32
import dns.asyncresolver
import dns.exception
import dns.message
import dns.name
import dns.rcode
import dns.resolver
from dns.rdatatype import AAAA, SRV, A, RdataType
from msgspec import Struct

from node.config.addresses import join_address, kind_of, split_address
from node.crypto.keys import is_valid_point
from node.errors import Refused
from node.runtime import socks
from node.wire.ids import NodeId

TIMEOUT_S, PROXY_TIMEOUT_S = 10.0, 60.0  # for one query
MAX_NODES = 25  # of one answer: BOLT 10's default
MAX_ADDRESSES = 2  # of one node and address type


class SeedClient(Struct, frozen=True):
    """`server` is HOST:PORT. It may be empty only without a proxy, for this host's resolver."""

    server: str = ""
    proxy: socks.SocksProxy | None = None
    nameserver: str = ""  # HOST:PORT to ask over TCP; `server` then only resolves that host

    async def nodes(self, seed: str, rng: Random) -> AsyncGenerator[tuple[NodeId, str], None]:
        """Nodes in random order, once for each address, which is looked up when it is needed. Raises Refused."""
        reply = await self._query(f"_nodes._tcp.{seed}", SRV)
        if not any(records.rdtype == SRV for records in reply.answer):
            reply = await self._query(seed, SRV)
        targets = [record for records in reply.answer if records.rdtype == SRV for record in records]
        rng.shuffle(targets)
        for target in targets[:MAX_NODES]:
            if (node_id := _node_id(target.target)) is None or not target.port:
                continue
            for kind in (A, AAAA):
                for host in await self.hosts(target.target, kind, reply):
                    yield node_id, join_address(host, target.port)

    async def hosts(self, name: dns.name.Name, kind: RdataType, reply: dns.message.Message) -> list[str]:
        sets = [records for records in reply.additional if records.name == name]
        if not sets:  # seeds may leave the addresses out, and resolvers drop them
            try:
                sets = (await self._query(name.to_text(), kind)).answer
            except Refused:  # the next node's may be known
                return []
        return [record.to_text() for records in sets if records.rdtype == kind for record in records][
            :MAX_ADDRESSES
        ]

    async def _query(self, name: str, kind: RdataType) -> dns.message.Message:
        """A name that does not exist has an empty answer. Raises Refused."""
        try:
            absolute = dns.name.from_text(name)  # never completed by the host's search domains
            if self.proxy is not None:
                async with asyncio.timeout(PROXY_TIMEOUT_S):
                    return await self._through(self.proxy, dns.message.make_query(absolute, kind))
            if self.nameserver:
                return await self._at_nameserver(dns.message.make_query(absolute, kind))
            resolver = dns.asyncresolver.Resolver(configure=not self.server)
            if self.server:
                _, host, resolver.port = split_address(self.server)
                resolver.nameservers = [host]
            answer = await resolver.resolve(absolute, kind, raise_on_no_answer=False, lifetime=TIMEOUT_S)
        except dns.resolver.NXDOMAIN:
            return dns.message.Message()
        except (TimeoutError, dns.exception.Timeout):
            raise Refused("the DNS server does not answer") from None
        except (dns.exception.DNSException, OSError, EOFError) as error:
            raise Refused(str(error)) from error
        return answer.response

    async def _through(self, proxy: socks.SocksProxy, query: dns.message.Message) -> dns.message.Message:
        _, host, port = split_address(self.server)
        return await _exchange(
            *await asyncio.open_connection(sock=await socks.connect(proxy, host, port)), query
        )

    async def _at_nameserver(self, query: dns.message.Message) -> dns.message.Message:
        """Raises Refused, OSError or EOFError."""
        _, name, port = split_address(self.nameserver)
        failure: Exception = Refused(f"{name} does not resolve")
        async with aclosing(self._nameserver_hosts(name)) as hosts:
            async for host in hosts:
                try:
                    async with asyncio.timeout(TIMEOUT_S):
                        return await _exchange(*await asyncio.open_connection(host, port), query)
                except (OSError, EOFError) as error:
                    failure = error
        raise failure

    async def _nameserver_hosts(self, name: str) -> AsyncGenerator[str, None]:
        if kind_of(self.nameserver) != "dns":
            yield name
            return
        for kind in (A, AAAA):
            for host in await SeedClient(self.server).hosts(
                dns.name.from_text(name), kind, dns.message.Message()
            ):
                yield host


async def _exchange(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, query: dns.message.Message
) -> dns.message.Message:
    with closing(writer):
        writer.write(query.to_wire(prepend_length=True))
        size = int.from_bytes(await reader.readexactly(2), "big")
        reply = dns.message.from_wire(await reader.readexactly(size))
    if not query.is_response(reply):
        raise Refused("the DNS server answered another query")
    if reply.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        raise Refused(f"the DNS server answered {dns.rcode.to_text(reply.rcode())}")
    return reply


def _node_id(target: dns.name.Name) -> NodeId | None:
    """BOLT 10: the first label is the node id in bech32."""
    prefix, words = bech32.bech32_decode(target.labels[0].decode("latin-1").lower())[:2]
    key = bytes(bech32.convertbits(words, 5, 8, pad=False) or ()) if prefix == "ln" and words else b""
    return NodeId(key) if len(key) == 33 and is_valid_point(key) else None
