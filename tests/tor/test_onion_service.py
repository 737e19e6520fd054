"""An onion service in front of three frontends, on the private network, while things go away and come back."""

import asyncio
import base64
import json
import re
import signal
import socket
from collections import Counter

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from onion import SOON_S, ControlProxy, Frontend, Refusal, dial, published, until, visit

pytestmark = pytest.mark.tor

# Bounds for a busy machine, beside what an idle one takes; the tests print what it took.
RESTART_S = 60  # 6 to 7
BACK_S = 20  # 0.9
AT_ONCE = 200


async def reachable(network, address, timeout_s=60, circuit="c"):
    _, took_s = await until(lambda: visit(network, address, circuit), timeout_s, "reachable")
    return took_s


async def restarted(network, lntor, address):
    """Restart the service's tor; how long until a client that knew the service before reaches it again."""
    uploads = lntor.status()["descriptor_uploads"]
    network.service.stop()
    began_s = asyncio.get_running_loop().time()
    network.service.start()
    await published(lntor, uploads)
    await reachable(network, address, circuit="after")
    return asyncio.get_running_loop().time() - began_s


def targets(status):
    return {each["address"]: each for each in status["targets"]}


async def test_a_service_is_reachable_soon_and_all_frontends_get_streams(network, lntor):
    lntor = lntor().start()
    address = await lntor.serving()
    took_s = await reachable(network, address)
    print(f"reachable after {took_s:.1f} s")
    counts = Counter(await asyncio.gather(*(visit(network, address) for _ in range(60))))
    assert counts.keys() == {"red", "green", "blue"}
    status = lntor.status()
    assert status["address"] == address
    assert status["serving"]
    assert status["in_sync"]
    assert status["anonymous"]
    await until(lambda: lntor.status()["client_circuits"] >= 1, SOON_S, "a client's circuit is counted")
    assert await lntor.call("address") == (0, f"{address}\n")
    code, output = await lntor.call("status")
    assert code == 0
    assert address in output
    assert (await lntor.call("check"))[0] == 0


async def test_the_same_address_after_tor_was_restarted(network, lntor):
    lntor = lntor().start()
    address = await lntor.serving()
    await published(lntor)
    await reachable(network, address)
    took_s = await restarted(network, lntor, address)
    print(f"reachable {took_s:.1f} s after tor was restarted")
    assert took_s < RESTART_S
    assert lntor.address_file.read_text().strip() == address
    code, output = await lntor.call("check")
    assert code == 0, output  # what was published before the restart is not taken for another tor's


async def test_a_killed_frontend_is_taken_out_and_back(network, lntor, frontends):
    lntor = lntor().start()
    address = await lntor.serving()
    await published(lntor)
    await reachable(network, address)
    reader, writer = await dial(network, address)
    uploads = lntor.status()["descriptor_uploads"]
    loop = asyncio.get_running_loop()
    await frontends[0].stop()
    killed_s = loop.time()

    def is_out():
        status = lntor.status()
        return not targets(status)[frontends[0].address]["up"] and status["in_sync"]

    await until(is_out, BACK_S, "taken out")
    print(f"out of tor {loop.time() - killed_s:.1f} s after the kill")
    assert {*await asyncio.gather(*(visit(network, address) for _ in range(20)))} <= {"green", "blue"}
    await frontends[0].start()
    _, took_s = await until(
        lambda: targets(lntor.status())[frontends[0].address]["up"] and lntor.status()["in_sync"],
        BACK_S,
        "taken back",
    )
    print(f"back in tor {took_s:.1f} s after its return")
    async with asyncio.timeout(SOON_S):
        while await visit(network, address) != "red":
            pass
    await reader.readline()
    writer.write(b"still here")  # a stream from before all that
    assert await reader.readexactly(10) == b"still here"
    writer.close()
    assert lntor.status()["descriptor_uploads"] == uploads


async def test_two_hundred_at_once(network, lntor):
    lntor = lntor().start()
    address = await lntor.serving()
    await reachable(network, address)
    began_s = asyncio.get_running_loop().time()
    answers = await asyncio.gather(*(visit(network, address, f"c{n % 20}") for n in range(AT_ONCE)))
    print(f"{AT_ONCE} at once on 20 circuits: {asyncio.get_running_loop().time() - began_s:.1f} s")
    assert None not in answers


