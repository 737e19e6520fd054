"""Offers between whole nodes: Alice pays, Carol issues, and Bob is between them."""

import asyncio
import json

import pytest
from bolt12_forms import PATH, PAYINFO, a_request, an_invoice, changed
from in_process_cli import lnnode
from msgspec.structs import replace
from world_line import elapse, on_a_line

from node.backend.api.commands import Commands
from node.backend.api.payer import AllowancePayer
from node.backend.offers.exchanges import RESEND_S
from node.backend.store.tables import TABLES
from node.config.model import FrontendConfig
from node.crypto.hashes import sha256
from node.errors import ErrorCode, Invalid, Refused
from node.frontend.frontend import Frontend
from node.operations import daily, offers
from node.payment.bolt12 import invoice_error, offer, pasted, request, text
from node.payment.onion_messages import path_over
from node.wire.bolt12 import INVOICE, INVOICE_ERROR, INVOICE_REQUEST
from node.wire.features import Feature, Features

TEA = {"amount_msat": 5_000_000, "description": "tea"}
ONION_ADDRESS = "pg6mmjiyjmcrsslvykfwnntlaru7p5svn6y2ymmju6nubxndf4pscryd.onion:9735"


def backend(line, name):
    return line.nodes[name].backend


async def refusal(call):
    with pytest.raises(Refused) as refused:
        await call
    return refused.value


async def ask_raw(line, to, content, count=1):
    """Alice sends these bytes as an invoice request; what comes back within a second."""
    messenger, heard = backend(line, "alice").messenger, []
    for number in (INVOICE, INVOICE_ERROR):
        messenger.listen(number, heard.append)
    for _ in range(count):
        await messenger.send(to, INVOICE_REQUEST, content, reply_path=messenger.paths_to_us(b"raw")[0])
    await elapse(1)
    return heard


async def join_privately(line, name="dave"):
    await line.start(name)
    await line.connect(name, "bob")
    await line[name].open(
        node_id=line.id("bob").hex(), funding_sat=900_000, push_msat=400_000_000, announce=False
    )
    line.chain.mine(3)
    await line.until(lambda: len(line.updates_of("bob", name)) == 2 and line[name]._ways_in())


def test_an_offer_is_paid_again_and_again_until_it_is_disabled():
    async def story(line):
        alice, carol = line["alice"], line["carol"]
        made = await carol.createoffer(**TEA, issuer="shop.example", quantity_max=5)
        shown = await alice.decodebolt12(bolt12=made["uri"])
        assert (shown["offer_id"], shown["node_id"]) == (made["offer_id"], line.id("carol").hex())
        one = await alice.payoffer(offer=made["bolt12"])  # bolt12.request_reader.reply
        two = await alice.payoffer(offer=made["bolt12"].upper(), quantity=3, payer_note="<b>table 4</b>")
        assert [(each["status"], each["amount_msat"]) for each in (one, two)] == [
            ("settled", 5_000_000),
            ("settled", 15_000_000),
        ]
        # bolt12.invoice_writer.hash
        proof = await alice.decodebolt12(
            bolt12=(await alice.payment(payment_hash=two["payment_hash"]))["bolt12"]
        )
        assert proof["payment_hash"] == sha256(bytes.fromhex(two["preimage"])).hex()
        second, first = await carol.invoices()
        assert (second["offer_id"], second["description"], second["payer_note"], second["quantity"]) == (
            made["offer_id"],
            "tea",
            "<b>table 4</b>",
            3,
        )
        # bolt12.request_writer.payer_id, bolt12.request_writer.metadata, bolt12.request_reader.fresh
        assert len({first["payer_id"], second["payer_id"], line.id("alice").hex()}) == 3

        late = await alice.fetchinvoice(offer=made["bolt12"])
        await carol.disableoffer(offer_id=made["offer_id"])
        await line.restart("carol")
        await line.connect("carol", "bob")
        await line.until(line["carol"]._ways_in)
        error = await refusal(alice.payoffer(offer=made["bolt12"]))
        assert (error.error_code, "was disabled" in str(error)) == (ErrorCode.INVOICE_REFUSED, True)
        assert (await alice.pay(bolt11=late["bolt12"]))["status"] == "failed"
        (listed,) = await line["carol"].offers()
        assert (listed["state"], listed["payments"], listed["received_msat"]) == ("disabled", 2, 20_000_000)

    on_a_line(story)


