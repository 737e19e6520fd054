"""`lnnode render`: what it writes follows the membership, and the real programs accept it."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from deploy_examples import DEPLOY, examples
from missing import installed, missing
from typer.testing import CliRunner

from node.cli import app
from node.config.loading import kind_of_environment, load
from node.config.model import BackendConfig, FrontendConfig
from node.config.scope import named_in
from node.errors import Refused
from node.install import units
from node.install.templating import TEMPLATES


def backend(name: str, host: str) -> dict:
    ports = {"link": 9736, "join": 9737, "admin": 9740}
    return {"name": name, "role": "backend", "host": host} | {k: f"{host}:{v}" for k, v in ports.items()}


def frontend(name: str, host: str, first_port: int) -> dict:
    place = f"[{host}]" if ":" in host else host
    ports = {"listen": first_port, "proxy_listen": first_port + 3, "admin": first_port + 5}
    return {"name": name, "role": "frontend", "host": host} | {k: f"{place}:{v}" for k, v in ports.items()}


MEMBERS = [
    backend("main", "10.1.0.21"),
    backend("spare", "10.1.0.22"),
    frontend("edge-1", "10.1.0.11", 9735),
    frontend("edge.2", "fd00::12", 19735),
    frontend("edge-3", "10.1.0.11", 29735),
    {"name": "onion", "role": "tor", "host": "10.1.0.40", "source": "10.1.0.41", "state": "up"},
]


@pytest.fixture
def render(tmp_path):
    def run(*argv, **changes):
        answer = {"network": "testnet4", "managed": True, "balancers": ["10.1.0.5"], "members": MEMBERS}
        path = tmp_path / "members.json"
        path.write_text(json.dumps(answer | changes))
        return CliRunner().invoke(
            app, ["render", *map(str, argv), "--members", str(path)], catch_exceptions=False
        )

    return run


def check(program: str, *argv, **options) -> str:
    """Its output; it must succeed."""
    done = subprocess.run(
        [installed(program), *map(str, argv)], capture_output=True, text=True, check=False, **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_deploy_holds_only_what_is_rendered():
    rendered = examples()
    stale = [str(path) for path, text in rendered.items() if path.read_text() != text]
    assert not stale, "edit the template, then run tests/node/install/deploy_examples.py"
    shipped = {(TEMPLATES / name).resolve() for name in ("alerts.yml", "grafana.json")}
    others = {path for path in DEPLOY.glob("*/*") if path not in rendered and path.resolve() not in shipped}
    assert others == {DEPLOY / "container" / "Containerfile", DEPLOY / "grafana" / "lnsim.json"}


def test_haproxy_has_a_server_for_each_frontend_and_gives_up_root(render, tmp_path):
    done = render("haproxy", "--out", tmp_path / "new")
    text = (tmp_path / "new" / "haproxy.cfg").read_text()
    assert re.findall(r"^    server (.*)", text, re.MULTILINE) == [
        "edge-1 10.1.0.11:9738 send-proxy-v2 check port 9740",
        "edge-3 10.1.0.11:29738 send-proxy-v2 check port 29740",
        "edge.2 [fd00::12]:19738 send-proxy-v2 check port 19740",
    ]
    assert "\n    user haproxy\n" in text
    assert "bind 10.1.0.5:8404" in text
    assert done.stderr == ""
    check("haproxy", "-c", "-f", tmp_path / "new" / "haproxy.cfg")


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"balancers": []}, "lnnode balancers --add"),
        ({"balancers": ["10.1.0.11"]}, "edge-1 has port 9735 on the balancer's host"),
        ({"balancers": ["10.1.0.5", "10.1.0.6"]}, "--metrics"),
        ({"members": [MEMBERS[2] | {"admin": ""}]}, "edge-1 gets no health check"),
        ({"members": [MEMBERS[2] | {"proxy_listen": ""}]}, "count the balancer as one peer"),
        ({"members": [MEMBERS[2] | {"proxy_listen": "", "listen": ""}, MEMBERS[3]]}, "edge-1 is left out"),
    ],
)
def test_what_would_not_work_is_said_beside_the_file(render, changes, said):
    done = render("haproxy", **changes)
    assert said in done.stderr
    assert "note:" not in done.stdout


@pytest.mark.parametrize(
    ("argv", "changes", "said"),
    [
        (["haproxy"], {"members": MEMBERS[:2]}, "no frontend has joined"),
        (["haproxy"], {"members": [MEMBERS[2] | {"name": "f\n    user root"}]}, r"members\[0\].name"),
        (["haproxy"], {"members": [MEMBERS[2] | {"admin": "10.1.0.11:9740\n"}]}, r"members\[0\].admin"),
        (["haproxy", "--bind", "a b"], {}, "--bind"),
        (["haproxy", "--metrics", "10.1.0.5:70000"], {}, "--metrics"),
        (["haproxy", "--example"], {}, "exclude each other"),
        (["nftables", "--host", "10.9.9.9"], {}, "neither a member nor a balancer"),
        (["nftables", "--host", "10.1.0.0/24"], {}, "is a network"),
        (["nftables", "--monitoring", "prometheus"], {}, "--monitoring"),
        (["nftables"], {"members": [backend("main", "db.example")]}, "main: its IP address"),
        (["systemd", "--member", "onion"], {}, "lntor init"),
        (["systemd", "--program", "lnnode"], {}, "absolute path"),
        (["compose", "--image", "a: b"], {}, "--image"),
        (["prometheus"], {"members": []}, "no member has an `admin`"),
    ],
)
def test_bad_input_is_refused_by_name(render, argv, changes, said):
    with pytest.raises(Refused, match=said):
        render(*argv, **changes)


def test_a_hosts_firewall_opens_its_own_ports_to_those_who_need_them(render):
    text = render(
        "nftables", "--host", "10.1.0.21", "--monitoring", "10.1.0.30", "--database-port", 5432
    ).stdout
    assert "ip saddr { 10.1.0.11, 10.1.0.21, 10.1.0.22 } tcp dport { 9736 } accept" in text
    assert "ip6 saddr { fd00::12 } tcp dport { 9736 } accept" in text
    assert "ip saddr { 10.1.0.21, 10.1.0.22, 10.1.0.30 } tcp dport { 9740 } accept" in text
    assert "tcp dport { 5432, 9736, 9737, 9740 } drop" in text
    assert "policy accept" in text  # SSH is not ours to close unasked
    assert "9738" not in text


def test_frontends_are_public_only_without_a_balancer(render):
    public = "        tcp dport { 9735, 29735 } accept"
    assert public not in render("nftables", "--host", "10.1.0.11").stdout
    assert public in render("nftables", "--host", "10.1.0.11", balancers=[]).stdout


@pytest.mark.parametrize("options", [(), ("--operators", "10.1.0.0/16", "--subnet", "10.1.0.0/24")])
def test_nft_accepts_the_firewall(render, tmp_path, options):
    if subprocess.run(["unshare", "-rn", "true"], capture_output=True, check=False).returncode:
        missing("a network namespace: `unshare -rn` fails on this machine")
    check("nft", "--version")
    render("nftables", "--out", tmp_path, *options)
    check("unshare", "-rn", "sh", "-c", 'PATH=$PATH:/usr/sbin nft -c -f "$0"', tmp_path / "nftables.conf")


def test_prometheus_scrapes_every_member(render, tmp_path):
    render("prometheus", "--out", tmp_path)
    jobs = yaml.safe_load((tmp_path / "prometheus.yml").read_text())["scrape_configs"]
    assert {job["job_name"]: job["static_configs"][0]["targets"] for job in jobs} == {
        "lnnode-frontend": ["10.1.0.11:9740", "10.1.0.11:29740", "[fd00::12]:19740"],
        "lnnode-backend": ["10.1.0.21:9740", "10.1.0.22:9740"],
        "haproxy": ["10.1.0.5:8404"],
    }
    assert json.loads((tmp_path / "grafana.json").read_text())["panels"]
    assert "alerts.yml" in check("promtool", "check", "config", tmp_path / "prometheus.yml")


def test_prometheus_discovers_the_members_at_every_backend_and_alerts_somebody(render, tmp_path):
    render("prometheus", "--out", tmp_path, "--alertmanager", "10.1.0.31", service_discovery=True)
    config = yaml.safe_load((tmp_path / "prometheus.yml").read_text())
    (job,) = config["scrape_configs"]
    assert [each["url"] for each in job["http_sd_configs"]] == [
        f"http://10.1.0.{n}:9740/targets" for n in (21, 22)
    ]
    assert config["alerting"]["alertmanagers"] == [{"static_configs": [{"targets": ["10.1.0.31:9093"]}]}]
    check("promtool", "check", "config", tmp_path / "prometheus.yml")
    static = render("prometheus", "--static", service_discovery=True).stdout
    assert ("http_sd_configs" in static, "localhost:9093" in static) == (False, True)


def test_a_balancer_that_has_joined_counts_as_one(render):
    joined = {"name": "lb", "role": "balancer", "host": "10.1.0.6", "source": "10.1.0.6"}
    text = render("nftables", "--host", "10.1.0.11", balancers=[], members=[*MEMBERS, joined]).stdout
    assert "        tcp dport { 9735, 29735 } accept" not in text
    assert "10.1.0.6" in text


@pytest.mark.parametrize("kind", ["compose", "kubernetes"])
def test_containers_get_the_seeds_wallet_and_no_image_of_a_public_registry(render, kind):
    text = render(kind).stdout
    assert "wallet:" not in text.lower()
    assert set(re.findall(r'image: "(.*)"', text)) == {"localhost/lnnode"}
    assert re.search('wallet: "old"', render(kind, "--wallet", "old").stdout, re.IGNORECASE)


def test_pods_that_join_hold_the_token_only_while_they_join(render):
    pod = yaml.safe_load(render("kubernetes", "--join").stdout)["spec"]["template"]["spec"]
    (joining,), (frontend,) = pod["initContainers"], pod["containers"]
    assert ("lnnode-token" in json.dumps(joining), "lnnode-token" in json.dumps(frontend)) == (True, False)
    assert joining["imagePullPolicy"] == frontend["imagePullPolicy"] == "Never"
    with pytest.raises(Refused, match="token: does not begin"):  # so its options are known
        CliRunner().invoke(app, [*joining["args"][:-3], "--no-start", "x"], catch_exceptions=False)


def test_systemd_accepts_every_unit(render, tmp_path):
    render("systemd", "--out", tmp_path / "joined")
    render("systemd", "--out", tmp_path / "manual", managed=False)
    assert "backend --standby" in (tmp_path / "joined" / "lnnode-backend.service").read_text()
    for unit in (units.balancer_unit(), units.firewall_unit()):
        (tmp_path / "joined" / unit.name).write_text(unit.text)
    for folder, count in (("joined", 7), ("manual", 3)):
        paths = sorted((tmp_path / folder).iterdir())
        assert len(paths) == count
        assert "lnnode" not in check("systemd-analyze", "verify", "--man=no", *paths)


def settings(unit: units.SystemdUnit) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)$", unit.text, re.MULTILINE))


def test_a_frontend_is_another_user_than_the_seeds():
    owner = settings(units.backend_unit())
    for unit in (units.frontend_unit("edge"), units.frontend_template_unit()):
        assert owner["User"] not in (settings(unit)["User"], settings(unit)["Group"])
        assert "SupplementaryGroups" not in settings(unit)


def test_units_keep_process_metrics_and_real_paths_for_backups():
    for unit in (units.backend_unit(), units.frontend_unit("edge")):
        assert "ProcSubset" not in settings(unit)
        assert settings(unit)["Type"] == "notify"
        assert int(settings(unit)["WatchdogSec"])
    found = settings(units.backend_unit())
    assert "PrivateTmp" not in found
    assert {f"-{units.BACKUPS}", "/tmp"} <= set(found["ReadWritePaths"].split())


def test_a_path_with_a_space_stays_one_word():
    unit = units.backend_unit(program=Path("/opt/my 100%/lnnode"))
    assert settings(unit)["ExecStart"] == '"/opt/my 100%%/lnnode" backend /etc/lnnode/backend.yaml'


def test_kubernetes_updates_reach_the_leader_and_frontends_find_it(render):
    parts = {
        (p["kind"], p["metadata"]["name"]): p for p in yaml.safe_load_all(render("kubernetes").stdout) if p
    }
    backends = parts["StatefulSet", "lnnode-backend"]["spec"]
    pod = backends["template"]["spec"]
    (container,) = pod["containers"]
    assert container["readinessProbe"]["httpGet"]["path"] == "/healthz"  # which a standby passes
    listed = yaml.safe_load(parts["ConfigMap", "lnnode-frontend"]["data"]["frontend.yaml"])["backend"]
    assert listed == [
        f"lnnode-backend-{n}.{backends['serviceName']}:9736" for n in range(backends["replicas"])
    ]
    assert parts["Service", backends["serviceName"]]["spec"]["publishNotReadyAddresses"]
    assert parts["Deployment", "lnnode-frontend"]["spec"]["replicas"] == 3

    (seed,) = (each["secret"]["secretName"] for each in pod["volumes"] if each["name"] == "secret")
    assert seed not in json.dumps([container["envFrom"], container["env"]])
    assert {"name": "PGSSLMODE", "value": "verify-full"} in container["env"]
    config = yaml.safe_load(parts["ConfigMap", "lnnode-backend"]["data"]["backend.yaml"])
    assert (config["network"], config["bitcoind"]["url"]) == ("testnet4", "http://bitcoind:48332")
    assert config["bitcoind"]["zmq"]


@pytest.mark.parametrize("leader", ["lnnode-backend-0", "lnnode-backend-1"])
def test_the_kubernetes_files_command_reaches_whichever_pod_leads(render, leader):
    (line,) = re.findall(r"^#   (.*config set.*)", render("kubernetes").stdout, re.MULTILINE)
    assert check("sh", "-c", f'kubectl() {{ [ "$2" = {leader} ] && echo "$6"; }}; {line}') == "set\n"


def test_compose_configures_processes_that_can_start(render, tmp_path):
    text = render("compose", network="signet").stdout
    model = yaml.safe_load(re.sub(r"\$\{\w+:[-?]([^}]*)\}", r"\1", text))
    services = model["services"]
    environment = {key: value or "" for key, value in services["backend"]["environment"].items()}
    leader = load(BackendConfig, None, environment)
    assert (named_in(leader), leader.file_id) == ({}, "rendered")
    of_image = {"LNNODE_DATA_DIR": "/var/lib/lnnode"}
    examined = ({}, environment, services["frontend-1"]["environment"])
    assert [kind_of_environment(of_image | each) for each in examined] == ["", "backend", "frontend"]
    for name in ("frontend-1", "frontend-2", "frontend-3"):
        assert load(FrontendConfig, None, services[name]["environment"]).backends == (leader.link_address,)
        assert services[name]["volumes"] == ["link:/run/lnnode:ro"]  # not the seed's
    (tmp_path / "haproxy.cfg").write_text(model["configs"]["haproxy"]["content"])
    assert (tmp_path / "haproxy.cfg").read_text().count("send-proxy-v2") == 3
    check("haproxy", "-c", "-f", tmp_path / "haproxy.cfg")


def test_docker_compose_accepts_the_file(render, tmp_path):
    render("compose", "--out", tmp_path, network="signet")
    (tmp_path / ".env").write_text("BITCOIND_USER=rpc\nBITCOIND_PASSWORD=secret\n")
    model = json.loads(check("docker-compose", "config", "--format", "json", cwd=tmp_path))
    config = load(BackendConfig, None, model["services"]["backend"]["environment"])
    assert (config.bitcoind.user, named_in(config)) == ("rpc", {})


def test_a_frontend_does_not_load_the_templates():
    code = "import sys; from node.cli import app; sys.exit('jinja2' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
