"""Refunds between whole nodes: Carol pays, and Alice or Bob claims."""

import asyncio
import shutil

import pytest
from bolt12_forms import an_invoice, changed
from in_process_cli import lnnode
from world_line import elapse, on_a_line

from node.backend.api.server import ALLOWANCE_CALLS
from node.backend.store.sqlite_store import DATABASE
from node.errors import ErrorCode, Refused
from node.operations import offers
from node.payment.bolt12 import pasted, request, text
from node.wire.bolt12 import INVOICE

COLD_TEA = {"amount_msat": 5_000_000, "description": "cold tea"}


async def claimed(line, name, made):
    """Whether it was paid, or else why not."""
    try:
        return (await line[name].claimrefund(refund=made["bolt12"]))["paid"]
    except Refused as error:
        return str(error)


async def states(line):
    return [each["state"] for each in await line["carol"].refunds()]


def test_a_refund_is_paid_once_whoever_claims_it():
    async def story(line):
        # bolt12.refund_reader.destination
        for options in ({}, {"blinded": True, "signed": True}):
            made = await line["carol"].createrefund(**COLD_TEA, **options)
            outcomes = await asyncio.gather(
                *(claimed(line, name, made) for name in ("alice", "bob", "alice"))
            )
            assert outcomes.count(True) == 1, outcomes
        await line.restart("carol")
        await line.connect("carol", "bob")
        assert "the refund is paid" in await claimed(line, "alice", made)
        assert "own" in await claimed(line, "carol", made)
        assert await states(line) == ["paid"] * 2
        assert [(each["amount_msat"], each["bolt12"]) for each in await line["carol"].payments()] == [
            (5_000_000, "")
        ] * 2
        received = [each for name in ("alice", "bob") for each in await line[name].invoices()]
        assert [(each["description"], each["offer_id"]) for each in received] == [("cold tea", None)] * 2

    on_a_line(story)


def test_a_refund_outlives_bad_invoices_and_a_failed_payment(monkeypatch):
    monkeypatch.setattr("node.backend.offers.refunding.MAX_TRIES", 2)

    async def story(line):
        alice = line.nodes["alice"].backend
        made = await line["carol"].createrefund(**COLD_TEA, blinded=True)
        refund, secret = pasted.parse_refund(made["bolt12"]), b"S" * 32
        (path,), now_s = refund.fields.invreq_paths, int(line.world.now())
        honest = alice.offers.parts.invoice(refund, 5_000_000, secret, is_hidden=False)[1]
        for to, content in (
            (line.id("carol"), honest),  # bolt12.invoice_reader.refund_path
            (path, an_invoice(refund.raw, invoice_created_at=now_s, invoice_amount=5_000_001)),
            (path, an_invoice(refund.raw, invoice_created_at=now_s, invoice_amount=9**9, invreq_amount=9**9)),
            (path, an_invoice(refund.raw, invoice_created_at=1, invoice_amount=5_000_000)),
        ):
            await alice.messenger.send(to, INVOICE, content)
        await elapse(1)
        assert await line["carol"].payments() == []

        unpayable = an_invoice(refund.raw, invoice_created_at=now_s, invoice_amount=5_000_000)
        for _ in range(3):  # copies, as a claimant sends them until it is paid
            await alice.messenger.send(path, INVOICE, unpayable)
            await elapse(1)
        assert ([each["status"] for each in await line["carol"].payments()], await states(line)) == (
            ["failed"],
            ["open"],
        )
        for _ in range(3):
            await alice.messenger.send(path, INVOICE, honest)
            await elapse(1)
        assert (len(await line["alice"].invoices()), await states(line)) == (1, ["paid"])

        too_much = await line["carol"].createrefund(amount_msat=900_000_000, description="more than she has")
        for says in ("cannot pay", "cannot pay", "disabled"):
            assert says in await claimed(line, "bob", too_much)

    on_a_line(story)


