"""Blinded HTLCs on a `Road`."""

from itertools import count

from msgspec.structs import replace
from road import Road

from node.backend.relay.answers import MAX_DELAY_TICKS
from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.payment import relay
from node.payment.htlc import HtlcKey
from node.wire.bolt4 import HopPayload
from node.wire.codec import encode_tlvs

SESSIONS = count()


def blinded_onion(path, payment_hash, amount_msat, cltv_expiry, total_msat=None, first=None):
    """The packet for the introduction node, and the hops' secrets. `first`: changes to that node's payload."""
    payloads = [HopPayload(encrypted_recipient_data=hop.encrypted_recipient_data) for hop in path.hops]
    payloads[-1] = replace(
        payloads[-1],
        amt_to_forward=amount_msat,
        outgoing_cltv_value=cltv_expiry,
        total_amount_msat=total_msat or amount_msat,
    )
    payloads[0] = replace(payloads[0], **{"current_path_key": path.first_path_key} | (first or {}))
    nodes = [path.first_node_id, *(hop.blinded_node_id for hop in path.hops[1:])]
    hops = list(zip(nodes, map(encode_tlvs, payloads), strict=True))
    return sphinx.build(sha256(b"%d" % next(SESSIONS)), hops, payment_hash)


def opened_by(secret, add):
    """What a node with this secret reads in an `ev.Add`."""
    htlc = relay.IncomingHtlc(
        key=HtlcKey(bytes(32), False, 0),
        amount_msat=add.amount_msat,
        payment_hash=add.payment_hash,
        cltv_expiry=add.cltv_expiry,
        onion=add.onion,
        path_key=add.path_key,
    )
    return relay.peel(htlc, secret)


def relayed_by(secret, add):
    """The `ev.Add` that a blinded hop makes of one."""
    opened = opened_by(secret, add)
    amount_msat, cltv_expiry = opened.payload.amt_to_forward, opened.payload.outgoing_cltv_value
    return ev.Add(
        99, amount_msat, add.payment_hash, cltv_expiry, opened.next_onion, opened.blinded.next_path_key
    )


class BlindedRoad(Road):
    async def offer(self, add, peer=None):
        peer = peer or self.alice
        peer.do(peer.half, add)
        await self.bench.settle()

    async def wait_out_delays(self):
        for _ in range(MAX_DELAY_TICKS):
            self.bench.backend.htlcs.on_tick()
        await self.bench.settle()

    async def restart(self, *absent):
        await self.bench.drop()
        await self.bench.start()
        frontend = self.bench.frontend()
        for peer in (self.alice, self.bob):
            if peer not in absent:
                await self.bench.connect(peer, frontend)
        await self.bench.settle()
