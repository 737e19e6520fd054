"""Shrinks a failing story: fewer steps, fewer options, milder steps."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from msgspec.structs import replace

from lnsim.scenario.shrinker import MAX_SHRINK_S, Shrinker
from lnsim.stories import model as m
from lnsim.stories.model import Step, Story


async def shrink(
    story: Story,
    failing_part: Callable[[Story], Awaitable[Story | None]],
    max_runs: int,
    within_s: float = MAX_SHRINK_S,
) -> Story:
    """The smallest story found. `failing_part` plays one, and returns it up to the step at which it fails alike."""
    shrinker = Shrinker(story, _smaller, max_runs, within_s, asyncio.get_running_loop().time)
    for candidate in shrinker:
        shrinker.smallest = await failing_part(candidate) or shrinker.smallest
    return shrinker.smallest


def _smaller(story: Story) -> Iterator[Story]:
    """Every story that is one change smaller, the likeliest first: a run costs up to minutes."""
    # the first open and its confirmation are nearly always needed, and so is the last step
    head, middle, tail = story.steps[:2], story.steps[2:-1], story.steps[2:][-1:]
    size = len(middle)
    while size > 1:
        for start in range(0, len(middle), size):
            yield replace(story, steps=(*head, *middle[:start], *middle[start + size :], *tail))
        size //= 2
    if story.a.options or story.b.options:
        yield replace(story, a=replace(story.a, options=()), b=replace(story.b, options=()))
    for index in range(2, len(story.steps)):
        yield _with_steps(story, index)
    for side in m.SIDES:
        node = story.node(side)
        for kept in ((), *(tuple(o for o in node.options if o != dropped) for dropped in node.options)):
            yield replace(story, **{side: replace(node, options=kept)})
    for index, step in enumerate(story.steps):
        for milder in _milder(step):
            yield _with_steps(story, index, milder)
    if len(story.steps) > 1:
        yield from (_with_steps(story, index) for index in range(2))


def _with_steps(story: Story, index: int, *steps: Step) -> Story:
    return replace(story, steps=(*story.steps[:index], *steps, *story.steps[index + 1 :]))


def _milder(step: Step) -> Iterator[Step]:
    if step.overlap_s is not None:
        yield replace(step, overlap_s=None)
    if isinstance(step, m.PayStep | m.HoldStep) and step.count > 1:
        yield replace(step, count=1)
        yield replace(step, count=step.count // 2)
    if isinstance(step, m.RestartStep) and step.blocks:
        yield replace(step, blocks=0)
    if isinstance(step, m.RestartStep) and step.kill:
        yield replace(step, kill=False)
    if isinstance(step, m.SpliceStep) and step.signing_s:
        yield replace(step, signing_s=0.0)
