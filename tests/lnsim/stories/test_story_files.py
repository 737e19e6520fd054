"""Drawing, saving, loading and shrinking stories. No process is started."""

import time
from itertools import product
from typing import get_args

import pytest
from msgspec.structs import replace
from town import elapse
from typer.testing import CliRunner

from lnsim.chain.chain_control import over_rpc
from lnsim.chain.server import ChainServer, ChainServerOptions
from lnsim.commands.cli import build
from lnsim.process.api_client import ChainRpcClient
from lnsim.scenario.shrinker import MAX_SHRINK_S
from lnsim.stages.world.loop import run
from lnsim.stories import model as m
from lnsim.stories.checks import HANGUP, PAYMENTS
from lnsim.stories.draw import draw_story
from lnsim.stories.implementations import IMPLEMENTATIONS, OURS
from lnsim.stories.known_faults import known_fault
from lnsim.stories.network import reorg
from lnsim.stories.shrink import shrink
from node.errors import Invalid

CAST = "a: {implementation: lnnode}\nb: {implementation: lnd}\n"


@pytest.mark.parametrize(("first", "second"), [*product([OURS], IMPLEMENTATIONS), ("lnd", "cln")])
def test_a_drawn_story_is_valid_and_is_read_back_as_it_was_saved(first, second):
    for seed in range(5):
        story = draw_story(first, second, seed)
        assert story == draw_story(first, second, seed) != draw_story(first, second, seed + 1)
        text = m.dump(story, "what failed:\n  a logged: x")
        assert m.is_story(text)
        assert m.load(text, "story.yaml") == story


