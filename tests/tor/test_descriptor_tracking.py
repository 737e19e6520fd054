"""Whose descriptor it is that a directory has: tor's events and directories' answers in, a verdict out."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tor.descriptor import HsDirResponse, OnionDescriptor
from tor.descriptor_tracking import (
    MAX_PERIODS,
    MAX_ROUNDS,
    MAX_TAKERS,
    DescriptorCreated,
    DescriptorOwner,
    OwnDescriptors,
    UploadAccepted,
    UploadFailed,
    UploadStarted,
    after_tor_restart,
    apply_event,
    is_foreign,
    judge_response,
    next_hsdir,
    parse_hs_desc,
    period_to_fetch,
)

ONION = "o" * 56
# The blinded keys of the two periods that a tor publishes for; it shows its descriptor of the first.
SHOWN, HIDDEN = b"c" * 32, b"n" * 32
A, B = "A" * 40, "B" * 40
OURS, ANOTHERS, UNKNOWN = DescriptorOwner.OURS, DescriptorOwner.ANOTHERS, DescriptorOwner.UNKNOWN


@pytest.mark.parametrize(
    ("found", "says"),
    [
        (OnionDescriptor(SHOWN, b"s", 9), False),  # our own
        (OnionDescriptor(SHOWN, b"t", 6), False),  # ours, from before a restart
        (OnionDescriptor(SHOWN, b"t", 8), True),
        (OnionDescriptor(HIDDEN, b"t", 8), False),  # of the other period
    ],
)
def test_another_tors_descriptor_is_newer_and_has_another_signing_key(found, says):
    assert is_foreign(found, OnionDescriptor(SHOWN, b"s", 7)) is says


def test_hs_desc_events_are_parsed():
    key = base64.b64encode(HIDDEN).decode().rstrip("=")
    assert parse_hs_desc(f"HS_DESC CREATED {ONION} UNKNOWN UNKNOWN {key}") == DescriptorCreated(HIDDEN)
    assert parse_hs_desc(f"HS_DESC UPLOAD {ONION} UNKNOWN ${A}~relay {key} HSDIR_INDEX=0") == UploadStarted(
        A, HIDDEN
    )
    assert parse_hs_desc(f"HS_DESC UPLOADED {ONION} UNKNOWN ${A}~relay") == UploadAccepted(A)
    assert parse_hs_desc(f"HS_DESC FAILED {ONION} UNKNOWN ${A} REASON=UPLOAD_REJECTED") == UploadFailed(A)
    assert parse_hs_desc(f"HS_DESC REQUESTED {ONION} NO_AUTH ${A}~relay {key}") is None
    assert parse_hs_desc(f"HS_DESC CREATED {ONION}") is None
    assert parse_hs_desc("HS_DESC") is None


class Play:
    """Directories, our tor and others of its key; what is known of them here, and what is made of it.

    A tor is a letter, which stands for its signing key; time passes with each thing that it publishes.
    """

    def __init__(self, asked_for=HIDDEN):
        self.known = OwnDescriptors()
        self.asked_for = asked_for
        self.held = {}
        self.now = 0
        self.life = "1"
        self.shown = None

    def start(self, told=True):
        """Our tor, with new signing keys and a new control connection; `told`: that was there soon enough."""
        self.life += "1"
        self.shown = None
        self.known = after_tor_restart(self.known)
        if told:
            self.hear(DescriptorCreated(SHOWN), DescriptorCreated(HIDDEN))

    def hear(self, *events):
        for event in events:
            self.known = apply_event(self.known, event)

    def publish(self, *directories, tor="ours", told=True):
        """`told`: our tor says so, and somebody listens."""
        self.now += 1
        for key in (SHOWN, HIDDEN):
            signed = f"{tor}{self.life if tor == 'ours' else ''}{key}".encode()
            made = OnionDescriptor(key, signed, self.now)
            if tor == "ours" and key == SHOWN:
                self.shown = made
            for directory in directories:
                self.held[directory, key] = made
                if tor == "ours" and told:
                    self.hear(UploadStarted(directory, key))
        if tor == "ours" and told:
            self.hear(*(UploadAccepted(directory) for directory in directories for _ in range(2)))

    def ask(self, directory=None, asked=None):
        """Put the question where it is to be put, or to the directory that a client drew."""
        directory = directory or next_hsdir(self.known) or A
        found = self.held.get((directory, self.asked_for))
        answer = HsDirResponse(directory, self.asked_for, found)
        self.known, verdict = judge_response(self.known, asked or self.known, answer, self.shown)
        return verdict


@pytest.fixture(params=[SHOWN, HIDDEN], ids=["first half", "second half"])
def play(request):
    """Our tor has started, in either half of a period."""
    play = Play(asked_for=request.param)
    play.start()
    return play


def test_a_foreign_descriptor_is_detected_once_an_hsdir_accepted_ours(play):
    assert next_hsdir(play.known) == ""
    play.publish(A, B)
    assert next_hsdir(play.known) in (A, B)
    assert play.ask() is OURS
    assert period_to_fetch(play.known) is None
    assert next_hsdir(play.known) == ""
    play.publish(A, B)
    assert play.ask(B) is OURS
    play.publish(B, tor="other")
    assert play.ask(A) is OURS
    assert play.ask(B) is ANOTHERS
    play.publish(A, B)
    assert play.ask(B) is OURS  # it was, and the alarm is on for three hours


@pytest.mark.parametrize("told", [True, False])
def test_a_descriptor_from_before_a_restart_is_not_foreign(play, told):
    play.publish(A, B)
    assert play.ask() is OURS
    play.start(told)
    assert play.ask(A) is UNKNOWN
    play.publish(B)
    assert play.ask(A) is not ANOTHERS
    assert play.ask(B) is OURS
    assert play.ask(A) is OURS  # an old one, with a lower number
    play.publish(A, tor="other")
    assert play.ask(A) is ANOTHERS


def test_a_service_that_tor_made_anew_has_new_keys(play):
    play.publish(A)
    assert play.ask() is OURS
    play.life += "1"
    play.hear(DescriptorCreated(SHOWN), DescriptorCreated(HIDDEN))
    play.publish(A)
    assert play.ask() is OURS


def test_after_a_restart_of_lntor_the_second_half_is_known_again_when_tor_publishes(play):
    play.publish(A, B)
    play.known = OwnDescriptors()
    assert play.ask(A) is (OURS if play.asked_for == SHOWN else UNKNOWN)
    play.publish(A, tor="other")
    assert play.ask(A) is (ANOTHERS if play.asked_for == SHOWN else UNKNOWN)
    play.publish(A, B)
    assert play.ask() is OURS
    play.publish(A, tor="other")
    assert play.ask(A) is ANOTHERS


def test_a_foreign_descriptor_mistaken_for_ours_is_detected_after_we_republish():
    play = Play(asked_for=HIDDEN)
    play.start()
    play.publish(A, B)
    play.publish(A, B, tor="other")  # before anybody asked
    assert play.ask() is OURS
    play.publish(A, B, tor="other")
    assert play.ask() is OURS
    play.publish(A, B)
    assert play.ask() is ANOTHERS


def test_the_next_period_is_learned_from_directories_that_took_it():
    play = Play(asked_for=SHOWN)
    play.start()
    play.publish(A, B)
    assert play.ask() is OURS
    assert period_to_fetch(play.known) is None  # clients do not ask for the other one yet
    play.asked_for = HIDDEN
    assert play.ask(A) is OURS
    play.publish(A, tor="other")
    assert play.ask(A) is ANOTHERS


def test_a_directory_that_does_not_keep_the_period_asked_for_leads_to_one_that_does():
    play = Play(asked_for=HIDDEN)
    play.hear(DescriptorCreated(SHOWN), UploadStarted(A, SHOWN), UploadAccepted(A))
    assert next_hsdir(play.known) == A
    assert play.ask() is UNKNOWN
    assert period_to_fetch(play.known) is None
    play.held[B, HIDDEN] = OnionDescriptor(HIDDEN, b"s", 1)
    play.hear(UploadStarted(B, HIDDEN), UploadAccepted(B))
    assert next_hsdir(play.known) == B
    assert play.ask() is OURS


def test_a_directory_that_has_lost_it_is_asked_once():
    play = Play(asked_for=HIDDEN)
    play.start()
    play.publish(A, B)
    first = next_hsdir(play.known)
    del play.held[first, HIDDEN]
    assert play.ask() is UNKNOWN
    assert {first, next_hsdir(play.known)} == {A, B}
    assert play.ask() is OURS


def test_of_two_that_a_directory_was_sent_one_answer_may_be_either():
    known = apply_event(apply_event(OwnDescriptors(), UploadStarted(A, SHOWN)), UploadStarted(A, HIDDEN))
    once = apply_event(known, UploadAccepted(A))
    assert period_to_fetch(once) is None
    assert period_to_fetch(apply_event(once, UploadAccepted(A))) is not None
    refused = apply_event(once, UploadFailed(A))
    assert period_to_fetch(apply_event(refused, UploadAccepted(A))) is None
    anew = apply_event(apply_event(once, UploadStarted(A, SHOWN)), UploadStarted(A, HIDDEN))
    assert period_to_fetch(apply_event(anew, UploadAccepted(A))) is None
    assert period_to_fetch(apply_event(apply_event(anew, UploadAccepted(A)), UploadAccepted(A))) is not None


def test_what_a_directory_took_before_it_was_made_anew_is_not_counted():
    known = OwnDescriptors()
    for event in (UploadStarted(A, HIDDEN), DescriptorCreated(HIDDEN), UploadAccepted(A)):
        known = apply_event(known, event)
    assert period_to_fetch(known) is None


def test_an_answer_teaches_nothing_where_the_directory_had_not_taken_ours_when_it_was_asked():
    play = Play(asked_for=HIDDEN)
    play.publish(A)
    play.start()
    asked = play.known
    play.hear(UploadStarted(A, HIDDEN), UploadAccepted(A))
    assert play.ask(A, asked) is UNKNOWN
    assert period_to_fetch(play.known) is not None


def test_an_answer_from_before_a_restart_is_void():
    play = Play(asked_for=HIDDEN)
    play.start()
    play.publish(A)
    asked = play.known
    play.start()
    assert play.ask(A, asked) is UNKNOWN


def test_what_is_remembered_is_bounded():
    known = OwnDescriptors()
    for number in range(200):
        key, directory = number.to_bytes(32), f"{number:040X}"
        for event in (
            DescriptorCreated(key),
            UploadStarted(directory, key),
            UploadAccepted(directory),
            UploadStarted(directory, SHOWN),
        ):
            known = apply_event(known, event)
    assert len(known.periods) == MAX_PERIODS
    assert len(known.rounds) == MAX_ROUNDS
    for number in range(200):
        known = apply_event(
            apply_event(known, UploadStarted(f"{number:040X}", HIDDEN)), UploadAccepted(f"{number:040X}")
        )
    for number in range(200):
        known = apply_event(
            apply_event(known, UploadStarted(f"D{number:039X}", HIDDEN)), UploadAccepted(f"D{number:039X}")
        )
    assert max(len(each.takers) for each in known.periods) == MAX_TAKERS


DIRECTORIES = (A, B, "C" * 40)
places = st.sets(st.sampled_from(DIRECTORIES), min_size=1)
our_doings = st.one_of(
    st.tuples(st.just("publish"), places, st.booleans()),
    st.tuples(st.just("ask"), st.sampled_from((None, *DIRECTORIES))),
    st.tuples(st.just("start"), st.booleans()),
    st.tuples(st.just("cut")),
    st.tuples(st.just("half"), st.sampled_from((SHOWN, HIDDEN))),
)
other_doings = st.tuples(st.just("other"), places)


def do(play, doing):
    match doing:
        case ("publish", directories, told):
            play.publish(*directories, told=told)
        case ("other", directories):
            play.publish(*directories, tor="other")
        case ("ask", directory):
            return play.ask(directory)
        case ("start", told):
            play.start(told)
        case ("cut",):
            play.known = after_tor_restart(play.known)
        case ("half", key):
            play.asked_for = key
    return UNKNOWN


@given(st.lists(our_doings, max_size=30))
def test_a_single_tor_never_detects_a_duplicate(doings):
    play = Play()
    play.start()
    assert ANOTHERS not in [do(play, each) for each in doings]


@given(st.lists(st.one_of(our_doings, other_doings), max_size=30), st.sampled_from((SHOWN, HIDDEN)))
def test_two_tors_that_publish_in_turn_are_always_detected(doings, asked_for):
    play = Play()
    play.start()
    for each in doings:
        do(play, each)
    play.asked_for = asked_for
    verdicts = []
    for tor in ("ours", "other", "ours"):
        play.publish(*DIRECTORIES, tor=tor)
        verdicts += [play.ask(), play.ask(A)]
    assert ANOTHERS in verdicts
