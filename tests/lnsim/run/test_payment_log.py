"""`--payments FILE`: a line for each payment offered."""

import csv
import json
from collections import Counter

import pytest
from stand_in import Server, measure, paying, scenario_of

from lnsim.run.payment_log import PaymentLogLine, payment_log
from node.errors import Refused


@pytest.mark.parametrize("name", ["payments.csv", "payments.jsonl"])
def test_the_lines_agree_with_the_counts(tmp_path, name):
    load = paying(name="till", rate_per_s=5, max_in_flight=2, amount_msat=(3_000, 3_000))
    with payment_log(path := tmp_path / name) as log:
        measure(Server(10, stall=(2, 99)), scenario_of(load, duration_s=4), drain_s=1, log=log)
    text = path.read_text().splitlines()
    lines = list(csv.DictReader(text) if path.suffix == ".csv" else map(json.loads, text))
    assert Counter(line["outcome"] for line in lines) == {"settled": 10, "dropped": 8, "pending": 2}
    first = lines[0]
    assert (first["workload"], {first["payer"], first["payee"]}) == ("till", {"shops1", "shops2"})
    assert [float(first[key]) for key in ("at_s", "amount_msat", "fee_msat", "latency_s")] == [
        0.1,
        3_000,
        7,
        0.1,
    ]


def test_another_format_is_refused_before_the_run(tmp_path):
    with pytest.raises(Refused, match=r"ends with \.csv or \.jsonl"), payment_log(tmp_path / "payments.xls"):
        pytest.fail("the run began")


def test_a_full_disk_is_reported_after_the_run(tmp_path):
    (path := tmp_path / "full.jsonl").symlink_to("/dev/full")
    with pytest.raises(Refused, match="the file is incomplete"), payment_log(path) as log:
        log(PaymentLogLine(at_s=0.0, workload="", outcome="dropped"))
