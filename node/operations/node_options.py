"""The command-line options that locate a running node, and the API client that a command gets from them."""

import inspect
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Annotated, Any, Concatenate, ParamSpec

import typer

from node.access.command_client import CommandClient
from node.config.default_files import node_config

DEFAULT_API = "unix:~/.lnnode/api.sock"

P = ParamSpec("P")

OPTIONS: dict[str, tuple[Any, Any]] = {
    "api": (
        Annotated[
            str,
            typer.Option(
                envvar="LNNODE_API",
                help="The backend's API: unix:PATH or HOST:PORT; separate several by commas.",
            ),
        ],
        DEFAULT_API,
    ),
    "password": (
        Annotated[str, typer.Option(envvar="LNNODE_API_PASSWORD", help="The API password.")],
        "",
    ),
    "authority": (
        Annotated[
            str, typer.Option(envvar="LNNODE_API_AUTHORITY", help="CA certificate, if the API uses TLS.")
        ],
        "",
    ),
    "config": (
        Annotated[
            Path | None,
            typer.Option(
                help="Find the node by this backend or standalone configuration, not by the environment. "
                "Without --api and this, the one in ~/.lnnode or /etc/lnnode is used."
            ),
        ],
        None,
    ),
}


def with_node_options(command: Callable[Concatenate[CommandClient, P], None]) -> Callable[..., None]:
    """The command, with the options that locate its node in place of its first parameter."""

    @wraps(command)
    def asking(*args: P.args, **kwargs: P.kwargs) -> None:
        context: Any = kwargs.pop("context")
        place: dict[str, Any] = {name: kwargs.pop(name) for name in OPTIONS}
        if place["config"] is not None:  # an option on the command line, so it beats the environment
            place = {
                name: value if _source(context, name) == "COMMANDLINE" else ""
                for name, value in place.items()
            }
        elif _source(context, "api") == "DEFAULT" and (found := node_config()):
            place |= {"api": "", "config": found}
        command(CommandClient.at(**place), *args, **kwargs)

    _, *own = inspect.signature(command, eval_str=True).parameters.values()
    shared = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=kind)
        for name, (kind, default) in OPTIONS.items()
    ]
    shared.append(inspect.Parameter("context", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context))
    keyword = [each.replace(kind=inspect.Parameter.KEYWORD_ONLY) for each in own]
    declare(asking, [*keyword, *shared])
    return asking


def declare(command: Callable[..., None], parameters: list[inspect.Parameter]) -> None:
    """Have typer give these arguments and options to a command that takes any."""
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # typer reads it
    command.__annotations__ = {each.name: each.annotation for each in parameters}


def _source(context: typer.Context, option: str) -> str:
    source = context.get_parameter_source(option)
    return "" if source is None else source.name
