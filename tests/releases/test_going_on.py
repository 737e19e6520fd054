"""Nodes as a release left them, with everything under way, go on in this one: nothing is lost, stuck or paid twice."""

import os

import lsp_scene
import pytest
import splice_scene
from comeback import Return
from databases import PostgresPlace
from kept import DISTINCT, RELEASES, kept
from scene import ALICE
from town import TODAY

from lnsim.stages.world.loop import run
from node.config.model import BackendConfig

pytestmark = pytest.mark.exploration


async def go_on(found, opened=None, peers=TODAY, moved_to=""):
    """`peers`: their program. Alice's is today's."""
    town = await found.town(seed=2)
    try:
        for citizen in town.citizens.values():
            citizen.program = TODAY if citizen.name == ALICE else peers
        if moved_to:
            from node.backend.store import transfer

            config = BackendConfig(data_dir=str(town[ALICE].directory))
            transfer.to_postgres(config, moved_to, lambda _: None, os.urandom)
            town[ALICE].database, opened = moved_to, PostgresPlace(moved_to).open
        back = Return(town)
        await back.start(opened() if opened else None)
        await back.decide()
        await back.bury()
        await back.pay()
        await back.check()
        if "ruth" in town.citizens:  # from release 0.3.0 on
            await lsp_scene.go_on(town)
        if "uma" in town.citizens:  # from release 0.4.0 on
            await splice_scene.go_on(town)
        assert town.world.complaints == []
    finally:
        town.close()


@pytest.mark.parametrize("release", RELEASES)
def test_on_sqlite(release):
    run(go_on(kept(release)))


@pytest.mark.parametrize("release", DISTINCT)
def test_on_postgresql(release, postgres):
    """Alice's is there, her peers' are on SQLite."""
    found = kept(release)
    run(go_on(found, PostgresPlace(found.on_postgres(postgres)).open))


def test_after_a_move_from_sqlite_to_postgresql(postgres):
    """With HTLCs at every stage."""
    run(go_on(kept("0.2.0"), moved_to=postgres.database()))


@pytest.mark.parametrize("release", DISTINCT)
def test_with_peers_that_did_not_change(release):
    """They run the program of that release, in the same world."""
    found = kept(release)
    run(go_on(found, peers=found.program))
