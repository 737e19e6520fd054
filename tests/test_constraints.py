"""constraints.txt names one version of every package, for each Python that the project supports."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[1]


def wanted() -> list[Requirement]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"].values()
    return [Requirement(line) for lines in (project["dependencies"], *extras) for line in lines]


def pins(environment: dict[str, str]) -> dict[str, str]:
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    found = [Requirement(line) for line in lines if not line.lstrip().startswith("#")]
    here = [each for each in found if each.marker is None or each.marker.evaluate(environment)]
    assert len({each.name for each in here}) == len(here), "two versions of one package"
    return {each.name: str(each.specifier).removeprefix("==") for each in here}


@pytest.mark.parametrize("python", ["3.11", "3.12", "3.13"])
@pytest.mark.parametrize(
    ("system", "machine"), [("linux", "x86_64"), ("darwin", "x86_64"), ("darwin", "arm64")]
)
def test_every_package_has_one_version_that_the_project_takes(python: str, system: str, machine: str) -> None:
    environment = {"python_version": python, "python_full_version": f"{python}.0"}
    environment |= {"sys_platform": system, "platform_machine": machine}
    pinned = pins(environment)
    for requirement in (each for each in wanted() if not each.marker or each.marker.evaluate(environment)):
        name = requirement.name.lower().replace("_", "-")
        assert name in pinned, f"{name}: run `make upgrade`"
        assert requirement.specifier.contains(pinned[name], prereleases=True), f"{name}: run `make upgrade`"