def test_an_invoice_is_stored_only_once_paid_and_is_paid_once():
    async def story(line):
        made = await line["carol"].createoffer(**TEA)
        store = backend(line, "carol").store

        def everything():
            return {name: table.all.read(store) for name, table in TABLES.items()}

        await elapse(20)
        before = everything()
        fetched = [await line["alice"].fetchinvoice(offer=made["bolt12"]) for _ in range(3)]
        assert everything() == before
        assert backend(line, "carol").receiving.unsettled() == []
        await line.restart("carol")
        await line.connect("carol", "bob")
        await line.until(line["carol"]._ways_in)

        invoice = fetched[0]["bolt12"]
        assert "leave it out" in str(await refusal(line["alice"].pay(bolt11=invoice, amount_msat=6_000_000)))
        assert (await line["alice"].pay(bolt11=invoice))["status"] == "settled"
        assert (await refusal(line["alice"].pay(bolt11=invoice))).error_code is ErrorCode.ALREADY_PAID
        assert (await line["bob"].pay(bolt11=invoice))["status"] == "failed"
        # bolt12.invoice_writer.other_ways
        plain = {"payment_hash": fetched[1]["payment_hash"], "amount_msat": 5_000_000}
        await line["bob"].startpayment(node_id=line.id("carol").hex(), **plain)
        await line.until(lambda: not backend(line, "bob").sending.pending)
        assert [each["payment_hash"] for each in await line["carol"].invoices()] == [
            fetched[0]["payment_hash"]
        ]

    on_a_line(story)


def test_retries_and_duplicate_invoices_pay_once():
    async def story(line):
        made, issuing, held = (
            await line["carol"].createoffer(**TEA),
            backend(line, "carol").offers.issuing,
            [],
        )
        backend(line, "carol").messenger.listen(INVOICE_REQUEST, held.append)
        calls = asyncio.gather(*(line["alice"].payoffer(offer=made["bolt12"], key="order") for _ in range(2)))
        await line.until(lambda: len(held) == 3)
        for message in (*held, held[0]):
            issuing.answer(message)
        one, two = await calls
        issuing.answer(held[1])
        await elapse(2 * RESEND_S)
        assert one == two == await line["alice"].payoffer(offer=made["bolt12"], key="order")
        assert (len(held), len(await line["alice"].payments()), len(await line["carol"].invoices())) == (
            3,
            1,
            1,
        )
        other = line["alice"].payoffer(offer=made["bolt12"], amount_msat=6_000_000, key="order")
        assert (await refusal(other)).error_code is ErrorCode.KEY_REUSED
        assert "payoffer" in str(await refusal(line["alice"].pay(bolt11=made["bolt12"])))

    on_a_line(story)