async def test_a_drained_frontend_gets_nothing_new_and_keeps_what_it_has(network, lntor, frontends):
    lntor = lntor().start()
    address = await lntor.serving()
    await reachable(network, address)
    streams = [await dial(network, address) for _ in range(12)]
    names = [(await reader.readline()).decode().strip() for reader, _ in streams]
    code, output = await lntor.call("drain", frontends[1].address)
    assert code == 0
    assert "drained" in output
    await until(lambda: lntor.status()["in_sync"], SOON_S, "drained in tor")
    assert "green" not in await asyncio.gather(*(visit(network, address) for _ in range(30)))
    for (reader, writer), _ in zip(streams, names, strict=True):
        writer.write(b"on")
        assert await reader.readexactly(2) == b"on"
        writer.close()
    await lntor.call("undrain", frontends[1].address)
    assert (await lntor.call("drain", "127.0.0.1:1"))[0] == 2


async def test_all_drained_fails_at_once_and_needs_no_new_descriptor(network, lntor, frontends):
    lntor = lntor().start()
    address = await lntor.serving()
    await reachable(network, address)
    for each in frontends:
        await lntor.call("drain", each.address)
    await until(lambda: lntor.status()["in_sync"], SOON_S, "drained in tor")
    with pytest.raises(Refusal):
        await dial(network, address)
    await lntor.call("undrain", frontends[2].address)
    await until(lambda: lntor.status()["in_sync"], SOON_S, "undrained in tor")
    assert await visit(network, address) == "blue"


async def test_weights_and_new_targets_at_sighup(network, lntor, frontends):
    lntor = lntor(targets=[{"address": frontends[0].address, "weight": 3}])
    lntor.start()
    address = await lntor.serving()
    lntor.config["targets"].append({"address": frontends[1].address})
    lntor.write()
    lntor.signal(signal.SIGHUP)
    await until(lambda: len(lntor.status()["targets"]) == 2, SOON_S, "reloaded")
    await until(lambda: lntor.status()["in_sync"], SOON_S, "told to tor")
    with network.service.control() as control:
        ports = [value for name, value in control.get_conf("HiddenServiceOptions") if name.endswith("Port")]
    assert Counter(ports) == {f"9735 {frontends[0].address}": 3, f"9735 {frontends[1].address}": 1}
    await reachable(network, address)


async def test_tor_reads_its_torrc_again(network, lntor):
    lntor = lntor().start()
    address = await lntor.serving()
    await published(lntor)
    await reachable(network, address)
    uploads = lntor.status()["descriptor_uploads"]
    network.service.signal(signal.SIGHUP)
    await until(lambda: "service_changed_in_tor" in lntor.log.read_text(), SOON_S, "noticed")
    await published(lntor, uploads)
    await reachable(network, address, circuit="after")


async def test_with_the_service_in_torrc_reading_it_again_fails_no_stream(network, lntor):
    tor = network.join("steady", "SocksPort 0", wait=False)
    made = lntor(tor=tor)
    _, lines = await made.call("torrc", "--service")
    tor.stop()
    tor.lines += tuple(line for line in lines.splitlines() if line.startswith("HiddenService"))
    tor.start()
    tor.wait_bootstrapped(100, 60)
    address = await made.start().serving()
    await reachable(network, address)
    tor.signal(signal.SIGHUP)
    answers = []
    for _ in range(10):
        answers += await asyncio.gather(*(visit(network, address) for _ in range(5)))
    assert None not in answers
    await made.stop()
    tor.stop()


async def test_an_instance_of_an_onionbalance(network, lntor):
    common = lntor().start()
    master = (await common.serving()).partition(":")[0]
    made = lntor(service={"onion_balance_master": master}).start()
    await made.serving()
    assert (made.directory / "onion/ob_config").read_text() == f"MasterOnionAddress {master}\n"
    with network.service.control() as control:
        assert ("HiddenServiceOnionBalanceInstance", "1") in control.get_conf("HiddenServiceOptions")


