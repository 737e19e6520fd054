"""A single host whose seed is encrypted is rebooted and upgraded, under a real systemd. Steps of one story."""

import json

import pytest
from booted import until
from booted_site import booted_site
from deployed import BITCOIND
from services import RPC_PORT

pytestmark = [pytest.mark.systemd, pytest.mark.usefixtures("can_boot")]

HOST = "be1"
# As a machine's boot does, and a container's does not.
SHARED_MOUNTS = """[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=mount --make-rshared /
[Install]
WantedBy=sysinit.target
"""


@pytest.fixture(scope="module")
def site(can_boot, tmp_path_factory):
    with booted_site("seed", tmp_path_factory.mktemp("s"), (HOST,)) as made:
        yield made


def node_id(site) -> str:
    return until(lambda: site.ask("getinfo"), "the backend answers")["node_id"]


def test_a_node_starts_with_a_plain_seed(site):
    login = f"--bitcoind-user lnnode --bitcoind-password {site.facts['words']['RPC_PASSWORD']}"
    site.run(HOST, f"lnnode init --bitcoind-url http://{BITCOIND}:{RPC_PORT} {login} --wait 300")
    site.note(node_id=node_id(site), seed=site.run(HOST, "cat /var/lib/lnnode/seed").strip())


def test_a_host_whose_units_get_no_credentials_keeps_its_plain_seed(site):
    said = site.run(HOST, "mount --make-rprivate /; lnnode seed encrypt --systemd --yes", check=False)
    assert "cannot pass a credential" in said
    assert site.run(HOST, "cat /var/lib/lnnode/seed").strip() == site.facts["seed"]
    site.hosts[HOST].put("/etc/systemd/system/shared-mounts.service", SHARED_MOUNTS)
    site.run(HOST, "systemctl enable --now shared-mounts")


def test_with_a_credential_it_starts_by_itself_after_a_reboot(site):
    site.run(HOST, "lnnode seed encrypt --systemd --yes")
    assert not site.run(HOST, f"grep -rl {site.facts['seed']} /var/lib /etc/lnnode", check=False)
    site.hosts[HOST].reboot(outlives_us=site.is_kept)
    assert node_id(site) == site.facts["node_id"]
    assert "seed is encrypted (systemd)" in site.run(HOST, "lnnode doctor", check=False)


def test_with_a_passphrase_it_waits_for_that_after_a_reboot(site):
    site.run(HOST, "echo correct horse > passphrase; lnnode seed encrypt --passphrase-file passphrase --yes")
    site.hosts[HOST].reboot(outlives_us=site.is_kept)
    assert site.run(HOST, "systemctl is-active lnnode-backend", check=False).strip() == "inactive"
    site.run(HOST, "lnnode seed unlock --passphrase-file passphrase")
    assert node_id(site) == site.facts["node_id"]


def test_an_upgrade_restarts_what_is_older_than_the_installation_without_the_passphrase(site):
    def stale() -> list[str]:
        return json.loads(site.run(HOST, "lnnode upgrade --check --json"))["restart_here"]

    assert stale() == []
    site.run(HOST, "touch /opt/lnnode/lib/*/site-packages/lnsim-*.dist-info/RECORD")
    assert stale() == ["lnnode-frontend@be1-1.service", "lnnode-backend.service"]
    print(site.run(HOST, "lnnode upgrade"), site.run(HOST, "lnnode upgrade --check"))
    assert (stale(), site.ask("getinfo")["node_id"]) == ([], site.facts["node_id"])
