"""A change of the node's settings is accepted only if every backend can start with it, and nothing else undoes it."""

import random

import pytest
from joined_cluster import refusal, until
from settings_site import Host, SettingsSite

from node.config import scope
from node.errors import ErrorCode, Invalid, Misconfigured, Refused

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]

ASSUME, ZERO_FEE, COMMAND = "assume_channels_valid", "features.zero_fee_commitments", "channel_backup.command"


@pytest.fixture
async def single(tmp_path, chain):
    site = SettingsSite(tmp_path, chain)
    yield site
    await site.end()


@pytest.fixture
async def site(tmp_path, chain, postgres, monkeypatch):
    monkeypatch.setattr("node.backend.settings.POLL_S", 0.02)
    monkeypatch.setattr("node.backend.settings.VERDICT_POLL_S", 0.02)
    monkeypatch.setattr("node.backend.store.leadership.MAX_WAIT_S", 0.03)
    made = SettingsSite(tmp_path, chain, postgres.database())
    made.main.lines = {ASSUME: True, "alias": "filed"}
    yield made
    await made.end()


async def with_standby(site: SettingsSite, **facts) -> Host:
    await site.start(site.main)
    await site.start(other := await site.add_host("other", **facts))
    return other


async def test_a_change_with_which_the_backend_could_not_start_is_refused(single):
    single.main.lines, single.main.is_pruned, single.main.core_version = {ASSUME: True}, True, 28
    await single.start(single.main)
    assert "is pruned" in str(await refusal(single.api.setconfig(unset=[ASSUME])))
    assert "Bitcoin Core 28" in str(await refusal(single.api.setconfig(values={ZERO_FEE: True})))
    await single.halt(single.main)
    assert "is pruned" in str(await refusal(single.offline(single.main, unset=[ASSUME])))
    await single.start(single.main)


async def test_a_stored_setting_that_stops_the_start_is_changed_without_a_backend(single):
    await single.start(single.main)
    await single.api.setconfig(values={ZERO_FEE: True})
    single.main.is_pruned, single.main.core_version = True, 28
    with pytest.raises(
        Misconfigured, match=f"The database sets {ZERO_FEE}: change that with `lnnode config set`"
    ):
        await single.restart(single.main)
    await single.offline(single.main, values={ASSUME: True})  # one repair at a time
    await single.offline(single.main, unset=[ZERO_FEE], author="ann")
    await single.start(single.main)
    assert (await single.api.getconfig())["history"][-1]["author"] == "ann via the database"


async def test_a_command_without_a_backend_beats_an_earlier_edit_and_gets_a_trial(single, tmp_path):
    await single.start(single.main)
    await single.halt(single.main)
    single.main.lines = {"alias": "edited", "color": "000000"}
    assert "trial backup failed" in str(await refusal(single.offline(single.main, values={COMMAND: "false"})))
    await single.offline(single.main, values={"alias": "set"})
    await single.start(single.main)
    assert (await single.value("alias"), await single.value("color")) == ("set", "000000")
    assert "has it open" in str(await refusal(single.offline(single.main, values={"alias": "again"})))


async def test_the_files_remedy_for_a_bitcoind_that_was_pruned_later_starts_the_node_and_undoes_nothing(
    single,
):
    single.main.lines = {ASSUME: True}
    await single.start(single.main)
    await single.api.setconfig(unset=[ASSUME])
    single.main.is_pruned = True
    await single.restart(single.main)
    assert await single.value(ASSUME) is False
    assert "so it uses its file's" in await single.alarms()


async def test_a_standby_objects_also_while_it_is_down(site):
    other = await with_standby(site, is_pruned=True)
    assert "on other: it could not start" in str(await refusal(site.api.setconfig(unset=[ASSUME])))
    await site.halt(other)
    assert "on other, which is down" in str(await refusal(site.api.setconfig(unset=[ASSUME])))
    assert (await site.api.setconfig(values={"alias": "set"}))["unchecked"] == ["other"]
    await site.halt(site.main)
    assert "on other, which is down" in str(await refusal(site.offline(site.main, unset=[ASSUME])))
    await site.offline(site.main, unset=[ASSUME], force=True)
    await site.start(site.main)
    await site.start(other)
    assert "other may not start with the node's settings: bitcoind.url" in await site.alarms()


async def test_nothing_is_changed_past_a_leader(site):
    other = await with_standby(site)
    refused = await refusal(site.offline(other, values={"alias": "past"}))
    assert (refused.error_code, await site.value("alias")) == (ErrorCode.NOT_LEADER, "filed")


async def test_a_refused_edit_does_not_strike_at_the_takeover(site):
    other = await with_standby(site, core_version=28)
    other.lines = {ZERO_FEE: True}
    await site.restart(other)
    assert "other: the edits of its file are not in force" in await site.alarms()
    await site.halt(site.main)
    assert (site.leading, await site.value(ZERO_FEE)) == (other, False)


