"""A cluster of release 0.3.0 under systemd is upgraded host by host, while payments flow. Steps of one story."""

import shutil
import subprocess

import pytest
from booted import until
from booted_site import booted_site
from machine import ROOT, build_wheel

from node.runtime.release import release

pytestmark = [pytest.mark.systemd, pytest.mark.usefixtures("can_boot")]

RELEASE = "c5f06c70"
MEMBERS = ("fe1", "fe2", "tor", "be2", "be1")  # in the order of docs/operate/upgrading.md
WHOLE = ["leader", "serving", "serving", "standby", "up"]
UPGRADE = "/opt/lnnode/bin/pip install --force-reinstall --no-deps ./lnsim-*.whl && lnnode upgrade"


@pytest.fixture(scope="module")
def site(can_boot, tmp_path_factory):
    with booted_site("upgrade", tmp_path_factory.mktemp("s"), (*MEMBERS, "lb", "db"), RELEASE) as made:
        yield made


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return build_wheel(tmp_path_factory.mktemp("wheel"))


def test_its_database_is_prepared(site):
    site.follow("Prepare PostgreSQL")


def test_the_releases_own_guide_starts_its_cluster(site):
    guide, show = site.guide(), ["git", "show", f"{RELEASE}:docs/operate/multi-host.md"]
    text = subprocess.run(show, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    guide.text = text.replace("render haproxy", "render haproxy --max-connections 4000")
    site.follow("Start the cluster", guide)
    assert site.run("be1", "lnnode version").strip() != release()


def test_a_peer_opens_a_channel_to_the_release(site):
    site.open_channel()


@pytest.mark.parametrize("name", MEMBERS)
def test_a_host_is_upgraded(site, wheel, name):
    shutil.copy(wheel, site.hosts[name].path("/root"))
    with site.paying():
        print(site.run(name, UPGRADE))
        assert site.run(name, "lnnode version").strip() == release()
        until(lambda: sorted(site.states().values()) == WHOLE, "every member is back")


def test_one_version_runs_and_the_frontends_keep_the_backup(site):
    view = site.ask("cluster")
    assert {each["version"] for each in (view["backend"], *view["frontends"])} == {release()}
    print(site.run(site.backend("standby"), "lnnode upgrade --check"))
    until(lambda: "backup is on: fe1-1, fe2-1" in site.run("be1", "lnnode members"), "both keep the backup")


def test_its_balancer_and_firewalls_begin_to_follow(site, wheel):
    shutil.copy(wheel, site.hosts["lb"].path("/root"))
    guide = site.guide()
    guide.text = guide.text.replace("render haproxy --out", "render haproxy --max-connections 4000 --out")
    with site.paying():
        site.follow("Keep HAProxy's file yourself", guide)
        site.run("lb", UPGRADE.partition(" &&")[0])
        site.run("be1", "lnnode firewall enable --subnet 10.0.0.0/24")
        print(site.run("lb", f"lnnode join {site.ask('token', role='balancer')['token']}"))
        site.run("be1", "lnnode balancers --remove 10.0.0.5")
        for name in ("be2", "fe1", "fe2"):
            site.run(name, "lnnode firewall enable")
        assert "ok    lb-balancer: follows the membership" in site.run("be1", "lnnode doctor --cluster")
