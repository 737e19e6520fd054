"""A story and its file: two nodes with their options, and the steps that they take."""

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal, get_args

import msgspec
import yaml
from msgspec import Meta, Struct

from lnsim.peers.foreign.driver import HoldInvoiceDriver, PolicyDriver, PsbtSplicingDriver, SplicingDriver
from lnsim.stories.implementations import IMPLEMENTATIONS
from node.errors import Invalid
from node.inputs.text import printable, quoted
from node.inputs.yaml_fields import resolve
from node.inputs.yaml_files import parse_mapping

MAX_STEPS = 1_000
MAX_SAT = 16_000_000  # below the limit of a channel without option_support_large_channel
MAX_REORG = 2  # less than the confirmations that a funding needs
GUIDE = "docs/simulate/stories.md"

Side = Literal["a", "b"]
SIDES: tuple[Side, Side] = ("a", "b")
Seconds = Annotated[float, Meta(ge=0, le=3_600)]
Count = Annotated[int, Meta(ge=1, le=500)]
Msat = Annotated[int, Meta(ge=1, le=1_000 * MAX_SAT)]


def other(side: Side) -> Side:
    return "b" if side == "a" else "a"


class BaseStep(
    Struct,
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    omit_defaults=True,
    tag_field="do",
    tag=lambda name: name.removesuffix("Step").lower(),
):
    """With `overlap_s`, it begins so long after the step before it has begun, and not after its end."""

    overlap_s: Seconds | None = None


class SideStep(BaseStep, frozen=True, kw_only=True):
    by: Side


class ChannelStep(SideStep, frozen=True, kw_only=True):
    """`channel` counts the open channels from the oldest, and wraps around."""

    channel: Annotated[int, Meta(ge=0)] = 0


class OpenStep(SideStep, frozen=True, kw_only=True):
    sat: Annotated[int, Meta(ge=20_000, le=MAX_SAT)] = 1_000_000
    push_sat: Annotated[int, Meta(ge=0, le=MAX_SAT)] = 0
    type: Literal["anchors", "static_remotekey"] = "anchors"
    announce: bool = True


class PayStep(ChannelStep, frozen=True, kw_only=True):
    """`count` payments at once. `all` is the most that the node sends."""

    amount_msat: Msat | Literal["all"]
    count: Count = 1


class HoldStep(ChannelStep, frozen=True, kw_only=True):
    """Payments whose HTLCs stay until a `release`."""

    amount_msat: Msat
    count: Count = 1


class ReleaseStep(BaseStep, frozen=True, kw_only=True):
    settle: bool = True


class SpliceStep(ChannelStep, frozen=True, kw_only=True):
    """In, or out if negative. `all` takes out the most that the nodes allow."""

    amount_sat: Annotated[int, Meta(ge=-MAX_SAT, le=MAX_SAT)] | Literal["all"]
    signing_s: Seconds = 0.0


class CloseStep(ChannelStep, frozen=True, kw_only=True):
    force: bool = False


class PolicyStep(SideStep, frozen=True, kw_only=True):
    ppm: Annotated[int, Meta(ge=0, le=1_000_000)]


class RestartStep(SideStep, frozen=True, kw_only=True):
    """`blocks` are mined while the node is down."""

    kill: bool = False
    blocks: Annotated[int, Meta(ge=0, le=2_016)] = 0


class FeerateStep(BaseStep, frozen=True, kw_only=True):
    per_kw: Annotated[int, Meta(ge=253, le=250_000)]


class MineStep(BaseStep, frozen=True, kw_only=True):
    blocks: Annotated[int, Meta(ge=1, le=2_016)] = 1


class ConfirmStep(BaseStep, frozen=True, kw_only=True):
    """Mine until every open, splice and close has taken effect."""


class ReorgStep(BaseStep, frozen=True, kw_only=True):
    """With `empty`, the transactions of the lost blocks stay in the mempool."""

    depth: Annotated[int, Meta(ge=1, le=MAX_REORG)] = 1
    empty: bool = False


class CutStep(BaseStep, frozen=True, kw_only=True):
    """Nothing arrives for `for_s`, and then the connection is closed."""

    for_s: Seconds = 0.0


class StallStep(BaseStep, frozen=True, kw_only=True):
    """Nothing arrives for `for_s`, and then everything does."""

    for_s: Seconds


class PauseStep(BaseStep, frozen=True, kw_only=True):
    for_s: Seconds


Step = (
    OpenStep | PayStep | HoldStep | ReleaseStep | SpliceStep | CloseStep | PolicyStep | RestartStep
    | FeerateStep | MineStep | ConfirmStep | ReorgStep | CutStep | StallStep | PauseStep
)  # fmt: skip
STEP_NAMES = [str(kind.__struct_config__.tag) for kind in get_args(Step)]