async def test_a_cut_control_connection_is_made_anew_and_no_stream_fails(network, lntor):
    made = lntor()
    proxy = await ControlProxy(made.directory / "control.sock", network.service.control_socket).start()
    made.config["control"]["address"] = f"unix:{proxy.path}"
    made.start()
    address = await made.serving()
    await reachable(network, address)
    proxy.cut()
    answers = await asyncio.gather(*(visit(network, address) for _ in range(20)))
    await until(lambda: made.log.read_text().count("tor_connected") == 2, SOON_S, "connected again")
    assert None not in answers
    assert None not in await asyncio.gather(*(visit(network, address) for _ in range(20)))
    await made.stop()
    proxy.stop()


async def test_a_stopped_tor_is_named_within_the_timeout_and_forgiven(network, lntor):
    lntor = lntor(control={"timeout_s": 1.0}).start()
    address = await lntor.serving()
    await reachable(network, address)
    network.service.signal(signal.SIGSTOP)
    try:
        await until(lambda: "hangs" in (lntor.status()["problem"] or ""), SOON_S, "noticed")
        code, output = await lntor.call("check")
        assert code == 1
        assert "tor hangs" in output
    finally:
        network.service.signal(signal.SIGCONT)
    await until(lambda: lntor.status()["in_sync"], SOON_S, "connected again")
    await reachable(network, address, circuit="after")


async def test_ephemeral_mode_keeps_its_address(network, lntor, frontends):
    made = lntor(service={"mode": "ephemeral", "key_file": str(network.directory / "ephemeral.key")})
    made.start()
    address = await made.serving()
    await published(made)
    await reachable(network, address)
    assert (network.directory / "ephemeral.key").stat().st_mode & 0o777 == 0o600
    assert await restarted(network, made, address) < RESTART_S
    await made.stop()
    again = lntor(service={"mode": "ephemeral", "key_file": str(network.directory / "ephemeral.key")}).start()
    assert await again.serving() == address


async def test_ephemeral_mode_replaces_the_service_for_new_targets(network, lntor, frontends):
    key_file = str(network.directory / "replaced.key")
    made = lntor(service={"mode": "ephemeral", "key_file": key_file, "replace_s": 1.0}).start()
    address = await made.serving()
    await published(made)
    await reachable(network, address)
    uploads = made.status()["descriptor_uploads"]
    await frontends[0].stop()
    await until(lambda: made.log.read_text().count('"serving"') == 2, SOON_S, "replaced")
    await published(made, uploads)
    await reachable(network, address, circuit="after")
    assert "red" not in await asyncio.gather(*(visit(network, address, "after") for _ in range(20)))


async def test_circuits_are_told_by_the_proxy_line(network, lntor):
    frontend = await Frontend(network, "white").start(expect_line=True)
    made = lntor(
        targets=[{"address": frontend.address}],
        service={"export_circuit_id": True},
        check={"interval_s": 10},
    )
    address = await made.start().serving()
    await reachable(network, address, circuit="one")
    await visit(network, address, "one")
    await visit(network, address, "two")
    lines = [line.decode() for line in frontend.first_lines if line]
    assert all(re.fullmatch(r"PROXY TCP6 fc00:dead:beef:4dad::\S+ ::1 \d+ 9735\r\n", line) for line in lines)
    assert lines[-2].split()[2] == lines[-3].split()[2] != lines[-1].split()[2]
    await frontend.stop()


async def test_a_frontend_that_is_not_ready_gets_nothing(network, lntor, frontends):
    ready = {"code": b"503 no"}

    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 " + ready["code"] + b"\r\n\r\n")
        writer.close()

    with network.inside():
        port = network.free_port()
        listening = socket.create_server(("127.0.0.1", port))
    server = await asyncio.start_server(answer, sock=listening)
    made = lntor(
        targets=[
            {"address": frontends[0].address, "health": f"http://127.0.0.1:{port}/readyz"},
            {"address": frontends[1].address},
        ]
    ).start()
    address = await made.serving()
    await reachable(network, address)
    assert "red" not in await asyncio.gather(*(visit(network, address) for _ in range(20)))
    assert "503" in targets(made.status())[frontends[0].address]["detail"]
    ready["code"] = b"200 yes"
    await until(lambda: targets(made.status())[frontends[0].address]["up"], BACK_S, "taken in")
    server.close()


