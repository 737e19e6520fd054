"""What the operator's commands show: true states, and tables that fit 80 columns with nothing cut."""

import re
from decimal import Decimal

import pytest
from chain_rig import Rig
from in_process_cli import EPOCH, Terminal, exported, lnnode
from offered_htlcs import keysend

from node.channel import events as ev
from node.crypto.hashes import sha256
from node.errors import Invalid
from node.operations import daily, history, maintenance, profit, routing, wallet
from node.operations.custom_records import custom_records, purpose
from node.schema.opening import ChannelRequest

LONG = "a description that is far too long for one line of any terminal, 漢字 included " * 2


@pytest.fixture
async def rig(embedded_ledger, tmp_path, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    made = await Rig.start(embedded_ledger, tmp_path / "node")
    embedded_ledger.give(100_000_000)
    yield made
    await made.bench.drop()
    assert not made.bench.runtime.failures


async def states(rig) -> list[str]:
    await rig.seen()
    return [each["state"] for each in await rig.ask("channels")]


async def owned_sat(rig) -> Decimal:
    """The sum of the amounts in `info`."""
    figures = re.findall(r"(?:with|wallet) +([\d,.]+) sat", await lnnode(rig.ask, daily.info))
    return sum(Decimal(each.replace(",", "")) for each in figures)


async def test_no_table_loses_a_cell_in_80_columns(rig):
    await rig.bench.open_from(rig.alice, funding_sat=16_000_000, push_msat=4_000_000_123)
    await rig.bench.open_to(rig.bob, funding_sat=15_000_000, push_msat=3_000_000_456)
    await rig.pay_us(
        rig.alice, (await rig.ask("invoice", amount_msat=1_234_567_891, description=LONG))["bolt11"]
    )
    rig.bob.answers[sha256(b"f" * 32)] = lambda number: ev.Fulfill(number, b"f" * 32)
    await rig.forward(b"f" * 32, 123_456_789)
    await rig.forward(b"pending", 234_567_891)
    await rig.forward(b"too soon", 345_678_912, delta=5)
    await rig.ask("keysend", node_id=rig.bench.peer("nobody").node_id.hex(), amount_msat=1_234_567_891)
    await rig.ask(
        "setfees", channel_id=rig.id_of(rig.alice), ppm=777, base_msat=1_500, inbound_discount_ppm=10
    )
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.seen()
    for command, options in (
        *((each, {}) for each in (daily.peers, daily.channels, daily.payments, daily.invoices, routing.fees)),
        *((each, {}) for each in (maintenance.closes, maintenance.htlcs, history.forwards)),
        *((each, {"since": EPOCH}) for each in (history.earned, history.history)),
        (history.forwards, {"failed": True}),
        (profit.profit, {"last": "all"}),
        (wallet.wallet, {"coins": True}),
    ):
        narrow = await lnnode(rig.ask, command, out=Terminal, **options)
        _, *rows = (await lnnode(rig.ask, command, **options)).splitlines()
        assert rows, command
        assert max(map(len, narrow.splitlines())) <= 80, narrow
        assert set(" ".join(rows).split()) - {"-"} <= set(narrow.split()), narrow


async def test_channels_of_one_funding_have_names_that_commands_take(rig):
    both = [ChannelRequest(rig.bob.node_id.hex(), sat) for sat in (1_000_000, 2_000_000)]
    await rig.ask("openmany", channels=both)
    listed = [line.split() for line in (await lnnode(rig.ask, daily.channels)).splitlines()[1:]]
    assert [row[2] for row in listed] == ["opening", "opening"]
    known = await rig.ask("channels")
    assert [daily.find_channel(known, row[0]) for row in listed] == known
    assert listed[1][0] in await lnnode(rig.ask, routing.fees, listed[1][0])
    assert 100_000_000 - await owned_sat(rig) == sum(rig.ledger.mempool_fees())
    await rig.leave(rig.bob)
    await rig.blocks(1)
    assert "normal" not in await states(rig)


async def test_a_cooperative_close_is_counted_once_at_every_step(rig):
    await rig.bench.open_from(rig.alice)
    await rig.leave(rig.alice)
    assert await states(rig) == ["peer offline"]
    assert "the peer is offline" in await lnnode(rig.ask, daily.close, rig.id_of(rig.alice), yes=True)
    assert (await states(rig), await owned_sat(rig)) == (["closing, peer offline"], 100_400_000)
    await rig.meet(rig.alice)
    assert (await states(rig), await owned_sat(rig)) == (["close unconfirmed"], 100_400_000)
    await rig.blocks(1)
    assert (await states(rig), await owned_sat(rig)) == (["closed"], 100_400_000)


@pytest.mark.parametrize("closer", ["we", "peer"])
async def test_a_fresh_force_close_shows_what_is_to_come(rig, closer):
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    await rig.forward(b"pending", 50_000_000)
    if closer == "we":
        await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    else:
        rig.ledger.rpc("sendrawtransaction", rig.commitment_of(rig.bob).hex())
    await rig.bench.until(lambda: rig.channel(rig.bob).spent)
    await rig.seen()
    # the CPFP child of our commitment spends its anchor too
    total_sat = 100_800_000 - (min(rig.ledger.mempool_fees()) - 330) * (closer == "we")
    change_sat = (await rig.ask("wallet"))["unconfirmed_sat"]
    assert (await states(rig), await owned_sat(rig) + change_sat) == (["normal", "force closing"], total_sat)
    shown = await lnnode(rig.ask, maintenance.closes)
    assert re.search(
        r"350,000 .*144 blocks after" if closer == "we" else r"350,000 .*once the commitment", shown
    )
    assert re.search(rf"50,000 .*from block {rig.height + 51}", shown)
    await rig.blocks(1)
    assert (await states(rig), await owned_sat(rig)) == (["normal", "force closed"], total_sat)
    assert "commitment confirms" not in await lnnode(rig.ask, maintenance.closes)


async def test_a_keysends_records_are_shown_as_text(rig):
    await rig.bench.open_from(rig.alice)
    keysend(rig, records=[(7_629_169, b'{"podcast":"x"}'), (34_349_334, b"=thank\x1b[2J you")])
    await rig.seen()
    shown = '=thank\\x1b[2J you; 7629169={"podcast":"x"}'
    assert shown in await lnnode(rig.ask, daily.invoices)
    assert [row["description"] for row in await exported(rig.ask) if row["what"] == "keysend"] == [
        f"'{shown}"
    ]


def test_custom_records_are_given_and_shown_as_text_where_they_are_text():
    records = custom_records("grüß dich", ["7629169=7b7d", "65537=00FF"])
    assert purpose({"description": "", "custom_records": records}) == "grüß dich; 7629169={}; 65537=00ff"
    for wrong in ("65537", "65537=hello", "x=00", "65537=0", "34349334=00"):
        with pytest.raises(Invalid, match="--record"):
            custom_records("hi", [wrong])
