"""`lnsim`: the simulator's command line. It imports only the command that runs, so `--help` needs no extra."""

import sys
from collections.abc import Collection
from importlib import import_module
from importlib.metadata import version
from typing import Annotated, NamedTuple

import typer

from node.inputs.console import reporting
from node.inputs.help_page import HelpGroup


class LazyCommand(NamedTuple):
    module: str
    attribute: str  # a function, or a Typer with subcommands
    summary: str  # the first paragraph of its own help; a test compares them


COMMANDS = {
    "demo": LazyCommand(
        "lnsim.commands.demo.command",
        "demo_app",
        "Run a cluster, peers and payments on this machine, with a live view.",
    ),
    "up": LazyCommand(
        "lnsim.commands.up",
        "up",
        "Keep a regtest network running until Ctrl-C, and print how to connect an application.",
    ),
    "net": LazyCommand("lnsim.commands.net", "net_app", "Inspect and change a network of `lnsim up`."),
    "chain": LazyCommand(
        "lnsim.chain.command", "chain", "Run an in-memory regtest chain with bitcoind's JSON-RPC and ZMQ."
    ),
    "run": LazyCommand(
        "lnsim.commands.run.command",
        "run",
        "Run a scenario. Exits with 0 if it passes, 1 if it fails, 2 if the file is invalid.",
    ),
    "capacity": LazyCommand(
        "lnsim.commands.capacity.command",
        "capacity",
        "Find the highest payment rate at which the expectations hold and nothing is dropped.",
    ),
    "explore": LazyCommand(
        "lnsim.commands.explore.command",
        "explore",
        "Run deterministic simulations with random faults over many seeds, and shrink the first failure.",
    ),
    "sweep": LazyCommand(
        "lnsim.commands.sweep.command",
        "sweep",
        "Run a scenario with several values of one field. The same command resumes an interrupted sweep.",
    ),
    "compare": LazyCommand(
        "lnsim.commands.report",
        "compare",
        "Test two sets of runs for significant changes. Runs with the same seed are compared in pairs.",
    ),
    "scenarios": LazyCommand(
        "lnsim.scenario.library", "scenarios", "List the built-in scenarios, which `lnsim run NAME` runs."
    ),
    "new": LazyCommand(
        "lnsim.scenario.library",
        "new",
        "Write a starter scenario, and beside it the JSON Schema for editors.",
    ),
    "schema": LazyCommand("lnsim.scenario.library", "schema", "Print the JSON Schema of scenario files."),
    "record": LazyCommand(
        "lnsim.commands.record.command",
        "record",
        "Turn a node's forwarding history into an anonymized scenario.",
    ),
    "import": LazyCommand(
        "lnsim.commands.importer.command",
        "import_network",
        "Turn one node's neighbourhood, a sim-ln file or a Polar network into a scenario.",
    ),
}


HELP_SECTIONS = {
    "Run a regtest network": ("demo", "up", "net", "chain"),
    "Test a node": ("run", "capacity", "sweep", "compare", "explore", "bench"),
    "Write scenarios": ("scenarios", "new", "import", "record", "schema"),
}


class _Lnsim(HelpGroup):
    sections = HELP_SECTIONS


def _show_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"lnsim {version('lnsim')}")
        raise typer.Exit


def _root(
    *,
    _version: Annotated[
        bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    pass


def bench(context: typer.Context) -> None:
    """Run benchmarks."""
    from lnsim.commands.bench.command import main as bench_main  # noqa: PLC0415 - numpy and the graph only where wanted

    bench_main(context.args)


def _not_loaded() -> None:
    raise AssertionError("the command that runs is among the arguments, so it was loaded")


def build(loaded: Collection[str] = COMMANDS) -> typer.Typer:
    """The command line. Of the commands that are not `loaded`, it has only the summaries."""
    built = typer.Typer(
        cls=_Lnsim,
        help="Load-test a Lightning node, inject faults, and check that no funds were lost.",
        callback=_root,
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
    )
    for name, command in COMMANDS.items():
        if name not in loaded:
            built.command(name, help=command.summary)(_not_loaded)
        elif isinstance(found := getattr(import_module(command.module), command.attribute), typer.Typer):
            built.add_typer(found, name=name)
        else:
            built.command(name)(found)
    passed_on = {"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []}
    built.command(context_settings=passed_on)(bench)
    return built


def __getattr__(name: str) -> typer.Typer:
    """`app` has every command."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return build()


def load() -> typer.Typer:
    """The command line with the command that `sys.argv` names."""
    return build([word for word in sys.argv[1:] if not word.startswith("-")][:1])


def main(loaded: typer.Typer | None = None) -> None:
    with reporting("lnsim"):
        (loaded or load())()


if __name__ == "__main__":
    main()
