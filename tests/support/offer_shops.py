"""Steps of tests about offers, on the line Alice - Bob - Carol."""

from bolt12_forms import a_request
from world_line import elapse

from node.payment.bolt12 import pasted
from node.wire.bolt12 import INVOICE, INVOICE_ERROR, INVOICE_REQUEST

TEA = {"amount_msat": 5_000_000, "description": "tea"}
GOSSIP_S = 70  # until every node has every node_announcement


def messenger(line, name):
    return line.nodes[name].backend.messenger


def named(line, node_ids):
    names = {line.id(name).hex(): name for name in line.nodes}
    return [names[each if isinstance(each, str) else each.hex()] for each in node_ids]


async def open_channels(line, *pairs, announce=False):
    """From the first of each pair, which is started if it is new."""
    for name, peer in pairs:
        if name not in line.nodes:
            await line.start(name)
        await line.connect(name, peer)
        await line[name].open(
            node_id=line.id(peer).hex(), funding_sat=900_000, push_msat=400_000_000, announce=announce
        )
    line.chain.mine(6)
    await elapse(GOSSIP_S)


async def offer_of(line, name, **options):
    return pasted.parse_offer((await line[name].createoffer(**TEA, **options))["bolt12"])


def inbox(line, name):
    heard = []
    for number in (INVOICE, INVOICE_ERROR):
        messenger(line, name).listen(number, heard.append)
    return heard


async def request(line, name, offer, reply_path=None, metadata=b"n"):
    """Once, and by the first path alone, as Core Lightning does."""
    sender, fields = messenger(line, name), offer.fields
    await sender.send(
        fields.offer_paths[0] if fields.offer_paths else fields.offer_issuer_id,
        INVOICE_REQUEST,
        a_request(offer, invreq_metadata=metadata),
        reply_path=reply_path or sender.paths_to_us(b"reply")[0],
    )