def test_nothing_is_paid_to_an_issuer_that_cheats_or_is_silent():
    async def story(line):
        alice, carol = line["alice"], backend(line, "carol")
        made = await line["carol"].createoffer(**TEA)
        secret, messenger = carol.offers.parts.keyring.secret(b"", is_hidden=False), carol.messenger

        def answer(message, way=None, **changes):
            asked = request.read(message.content)
            honest = carol.offers.parts.invoice(asked, 5_000_000, secret, is_hidden=False)[1]
            fields = pasted.parse_invoice(text.encode("lni", honest), "").fields
            terms = {
                name: getattr(fields, name)
                for name in fields.__struct_fields__
                if name.startswith("invoice_")
            }
            messenger.reply(
                way or message.reply_path, INVOICE, an_invoice(asked.raw, secret=secret, **terms | changes)
            )

        absurd = [replace(PAYINFO, fee_base_msat=10**9), replace(PAYINFO, cltv_expiry_delta=60_000)]
        guessed = backend(line, "alice").messenger.paths_to_us(b"a guess")[0]
        for changes, code in (
            ({"invoice_amount": 5_000_001}, ErrorCode.INVOICE_MISMATCH),
            ({"invoice_amount": 50_000_000, "invreq_amount": 50_000_000}, ErrorCode.INVOICE_MISMATCH),
            ({"invoice_created_at": 1}, ErrorCode.INVOICE_MISMATCH),
            ({"extra": {178: b"even"}}, ErrorCode.INVOICE_MISMATCH),
            *(
                ({"invoice_paths": (PATH,), "invoice_blindedpay": (each,)}, ErrorCode.NO_ROUTE)
                for each in absurd
            ),
            ({"way": guessed}, ErrorCode.NO_INVOICE),  # bolt12.invoice_reader.reply_path
        ):
            messenger.listen(INVOICE_REQUEST, lambda message, changes=changes: answer(message, **changes))
            assert (await refusal(alice.payoffer(offer=made["bolt12"], timeout_s=3))).error_code is code, (
                changes
            )

        # bolt12.offer_reader.units, bolt12.offer_reader.estimate
        raw = changed(pasted.parse_offer(made["bolt12"]).raw, offer_currency="USD", offer_amount=250)
        shown = await alice.decodebolt12(bolt12=text.encode("lno", raw))
        assert (shown["amount_msat"], shown["currency"], shown["currency_amount"]) == (None, "USD", 250)
        assert "another currency" in str(await refusal(alice.payoffer(offer=shown["bolt12"])))
        with pytest.raises(Refused, match="pass --sat"):
            await lnnode(asker(line, "alice"), daily.pay, shown["bolt12"], yes=True)

        endless = replace(PATH, first_node_id=line.id("bob"), hops=PATH.hops * 100)
        for change in (
            {"offer_issuer_id": PATH.first_node_id},
            {"offer_paths": (PATH,) * 30},
            {"offer_paths": (endless,)},
        ):
            nowhere = text.encode("lno", changed(pasted.parse_offer(made["bolt12"]).raw, **change))
            assert (
                await refusal(alice.payoffer(offer=nowhere, timeout_s=4))
            ).error_code is ErrorCode.NO_INVOICE
        assert await alice.payments() == []
        assert backend(line, "alice").offers.parts.exchanges._sent == {}
        assert "own" in str(await refusal(line["carol"].payoffer(offer=made["bolt12"])))

        messenger.listen(INVOICE_REQUEST, answer)
        assert (await alice.payoffer(offer=made["bolt12"]))["status"] == "settled", (
            "the same issuer, now honest"
        )

    on_a_line(story)


def test_bad_requests_get_an_error_and_floods_a_bounded_answer(monkeypatch):
    monkeypatch.setattr("node.backend.offers.inbound_gate.MAX_SAVED_ANSWERS", 5)
    monkeypatch.setattr("node.backend.offers.inbound_gate.ANSWERS_PER_S", 1)

    async def story(line):
        carol = line.id("carol")
        wanted = pasted.parse_offer((await line["carol"].createoffer(**TEA, expiry_s=60))["bolt12"])
        for content, says in (
            (a_request(wanted, offer_amount=1), "unknown"),  # bolt12.request_reader.offer
            (a_request(wanted, invreq_amount=1), "less than 5000000"),
            (a_request(wanted, {92: b""}), "unknown even"),
            (changed(a_request(wanted)), "not signed"),
        ):
            (reply,) = await ask_raw(line, carol, content)
            assert (reply.number, says in invoice_error.reason(reply.content)) == (INVOICE_ERROR, True)
        for content in (b"\xff", a_request(wanted, {159: bytes(9_000)})):
            assert await ask_raw(line, carol, content) == []
        await elapse(5)
        assert [each.number for each in await ask_raw(line, carol, a_request(wanted), count=9)] == [
            INVOICE
        ] * 5

        messenger = backend(line, "carol").messenger
        await elapse(5)
        sent = messenger.handled["sent"]
        await messenger.send(
            carol, INVOICE_REQUEST, a_request(wanted), reply_path=messenger.paths_to_us(b"x")[0]
        )
        await elapse(1)
        assert messenger.handled["sent"] == sent + 2, "a reply path that begins at ourselves ends there"

        await elapse(60)
        (reply,) = await ask_raw(line, carol, a_request(wanted))
        assert "expired" in invoice_error.reason(reply.content)
        assert (
            await refusal(line["alice"].payoffer(offer=wanted.text))
        ).error_code is ErrorCode.OFFER_EXPIRED
        assert (await line["carol"].offer(offer_id=wanted.offer_id.hex()))["state"] == "expired"

    on_a_line(story)


