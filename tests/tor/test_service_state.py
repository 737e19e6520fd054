"""The keeper's decisions as transcripts, and what holds after any course of events."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tor import publishing
from tor.config import Config, TargetConfig
from tor.service_options import NOWHERE
from tor.service_state import (
    AnnounceAddress,
    ApplyFailed,
    ApplyPorts,
    ControlConnected,
    ControlLost,
    DescriptorUploaded,
    DrainTarget,
    LogEffect,
    PortsApplied,
    ServiceObserved,
    ServiceRules,
    ServiceTick,
    TargetProbed,
    TargetsChanged,
    new_state,
    step,
    wanted,
)
from tor.status import status

ONION = "o" * 56
RED, BLUE = "10.0.0.1:9735", "10.0.0.2:9735"
BOTH = (f"9735 {RED}", f"9735 {BLUE}")


class Play:
    """A keeper fed with events, on a clock of its own."""

    def __init__(self, *targets, replace_s=0.0):
        targets = targets or (TargetConfig(address=RED), TargetConfig(address=BLUE))
        self.state = new_state(ServiceRules(port=9735, rise=2, fall=2, replace_s=replace_s), targets)
        self.now_s = 100.0

    def __call__(self, *events):
        """The effects of these events, log lines left out."""
        effects = []
        for event in events:
            self.state, more = step(self.state, event, self.now_s)
            effects += [each for each in more if not isinstance(each, LogEffect)]
        return effects

    def up(self, *addresses):
        return self(*(TargetProbed(each, True, "") for each in addresses))

    def down(self, *addresses):
        return self(*(TargetProbed(each, False, "refused") for each in addresses))


def serving(**settings):
    play = Play(**settings)
    play.up(RED, BLUE)
    play(ControlConnected("0.4.9.11"), PortsApplied(1, BOTH, ONION))
    return play


def test_tor_is_configured_once_every_target_was_checked():
    play = Play()
    assert play(ControlConnected("0.4.9.11")) == []
    assert play.up(RED) == []
    assert play.up(BLUE) == [ApplyPorts(1, BOTH, replaces=False)]
    assert play(ServiceTick()) == []  # one at a time
    assert play(PortsApplied(1, BOTH, ONION)) == [AnnounceAddress(ONION)]


def test_the_second_failed_check_takes_a_target_out_and_two_good_ones_put_it_back():
    play = serving()
    assert play.down(RED) == []
    assert play.up(RED) == []
    assert play.down(RED) == []
    assert play.down(RED) == [ApplyPorts(1, BOTH[1:], replaces=True)]
    assert play(PortsApplied(1, BOTH[1:], ONION)) == []
    assert play.up(RED) == []
    assert play.up(RED) == [ApplyPorts(1, BOTH, replaces=True)]


def test_changes_during_an_apply_are_applied_next():
    play = serving()
    assert play.down(RED, RED) == [ApplyPorts(1, BOTH[1:], replaces=True)]
    assert play.up(RED, RED) == []
    assert play(PortsApplied(1, BOTH[1:], ONION)) == [ApplyPorts(1, BOTH, replaces=True)]


def test_with_every_target_down_all_are_kept():
    play = serving()
    play.down(RED, RED)
    play(PortsApplied(1, BOTH[1:], ONION))
    assert play.down(BLUE, BLUE) == [ApplyPorts(1, BOTH, replaces=True)]


def test_drained_targets_get_nothing_even_if_no_other_is_left():
    play = serving()
    assert play(DrainTarget(RED, on=True)) == [ApplyPorts(1, BOTH[1:], replaces=True)]
    play(PortsApplied(1, BOTH[1:], ONION))
    assert play(DrainTarget(BLUE, on=True)) == [ApplyPorts(1, (f"9735 {NOWHERE}",), replaces=True)]


def test_a_new_control_connection_reapplies_and_old_events_are_ignored():
    play = serving()
    assert play(ControlLost("closed")) == []
    assert play(ControlConnected("0.4.9.11")) == [ApplyPorts(2, BOTH, replaces=False)]
    assert play(ServiceObserved(1, BOTH, 0), PortsApplied(1, BOTH, ONION), ApplyFailed(1, "late")) == []
    assert play.state.busy
    assert play(PortsApplied(2, BOTH, ONION)) == []  # the address is known


def test_a_service_from_the_torrc_is_configured_all_the_same():
    """Its address is to be announced, and its options may have changed, though a target was slow to be checked."""
    play = Play()
    play.up(RED)
    assert play(ControlConnected("0.4.9.11"), ServiceObserved(1, BOTH, 0)) == []
    assert play.up(BLUE) == [ApplyPorts(1, BOTH, replaces=False)]
    assert play(ApplyFailed(1, "another tor answers"), ServiceObserved(1, BOTH, 0)) == []
    play.now_s += 1
    assert play(ServiceTick()) == [ApplyPorts(1, BOTH, replaces=False)]
    assert play(PortsApplied(1, BOTH, ONION)) == [AnnounceAddress(ONION)]
    assert play(ServiceObserved(1, BOTH, 0), ServiceTick()) == []


def test_a_service_that_tor_forgot_is_configured_again():
    play = serving()
    assert play(ServiceObserved(1, BOTH, 3)) == []
    assert play.state.circuits == 3
    assert play(ServiceObserved(1, None, 0)) == [ApplyPorts(1, BOTH, replaces=False)]
    assert play.state.published_s is None


def test_failures_are_tried_again_ever_more_slowly():
    play = Play()
    play.up(RED, BLUE)
    assert play(ControlConnected("0.4.9.11")) == [ApplyPorts(1, BOTH, replaces=False)]
    pauses_s = []
    for _ in range(8):
        assert play(ApplyFailed(1, "no")) == []
        failed_s = play.now_s
        while not play(ServiceTick()):
            play.now_s += 0.25
        pauses_s.append(play.now_s - failed_s)
    assert pauses_s == [0.5, 1, 2, 4, 8, 15, 15, 15]
    assert play.state.problem == "no"


def test_an_ephemeral_service_is_replaced_at_most_so_often():
    play = serving(replace_s=30.0)
    assert play.down(RED, RED) == []
    play.now_s += 29.9
    assert play(ServiceTick()) == []
    play.now_s += 0.1
    assert play(ServiceTick()) == [ApplyPorts(1, BOTH[1:], replaces=True)]


def test_descriptors_of_other_services_do_not_count():
    play = serving()
    play(DescriptorUploaded("x" * 56, ok=True), DescriptorUploaded(ONION, ok=False))
    assert (play.state.uploads, play.state.failed_uploads, play.state.published_s) == (0, 1, None)
    play(DescriptorUploaded(ONION, ok=True))
    assert (play.state.uploads, play.state.published_s) == (1, 100.0)


def test_a_descriptor_that_every_directory_refuses_is_a_problem_until_one_takes_it():
    play = serving()

    def problem():
        return status(play.state, Config(), play.now_s, publishing.AnnounceState(announce=True))["problem"]

    play(DescriptorUploaded(ONION, ok=False))
    assert "is this host's clock right?" in problem()
    play(ControlLost("restarted"), ControlConnected("0.4.9.11"), PortsApplied(2, BOTH, ONION))
    assert problem() is None
    play(
        DescriptorUploaded(ONION, ok=False),
        DescriptorUploaded(ONION, ok=True),
        DescriptorUploaded(ONION, ok=False),
    )
    assert problem() is None
    assert play.state.failed_uploads == 3


def test_new_targets_keep_what_is_known_of_the_old():
    play = serving()
    play(DrainTarget(RED, on=True), PortsApplied(1, BOTH[1:], ONION))
    white = "10.0.0.3:9735"
    assert play(TargetsChanged((TargetConfig(address=RED, weight=2), TargetConfig(address=white)))) == []
    assert play.up(white) == [ApplyPorts(1, (f"9735 {white}",), replaces=True)]
    assert play(PortsApplied(1, (f"9735 {white}",), ONION), DrainTarget(RED, on=False)) == [
        ApplyPorts(1, (f"9735 {RED}", f"9735 {RED}", f"9735 {white}"), replaces=True)
    ]


ADDRESSES = st.sampled_from([RED, BLUE])
EVENTS = st.one_of(
    st.builds(TargetProbed, ADDRESSES, st.booleans(), st.just("")),
    st.builds(DrainTarget, ADDRESSES, st.booleans()),
    st.just(ControlConnected("0.4.9.11")),
    st.just(ControlLost("closed")),
    st.just(ServiceTick()),
    st.booleans(),  # tor's answer to what it was told: done, or not
)


@settings(max_examples=150)
@given(st.lists(EVENTS, max_size=60))
def test_one_thing_at_a_time_and_in_the_end_tor_has_what_it_should(course):
    play = Play()
    asked = None
    for drawn in [
        *course,
        ControlConnected("0.4.9.11"),
        *[TargetProbed(each, True, "") for each in (RED, BLUE)] * 2,
    ]:
        play.now_s += 20
        event = drawn
        if isinstance(drawn, bool):
            if asked is None:
                continue
            event = PortsApplied(asked.term, asked.ports, ONION) if drawn else ApplyFailed(asked.term, "no")
            asked = None
        effects = [each for each in play(event) if isinstance(each, ApplyPorts)]
        if isinstance(event, ControlConnected | ControlLost):
            asked = None
        assert len(effects) + (asked is not None) <= 1
        asked = effects[0] if effects else asked
    while asked is not None:
        effects = play(PortsApplied(asked.term, asked.ports, ONION))
        asked = next((each for each in effects if isinstance(each, ApplyPorts)), None)
    assert play.state.serving == wanted(play.state) is not None
    drained = {each.address for each in play.state.targets if each.drained}
    assert not any(line.split()[1] in drained for line in play.state.serving)
