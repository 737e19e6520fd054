"""Draws a story from a seed. The same seed gives the same story for the same two implementations."""

import random
from collections.abc import Callable

from msgspec.structs import replace

from lnsim.stories import model as m
from lnsim.stories.implementations import IMPLEMENTATIONS
from lnsim.stories.model import SIDES, Step, Story, StoryNode

OPTION_CHANCE = 0.3
MIN_STEPS, MAX_STEPS = 8, 16  # after the first open
MAX_OPENS = 3
OVERLAPS_S = (0.0, 0.0, 0.01, 0.03, 0.1, 0.3)
# Dust limits in use, and the amounts at which an HTLC without anchors is trimmed at the first feerate.
EDGES_SAT = (354, 546, 1_000, 354 + 1_657, 354 + 1_757, 546 + 1_657, 546 + 1_757)
COUNTS = (1, 1, 1, 3, 6, 12)  # beyond the small numbers of HTLC slots among the options
ALL_SLOTS = 31  # beyond the default of Core Lightning, Eclair and this node
SLOW_S = 70.0  # beyond the minute after which quiescence may end and a ping goes unanswered


def draw_story(first: str, second: str, seed: int, *, embedded_chain: bool = False) -> Story:
    chance = random.Random(f"story {seed}")
    a, b = _node(first, second, chance), _node(second, first, chance)
    cast = Story(a=a, b=b, dialer=chance.choice(SIDES), embedded_chain=embedded_chain, steps=())
    return replace(cast, steps=tuple(StepDrawer(cast, chance).steps()))


def _node(implementation: str, peer: str, chance: random.Random) -> StoryNode:
    rows = IMPLEMENTATIONS[implementation].options
    options = [chance.choice(row) for row in rows if chance.random() < OPTION_CHANCE]
    refused = IMPLEMENTATIONS[peer].refused_options
    return StoryNode(implementation, tuple(option for option in options if option not in refused))


