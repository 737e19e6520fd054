"""Carol's blinded offer begins at Bob. From outside she behaves like Alice, Bob's other neighbour."""

from bolt12_forms import a_request
from offer_shops import GOSSIP_S, TEA, inbox, messenger, named, offer_of, open_channels, request
from world_line import elapse, on_a_line

from node.payment.blinded_path import make_path
from node.payment.onion_messages import path_over
from node.wire.blinding import EncryptedData
from node.wire.bolt12 import INVOICE, INVOICE_ERROR, INVOICE_REQUEST

KEY = b"E" * 32


def test_a_reply_path_through_the_issuer_fares_as_through_any_relay():
    async def story(line):
        await elapse(GOSSIP_S)
        await line.start("erin")
        for name in ("alice", "bob", "carol"):
            await line.connect("erin", name)
        offer, heard, erin = await offer_of(line, "carol", blinded=True), inbox(line, "erin"), line.id("erin")

        async def answers(suspect):
            onward, again = EncryptedData(next_node_id=erin), EncryptedData(next_node_id=suspect)
            counts = []
            for hops in (
                *([again] * count + [onward] for count in range(6)),
                [EncryptedData(next_node_id=erin, path_id=b"x")],
                [EncryptedData(next_node_id=suspect, path_id=b"x"), onward],
                [EncryptedData(next_node_id=erin, allowed_features=b"\2")],
                [EncryptedData(short_channel_id=1)],
            ):
                heard.clear()
                back = make_path(KEY, [*((suspect, each) for each in hops), (erin, EncryptedData())])
                await request(line, "erin", offer, back)
                await elapse(1)
                counts.append(len(heard))
            return counts

        assert await answers(line.id("carol")) == await answers(line.id("alice")) == [1] * 4 + [0] * 6

    on_a_line(story)


def test_the_issuers_own_peers_learn_nothing_and_are_not_named():
    async def story(line):
        await open_channels(line, ("dave", "carol"), announce=True)
        await open_channels(line, ("erin", "carol"))
        await line.connect("erin", "bob")
        await line.nodes["dave"].stop()
        offer = await offer_of(line, "carol", blinded=True)
        await line.start("dave")
        await line.connect("dave", "carol")
        await elapse(2)
        at_dave, at_erin, bob = inbox(line, "dave"), inbox(line, "erin"), line.nodes["bob"].backend.messenger

        await request(line, "erin", offer, path_over(KEY, [line.id("erin")]))
        await elapse(1)
        assert named(line, [each.came_by for each in at_erin]) == ["bob"]
        bob.handled.clear()
        await request(line, "erin", offer, path_over(KEY, [line.id("dave")]))
        await elapse(1)
        assert (len(at_dave), bob.handled["relayed"]) == (1, 2), "by way of Bob and back, as from Alice"

        invoice = await line["alice"].fetchinvoice(offer=offer.text)
        assert sorted(named(line, invoice["introduction_nodes"])) == ["bob", "dave"]

    on_a_line(story)


def test_a_keysend_with_a_paid_invoices_preimage_is_taken_once_and_kept_apart():
    async def story(line):
        await open_channels(line, ("dave", "bob"), ("erin", "bob"))
        offer = await offer_of(line, "carol", blinded=True)
        paid = await line["alice"].payoffer(offer=offer.text)
        plain = await line["alice"].payoffer(offer=(await offer_of(line, "carol")).text)

        async def keysend(name, preimage):
            sent = line[name].keysend(node_id=line.id("carol").hex(), amount_msat=1_000, preimage=preimage)
            return (await sent)["status"]

        assert await keysend("dave", paid["preimage"]) == "settled"
        assert await keysend("erin", paid["preimage"]) == "failed"
        assert await keysend("erin", plain["preimage"]) == "failed"
        carol, amount_msat = line["carol"], TEA["amount_msat"]
        assert (await carol.received(payment_hash=paid["payment_hash"]))["received_msat"] == amount_msat
        assert [(each["keysend"], each["received_msat"]) for each in await carol.invoices()] == [
            (True, 1_000),
            *[(False, amount_msat)] * 2,
        ]
        assert (await carol.offer(offer_id=offer.offer_id.hex()))["payments"] == 1

    on_a_line(story)


def test_a_requester_at_which_a_path_begins_gets_no_answer_straight_back():
    async def story(line):
        await open_channels(line, ("alice", "carol"), announce=True)
        offer, heard = await offer_of(line, "carol", blinded=True), inbox(line, "alice")
        (own,) = (path for path in offer.fields.offer_paths if path.first_node_id == line.id("alice"))
        assert len(own.hops) == 3, "Carol might be a relay"

        for amount_msat in (1, TEA["amount_msat"]):
            content, back = a_request(offer, invreq_amount=amount_msat), path_over(KEY, [line.id("alice")])
            await messenger(line, "alice").send(own, INVOICE_REQUEST, content, reply_path=back)
            await elapse(1)
        assert [reply.number for reply in heard] == [INVOICE_ERROR, INVOICE]
        assert named(line, [reply.came_by for reply in heard]) == ["bob", "bob"]

    on_a_line(story)