async def test_a_backend_that_missed_a_backup_command_tries_it_and_an_alarm_names_its_failure(site, tmp_path):
    other, works = await with_standby(site), tmp_path / "works"
    await site.halt(other)
    works.touch()
    await site.api.setconfig(values={COMMAND: f"test -e {works}"})
    works.unlink()
    await site.start(other)
    await until(lambda: site.leader.settings.record.backend("other").trial_failure)
    await site.halt(site.main)
    assert "other cannot make the static channel backup" in await site.alarms()
    works.touch()
    await site.restart(other)
    await until(lambda: not site.leader.settings.record.untried("other"))
    assert "cannot make" not in await site.alarms()


CHOICES = {
    "alias": ["lnnode", "a", "b"],
    "fees.ppm": [200, 1, 2],
    "limits.connections": [50_000, 900],
    ASSUME: [False, True],
    ZERO_FEE: [False, True],
    COMMAND: ["", "cat > /dev/null", "exit 1"],
}
STEPS = 25


class Story:
    """Draws steps, and keeps its own account of what the settings must be."""

    def __init__(self, site: SettingsSite, rng: random.Random) -> None:
        self.site, self.rng = site, rng
        self.values = {key: choices[0] for key, choices in CHOICES.items()} | site.main.lines
        self.commanded: set[str] = set()

    def is_good(self, key: str, value) -> bool:
        return value != "exit 1" and all(
            host.can_start(self.values | {key: value}) for host in self.site.hosts
        )

    def draw(self):
        key = self.rng.choice(list(CHOICES))
        return key, self.rng.choice(CHOICES[key])

    def standby(self) -> Host:
        return next(host for host in self.site.hosts if host.backend is None)

    async def command(self, change) -> None:
        key, value = self.draw()
        try:
            await change(values={key: value})
        except Invalid:
            assert not self.is_good(key, value)
        else:
            assert self.is_good(key, value)
            self.values[key] = value
            self.commanded.add(key)

    async def config_set(self) -> None:
        await self.command(self.site.api.setconfig)

    async def config_set_without_the_standby(self) -> None:
        await self.site.halt(host := self.standby())
        await self.config_set()
        await self.site.start(host)

    async def config_set_without_backends(self) -> None:
        site, leader, standby = self.site, self.site.leading, self.standby()
        await site.halt(standby)
        await site.halt(leader)
        await self.command(lambda **arguments: site.offline(leader, **arguments))
        for host in self.rng.sample(site.hosts, 2):
            await site.start(host)

    async def edit(self) -> None:
        host, (key, value) = self.rng.choice(self.site.hosts), self.draw()
        before, default = host.lines.get(key, CHOICES[key][0]), CHOICES[key][0]
        host.lines[key] = value
        await self.site.restart(host)
        is_idle_removal = value == default and (key in self.commanded or before != self.values[key])
        if value != before and not is_idle_removal and self.is_good(key, value):
            self.values[key] = value
            self.commanded.discard(key)

    async def failover(self) -> None:
        await self.site.restart(self.site.leading)

    async def replace_host(self) -> None:
        """Its file is new, or an old copy."""
        lost = self.standby()
        lines = self.rng.choice([{}, {"alias": "stale", "fees.ppm": 77}])
        facts = {"lines": lines, "is_pruned": lost.is_pruned, "core_version": lost.core_version}
        await self.site.start(await self.site.add_host(lost.name, **facts))

    async def recover(self) -> None:
        leader, standby = self.site.leading, self.standby()
        await self.site.halt(standby)
        await self.site.halt(leader)
        await self.site.recover(leader)
        await self.site.start(standby)


@pytest.mark.parametrize("seed", range(3))
async def test_the_settings_are_the_last_accepted_ones_and_every_backend_starts(site, seed):
    rng = random.Random(seed)
    site.main.is_pruned, site.main.core_version = seed % 3 == 0, rng.choice([28, 30])
    await with_standby(site, is_pruned=seed % 3 == 1, core_version=rng.choice([28, 30]))
    story = Story(site, rng)
    steps = [story.config_set, story.edit] * 2 + [story.failover, story.replace_host, story.recover]
    steps += [story.config_set_without_the_standby, story.config_set_without_backends]
    done = []
    for step in (*rng.sample(steps, len(steps)), *rng.choices(steps, k=STEPS - len(steps)), story.failover):
        done.append(step.__name__)
        try:
            await step()
        except Refused as error:
            pytest.fail(f"{done}: {error}")
        assert (await site.api.getconfig())["values"] == scope.DEFAULTS | story.values, done
