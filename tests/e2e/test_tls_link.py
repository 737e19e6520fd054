"""Backend and frontends over TLS, real processes: peers connect and pay; a certificate revoked meanwhile ends its link."""

import asyncio
import datetime as dt

import msgspec
import pytest
import pytest_asyncio
from cluster_network import build_network, sessions

from lnsim.peers.hub import peer_config
from lnsim.process.api_client import CallFailed, NodeApiClient
from lnsim.process.ports import ReservedPort
from lnsim.process.process import command
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster
from node.runtime.http.api_client import ApiAccess, call
from node.runtime.tls.certificates import MemberRole, read_certificate, revocations

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    said = []
    made = ManualCluster(
        tmp_path_factory.mktemp("run"), 2, ["payer", "payee"], lambda *what: said.append(what), tls=True
    )
    try:
        await made.start()
        await build_network(made)
        yield made
    finally:
        await made.stop()
    assert not made.supervisor.given_up, said
    assert made.supervisor.left_over() == 0


async def pays(cluster: ManualCluster) -> bool:
    payer, payee = cluster.peers
    result = await payer.call("keysend", node_id=payee.node_id, amount_msat=50_000, timeout_s=30)
    return result["status"] == "settled"


async def test_peers_pay_through_a_link_of_tls(cluster: ManualCluster):
    assert await pays(cluster)
    links = (await cluster.api.call("getinfo"))["frontends"]
    assert sorted(link["id"] for link in links) == ["f1", "f2"]


async def test_a_standalone_nodes_api_takes_no_password_in_clear(cluster: ManualCluster, tmp_path):
    await cluster.chain.call("createwallet", "alone")
    config = peer_config(tmp_path, "alone", cluster.endpoint, 1.0)
    tls = cluster.certificates.section("alone", MemberRole.BACKEND)
    port = ReservedPort("127.0.0.1")
    config["backend"] |= {
        "api": f"127.0.0.1:{port.number}",
        "api_password": "sesame",
        "api_tls": True,
        "tls": tls,
    }
    port.close()
    path = tmp_path / "alone.yaml"
    path.write_bytes(msgspec.yaml.encode(config))
    started = await cluster.supervisor.start("alone", [*command("lnnode"), "standalone", str(path)])
    api = ApiAccess(started.ready["api"], "sesame", tls["authority"])
    assert (await asyncio.to_thread(call, api, "getinfo"))["alias"] == "alone"
    with pytest.raises(CallFailed):
        await NodeApiClient(api.address, "sesame").call("getinfo")
    await cluster.supervisor.stop(["alone"])


async def test_a_frontend_that_is_revoked_while_it_runs_is_out_and_its_peers_go_elsewhere(
    cluster: ManualCluster,
):
    held = await sessions(cluster)
    victim = held[cluster.peers[0].node_id]
    (other,) = {"f1", "f2"} - {victim}
    place, now = cluster.directory / "certs", dt.datetime.now(dt.UTC).replace(microsecond=0)
    certificate = read_certificate((place / f"{victim}.pem").read_bytes(), victim)
    listed = revocations(cluster.certificates.authority, {certificate.serial_number: now}, now)
    draft = place / "revoked.new"
    draft.write_bytes(listed)
    draft.rename(place / "revoked.pem")

    async def out() -> bool:
        return [link["id"] for link in (await cluster.api.call("getinfo"))["frontends"]] == [other]

    await wait_until(out, 60, "the link of the revoked frontend has ended")

    async def elsewhere() -> bool:
        now = await sessions(cluster)
        ends = [each for node in (cluster.api, *cluster.peers) for each in await node.call("channels")]
        usable = all(channel["usable"] for channel in ends)
        return len(now) == 2 and set(now.values()) == {other} and usable

    await wait_until(elsewhere, 60, "every peer is at the other frontend")
    assert await pays(cluster)
    assert (
        cluster.supervisor.children[victim].pid is not None
    )  # it goes on trying, and says why it gets nowhere

    async def told() -> bool:
        ours, its = ((cluster.directory / f"{name}.log").read_text() for name in ("backend", victim))
        return "revoked" in ours and "link_refused" in its

    await wait_until(told, 60, "both logs say why")
