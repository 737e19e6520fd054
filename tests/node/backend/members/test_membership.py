"""Hosts join with tokens, are removed for good, and keep their certificates current."""

import asyncio
import http.client
import json
import ssl
import sys
from subprocess import PIPE

import pytest
import yaml
from joined_cluster import JoinedCluster, refusal
from msgspec.structs import replace
from structlog.testing import capture_logs
from waiting import until

from lndapi import backend as lndapi
from node.backend import metrics
from node.backend.api.server import ApiServer
from node.backend.members import tokens
from node.backend.store.tables import MEMBERS, TOKENS
from node.config.addresses import split_address
from node.errors import ErrorCode, Refused
from node.frontend.health import readiness_problems
from node.membership import joining
from node.membership.files import read_member, read_roster
from node.runtime.http.server import HttpServer
from node.runtime.tls import certificates

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]

DAY_S = 86_400


async def post(cluster, path, body, member=""):
    """As a client that follows no rules; `member`: whose certificate it shows."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if member:
        context.load_cert_chain(cluster.directory / member / "member.pem")

    def ask():
        connection = http.client.HTTPSConnection(*split_address(cluster.endpoint)[1:], context=context)
        try:
            connection.request("POST", path, body if isinstance(body, bytes) else json.dumps(body).encode())
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        finally:
            connection.close()

    return await asyncio.to_thread(ask)


def csr() -> str:
    return certificates.signing_request(certificates.new_key())


async def test_a_frontend_joins_and_is_listed(cluster):
    frontend = await cluster.add_frontend("f1")
    await until(lambda: cluster.state("f1") == "serving")
    view = await cluster.api.members()
    listed, leader = view["members"]
    assert (listed["name"], listed["role"], listed["listen"]) == ("f1", "frontend", frontend.address)
    assert listed["proxy_listen"] == frontend.proxy_address
    assert (leader["state"], leader["link"]) == ("leader", cluster.settings["link"])
    assert [(each["used_by"], each["used_from"]) for each in view["tokens"]] == [("f1", "127.0.0.1")]
    await until(lambda: not list((cluster.directory / "f1").glob("*.key")))
    assert {path.stat().st_mode & 0o777 for path in (cluster.directory / "f1").iterdir()} == {0o600}


async def test_wrong_used_and_expired_tokens_are_told_apart(cluster):
    token, late = await cluster.token(), await cluster.token(ttl_s=60)
    wrong = replace(token, secret="00" * 32)
    assert (await refusal(cluster.join(wrong, "f1"))).error_code is ErrorCode.TOKEN_INVALID
    await cluster.join(token, "f1")
    assert (await refusal(cluster.join(token, "f2"))).error_code is ErrorCode.TOKEN_USED
    assert (await refusal(cluster.join(token, "f1", "elsewhere"))).error_code is ErrorCode.TOKEN_USED
    cluster.runtime.shift_s = 61
    assert (await refusal(cluster.join(late, "f3"))).error_code is ErrorCode.TOKEN_EXPIRED
    assert set(cluster.serials()) == {"main", "f1"}


async def test_a_revoked_token_admits_nobody_and_a_used_one_cannot_be_revoked(cluster):
    made = [await cluster.api.token(role="frontend") for _ in range(2)]
    revoked, kept = (joining.parse_token(each["token"]) for each in made)
    await cluster.api.revoketoken(token_id=made[0]["id"])
    assert [row.secret_hash[:4].hex() for row in TOKENS.all.read(cluster.leader.store)] == [made[1]["id"]]
    assert (await refusal(cluster.join(revoked, "f1"))).error_code is ErrorCode.TOKEN_INVALID
    await cluster.join(kept, "f1")
    for each, code in zip(made, (ErrorCode.NOT_FOUND, ErrorCode.TOKEN_USED), strict=True):
        assert (await refusal(cluster.api.revoketoken(token_id=each["id"]))).error_code is code


async def test_of_hosts_that_race_with_one_token_one_joins(cluster):
    token = await cluster.token()
    results = await asyncio.gather(*(cluster.join(token, f"f{n}") for n in range(4)), return_exceptions=True)
    assert sum(not isinstance(each, Refused) for each in results) == 1


async def test_a_join_that_was_cut_short_can_be_repeated_until_the_member_is_removed(cluster):
    token = await cluster.token()
    await cluster.join(token, "f1")
    await cluster.join(token, "f1")
    assert (await asyncio.to_thread(joining.sync, cluster.directory / "f1")).name == "f1"
    await cluster.api.remove(name="f1")
    assert (await refusal(cluster.join(token, "f1"))).error_code is ErrorCode.TOKEN_USED


@pytest.mark.parametrize(
    "change",
    [
        {"name": "main"},
        {"name": "a b\n"},
        {"host": "x\n server y"},
        {"csr": "none"},
        {"ports": {}},
        {"name": 1},
    ],
)
async def test_a_bad_request_does_not_use_the_token_up(cluster, change):
    token = await cluster.token()
    request = {"secret": token.secret, "role": "frontend", "name": "f1", "csr": csr()}
    assert (await post(cluster, "/join", request | change))[0] in (400, 409)
    assert (await post(cluster, "/join", request))[0] == 200


async def test_the_database_holds_neither_a_token_nor_the_ca_key(cluster):
    token = await cluster.token()
    stored = b"".join(path.read_bytes() for path in (cluster.directory / "main").glob("*.sqlite*"))
    assert tokens.sha256(token.secret.encode()) in stored
    key = cluster.leader.membership.issuer.authority.signing.key
    for secret in (token.secret.encode(), bytes.fromhex(token.secret), key, b"PRIVATE KEY"):
        assert secret not in stored


async def test_guessing_is_rate_limited_and_members_go_on(cluster):
    await cluster.join(await cluster.token(), "f1")
    request = {"secret": "guess", "role": "frontend", "name": "f2", "csr": csr()}
    statuses = [(await post(cluster, "/join", request))[0] for _ in range(2 * tokens.MAX_FAILURES)]
    assert statuses[: tokens.MAX_FAILURES] == [403] * tokens.MAX_FAILURES
    assert 429 in statuses
    assert (await post(cluster, "/sync", {}, "f1"))[0] == 200


async def test_the_endpoint_is_bounded_and_is_not_the_api(cluster):
    assert (await post(cluster, "/join", b"x" * 17_000))[0] == 413
    assert (await post(cluster, "/join", b"[" * 10_000))[0] == 400
    assert (await post(cluster, "/sync", {}))[0] == 401
    assert (await post(cluster, "/token", {"role": "frontend"}))[0] == 404


async def test_a_token_is_not_sent_to_a_backend_with_another_ca(cluster):
    token = await cluster.token()
    assert "not the one in the token" in str(
        await refusal(cluster.join(replace(token, ca=("00" * 32,)), "f1"))
    )
    await cluster.join(token, "f1")


@pytest.mark.parametrize("role", ["frontend", "tor"])
async def test_no_other_role_and_no_seed_can_be_had(cluster, role):
    token = await cluster.token(role)
    forged = await refusal(cluster.join(replace(token, role="standby"), "thief"))
    assert forged.error_code is ErrorCode.TOKEN_INVALID
    joined = await cluster.join(token, "m")
    assert not joined.seed
    assert "rpc secret" not in repr(joined)
    assert (await post(cluster, "/renew", {"csr": csr()}, "m"))[0] == 400
    await cluster.api.renew(name="m")
    _, answer = await post(cluster, "/renew", {"csr": csr(), "role": "backend", "name": "main"}, "m")
    renewed = certificates.member_of(certificates.read_certificate(answer["certificate"].encode(), ""))
    assert (renewed.name, renewed.role.value) == ("m", role)


async def test_a_tor_host_announces_and_reads_the_frontends_and_cannot_link(cluster):
    frontend = await cluster.add_frontend("f1")
    roster = (await cluster.join(await cluster.token("tor"), "onion")).roster
    assert [(each.listen, each.proxy_listen) for each in roster.frontends] == [
        (frontend.address, frontend.proxy_address)
    ]
    assert await post(cluster, "/onion_address", {"announce": False}, "onion") == (
        200,
        {"address": "", "announced": False},
    )
    assert (await post(cluster, "/onion_address", {}, "f1"))[0] == 403
    await until(lambda: frontend.sync.roster.proxy_from == ("127.0.0.1",))
    context = ssl.create_default_context(cafile=cluster.directory / "onion" / "authority.pem")
    context.check_hostname = False
    context.load_cert_chain(cluster.directory / "onion" / "member.pem")
    with capture_logs() as lines:
        _, writer = await asyncio.open_connection(*split_address(cluster.settings["link"])[1:], ssl=context)
        await until(lambda: any("is a tor, not a frontend" in line.get("cause", "") for line in lines))
    writer.transport.abort()


async def test_a_standby_needs_postgresql(cluster):
    assert "needs PostgreSQL" in str(await refusal(cluster.token("standby")))


async def test_a_removed_frontend_is_out_at_once_and_after_a_restart(cluster):
    gone, stays = await cluster.add_frontend("gone"), await cluster.add_frontend("stays")
    await cluster.api.remove(name="gone")
    await until(lambda: any("was removed" in each for each in readiness_problems(gone)))
    assert list(cluster.leader.switchboard.links) == ["stays"]
    await cluster.stop(cluster.leader)
    with capture_logs() as lines:
        await cluster.start_backend()
        await until(
            lambda: stays.uplink.is_up and any("was removed" in line.get("cause", "") for line in lines)
        )
    assert list(cluster.leader.switchboard.links) == ["stays"]
    assert "is the leader" in str(await refusal(cluster.api.remove(name="main")))


async def test_a_name_can_join_again_and_its_old_certificate_stays_out(cluster):
    await cluster.join(await cluster.token(), "f1", "old")
    await cluster.api.remove(name="f1")
    await cluster.join(await cluster.token(), "f1", "new")
    assert (await post(cluster, "/sync", {}, "old"))[1]["code"] == "member_removed"
    assert (await post(cluster, "/sync", {}, "new"))[0] == 200


async def test_certificates_renew_by_themselves_and_the_old_one_is_retired(cluster):
    frontend = await cluster.add_frontend("f1")
    (cluster.directory / "copy").mkdir()
    (cluster.directory / "copy" / "member.pem").write_bytes(
        (cluster.directory / "f1" / "member.pem").read_bytes()
    )
    before = cluster.serials()
    registry = cluster.leader.membership.registry
    for row in registry.active:  # as a month later
        registry.keep(row._replace(expires_s=row.expires_s - 31 * DAY_S))
    await until(lambda: not set(before.values()) & set(cluster.serials().values()))
    assert f"{read_member(cluster.directory / 'f1').serial:x}" == cluster.serials()["f1"]
    assert (await post(cluster, "/sync", {}, "copy"))[0] == 403
    assert frontend.uplink.welcomes == 1


async def test_a_rotation_waits_for_a_member_that_is_down_across_a_restart(cluster):
    frontend = await cluster.add_frontend("f1")
    await cluster.join(await cluster.token("tor"), "asleep")
    old = (await cluster.api.rotate_ca())["fingerprint"]
    await cluster.stop(cluster.leader)
    await cluster.start_backend()
    await until(lambda: cluster.leader.membership.issuer.waiting_for == ["asleep"])
    cluster.runtime.shift_s = 11
    assert any('waits for "asleep"' in alarm["text"] for alarm in await cluster.api.alarms())
    await cluster.api.remove(name="asleep")
    await until(lambda: not cluster.leader.membership.issuer.authority.rotation)
    assert (await cluster.api.members())["authority"]["fingerprint"] != old
    await until(lambda: frontend.sync.roster.authority.count("BEGIN") == 1)
    await cluster.add_frontend("f2")


async def test_a_member_that_does_not_renew_has_a_metric_and_an_alarm(cluster):
    await cluster.join(await cluster.token(), "off")
    registry = cluster.leader.membership.registry
    expires_s = int(cluster.runtime.now()) + 3 * DAY_S
    registry.keep(registry.named("off")._replace(expires_s=expires_s))
    (alarm,) = [each for each in await cluster.api.alarms() if "certificate" in each["text"]]
    assert '"off" expires' in alarm["text"]
    assert alarm["urgent"]
    samples = {
        (each.name, each.labels.get("member")): each.value
        for family in metrics.gather(cluster.leader)
        for each in family.samples
    }
    assert samples["lnnode_member_certificate_expiry_timestamp_seconds", "off"] == expires_s
    assert samples["lnnode_member_up", "off"] == 0
    assert samples["lnnode_certificate_expiry_timestamp_seconds", None] > expires_s


async def test_a_leader_replaces_files_that_are_lost(cluster):
    frontend = await cluster.add_frontend("f1")
    await cluster.stop(cluster.leader)
    for path in (cluster.directory / "main" / "cluster").iterdir():
        path.unlink()
    await cluster.start_backend()
    await until(lambda: frontend.uplink.welcomes == 2)


async def test_balancers_reach_running_frontends(cluster):
    frontend = await cluster.add_frontend("f1")
    assert await cluster.api.balancers(add=("127.0.0.1", "10.0.0.9/24")) == {
        "balancers": ["127.0.0.1", "10.0.0.0/24"]
    }
    await until(lambda: "127.0.0.1:1" in frontend._proxies)
    await cluster.api.balancers(remove=("127.0.0.1",))
    await until(lambda: "127.0.0.1:1" not in frontend._proxies)
    for wrong in ("0.0.0.0/0", "lb.example"):
        assert (await refusal(cluster.api.balancers(add=(wrong,)))).error_code is ErrorCode.INVALID_ARGUMENT


async def test_the_seed_goes_to_a_standby_confirmed_soon_and_on_record(on_postgres):
    cluster = on_postgres
    assert "confirm_seed" in str(await refusal(cluster.api.token(role="standby")))
    assert "ttl_s" in str(await refusal(cluster.token("standby", ttl_s=3_600)))
    with capture_logs() as lines:
        joined = await cluster.join(await cluster.token("standby"), "second")
    assert joined.seed == (cluster.directory / "main" / "seed").read_text().strip()
    assert joined.settings["database"] == cluster.settings["database"]
    assert "alias" not in joined.settings, "the database owns it"
    assert [line["member"] for line in lines if line["event"] == "seed_released"] == ["second"]
    assert joined.seed not in repr(lines)
    (record,) = (await cluster.api.members())["tokens"]
    assert (record["role"], record["used_by"]) == ("standby", "second")


async def test_a_standby_that_joined_later_takes_over_after_a_rotation_and_signs(on_postgres):
    cluster = on_postgres
    stays, gone = await cluster.add_frontend("stays"), await cluster.add_frontend("gone")
    waiting = await cluster.add_standby("second")
    await cluster.api.remove(name="gone")
    before = cluster.serials()
    await cluster.api.rotate_ca()
    await until(lambda: not cluster.leader.membership.issuer.authority.rotation)
    assert not set(before.values()) & set(cluster.serials().values())
    assert stays.uplink.welcomes == 1
    assert [each.name for each in read_roster(cluster.directory / "stays").backends] == ["main", "second"]
    token = await cluster.token()
    await cluster.stop(cluster.leader)
    await waiting
    await until(lambda: stays.uplink.welcomes == 2)
    await cluster.join(token, "third")
    await cluster.stop(stays)
    again = await cluster.start_frontend("stays", stays._config)
    await until(lambda: again.uplink.is_up)
    assert not gone.uplink.is_up


async def test_a_removed_standby_ends_and_never_leads(on_postgres):
    cluster = on_postgres
    waiting = await cluster.add_standby("second")
    settings = yaml.safe_load((cluster.directory / "backend.yaml").read_text())
    await cluster.api.remove(name="second")
    assert (await refusal(waiting)).error_code is ErrorCode.MEMBER_REMOVED
    await cluster.stop(cluster.leader)
    assert (
        await refusal(cluster.start_backend(settings, standby=True))
    ).error_code is ErrorCode.MEMBER_REMOVED


async def test_the_commands_over_an_api_whose_ca_is_rotated(cluster):
    frontend = await cluster.add_frontend("f1")
    files = cluster.leader.config.tls
    server = HttpServer(
        ApiServer(cluster.api, "pw").application, "127.0.0.1:0", (files.certificate, files.key)
    )
    await server.start()

    async def lnnode(*words: str) -> str:
        place = ["--api", server.address, "--password", "pw", "--authority", files.authority]
        code = "from node.cli import main; main()"
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", code, *words, *place, stdout=PIPE
        )
        output, _ = await process.communicate()
        assert process.returncode == 0
        return output.decode()

    async with lndapi.BackendClient(server.address, "pw", files.authority) as bystander:
        assert await lnnode("certs", "renew", "f1") == "renewed: f1\n"
        assert (await lnnode("certs", "rotate")).startswith("CA rotated")
        assert (await bystander("members"))["managed"]
    assert frontend.uplink.welcomes == 1
    await cluster.join(joining.parse_token(await lnnode("token", "--balancer", "10.0.0.5")), "f2")
    await lnnode("remove", "f2")
    listed = await lnnode("members")
    await server.stop()
    assert all(each in listed for each in ("serving", "leader", "balancers: 10.0.0.5", "removed: f2"))


async def test_a_database_of_a_server_without_a_locale_holds_members_too(tmp_path, chain, postgres):
    postgres.execute("CREATE DATABASE no_locale ENCODING SQL_ASCII TEMPLATE template0")
    cluster = JoinedCluster(tmp_path, chain, postgres.url("no_locale"))
    await cluster.start_backend()
    await cluster.join(await cluster.token(), "f1")
    assert {row.name for row in MEMBERS.all.read(cluster.leader.store)} == {"main", "f1"}
    await cluster.end()
