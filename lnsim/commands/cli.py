"""`lnsim`: the simulator's command line."""

from importlib.metadata import version
from typing import Annotated

import typer

from lnsim.chain.command import chain
from lnsim.commands.capacity.command import capacity
from lnsim.commands.demo.command import demo_app
from lnsim.commands.explore.command import explore
from lnsim.commands.importer.command import import_network
from lnsim.commands.record.command import record
from lnsim.commands.report import compare
from lnsim.commands.run.command import run as run_scenario
from lnsim.commands.sweep.command import sweep
from lnsim.scenario.library import new, scenarios, schema
from node.inputs.console import reporting

app = typer.Typer(
    help="Load-test a Lightning node, inject faults, and check that no funds were lost.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
app.add_typer(demo_app, name="demo")
app.command()(chain)
app.command("run")(run_scenario)
app.command()(capacity)
app.command()(explore)
app.command()(sweep)
app.command()(compare)
app.command()(scenarios)
app.command()(new)
app.command()(schema)
app.command()(record)
app.command("import")(import_network)


def _show_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"lnsim {version('lnsim')}")
        raise typer.Exit


@app.callback()
def _root(
    *,
    _version: Annotated[
        bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    pass


@app.command(
    context_settings={"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []}
)
def bench(context: typer.Context) -> None:
    """Run benchmarks."""
    from lnsim.commands.bench.command import main as bench_main  # noqa: PLC0415 - numpy and the graph only where wanted

    bench_main(context.args)


def main() -> None:
    with reporting("lnsim"):
        app()


if __name__ == "__main__":
    main()
