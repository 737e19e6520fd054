"""What the BOLTs leave to the peer. Each choice names the requirement that allows it, or that the node must meet."""

from collections import Counter
from enum import Enum
from random import Random

ENABLED_SHARE = 0.6  # of the choices, in one seed: some faults need one choice often and another never


class Choice(Enum):
    """A requirement of docs/develop/requirements, and the chance of the choice at each opportunity."""

    PAD_WITH_PINGS = "bolt1.ping.no_answer", 1.0
    ASK_LARGEST_PONG = "bolt1.ping.answer", 0.02
    SEND_ODD_MESSAGE = "bolt1.messages.odd", 0.2
    APPEND_ODD_RECORD = "bolt1.records.odd", 0.5
    SET_ODD_FEATURE = "bolt1.init.odd", 1.0
    USE_GLOBAL_FEATURES = "bolt1.init.both_fields", 0.5
    SEND_WARNING = "bolt1.error.warning", 0.02
    DISCONNECT = "bolt2.channel_reestablish.go_on", 0.06
    ANSWER_LATE = "bolt2.commitment_signed.answer", 0.01
    ANSWER_AFTER_TIMEOUT = "bolt2.stfu.timeout", 0.015
    SIGN_LATE = "bolt2.commitment_signed.our_changes", 0.5

    READY_BEFORE_DEPTH = "bolt2.channel_ready.our_depth", 0.5
    SEND_ANOTHER_ALIAS = "bolt2.channel_reestablish.ready", 0.3
    KEEP_NO_BUFFER = "bolt2.update_add_htlc.our_buffer", 0.4
    FILL_SLOTS = "bolt2.update_add_htlc.our_count", 0.15
    REPEAT_HASH = "bolt2.update_add_htlc.same_hash", 0.15
    EXTREME_EXPIRY = "bolt2.update_add_htlc.our_expiry", 0.1
    RELAY_BAD_ONION = "bolt2.update_add_htlc.bad_onion", 0.1
    HOLD_HTLC = "bolt2.removal.our_haste", 0.4
    HOLD_UNTIL_EXPIRY = "bolt2.deadlines.offered", 0.5
    FAIL_MALFORMED = "bolt2.removal.malformed", 0.3
    RELAY_ANY_FAILURE = "bolt4.errors.truncate", 0.5
    HIGHEST_FEERATE = "bolt2.update_fee.afford", 0.5

    QUIESCE_FOR_NOTHING = "bolt2.stfu.disconnection", 0.1
    REJECT_SPLICE = "bolt2.splice_init.reply", 0.15
    ABORT = "bolt2.tx_abort.echo", 0.03
    ABORT_AFTER_SIGNATURES = "bolt2.tx_abort.signed", 0.25
    UPDATE_AFTER_ABORT = "bolt2.tx_abort.forget", 0.3
    CONTRIBUTE = "bolt2.splice.balance", 0.4
    SPLICE_OUT_TO_RESERVE = "bolt2.splice.reserve", 0.6
    NEW_FUNDING_KEY = "bolt2.splice_init.our_key", 1.0
    REQUIRE_CONFIRMED_INPUTS = "bolt2.tx_add_input.our_confirmed", 0.5
    REMOVE_FROM_TRANSACTION = "bolt2.tx_remove.own", 0.4
    SMALLEST_RBF_STEP = "bolt2.tx_init_rbf.feerate", 0.5

    SHUTDOWN_BEFORE_READY = "bolt2.shutdown.time", 0.05
    FUTURE_SEGWIT_SCRIPT = "bolt2.shutdown.script", 0.7
    CHANGE_CLOSE_SCRIPT = "bolt2.closing_complete.new_script", 0.7
    DROP_OWN_OUTPUT = "bolt2.closing_complete.our_lesser_part", 0.3
    OMIT_FEE_RANGE = "bolt2.closing_signed.between", 0.7

    def __init__(self, requirement: str, share: float) -> None:
        self.requirement = requirement
        self.share = share


class Choices:
    """Draws the peer's choices, and counts those that it takes."""

    def __init__(self, rng: Random) -> None:
        self.random = rng
        self.taken: Counter[Choice] = Counter()
        self.is_plain = False  # takes none, while the run checks that the channel works
        self._enabled = {choice for choice in Choice if rng.random() < ENABLED_SHARE}

    def takes(self, choice: Choice) -> bool:
        is_taken = not self.is_plain and choice in self._enabled and self.random.random() < choice.share
        if is_taken:
            self.taken[choice] += 1
        return is_taken
