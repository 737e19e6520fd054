"""Renders the systemd units of a cluster's members."""

from pathlib import Path

from node.errors import Refused
from node.install import units
from node.install.render.membership import Deployment, RenderedFiles

EXAMPLE_PROGRAM = Path("/opt/lnnode/bin/lnnode")


def systemd(cluster: Deployment, *, member: str = "", program: Path | None = None) -> RenderedFiles:
    """Without `member`, those of all members and of LND's API."""
    program = program or units.installed("lnnode")
    backends = cluster.with_role("backend")
    backend = units.backend_unit(standby=len(backends) > 1 and cluster.managed, program=program)
    of = {each.name: backend for each in backends}
    shared = units.frontend_template_unit(program=program)
    for each in cluster.with_role("frontend"):
        of[each.name] = units.frontend_unit(each.name, program=program) if cluster.managed else shared
    if member in of:
        chosen = [of[member]]
    elif member:
        known = ", ".join(of) or "none"
        raise Refused(
            f"--member: {member!r:.80} is no backend or frontend (there are: {known}); Tor's unit is written "
            "by `lntor init`"
        )
    else:
        lnd_api = units.lnd_api_unit(program=program.with_name("lnd-api"))
        chosen = [backend, *(of.values() if cluster.managed else [shared]), lnd_api]
    return RenderedFiles({unit.name: unit.text for unit in chosen})