def test_a_blinded_offer_does_not_give_its_issuer_away():
    async def story(line):
        await join_privately(line)
        # bolt12.offer_writer.paths, bolt12.offer_reader.destination
        for name, made in (
            ("dave", await line["dave"].createoffer(**TEA)),
            ("carol", await line["carol"].createoffer(**TEA, blinded=True)),
        ):
            paid = await line["alice"].payoffer(offer=made["bolt12"])
            assert (made["blinded"], paid["status"]) == (True, "settled")
            for each in (made, paid):
                shown = await line["alice"].decodebolt12(bolt12=each["bolt12"])
                assert shown["introduction_nodes"] == [line.id("bob").hex()]
            assert line.id(name) not in text.decode(paid["bolt12"])[1]
            assert (await line[name].offer(offer_id=made["offer_id"]))["payments"] == 1

        # bolt12.request_reader.arrival
        hidden = pasted.parse_offer(made["bolt12"])
        other = pasted.parse_offer((await line["carol"].createoffer(**TEA, blinded=True))["bolt12"])
        plain = pasted.parse_offer((await line["carol"].createoffer(**TEA))["bolt12"])
        unknown = offer.read(changed(hidden.raw, offer_metadata=b"not hers"))
        its_path, other_path = hidden.fields.offer_paths[0], other.fields.offer_paths[0]
        for wanted, to in (
            (hidden, line.id("carol")),
            (unknown, line.id("carol")),
            (hidden, other_path),
            (plain, its_path),
        ):
            assert await ask_raw(line, to, a_request(wanted)) == []
        assert len(await ask_raw(line, its_path, a_request(hidden))) == 1

        await line["bob"].setfees(htlc_minimum_msat=9_000_000)
        await line.until(
            lambda: {each.htlc_minimum_msat for each in line.updates_of("bob", "carol")} == {9_000_000}, 900
        )
        assert "cannot receive" in str(await refusal(line["dave"].fetchinvoice(offer=hidden.text)))

        await line.start("erin")
        assert (
            await refusal(line["erin"].createoffer(blinded=True))
        ).error_code is ErrorCode.CHANNEL_UNAVAILABLE
        assert not (await line["erin"].createoffer())["blinded"]

    on_a_line(story)


def test_a_wallet_pays_the_blinded_offer_and_claims_the_blinded_refund_of_its_only_peer(monkeypatch):
    """Messages and HTLCs go Dave, Bob, one of Bob's peers, and Bob again."""
    # as with many peers: no payment path is left to begin at Dave
    monkeypatch.setattr("node.backend.payments.blinded_invoices.MAX_PATHS", 2)

    async def story(line):
        await join_privately(line)
        await elapse(70)  # until everybody has everybody's node_announcement
        bob, dave = line["bob"], line["dave"]
        made = await bob.createoffer(**TEA, blinded=True)
        paid = await dave.payoffer(offer=made["bolt12"], timeout_s=RESEND_S)
        assert (paid["status"], (await bob.offer(offer_id=made["offer_id"]))["payments"]) == ("settled", 1)
        await elapse(1)
        (forward,) = [each for name in ("alice", "carol") for each in await line[name].forwards()]
        assert forward["in_channel"] == forward["out_channel"]

        refund = await bob.createrefund(**TEA, blinded=True)
        assert (await dave.claimrefund(refund=refund["bolt12"], timeout_s=RESEND_S))["paid"]
        assert list(backend(line, "dave").switchboard.peers) == [line.id("bob")]

    on_a_line(story)


