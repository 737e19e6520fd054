"""A BOLT 10 DNS seed on a loopback port, over UDP and TCP."""

import asyncio
from contextlib import closing

import bech32
import dns.message
import dns.rcode
import dns.rrset
from dns.rdatatype import SRV, A
from ports import HOST, free_port

DOMAIN = "seed.test"
UDP_BYTES = 512


def label_of(node_id: str) -> str:
    return bech32.bech32_encode("ln", bech32.convertbits(bytes.fromhex(node_id), 8, 5))


class DnsSeed(asyncio.DatagramProtocol):
    """`nodes`: IPv4:PORT by label. `asked`: each query's name and transport."""

    def __init__(self, nodes: dict[str, str], *, has_additional: bool = False) -> None:
        self.nodes, self._has_additional = nodes, has_additional
        self.names = {DOMAIN, f"_nodes._tcp.{DOMAIN}"}
        self.rcode = dns.rcode.NOERROR
        self.asked: list[tuple[str, str]] = []
        self._port = free_port()
        self.address = f"{HOST}:{self._port}"

    async def __aenter__(self):
        loop = asyncio.get_running_loop()
        self._udp, _ = await loop.create_datagram_endpoint(lambda: self, (HOST, self._port))
        self._tcp = await asyncio.start_server(self._serve, HOST, self._port)
        return self

    async def __aexit__(self, *_):
        self._udp.close()
        self._tcp.close()

    def datagram_received(self, data, addr):
        self._udp.sendto(self._reply(data, "udp").to_wire(max_size=UDP_BYTES, prefer_truncation=True), addr)

    async def _serve(self, reader, writer):
        with closing(writer):
            query = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
            writer.write(self._reply(query, "tcp").to_wire(max_size=65_535, prepend_length=True))

    def _reply(self, raw, transport):
        query = dns.message.from_wire(raw)
        (question,), reply = query.question, dns.message.make_response(query)
        name = question.name.to_text(omit_final_dot=True)
        self.asked.append((name, transport))
        label = name.removesuffix(f".{DOMAIN}")
        if self.rcode or not (name in self.names or label in self.nodes):
            reply.set_rcode(self.rcode or dns.rcode.NXDOMAIN)
        elif question.rdtype == SRV and self.nodes:
            targets = [f"10 10 {at.split(':')[1]} {node}.{DOMAIN}." for node, at in self.nodes.items()]
            reply.answer.append(dns.rrset.from_text_list(question.name, 60, "IN", SRV, targets))
            reply.additional += [self._address(node) for node in self.nodes if self._has_additional]
        elif question.rdtype == A and label in self.nodes:
            reply.answer.append(self._address(label))
        return reply

    def _address(self, label):
        return dns.rrset.from_text(f"{label}.{DOMAIN}.", 60, "IN", A, self.nodes[label].split(":")[0])
