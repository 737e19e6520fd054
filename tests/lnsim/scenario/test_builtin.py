import json
from pathlib import Path

import pytest
import yaml
from jsonschema import Draft202012Validator
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.scenario.library import SCHEMA, find, json_schema
from lnsim.scenario.load import load

FILES = sorted((Path(__file__).parents[3] / "scenarios").glob("*.yaml"))


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def lnsim(*arguments):
    return CliRunner().invoke(app, arguments)


def test_the_library_is_listed_and_found_by_name():
    listed = lnsim("scenarios").output
    assert all(file.stem in listed and find(Path(file.stem)).samefile(file) for file in FILES)
    assert Path(load(find(Path("shopping"))).workloads[0].file).is_file()
    assert lnsim("scenarios", "smoke").output == find(Path("smoke")).read_text()


def test_a_file_hides_the_library_and_a_directory_does_not():
    Path("smoke").write_text("duration_s: 1")
    Path("hodl").mkdir()
    assert find(Path("smoke")) == Path("smoke")
    assert find(Path("hodl")).name == "hodl.yaml"


@pytest.mark.parametrize("command", ["run", "explore", "capacity"])
def test_a_misspelt_name_gets_a_suggestion(command):
    answer = lnsim(command, "smoek")
    assert (answer.exit_code, "did you mean smoke?" in answer.output) == (2, True), answer.output


def test_the_starter_passes_and_is_never_overwritten():
    assert lnsim("new", "mine").exit_code == 0
    assert Path(SCHEMA).read_text() == lnsim("schema").output
    Draft202012Validator(json.loads(Path(SCHEMA).read_text())).validate(
        yaml.safe_load(Path("mine.yaml").read_text())
    )
    assert "schema" not in load(Path("mine.yaml")).claim
    answer = lnsim("run", "mine.yaml", "--world", "--seed", "1", "--set", "duration_s=2")
    assert answer.exit_code == 0, answer.output
    Path("mine.yaml").write_text("edited")
    assert lnsim("new", "mine.yaml").exit_code == 2
    assert Path("mine.yaml").read_text() == "edited"


def test_the_schema_accepts_the_library_and_rejects_mistakes():
    validator = Draft202012Validator(json_schema())
    for file in FILES:
        validator.validate(yaml.safe_load(file.read_text()))
    for mistake in (
        {"duration_s": 0},
        {"name": "mine"},
        {"topology": {"cluster": {"frontend": 2}}},
        {"workloads": [{"run": "paymnets"}]},
    ):
        assert not validator.is_valid({"duration_s": 1} | mistake), mistake