class StepDrawer:
    """Draws the steps that two nodes can take."""

    def __init__(self, cast: Story, chance: random.Random) -> None:
        self._cast = cast
        self._chance = chance
        kinds = [(IMPLEMENTATIONS[node.implementation], node) for node in (cast.a, cast.b)]
        self._is_dual_funded = all(kind.dual_funding in node.options for kind, node in kinds)
        # else nobody would know which channel a payment takes
        self._max_opens = MAX_OPENS if all(kind.driver.chooses_channel for kind, _ in kinds) else 1

    def steps(self) -> list[Step]:
        chance = self._chance
        first = self._possible(self._open)
        assert isinstance(first, m.OpenStep)
        steps: list[Step] = [first, m.ConfirmStep()]
        if (
            first.push_sat < first.sat // 2 and chance.random() < 0.7
        ):  # else the peer can do little for a while
            steps.append(m.PayStep(by=first.by, amount_msat=1_000 * min(first.sat // 2, 240_000)))
        length = len(steps) + chance.randint(MIN_STEPS, MAX_STEPS)
        while len(steps) < length:
            step = self._possible(self._any)
            if (
                isinstance(step, m.OpenStep)
                and sum(isinstance(s, m.OpenStep) for s in steps) == self._max_opens
            ):
                continue
            together = [step, *self._beside(step)]
            steps += [m.ConfirmStep()] if self._needs_confirmation(steps, together) else []
            steps += together
            if isinstance(step, m.OpenStep | m.SpliceStep) and chance.random() < 0.5:
                steps.append(m.ConfirmStep())
        if chance.random() < 0.4:  # last, since the final checks pass over a closed channel
            close = m.CloseStep(by=self._side(), channel=self._channel(), force=chance.random() < 0.3)
            steps += [close, *self._beside(close)]
        return steps

    def _needs_confirmation(self, before: list[Step], together: list[Step]) -> bool:
        """Whether a node would have to replace a pending splice, and cannot."""
        last = next(step for step in reversed(before) if isinstance(step, m.ConfirmStep | m.SpliceStep))
        splicers = (self._cast.node(step.by) for step in together if isinstance(step, m.SpliceStep))
        return isinstance(last, m.SpliceStep) and not all(
            IMPLEMENTATIONS[node.implementation].replaces_splices for node in splicers
        )

    def _possible(self, draw: Callable[[], Step]) -> Step:
        while True:
            if not any(m.rejection_reasons(self._cast, step := draw())):
                return step

    def _any(self) -> Step:
        weights: dict[Callable[[], Step], int] = {
            self._pay: 8,
            self._hold: 4,
            self._splice: 6,
            self._open: 2,
            self._of_the_chain: 5,
            self._fault: 3,
            self._other: 4,
        }
        return self._chance.choices(list(weights), list(weights.values()))[0]()

    def _beside(self, step: Step) -> list[Step]:
        """What happens at the same moment: the peer does likewise, somebody pays, or a fault strikes."""
        chance = self._chance
        if not isinstance(
            step, m.OpenStep | m.PayStep | m.SpliceStep | m.CloseStep | m.ReleaseStep | m.FeerateStep
        ):
            return []
        beside: list[Step] = []
        if isinstance(step, m.PayStep | m.SpliceStep | m.CloseStep) and chance.random() < 0.25:
            beside.append(replace(step, by=m.other(step.by)))
        elif chance.random() < 0.2:
            beside.append(self._pay())
        if chance.random() < 0.3:
            is_cut = chance.random() < 0.6
            beside.append(
                m.CutStep(for_s=chance.choice((0.0, 0.5)))
                if is_cut
                else m.RestartStep(by=self._side(), kill=True)
            )
        possible = (second for second in beside if not any(m.rejection_reasons(self._cast, second)))
        return [replace(second, overlap_s=chance.choice(OVERLAPS_S)) for second in possible]

    def _side(self) -> m.Side:
        return self._chance.choice(SIDES)

    def _channel(self) -> int:
        return self._chance.choice((0, 0, 1, 2))

    def _amount_msat(self) -> int:
        chance = self._chance
        if chance.random() < 0.5:
            return 1_000 * chance.choice(EDGES_SAT) + chance.choice((-1_000, -1, 0, 1))
        return chance.choice((1, 1_000, chance.randrange(5_000_000, 150_000_000)))

    def _open(self) -> Step:
        chance = self._chance
        sat = chance.choice((300_000, 1_000_000, 5_000_000))
        return m.OpenStep(
            by=self._side(),
            sat=sat,
            push_sat=0 if self._is_dual_funded else chance.choice((0, sat // 100, sat // 2, sat // 2)),
            type="anchors" if chance.random() < 0.75 else "static_remotekey",
            announce=chance.random() < 0.7,
        )

    def _pay(self) -> Step:
        if self._chance.random() < 0.3:
            return m.PayStep(by=self._side(), channel=self._channel(), amount_msat="all")
        count = self._chance.choice(COUNTS)
        return m.PayStep(
            by=self._side(), channel=self._channel(), amount_msat=self._amount_msat(), count=count
        )

    def _hold(self) -> Step:
        count = self._chance.choice((*COUNTS, ALL_SLOTS))
        return m.HoldStep(
            by=self._side(), channel=self._channel(), amount_msat=self._amount_msat(), count=count
        )

    def _splice(self) -> Step:
        chance, by, channel = self._chance, self._side(), self._channel()
        kind = chance.choice(("in", "in", "out", "all", "all", "slow"))
        if kind == "all":
            return m.SpliceStep(by=by, channel=channel, amount_sat="all")
        amount_sat = chance.choice((20_000, 100_000, 2_000_000))
        if kind == "slow":
            return m.SpliceStep(by=by, channel=channel, amount_sat=amount_sat, signing_s=SLOW_S)
        return m.SpliceStep(
            by=by, channel=channel, amount_sat=amount_sat if kind == "in" else -amount_sat // 4
        )

    def _of_the_chain(self) -> Step:
        chance = self._chance
        steps: list[Step] = [
            m.MineStep(blocks=chance.choice((1, 1, 2, 6))),
            m.ReorgStep(depth=chance.randint(1, m.MAX_REORG), empty=chance.random() < 0.5),
            m.FeerateStep(per_kw=chance.choice((1_000, 2_000, 5_000, 10_000))),
        ]
        return chance.choices(steps, (2, 1, 2))[0]

    def _fault(self) -> Step:
        chance = self._chance
        steps: list[Step] = [
            m.CutStep(),
            m.RestartStep(
                by=self._side(), kill=chance.random() < 0.5, blocks=chance.choice((0, 0, 3, 10, 150))
            ),
            m.StallStep(for_s=chance.choice((1.0, 10.0))),
        ]
        return chance.choice(steps)

    def _other(self) -> Step:
        chance = self._chance
        steps: list[Step] = [
            m.ReleaseStep(settle=chance.random() < 0.6),
            m.PolicyStep(by=self._side(), ppm=chance.randrange(300, 5_000)),
            m.PauseStep(for_s=chance.choice((2.0, 2.0, SLOW_S))),
        ]
        return chance.choices(steps, (3, 3, 1))[0]
