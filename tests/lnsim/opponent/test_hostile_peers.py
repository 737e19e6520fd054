"""Hostile messages, and the checks of the node's stored rows. A wrong constant in the node stands for a bug."""

import json
import random
from operator import attrgetter

import postgres_server
import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.opponent.hostile_plan import draw_hostile_plan
from lnsim.opponent.messages import MessageGenerator, SeenValues
from lnsim.opponent.plan import ChannelPlan, HostileStep, draw_plan
from lnsim.opponent.run import run_plan
from lnsim.opponent.settings import backend_config
from node.config.features import FeaturesConfig
from node.config.stored import OF_NEW_NODE
from node.wire import bolt1, bolt2
from node.wire.codec import BY_NUMBER, decode, encode

CHANNEL = ChannelPlan(
    kind="anchors",
    is_opened_by_node=False,
    node_sat=8_000_000,
    feerate_per_kw=1_000,
    dust_limit_sat=546,
    to_self_delay=6,
    silence="none",
)
OPEN = HostileStep(stage="open", sender=2, kind="open", count=6)
IDLE = replace(
    draw_plan(0, "builtin"),
    channels=(CHANNEL, replace(CHANNEL, is_closed_early=True)),
    utxos_sat=(50_000_000,),
    feerates=((0, 2),),
    estimate_share=1.0,
    forwards=(),
    moves=(),
    actions=(),
    is_new_node=True,
    hostile_steps=(OPEN,),
)


def test_every_declared_message_is_drawn_and_can_be_sent():
    seen = SeenValues(chance := random.Random(1))
    generator, drawn = MessageGenerator(seen, chance), set()
    for _ in range(800):
        seen.note_message(message := generator.mutate(generator.draw(generator.any_type())))
        assert decode(encode(message)) == message
        drawn.add(message.number)
    assert drawn == BY_NUMBER.keys()


def test_an_id_returns_in_the_fields_of_other_messages():
    seen = SeenValues(chance := random.Random(1))
    seen.note_message(bolt1.Error(channel_id := bytes(range(32)), b""))
    opens = (MessageGenerator(seen, chance).draw(bolt2.OpenChannel) for _ in range(10))
    assert channel_id in {message.temporary_channel_id for message in opens}


def test_the_node_has_every_setting_of_init(tmp_path):
    config = backend_config(IDLE, tmp_path, FeaturesConfig(), ())
    assert {key: attrgetter(key)(config) for key in OF_NEW_NODE} == OF_NEW_NODE


def test_a_gap_in_the_revocation_log_is_found_without_a_breach(monkeypatch):
    monkeypatch.setattr("node.channel.onchain.revoked.LEAVES", {True: None, False: None})
    assert "does not claim 5,001,000 sat of revoked commitment 1" in run_plan(IDLE).violations[0]


def test_a_penalty_with_a_wrong_witness_is_found_without_a_breach(monkeypatch):
    monkeypatch.setattr("node.channel.onchain.claims.PENALTY", b"")
    assert "makes an invalid claim" in run_plan(IDLE).violations[0]


def test_a_late_penalty_is_found_without_a_breach(monkeypatch):
    monkeypatch.setattr("node.channel.onchain.claims.REORGANISATION_BLOCKS", -1)
    assert "has no deadline before" in run_plan(IDLE).violations[0]


@pytest.mark.parametrize(
    ("sql", "violation"),
    [
        ("DELETE FROM channels WHERE closed = 1 OR key_index = ?", "node id 2 deleted closed channel"),
        ("DELETE FROM channels WHERE closed = 0 OR key_index = ?", "channel 0 has no open row"),
        (
            "DELETE FROM gone_htlcs WHERE last_number <> ?",
            "deleted a row in `gone_htlcs` that is not its own",
        ),
        ("INSERT OR IGNORE INTO meta VALUES ('mode', CAST(? AS BLOB))", "added the node's `mode`"),
    ],
)
def test_an_abandoned_open_that_reaches_other_rows_is_found(monkeypatch, sql, violation):
    monkeypatch.setattr("node.backend.channels.channels.DELETE_UNFUNDED_CHANNEL", (sql,))
    assert any(violation in each for each in run_plan(IDLE).violations)


@pytest.mark.parametrize(
    ("step", "changes", "reached"),
    [
        ({}, {"zero_conf_senders": (2,)}, "wire: ChannelReady"),
        ({"sender": 4, "messages": 9}, {}, "wire: TxSignatures"),
        ({"kind": "order", "count": 1}, {"is_lsp": True, "has_interceptor": True}, "state=opened"),
        ({"kind": "tower", "count": 1}, {"has_tower": True}, "StateUpdateReply(code=0"),
    ],
)
def test_hostile_exchanges_get_deep_into_the_optional_parts(step, changes, reached):
    outcome = run_plan(replace(IDLE, hostile_steps=(replace(OPEN, **step),) * 2, **changes))
    assert any(reached in line for line in outcome.trace)
    assert outcome.violations == ()


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(20, id="abandoned opens delete a revocation log and a closed channel"),
        pytest.param(64, id="a channel without anchors"),
        pytest.param(203, id="a commitment without a child"),
        pytest.param(31, id="small HTLCs raise the write-off"),
        pytest.param(51, id="an HTLC is signed after its refund"),
    ],
)
def test_a_seed_that_release_0_5_0_fails_is_clean(seed):
    assert run_plan(draw_hostile_plan(seed)).violations == ()


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(193, id="a payment hash is reused, and a connection replaces that of an open"),
        pytest.param(291, id="a payer revokes its commitment in the mempool"),
    ],
)
def test_a_harmless_seed_raises_no_alarm(seed):
    assert run_plan(draw_hostile_plan(seed)).violations == ()


def test_a_hostile_seed_repeats_exactly():
    assert run_plan(draw_hostile_plan(8)) == run_plan(draw_hostile_plan(8))


def test_explore_keeps_the_tables_in_postgres(tmp_path, monkeypatch):
    postgres_server.require()
    monkeypatch.chdir(tmp_path)
    words = ["explore", "--opponent", "--postgres", "--first", "8", "--seeds", "1", "--jobs", "1", "--json"]
    result = CliRunner().invoke(app, words)
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["forwarded"] > 0
