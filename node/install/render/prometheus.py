"""prometheus.yml, with the alert rules and the Grafana dashboard that go with it."""

from collections.abc import Sequence

from node.config.addresses import join_address
from node.errors import Refused
from node.install.render.haproxy import METRICS_PORT, balancer_hosts
from node.install.render.membership import Deployment, RenderedFiles, checked_address
from node.install.templating import TEMPLATES, filled

JOBS = {"lnnode-frontend": "frontend", "lnnode-backend": "backend", "lntor": "tor", "lnnode-tower": "tower"}
ALERTMANAGER_PORT = 9093


def prometheus(
    cluster: Deployment, *, alertmanagers: Sequence[str] = (), static: bool = False
) -> RenderedFiles:
    """With HTTP service discovery where the backends offer it, unless `static`."""
    jobs = {job: [each.admin for each in cluster.with_role(role) if each.admin] for job, role in JOBS.items()}
    if not any(jobs.values()):
        raise Refused(
            "no member has an `admin` address that other hosts reach; set one, or start from --example"
        )
    jobs["haproxy"] = [join_address(host, METRICS_PORT) for host in balancer_hosts(cluster)]
    listers = jobs["lnnode-backend"] if cluster.service_discovery and not static else []
    text = filled(
        "prometheus.yml",
        jobs={job: found for job, found in jobs.items() if found},
        discovery=[f"http://{each}/targets" for each in listers],
        alertmanagers=[
            checked_address(each, "--alertmanager", ALERTMANAGER_PORT)
            for each in alertmanagers or ["localhost"]
        ],
    )
    files = {
        "prometheus.yml": text,
        "alerts.yml": (TEMPLATES / "alerts.yml").read_text(),
        "grafana.json": (TEMPLATES / "grafana.json").read_text(),
    }
    silent = (each.name for each in cluster.members if not each.admin and each.role != "tor")
    return RenderedFiles(
        files, tuple(f"{name} is left out: its `admin` is off or on loopback" for name in silent)
    )