def test_fifty_seeds_draw_every_step_by_either_side_and_every_option():
    stories = [draw_story(OURS, "cln", seed) for seed in range(50)]
    steps = [step for story in stories for step in story.steps]
    assert {type(step) for step in steps} == set(get_args(m.Step))
    for kind in (m.OpenStep, m.PayStep, m.SpliceStep, m.CloseStep, m.RestartStep):
        assert {step.by for step in steps if isinstance(step, kind)} == {"a", "b"}
    assert {step.by for step in steps if isinstance(step, m.SpliceStep) and step.signing_s > 60} == {"b"}
    drawn = {option for story in stories for option in story.b.options}
    assert drawn == {option for row in IMPLEMENTATIONS["cln"].options for option in row}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (CAST + "steps: [{do: fly}]", r"steps\[0\].do: .*use one of open, pay"),
        (CAST + "steps: [{do: pay, by: c, amount_msat: 1}]", r"steps\[0\].by: Invalid enum value 'c'"),
        (CAST + "steps: [{do: mine, block: 1}]", "unknown field `block`"),
        (CAST + "steps: [{do: reorg, depth: 3}]", r"steps\[0\].depth: .*<= 2"),
        (CAST + "steps: [{do: splice, by: a, amount_sat: 5}]", r"steps\[0\]: lnd does not splice"),
        (CAST + "steps: [{do: open, by: a, push_sat: 1000000}]", "push_sat: 1000000 is not less than sat"),
        (
            CAST.replace("lnd", "lmd") + "steps: [{do: cut}]",
            "b.implementation: .*lmd.* use one of lnnode, lnd",
        ),
    ],
)
def test_a_wrong_file_is_refused_with_its_field(text, message):
    with pytest.raises(Invalid, match=f"story.yaml: .*{message}"):
        m.load(text, "story.yaml")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["explore", "--against", "lmd"], "use one of lnnode, lnd, cln, eclair, ldk-node"),
        (["explore", "--against", "lnd,cln,eclair"], "name one, or two"),
        (["explore", "--against", "lnd", "--wallet", "builtin"], "takes no file and no --wallet"),
        (["explore", "--against", "lnd", "--jobs", "1"], "LND=/path/to/lnd"),
        (["explore", "--shrink-runs", "3"], "add --against"),
        (["run", "story.yaml", "--world"], "a story takes no option but --json"),
    ],
)
def test_a_wrong_command_line_is_refused(arguments, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LND", str(tmp_path / "missing"))
    (tmp_path / "story.yaml").write_text(CAST + "steps: [{do: cut}]")
    result = CliRunner().invoke(build(arguments[:1]), arguments)
    assert (result.exit_code, message in result.output) == (2, True), result.output


async def test_shrinking_keeps_only_what_the_failure_needs_and_stays_within_its_runs():
    drawn, padding = draw_story(OURS, "cln", 1), "message-padding=true"
    burst = m.PayStep(by="b", amount_msat=7, count=12)
    story = replace(
        drawn,
        b=m.StoryNode("cln", ("commit-time=0", padding)),
        steps=(*drawn.steps[:5], burst, *drawn.steps[5:]),
    )
    played = []

    async def failing_part(candidate):
        played.append(candidate)
        bursts = [
            s for s in candidate.steps if isinstance(s, m.PayStep) and s.amount_msat == 7 and s.count >= 3
        ]
        is_open = candidate.steps[:2] == story.steps[:2]
        return candidate if bursts and is_open and padding in candidate.b.options else None

    smallest = await shrink(story, failing_part, 100)
    assert smallest.steps == (*story.steps[:2], replace(burst, count=3))
    assert (smallest.a.options, smallest.b.options) == ((), (padding,))
    assert len(played) == len(set(played))
    played.clear()
    await shrink(story, failing_part, 3)
    assert len(played) == 3
    assert await shrink(story, failing_part, 100, within_s=0.0) == story


def test_a_known_fault_needs_its_implementation_its_check_and_its_log_lines():
    slow = "channeld-chan#1: Adding HTLC 18446744073709551615 too slow: killing connection"
    log = f"channeld-chan#1: STFU complete: we are quiescent\n{slow}\n"
    assert known_fault("cln", HANGUP, log).startswith("cln: it never sends an HTLC")
    assert known_fault("cln", PAYMENTS, log) == known_fault("lnd", HANGUP, log) == ""
    assert known_fault("cln", HANGUP, slow) == ""
    assert (
        known_fault("cln", HANGUP, log.replace("18446744073709551615", "7")) == ""
    )  # sent, and not answered


def test_no_option_is_drawn_with_which_the_peer_takes_no_channel():
    def drawn(peer):
        return {option for seed in range(50) for option in draw_story(OURS, peer, seed).a.options}

    assert drawn("lnd") - drawn("ldk-node") == {"channels.dust_limit_sat=1000"}


def test_only_a_message_between_a_tx_abort_and_its_echo_counts_as_dropped():
    abort, echo, revocation = (
        "peer_out WIRE_TX_ABORT\n",
        "peer_in WIRE_TX_ABORT\n",
        "peer_in WIRE_REVOKE_AND_ACK\n",
    )
    own = "We are initiating tx_abort for reason: requested by user\n"
    assert "drops the messages" in known_fault("cln", HANGUP, own + abort + revocation + echo)
    assert known_fault("cln", HANGUP, own + abort + echo + revocation) == ""
    assert known_fault("cln", HANGUP, echo + abort + revocation) == ""  # it was the one to echo


def test_a_refused_stfu_is_the_peers_fault_only_if_its_own_update_was_pending():
    own, ours = "peer_out WIRE_UPDATE_ADD_HTLC\n", "peer_in WIRE_UPDATE_ADD_HTLC\n"
    refusal = "peer_in WIRE_STFU\nSTFU but you still have updates pending?"
    assert "crosses" in known_fault("cln", HANGUP, own + refusal)
    assert known_fault("cln", HANGUP, own + ours + refusal) == ""


def test_shrinking_ends_at_its_time_limit():
    played = []

    async def failing_part(candidate):
        played.append(candidate)
        await elapse(0.4 * MAX_SHRINK_S)

    run(shrink(draw_story(OURS, "cln", 1), failing_part, 100))
    assert len(played) == 3


@pytest.mark.parametrize("confirmations", [0, 1])
async def test_a_reorg_keeps_a_transaction_whose_locktime_is_a_lost_height(confirmations):
    async with ChainServer(time.time, ChainServerOptions(user="u", password="p", zmq_port=None)) as server:
        login = server.endpoint.rpc_url, "u", "p"
        rpc, chain = ChainRpcClient(*login), over_rpc(*login)
        address = await rpc.call("getnewaddress")
        await rpc.call("generatetoaddress", 3, address)
        unfunded = await rpc.call("createrawtransaction", [], [{address: 0.01}], await chain.height())
        funded = await rpc.call("fundrawtransaction", unfunded)
        signed = await rpc.call("signrawtransactionwithwallet", funded["hex"])
        txid = await rpc.call("sendrawtransaction", signed["hex"])
        await rpc.call("generatetoaddress", confirmations, address)
        await reorg(rpc, chain, 1 + confirmations, empty=True)
        assert await rpc.call("getrawmempool") == [txid]