def test_a_refund_ends_when_disabled_expired_or_restored():
    async def story(line):
        def carol(call, **arguments):
            return getattr(line["carol"], call)(**arguments)

        await lnnode(carol, offers.create_refund, "5k", "cold tea", yes=True)
        (disabled,) = await line["carol"].refunds()
        assert "is disabled" in await lnnode(carol, offers.disable_refund, disabled["refund_id"][:6])
        assert "the refund is disabled" in await claimed(line, "alice", disabled)

        brief = await line["carol"].createrefund(**COLD_TEA, expiry_s=2, key="once")
        assert await line["carol"].createrefund(**COLD_TEA, expiry_s=2, key="once") == brief
        alice, refund = line.nodes["alice"].backend, pasted.parse_refund(brief["bolt12"])
        await elapse(3)
        late = alice.offers.parts.invoice(refund, 5_000_000, b"S" * 32, is_hidden=False)[1]
        await alice.messenger.send(line.id("carol"), INVOICE, late)
        with pytest.raises(Refused) as refused:
            await line["alice"].claimrefund(refund=brief["bolt12"])
        assert refused.value.error_code is ErrorCode.OFFER_EXPIRED
        await elapse(1)
        assert await states(line) == ["expired", "disabled"]
        assert await line["carol"].payments() == []

        forgotten, copy = await line["carol"].createrefund(**COLD_TEA), line.world.directory / "copy"
        await line["carol"].backup(target=str(copy))
        assert await claimed(line, "alice", forgotten) is True
        await line.nodes["carol"].stop()
        copy.replace(line.world.directory / "carol" / DATABASE)
        await line.start("carol", accept_older=True)
        assert ((await states(line))[0], await line["carol"].payments()) == ("disabled", [])

    on_a_line(story)


def test_a_refund_ends_when_a_peer_shows_that_the_machine_was_rolled_back():
    async def story(line):
        made = await line["bob"].createrefund(**COLD_TEA)
        directory, snapshot = line.world.directory / "bob", line.world.directory / "snapshot"

        async def restart_bob(meanwhile):
            await line.nodes["bob"].stop()
            meanwhile()
            await line.start("bob")
            for name in ("alice", "carol"):
                await line.connect(name, "bob")
            await elapse(10)

        await restart_bob(lambda: shutil.copytree(directory, snapshot))
        assert await claimed(line, "alice", made) is True
        await restart_bob(lambda: (shutil.rmtree(directory), snapshot.rename(directory)))
        assert "the refund is disabled" in str(await claimed(line, "carol", made))
        await restart_bob(lambda: None)
        assert [each["state"] for each in await line["bob"].refunds()] == ["disabled"]
        assert await claimed(line, "carol", await line["bob"].createrefund(**COLD_TEA)) is True

    on_a_line(story)


def test_only_the_owner_makes_or_sees_a_refund():
    assert not {"createrefund", "refunds", "disablerefund"} & ALLOWANCE_CALLS


def invoice_for(line, name, made, **changes):
    """As its claimant might mail it."""
    refund = pasted.parse_refund(made["bolt12"])
    if changes:
        refund = request.read(changed(refund.raw, **changes))
    raw = line.nodes[name].backend.offers.parts.invoice(refund, 5_000_000, b"S" * 32, is_hidden=False)[1]
    return text.encode(text.INVOICE, raw)


async def paid_by_hand(line, invoice):
    try:
        return (await line["carol"].pay(bolt11=invoice))["status"]
    except Refused as error:
        return error.error_code


def test_an_invoice_that_is_paid_by_hand_counts_for_its_refund():
    async def story(line):
        made = await line["carol"].createrefund(**COLD_TEA, blinded=True)
        first, second = (invoice_for(line, "alice", made) for _ in range(2))
        assert await paid_by_hand(line, first) == "settled"
        await line.restart("carol")
        await line.connect("carol", "bob")
        await line.until(line["carol"]._ways_in)
        assert "the refund is paid" in await claimed(line, "alice", made)
        assert await paid_by_hand(line, first) is ErrorCode.ALREADY_PAID
        assert await paid_by_hand(line, second) is ErrorCode.REFUND_NOT_OPEN

        made = await line["carol"].createrefund(**COLD_TEA)
        assert await claimed(line, "alice", made) is True
        for changes in ({}, {"invreq_payer_note": "altered"}):
            late = invoice_for(line, "alice", made, **changes)
            assert await paid_by_hand(line, late) is ErrorCode.REFUND_NOT_OPEN

        made = await line["carol"].createrefund(**COLD_TEA)
        await asyncio.gather(
            claimed(line, "alice", made),
            *(paid_by_hand(line, invoice_for(line, name, made)) for name in ("alice", "bob")),
        )

        made = await line["carol"].createrefund(**COLD_TEA)
        await line["carol"].disablerefund(refund_id=made["refund_id"])
        assert await paid_by_hand(line, invoice_for(line, "bob", made)) is ErrorCode.REFUND_NOT_OPEN
        assert await states(line) == ["disabled", "paid", "paid", "paid"]
        assert len(await line["carol"].payments()) == 3

    on_a_line(story)
