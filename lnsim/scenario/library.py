"""The scenario library that ships with lnsim, and the commands that help to begin a scenario."""

import json
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated, Any, NoReturn

import msgspec
import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from lnsim.scenario.load import claim_of
from lnsim.scenario.model import Scenario
from lnsim.scenario.values import allow_in_schema
from node.errors import Refused
from node.inputs.files import read_text
from node.inputs.text import printable_lines

WRONG_FILE = 2
LIBRARY = Path(__file__).with_name("builtin")  # in a clone a link to scenarios/, in a wheel a copy
SCHEMA = "lnsim.schema.json"
STARTER = f"""\
# Four shops pay each other through the node, and nearly all payments succeed within two seconds.

# yaml-language-server: $schema={SCHEMA}
duration_s: 10s
topology:
  cluster: {{frontends: 2}}  # the node under test, called hub
  peers:
    shops: {{count: 4, channels: {{capacity_sat: 2M sat}}}}
workloads:
  - {{run: payments, payers: [shops], payees: [shops], rate_per_s: 5, amount_msat: [1 sat, 1k sat]}}
  # - {{run: kill, what: frontend, start_s: 4s}}
expect:
  - payments.success_ratio >= 95%
  - payments.p99_s < 2s
"""

ScenarioFile = Annotated[
    Path, typer.Argument(help="A YAML file, a name from `lnsim scenarios`, a sim-ln file or a Polar network.")
]


def find(file: Path) -> Path:
    """The file itself, or for a bare name that is no file, the library's. Raises Refused."""
    if file.is_file() or file.suffix or len(file.parts) != 1:
        return file
    known = _files()
    if file.name not in known:
        similar = "".join(f"; did you mean {name}?" for name in get_close_matches(file.name, known, 1))
        raise Refused(f"{file}: is neither a scenario file nor a name from `lnsim scenarios`{similar}")
    return known[file.name]


def json_schema() -> dict[str, Any]:
    """Types and ranges of a scenario file. What depends on several fields is checked only by `load`."""
    found = msgspec.json.schema(Scenario)
    for each in found["$defs"].values():
        allow_in_schema(each.get("properties", {}))
    top = found["$defs"].pop("Scenario")
    del top["properties"]["name"], top["properties"]["claim"]  # they come from the file's name and comment
    top["description"] = "An lnsim scenario: a network, its workloads, and what must be true of the run."
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **top, "$defs": found["$defs"]}


def scenarios(
    name: Annotated[
        str | None, typer.Argument(help="Print this scenario's file instead of the list.")
    ] = None,
) -> None:
    """List the built-in scenarios, which `lnsim run NAME` runs."""
    known = _files()
    if name is not None:
        if name not in known:
            _fail(f"{name}: no such scenario; known: {', '.join(known)}")
        typer.echo(read_text(known[name]), nl=False)
        return
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_column(style="bold", no_wrap=True)
    for each, file in known.items():
        table.add_row(each, Text(claim_of(read_text(file)).partition("\n")[0]))
    Console().print(table)


def new(file: Annotated[Path, typer.Argument(help="The file to create.")] = Path("scenario.yaml")) -> None:
    """Write a starter scenario, and beside it the JSON Schema for editors."""
    file = file if file.suffix else Path(f"{file}.yaml")
    try:
        with file.open("x") as created:
            created.write(STARTER)
        file.with_name(SCHEMA).write_text(_schema_text())
    except OSError as error:
        _fail(f"{error.filename}: {error.strerror}; name a new file in a writable directory")
    typer.echo(f"wrote {file} and {file.with_name(SCHEMA)}; try: lnsim run {file}")


def schema() -> None:
    """Print the JSON Schema of scenario files."""
    typer.echo(_schema_text(), nl=False)


def _schema_text() -> str:
    return json.dumps(json_schema(), indent=2) + "\n"


def _files() -> dict[str, Path]:
    return {file.stem: file for file in sorted(LIBRARY.glob("*.yaml"))}


def _fail(text: str) -> NoReturn:
    typer.echo(f"lnsim: {printable_lines(text)}", err=True)
    raise typer.Exit(WRONG_FILE)