async def test_only_authorized_clients(network, lntor):
    key = X25519PrivateKey.generate()
    made = lntor(
        service={"authorized_clients": {"alice": base32(key.public_key().public_bytes_raw())}}
    ).start()
    address = await made.serving()
    await until(lambda: made.status()["descriptor_uploads"] >= 1, SOON_S, "published")
    assert await visit(network, address, "stranger") is None
    with network.client.control() as control:
        secret = base64_of(key.private_bytes_raw())
        control.ask(f"ONION_CLIENT_AUTH_ADD {address.partition('.')[0]} x25519:{secret}")
    await reachable(network, address, circuit="alice")


async def test_limits_and_defences_reach_tor(network, lntor):
    made = lntor(
        service={
            "max_streams": 7,
            "max_streams_close_circuit": True,
            "pow_defenses_enabled": True,
            "pow_queue_rate": 100,
            "pow_queue_burst": 200,
            "num_introduction_points": 4,
            "enable_intro_dos_defense": True,
        }
    ).start()
    await reachable(network, await made.serving())
    with network.service.control() as control:
        options = dict(control.get_conf("HiddenServiceOptions"))
    assert options["HiddenServiceMaxStreams"] == "7"
    assert options["HiddenServicePoWDefensesEnabled"] == "1"
    assert options["HiddenServicePoWQueueRate"] == "100"
    assert options["HiddenServiceNumIntroductionPoints"] == "4"
    assert options["HiddenServiceEnableIntroDoSDefense"] == "1"


async def test_single_hop_mode_is_never_a_surprise(network, lntor):
    hop = network.join(
        "hop", "SocksPort 0", "HiddenServiceSingleHopMode 1", "HiddenServiceNonAnonymousMode 1", wait=False
    )
    hop.wait_bootstrapped(100, 60)
    code, log = await lntor(tor=hop).start().ended()
    assert code == 2
    assert "NOT ANONYMOUS" in log
    code, log = await lntor(service={"single_hop_mode": True}).start().ended()
    assert code == 2
    assert "torrc" in log
    made = lntor(tor=hop, service={"single_hop_mode": True}).start()
    await reachable(network, await made.serving())
    assert not made.status()["anonymous"]
    assert "NOT ANONYMOUS" in (await made.call("status"))[1]
    await made.stop()
    hop.stop()


async def test_other_services_of_this_tor_are_left_alone(network, lntor, frontends):
    other = network.directory / "other"
    with network.service.control() as control:
        control.set_conf(
            [("HiddenServiceDir", str(other)), ("HiddenServicePort", f"80 {frontends[0].address}")]
        )
        made = lntor().start()
        await made.serving()
        directories = [
            value for name, value in control.get_conf("HiddenServiceOptions") if name[-3:] == "Dir"
        ]
        assert directories == [str(other), made.config["service"]["directory"]]
        await made.stop()
        assert control.get_conf("HiddenServiceOptions") == [
            ("HiddenServiceDir", str(other)),
            ("HiddenServicePort", f"80 {frontends[0].address}"),
        ]
        control.set_conf([("HiddenServiceDir", None)])


async def test_metrics(network, lntor, frontends):
    made = lntor()
    port = network.free_port()
    made.config["admin"]["metrics"] = f"127.0.0.1:{port}"
    await made.start().serving()
    with network.inside():
        raw = socket.create_connection(("127.0.0.1", port))
    reader, writer = await asyncio.open_connection(sock=raw)
    writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
    text = (await reader.read()).decode()
    writer.close()
    assert "lntor_serving 1.0" in text
    assert f'lntor_target_up{{target="{frontends[0].address}"}} 1.0' in text
    assert json.loads((await made.call("status", "--json"))[1])["serving"]


def base32(data):
    return base64.b32encode(data).decode().rstrip("=")


def base64_of(data):
    return base64.b64encode(data).decode()
