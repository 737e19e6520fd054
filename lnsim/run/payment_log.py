"""A line for each payment that a run offers, as CSV or JSON Lines, written when its outcome is known."""

import csv
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import astuple

from node.errors import Refused
from node.inputs.text import csv_cell


class PaymentLogLine(Struct, frozen=True, kw_only=True):
    """A dropped payment was never generated, and has no payer, payee or amount."""

    at_s: float  # its intended start
    workload: str
    outcome: str  # settled, failed, unknown, pending or dropped
    payer: str = ""
    payee: str = ""
    kind: str = ""
    amount_msat: int | None = None
    fee_msat: int | None = None
    latency_s: float | None = None
    service_s: float | None = None
    reason: str = ""
    route: str = ""  # the nodes of a settled payment: "a>hub>b", and "|" between MPP parts


PaymentLog = Callable[[PaymentLogLine], None]


@contextmanager
def payment_log(path: Path | None) -> Iterator[PaymentLog | None]:
    """Raises Refused. A full disk is reported at the end, so that it does not break off the run."""
    if path is None:
        yield None
        return
    if path.suffix not in (".csv", ".jsonl"):
        raise Refused(f"--payments {path}: name a file that ends with .csv or .jsonl")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        file = path.open("w", encoding="utf-8", newline="")
    except OSError as error:
        raise Refused(f"--payments {path}: {error.strerror}; name another file") from None
    rows, errors = csv.writer(file, lineterminator="\n"), list[OSError]()

    def write(line: PaymentLogLine) -> None:
        try:
            if path.suffix == ".csv":
                rows.writerow(csv_cell(each) if isinstance(each, str) else each for each in astuple(line))
            else:
                file.write(msgspec.json.encode(line).decode() + "\n")
        except OSError as error:
            errors[:] = [error]

    if path.suffix == ".csv":
        rows.writerow(PaymentLogLine.__struct_fields__)
    try:
        yield write
    finally:
        try:
            file.close()
        except OSError as error:
            errors[:] = [error]
    if errors:
        raise Refused(f"--payments {path}: {errors[0].strerror}; the file is incomplete")
