"""The options and the output of `lnnode doctor`. It imports its checks when it runs."""

import asyncio
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Annotated

import typer

from node.config.addresses import split_address
from node.config.default_files import SYSTEM_DIRECTORY, USER_DIRECTORY, find_configs
from node.config.loading import KINDS, kind_of_environment
from node.config.model import BackendConfig, StandaloneConfig
from node.config.section import ConfigSection
from node.doctor.finding import Finding, Severity, bad
from node.errors import ErrorCode, Refused
from node.runtime.diagnosis.database import DatabaseUnavailable
from node.runtime.runtime import SystemRuntime

SIGNS = {Severity.GOOD: "ok  ", Severity.WARNING: "WARN", Severity.BAD: "BAD "}


def doctor(
    config: Annotated[
        Path | None,
        typer.Argument(help="YAML configuration of a process. By default, each one of this host."),
    ] = None,
    kind: Annotated[
        str | None,
        typer.Option(help="backend, frontend, standalone or tower. Detected from the file by default."),
    ] = None,
    *,
    cluster: Annotated[
        bool,
        typer.Option(
            "--cluster",
            help="On a backend's host: also shake hands with every member, and test the standby.",
        ),
    ] = False,
    through: Annotated[
        list[str] | None,
        typer.Option(
            help="With --cluster: HOST:PORT of a balancer, instead of port 9735 of each. Repeatable."
        ),
    ] = None,
    socks: Annotated[
        str,
        typer.Option(help="With --cluster: Tor's SOCKS port, to dial onion addresses. Default: `tor.socks`."),
    ] = "",
    quiet: Annotated[bool, typer.Option("--quiet", help="Print only problems.")] = False,
) -> None:
    """Check this host, or the whole cluster, and suggest fixes. Exits with 1 on a serious problem."""
    from node.doctor.checks import examine, load_examined, worst  # noqa: PLC0415 - loads much

    if (through or socks) and not cluster:
        raise Refused("--through and --socks need --cluster")
    for address in (*(through or ()), *filter(None, [socks])):
        split_address(address)
    paths, balancers = _config_files(config, kind)
    patients = {path: load_examined(path, kind) for path in paths}
    backend = _first_backend(each.config for each in patients.values())
    if cluster and backend is None:
        raise Refused("--cluster: needs a backend's configuration; run it on a backend's host")
    now = SystemRuntime(lambda *_: None).now
    found: list[Finding] = []
    for path, who in patients.items():
        found += _print_findings(
            "" if config and not cluster else str(path or "the environment"),
            asyncio.run(examine(who, now())),
            quiet=quiet,
        )
    for path in balancers:
        found += _print_findings(str(path), _balancer(path), quiet=quiet)
    if cluster and backend and not any(finding.code == DatabaseUnavailable.code for finding in found):
        found += _print_findings("cluster", _cluster(backend, through or [], socks, now()), quiet=quiet)
    if worst(found) is Severity.BAD:
        raise typer.Exit(1)


def _config_files(config: Path | None, kind: str | None) -> tuple[Sequence[Path | None], list[Path]]:
    """Those of the node's processes, and those of balancers. Raises Refused if there is none."""
    if config:
        return ([], [config]) if config.name == "balancer.yaml" else ([config], [])
    named = [] if kind else find_configs("balancer")
    balancers = [each for each in named if each.name == "balancer.yaml"]
    paths = [
        path for each in ([kind] if kind else KINDS) for path in find_configs(each) if path not in balancers
    ]
    if not (paths or balancers):
        if kind_of_environment():
            return [None], []
        raise Refused(
            f"no configuration in {USER_DIRECTORY} or {SYSTEM_DIRECTORY}; name a file, or run `lnnode init`"
        )
    return paths, balancers


def _first_backend(configs: Iterable[ConfigSection]) -> BackendConfig | None:
    sections = (each.backend if isinstance(each, StandaloneConfig) else each for each in configs)
    return next((each for each in sections if isinstance(each, BackendConfig)), None)


def _balancer(path: Path) -> list[Finding]:
    from node.install.balancer_checks import examine  # noqa: PLC0415 - only here

    return list(examine(path))


def _cluster(config: BackendConfig, through: list[str], socks: str, now_s: float) -> list[Finding]:
    from node.doctor import backend as doctor_backend  # noqa: PLC0415 - only here
    from node.doctor import cluster as doctor_cluster  # noqa: PLC0415 - only here
    from node.runtime.http.api_client import BackendUnreachable, api_of, backend_at, if_known  # noqa: PLC0415 - as above

    try:
        api = backend_at(api_of(config))
        info, members = api.getinfo(), api.members()
        stored, role = if_known(api.getconfig), if_known(api.role)
    except BackendUnreachable as error:
        why = f": {error}" if error.error_code in (ErrorCode.NOT_LEADER, ErrorCode.STARTING) else ""
        return [bad(f"no backend leads on this host{why}", "start it, or run this on the leader's host")]
    socks = socks or (stored["values"]["tor.socks"] if stored else config.tor.socks)
    found = asyncio.run(doctor_cluster.examine(info, members, through, socks, now_s))
    is_standby = role is not None and role["role"] == "standby"  # a leader's own section has these
    return [*found, *(doctor_backend.settings(config) if is_standby else ())]


def _print_findings(title: str, found: list[Finding], *, quiet: bool) -> list[Finding]:
    shown = [each for each in found if not (quiet and each.level is Severity.GOOD)]
    if title and shown:
        typer.secho(f"{title}:", bold=True)
    for each in shown:
        typer.echo(f"{SIGNS[each.level]}  {each.text}" + (f"\n      {each.mend}" if each.mend else ""))
    return found
