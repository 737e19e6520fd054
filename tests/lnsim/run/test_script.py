"""A workload that somebody wrote in Python: the example of the library, and errors that name their line."""

from pathlib import Path

import pytest

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.scenario.load import dump, load
from node.errors import Refused

EXAMPLE = Path(__file__).parents[3] / "scenarios" / "shopping.yaml"


def example(tmp_path, code):
    """The same scenario with other code, and nothing expected."""
    (tmp_path / "shopping.py").write_text(code)
    path = tmp_path / "mine.yaml"
    path.write_text(EXAMPLE.read_text().partition("expect:")[0])
    return load(path, ["duration_s=3"])


@pytest.mark.exploration
def test_the_example_runs():
    scenario = load(EXAMPLE, ["duration_s=5", "expect=[shopping.gave_up == 0, shopping.payments.p95_s < 5]"])
    result = run_world(scenario, 1, RunInvocation("world", "", ""), QuietDisplay())
    assert result.holds, result
    assert result.metrics["shopping.tour.count"] > 5
    assert result.metrics["shopping.payments.settled"] == result.metrics["payments.settled"] > 30


@pytest.mark.exploration
@pytest.mark.parametrize(
    ("line", "words"),
    [
        (
            "await me.pay('shop', 5)",
            """ValueError: "shop" is not a group; use one of hub, customers, shops""",
        ),
        ("await me.pay('hub', 1000.5)", "ValueError: amount_msat must be a positive integer, not 1000.5"),
        ("await me.sleep(1); me.opitons", "AttributeError: 'User' object has no attribute 'opitons'"),
    ],
)
def test_an_error_ends_the_run_and_is_told_with_its_line(tmp_path, line, words):
    scenario = example(tmp_path, f"async def user(me):\n    {line}\n")
    result = run_world(scenario, 1, RunInvocation("world", "", ""), QuietDisplay())
    assert result.complaints[0].startswith(f"running: shopping.py, line 2: {words}")
    assert result.duration_s < 3


def test_an_idle_script_does_not_starve_others(tmp_path):
    scenario = example(tmp_path, "async def user(me):\n    me.count('turns')\n")
    result = run_world(scenario, 1, RunInvocation("world", "", ""), QuietDisplay())
    assert result.holds, result
    assert result.metrics["shopping.turns"] == pytest.approx(12 * 300, rel=0.1)


@pytest.mark.parametrize(
    ("code", "words"),
    [
        ("async def user(me:\n", "shopping.py, line 1: SyntaxError: '(' was never closed"),
        ("\n\nimport nothing_like_that\n", "shopping.py, line 3: ModuleNotFoundError: No module named"),
        ("def user(me): ...\n", "shopping.py: has no `async def user(me):`"),
    ],
)
def test_a_file_that_can_not_run_is_refused(tmp_path, code, words):
    with pytest.raises(Refused) as refused:
        example(tmp_path, code)
    assert f"mine.yaml: workloads[0].file: {words}" in str(refused.value)


def test_a_scenario_that_is_written_elsewhere_finds_its_file(tmp_path):
    path = tmp_path / "elsewhere.yaml"
    path.write_text(dump(load(EXAMPLE)))
    assert load(path).workloads == load(EXAMPLE).workloads