def test_an_invoice_that_requires_mpp_is_paid_in_parts(monkeypatch):  # bolt12.invoice_reader.compulsory_mpp
    monkeypatch.setattr("node.payment.bolt12.invoice.FEATURES", Features.of(compulsory=(Feature.BASIC_MPP,)))

    async def story(line):
        made = await line["carol"].createoffer(amount_msat=5_000_001, description="tea")
        assert "max_parts" in str(await refusal(line["alice"].payoffer(offer=made["bolt12"], max_parts=1)))
        paid = await line["alice"].payoffer(offer=made["bolt12"], max_parts=2)
        assert (paid["status"], paid["parts"]) == ("settled", 2)
        assert [each["received_msat"] for each in await line["carol"].invoices()] == [5_000_001]

    on_a_line(story)


def test_a_flood_of_valid_requests_gets_few_invoices_and_leaves_nothing_behind(monkeypatch):
    burst, per_s, flood_s = 10, 4, 5
    monkeypatch.setattr("node.backend.offers.inbound_gate.MAX_SAVED_ANSWERS", burst)
    monkeypatch.setattr("node.backend.offers.inbound_gate.ANSWERS_PER_S", per_s)

    async def story(line):
        wanted, bob = (
            pasted.parse_offer((await line["bob"].createoffer(**TEA))["bolt12"]),
            backend(line, "bob"),
        )
        senders, heard = [backend(line, name).messenger for name in ("alice", "carol")], []
        for each in senders:
            each.listen(INVOICE, heard.append)
        await elapse(140)  # until no announcement is stored any more
        commits, count = bob.store.commits, 20 * flood_s
        for number in range(count):
            sender, content = senders[number % 2], a_request(wanted, invreq_metadata=b"%d" % number)
            await sender.send(line.id("bob"), INVOICE_REQUEST, content, reply_path=sender.paths_to_us(b"")[0])
            await elapse(flood_s / count)
        await elapse(1)

        assert burst < len(heard) <= burst + per_s * flood_s, "one limit for all senders"
        assert +bob.messenger.dropped == {"unwanted": count - len(heard)}
        assert (bob.store.commits, bob.receiving._open, bob.messenger._replying) == (commits, {}, 0)
        paid = await line["alice"].pay(bolt11=text.encode("lni", heard[-1].content))
        assert [each["payment_hash"] for each in await line["bob"].invoices()] == [paid["payment_hash"]]

    on_a_line(story)


@pytest.mark.parametrize("amount_msat", [5_000_000, 1], ids=["invoice", "error"])
def test_a_reply_path_does_not_draw_a_blinded_offers_issuer_out(amount_msat):
    async def story(line):
        await join_privately(line)
        await line.start("erin")
        await line.connect("erin", "bob")
        hidden = pasted.parse_offer((await line["dave"].createoffer(**TEA))["bolt12"])
        dave, erin, heard = backend(line, "dave"), backend(line, "erin").messenger, []
        dave.dialler.know(line.id("erin"), line.nodes["erin"].listen_address)
        for number in (INVOICE, INVOICE_ERROR):
            erin.listen(number, heard.append)

        async def ask(*names):
            """How many replies came, and how many of them Bob relayed."""
            bob = backend(line, "bob").messenger.handled
            heard.clear()
            bob.clear()
            back = path_over(b"E" * 32, [line.id(name) for name in names])
            content = a_request(hidden, invreq_amount=amount_msat)
            await erin.send(hidden.fields.offer_paths[0], INVOICE_REQUEST, content, reply_path=back)
            await elapse(1)
            return len(heard), bob["relayed"] - 1

        # as with any other node on the reply path: a relay does not connect
        assert await ask("dave", "erin") == (0, 0)
        assert await ask("erin") == (1, 1)
        assert dave.switchboard.session_of(line.id("erin")) is None

        await line.connect("erin", "dave")  # as to every node that she suspects
        assert await ask("erin") == (1, 1)
        assert await ask("dave", "erin") == (1, 0)

    on_a_line(story)