class StoryNode(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """`options` are NAME=VALUE in the implementation's own terms."""

    implementation: str
    options: tuple[str, ...] = ()

    def can(self, protocol: type) -> bool:
        return issubclass(IMPLEMENTATIONS[self.implementation].driver, protocol)


class Story(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    a: StoryNode
    b: StoryNode
    dialer: Side = "a"
    embedded_chain: bool = False
    steps: Annotated[tuple[Step, ...], Meta(min_length=1, max_length=MAX_STEPS)]

    def node(self, side: Side) -> StoryNode:
        return self.a if side == "a" else self.b


def groups(steps: Sequence[Step]) -> list[list[Step]]:
    """The steps that overlap, together."""
    grouped: list[list[Step]] = []
    for step in steps:
        if step.overlap_s is None or not grouped:
            grouped.append([])
        grouped[-1].append(step)
    return grouped


def rejection_reasons(story: Story, step: Step) -> Iterator[str]:
    """Why these two implementations cannot take this step."""
    if not isinstance(step, SideStep):
        return
    node, peer = story.node(step.by), story.node(other(step.by))
    match step:
        case OpenStep():
            for name in (node.implementation, peer.implementation):
                if step.type not in IMPLEMENTATIONS[name].driver.kinds:
                    yield f"type: {name} has no {step.type} channels; leave it out"
            if step.push_sat >= step.sat:
                yield f"push_sat: {step.push_sat} is not less than sat; lower it"
        case HoldStep() if not peer.can(HoldInvoiceDriver):
            yield f"{peer.implementation} has no hold invoices; use `pay`"
        case PolicyStep() if not node.can(PolicyDriver):
            yield f"{node.implementation} cannot be told its fees; remove the step"
        case SpliceStep():
            for end in (node, peer):
                if not end.can(SplicingDriver):
                    yield f"{end.implementation} does not splice; remove the step"
            if step.amount_sat == 0:
                yield "amount_sat: 0 changes nothing; use a positive amount to splice in, or a negative one"
            is_in = step.amount_sat != "all" and step.amount_sat > 0
            if step.signing_s and not (is_in and node.can(PsbtSplicingDriver)):
                yield "signing_s: only a splice-in of Core Lightning is signed by its user; leave it out"


def is_story(text: str) -> bool:
    """Whether a YAML file is a story and not a scenario, which has no `steps`."""
    try:
        raw = parse_mapping(text, "")
    except Invalid:
        return False
    return "steps" in raw and "topology" not in raw


def load(text: str, source: str) -> Story:
    """Raises Invalid with the field and a remedy."""
    raw = parse_mapping(text, source, "steps: []")
    try:
        story = msgspec.convert(resolve(raw, Story), Story)
    except Invalid as error:
        raise Invalid(f"{source}: {printable(str(error))}") from error
    except msgspec.ValidationError as error:
        message, _, where = printable(str(error)).partition(" - at `$.")
        remedy = (
            f"use one of {', '.join(STEP_NAMES)}" if where.endswith(".do`") else f"{GUIDE} lists the fields"
        )
        raise Invalid(f"{source}: {where.rstrip('`') or 'top level'}: {message}; {remedy}") from error
    for side in SIDES:
        check_implementation(story.node(side).implementation, f"{source}: {side}.implementation")
    for index, step in enumerate(story.steps):
        for reason in rejection_reasons(story, step):
            raise Invalid(f"{source}: steps[{index}]: {reason}")
    return story


def check_implementation(name: str, field: str) -> None:
    """Raises Invalid."""
    if name not in IMPLEMENTATIONS:
        raise Invalid(f"{field}: {quoted(name)} is unknown; use one of {', '.join(IMPLEMENTATIONS)}")


def describe(value: Step | StoryNode) -> str:
    """As one line of YAML."""
    fields = msgspec.json.decode(msgspec.json.encode(value))
    if "overlap_s" in fields:
        fields["overlap_s"] = fields.pop("overlap_s")  # last
    return yaml.safe_dump(fields, default_flow_style=True, sort_keys=False, width=1 << 20).strip()


def dump(story: Story, comment: str = "") -> str:
    """A file that `load` reads back as this story."""
    lines = [f"# {line}" for line in comment.splitlines()]
    lines += [f"{side}: {describe(story.node(side))}" for side in SIDES]
    lines += [
        f"dialer: {story.dialer}",
        *(["embedded_chain: true"] if story.embedded_chain else []),
        "steps:",
    ]
    return "\n".join([*lines, *(f"  - {describe(step)}" for step in story.steps), ""])
