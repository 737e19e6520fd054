"""The payer or the payee of an offer or a refund is killed at each commit."""

from contextlib import suppress

import pytest
from crash_points import BLOCKS, at_every_commit, open_channel
from crash_world import PAY_TASK, World, copy

from lnsim.stages.world import loop
from node.errors import Refused

pytestmark = pytest.mark.exploration

AMOUNT_MSAT = 5_000_000


async def build(directory):
    world = World(directory)
    await world.start()
    await open_channel(world, "A", "B")
    world.chain.mine(BLOCKS)
    await world.quiet()
    terms = {"amount_msat": AMOUNT_MSAT, "description": "tea", "blinded": False}
    texts = {
        "offer": (await world["B"].backend.commands.createoffer(**terms))["bolt12"],
        "refund": (await world["A"].backend.commands.createrefund(**terms))["bolt12"],
    }
    await world.stop()
    return world.chain, texts


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    directory = tmp_path_factory.mktemp("template")
    chain, texts = loop.run(build(directory))
    yield directory, chain, texts
    chain.close()


def ask(world, kind, text):
    """Has A pay B; the list gets the answer."""
    node, answers = world["A" if kind == "offer" else "B"], []
    commands = node.backend.commands

    async def asking():
        with suppress(Refused):
            call = (
                commands.payoffer(offer=text, key="k")
                if kind == "offer"
                else commands.claimrefund(refund=text)
            )
            answers.append(await call)

    node.runtime.spawn(asking(), PAY_TASK)
    return answers


@pytest.mark.parametrize("position", ["before", "durable"])
@pytest.mark.parametrize("kind", ["offer", "refund"])
async def test_a_retry_after_a_crash_pays_exactly_once(template, tmp_path, monkeypatch, kind, position):
    monkeypatch.setattr("node.backend.offers.exchanges.MAX_SENDS", 2)
    monkeypatch.setattr("node.backend.offers.exchanges.RESEND_S", 0)
    source, chain, texts = template

    async def story(directory, fuse):
        copy(source, directory)
        world = World(directory, chain, seed=fuse.commits_left)
        await world.start()
        before_msat, world["A"].fuse = world["B"].balance_msat, fuse
        ask(world, kind, texts[kind])
        await world.quiet()
        world["A"].fuse = None
        died = await world.recover()
        answers = ask(world, kind, texts[kind])
        await world.quiet()
        world.check_channels(1)
        assert world["B"].balance_msat == before_msat + AMOUNT_MSAT
        (received,) = await world["B"].backend.commands.invoices()
        if kind == "offer":
            assert [(each["status"], each["preimage"]) for each in answers] == [
                ("settled", received["preimage"])
            ]
        else:
            assert [each["state"] for each in await world["A"].backend.commands.refunds()] == ["paid"]
        await world.stop()
        return died

    assert await at_every_commit(story, tmp_path, "A", position) > 2


@pytest.mark.parametrize("position", ["before", "durable"])
async def test_a_payee_that_crashes_is_paid_and_counts_it_once(template, tmp_path, position):
    source, chain, texts = template

    async def story(directory, fuse):
        copy(source, directory)
        world = World(directory, chain, seed=fuse.commits_left)
        await world.start()
        invoice = await world["A"].backend.commands.fetchinvoice(offer=texts["offer"])
        before_msat, world["B"].fuse = world["B"].balance_msat, fuse

        async def pay():
            with suppress(Refused):
                await world["A"].backend.commands.pay(bolt11=invoice["bolt12"])

        world["A"].runtime.spawn(pay(), PAY_TASK)
        await world.quiet()
        world["B"].fuse = None
        died = await world.recover()
        await world.quiet()
        world.check_channels(1)
        payee = world["B"].backend.commands
        (paid,), (received,) = await world["A"].backend.commands.payments(), await payee.invoices()
        assert (paid["status"], paid["preimage"]) == ("settled", received["preimage"])
        assert world["B"].balance_msat == before_msat + AMOUNT_MSAT
        assert [(each["payments"], each["received_msat"]) for each in await payee.offers()] == [
            (1, AMOUNT_MSAT)
        ]
        await world.stop()
        return died

    assert await at_every_commit(story, tmp_path, "B", position) > 2