def test_an_invoice_arrives_although_the_payers_frontend_was_lost():
    async def story(line):
        made, held, alice = await line["carol"].createoffer(**TEA), [], line.nodes["alice"]
        backend(line, "carol").messenger.listen(INVOICE_REQUEST, held.append)
        paying = asyncio.ensure_future(line["alice"].payoffer(offer=made["bolt12"]))
        await line.until(lambda: held)
        await alice.frontend.stop()
        config = FrontendConfig(listen="127.0.0.1:0", backend=alice.backend.config.link_address)
        alice.frontend = Frontend(alice.backend.runtime, config, "other", "test")
        await alice.frontend.start()
        (bob,) = alice.backend.switchboard.peers.values()
        await line.until(lambda: bob.session is not None and bob.session.link.frontend_id == "other")
        await elapse(1)
        backend(line, "carol").offers.issuing.answer(held[0])
        assert (await paying)["status"] == "settled"

    on_a_line(story)


def asker(line, name):
    return lambda call, **arguments: getattr(line[name], call)(**arguments)


def test_the_commands_and_the_allowance(tmp_path):
    async def story(line):
        alice, carol, picture = asker(line, "alice"), asker(line, "carol"), tmp_path / "tea.png"
        evil = "tea\x1b[2J\nstate paid"
        printed = await lnnode(carol, offers.create_offer, "5k", description=evil, qr_file=picture)
        assert picture.read_bytes().startswith(b"\x89PNG")
        with pytest.raises(Invalid, match="exists"):
            await lnnode(carol, offers.create_offer, qr_file=picture)
        with pytest.raises(Refused, match=r"Pay 5,000 sat to \w+ for \"tea\\x1b"):
            await lnnode(alice, daily.pay, printed)
        assert "paid in" in await lnnode(alice, daily.pay, printed, note="ta\x07", yes=True)
        (made,) = json.loads(await lnnode(carol, offers.list_offers, as_json=True))
        for shown in (
            await lnnode(alice, offers.decode, printed),
            await lnnode(carol, offers.list_offers),
            await lnnode(carol, daily.invoices),
        ):
            assert "tea\\x1b[2J\\nstate paid" in shown
            assert "5,000" in shown
        assert "ta\\x07" in shown
        assert await lnnode(carol, offers.show_offer, made["offer_id"][:4]) == printed

        node = backend(line, "alice")
        limited = Commands(node, AllowancePayer(node, node.allowance))
        assert (await limited.payoffer(offer=printed))["status"] == "settled"
        dear = limited.payoffer(offer=printed, amount_msat=20_000_000)
        assert (await refusal(dear)).error_code is ErrorCode.ALLOWANCE_EXCEEDED
        assert "is disabled" in await lnnode(carol, offers.disable_offer, made["offer_id"], yes=True)

    on_a_line(story)


def test_a_public_payer_without_an_address_hears_from_an_issuer_that_does_not_route_messages():
    """As LDK: it answers only if the reply path starts at a peer, or at a node that it can connect to."""

    async def story(line):
        async def no_route(*_, **__):
            return ()

        await elapse(70)  # until everybody has everybody's node_announcement
        backend(line, "carol").messenger.ways._route = no_route
        made = await line["carol"].createoffer(**TEA)
        assert (await line["alice"].payoffer(offer=made["bolt12"]))["status"] == "settled"
        assert backend(line, "carol").messenger.dropped["no_reply_route"] == 1

        for address, starts in ((ONION_ADDRESS, ("alice", "bob")), ("203.0.113.7:9735", ("alice",))):
            await line.restart("alice", announce_addresses=(address,))
            await elapse(70)
            paths = backend(line, "alice").messenger.paths_to_us(b"")
            assert [path.first_node_id for path in paths] == [line.id(name) for name in starts]

    on_a_line(story)
