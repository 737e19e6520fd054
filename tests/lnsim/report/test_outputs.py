"""A run's result for other programs, read back by what reads such files."""

import csv
import json
from xml.etree import ElementTree as ET

import pytest
from example_run import example_run
from prometheus_client.parser import text_string_to_metric_families

from lnsim.report.outputs import OutputFile
from lnsim.report.result import Check
from node.errors import Refused

FAILED = example_run(
    expectations=[Check("payments.p99_s < 1", False, 1.5), Check("ping.late == 0", True, 0.0)],
    complaints=["a process ended \x00 by itself <f1>"],
    metrics={"payments.p99_s": 1.5, 'failures.no route to "x"': 3.0},
)


def written(text, result=FAILED):
    output = OutputFile.parse(str(text))
    output.write(result)
    return output.file


def test_csv_has_every_figure_and_every_second(tmp_path):
    with written(tmp_path / "results.csv").open() as file:
        lines = list(csv.DictReader(file))
    assert {"metric": "payments.p99_s", "at_s": "", "value": "1.5"} in lines
    assert sum(line["metric"] == "payments.settled_per_s" for line in lines) == 60


def test_junit_has_a_test_for_each_check(tmp_path):
    suite = ET.parse(written(tmp_path / "new" / "junit.xml")).getroot()
    failures = {
        case.get("name"): case[0].get("message") for case in suite if case.find("failure") is not None
    }
    assert failures == {
        "payments.p99_s < 1": "1.5 s",
        "nothing went wrong": "a process ended ? by itself <f1>",
    }
    assert (suite.get("tests"), suite.get("failures")) == ("8", "2")


def test_prometheus_has_gauges_and_reasons(tmp_path):
    text = written(f"prometheus={tmp_path / 'node.txt'}").read_text()
    samples = {s.name: s for family in text_string_to_metric_families(text) for s in family.samples}
    assert samples["lnsim_payments_p99_s"].value == 1.5
    assert samples["lnsim_holds"].value == 0
    assert samples["lnsim_failures"].labels == {
        "scenario": "frontend_churn",
        "reason": 'no route to "x"',
    }


def test_json_is_the_result(tmp_path):
    assert json.loads(written(tmp_path / "r.json").read_text())["metrics"]["payments.p99_s"] == 1.5


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (
            "results.txt",
            "--out results.txt: name a file that ends with .csv (csv), .json (json), .xml (junit)",
        ),
        ("html=page", "--out html=page: name a file that ends with"),
        ("csv=", "--out csv=: is no file"),
        ("/dev/null/x.csv", "--out /dev/null: File exists; name another directory"),
    ],
)
def test_a_file_that_can_not_be_written_is_refused_before_the_run(text, words):
    with pytest.raises(Refused) as refused:
        OutputFile.parse(text)
    assert str(refused.value).startswith(words)
