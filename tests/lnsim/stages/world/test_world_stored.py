"""What a backend knows and has not stored is told before any kill shows it."""

import pytest
from built_world import built
from msgspec.structs import replace

from lnsim.stages.world.checks.audit import unstored
from lnsim.stages.world.loop import run
from node.backend.store.tables import CHANNELS


def change_a_channel(hub):
    record = next(iter(hub.channels.by_id.values()))
    record.channel = replace(record.channel, next_offered_id=7)


def learn_an_address(hub):
    hub.dialler._addresses[b"\2" * 33] = "127.0.0.1:9735"


def hear_of_a_fee(hub):
    scid, channel = next(iter(hub.graph.channels.items()))
    hub.graph.channels[scid] = replace(channel, update_1=None)


def store_nonsense(hub):
    hub.store.commit([(CHANNELS.put, [(b"\0" * 32, 0, b"nonsense", 0)])])


FLAWS = {
    change_a_channel: "next_offered_id 7, and stored is 0",
    learn_an_address: "address 0202",
    hear_of_a_fee: "channel of the graph",
    store_nonsense: "could not start after a kill",
}


@pytest.mark.parametrize("flaw", FLAWS, ids=lambda flaw: flaw.__name__)
def test_unstored_state_is_detected_without_a_kill(flaw):
    async def story():
        async with built() as stage:
            hub = stage.hub.backend
            await hub.journal.settled()
            before = list(unstored(hub, stage.world.reader()))
            flaw(hub)
            after = await stage.audit.look("hub")
        return before, after

    before, after = run(story())
    assert before == []
    assert any(FLAWS[flaw] in told for told in after)
