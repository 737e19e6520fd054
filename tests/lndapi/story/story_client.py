"""A client of LND's API that makes any declared call by its name: over REST, or over gRPC if the client streams."""

import asyncio
import base64
import json
import re
import ssl
from contextlib import suppress
from pathlib import Path

import aiohttp
import grpc
from google.protobuf import descriptor_pool, json_format
from google.protobuf.message_factory import GetMessageClass

from lndapi.codec.json_mapping import to_plain
from lndapi.protos import options_pb2
from lndapi.table import CALLS

ANSWER_S = 60
SERVICES = {call.service.rpartition(".")[2]: call.service for call in CALLS}


def declared(name: str):
    """Of "GetInfo" or "WalletKit.ListUnspent". A bare name is Lightning's, if Lightning has it."""
    service, _, method = name.rpartition(".")
    for each in [service] if service else ["Lightning", *SERVICES]:
        with suppress(KeyError):
            return descriptor_pool.Default().FindMethodByName(f"{SERVICES[each]}.{method}")
    raise LookupError(name)


def plain(value):
    """Bytes become base64, at any depth."""
    if isinstance(value, dict):
        return {str(key): plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [plain(each) for each in value]
    return base64.urlsafe_b64encode(value).decode() if isinstance(value, bytes) else value


def _flat(fields, prefix=""):
    for name, value in fields.items():
        for each in value if isinstance(value, list) else [value]:
            if isinstance(each, dict):
                yield from _flat(each, f"{prefix}{name}.")
            else:
                yield prefix + name, json.dumps(each) if isinstance(each, bool) else str(each)


def _request(method, fields):
    """(verb, path, arguments for aiohttp). Of several endpoints the last, which is the one that takes a body."""
    verb, template = method.GetOptions().Extensions[options_pb2.rest][-1].split()
    in_path, flat = re.findall(r"\{(.*?)\}", template), list(_flat(fields))
    path = re.sub(r"\{(.*?)\}", lambda found: dict(flat)[found[1]], template)
    if verb == "POST":
        return verb, path, {"json": fields}
    return verb, path, {"params": [pair for pair in flat if pair[0] not in in_path]}


class Stream:
    """The messages of a call, read in the background. A refusal is {"error": {"code", "message"}}."""

    def __init__(self, messages, write=None):
        self.write = write
        self._queue = asyncio.Queue()
        self.task = asyncio.create_task(self._read(messages))

    async def _read(self, messages):
        try:
            async for message in messages:
                self._queue.put_nowait(message)
        finally:
            self._queue.put_nowait(None)

    async def take(self, count=None, *, until=None, wait_s=ANSWER_S) -> list:
        """Up to the end, or `count` messages, or one that `until` accepts. Fewer if `wait_s` passes first."""
        found = []
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while len(found) != count and (message := await self._queue.get()) is not None:
                    found.append(message)
                    if until and until(message):
                        break
        return found


class Client:
    id = ""  # the node's, in hex

    def __init__(self, name: str, directory: Path, address: str, rest: str, rpc: str):
        self.name, self.directory, self.address, self.rest, self.rpc = name, directory, address, rest, rpc
        self._session, self._streams = None, []

    @property
    def key(self) -> bytes:
        return bytes.fromhex(self.id)

    def macaroon(self, role="admin") -> str:
        return (self.directory / f"data/chain/bitcoin/regtest/{role}.macaroon").read_bytes().hex()

    async def ask(self, name, /, *, using=None, **fields):
        """The answer, or a stream's last message, or the refusal. `using`: another macaroon, in hex."""
        async with asyncio.timeout(ANSWER_S):
            return [each async for each in self._messages(name, using, fields)][-1]

    async def call(self, name, /, **fields):
        """As `ask`, for what must not be refused."""
        answer = await self.ask(name, **fields)
        assert "error" not in answer, (self.name, name, answer)
        return answer

    def stream(self, name, /, **fields) -> Stream:
        """If the client streams too: `await stream.write(field=...)`."""
        method = declared(name)
        made = self._duplex(method) if method.client_streaming else Stream(self._messages(name, None, fields))
        self._streams.append(made)
        return made

    async def status(self, verb, path, **more) -> int:
        """Of a request as it is written."""
        headers = {"Grpc-Metadata-macaroon": self.macaroon()}
        url = f"https://{self.rest}{path}"
        async with self._http().request(
            verb, url, headers=headers, allow_redirects=False, **more
        ) as response:
            return response.status

    async def websocket(self, path, body=None, role="admin") -> list:
        """The messages, until the server closes the socket or is silent for a second."""
        protocols, found = [f"Grpc-Metadata-Macaroon+{self.macaroon(role)}"], []
        async with self._http().ws_connect(f"https://{self.rest}{path}", protocols=protocols) as socket:
            if body is not None:
                await socket.send_json(body)
            with suppress(TimeoutError):
                while (
                    message := await socket.receive(1 if found else ANSWER_S)
                ).type is aiohttp.WSMsgType.TEXT:
                    found.append(message.json())
        return found

    def _http(self):
        if self._session is None:
            trust = ssl.create_default_context(cafile=self.directory / "tls.cert")
            connector = aiohttp.TCPConnector(ssl=trust, limit=0)
            self._session = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout())
        return self._session

    async def _messages(self, name, macaroon, fields):
        method = declared(name)
        verb, path, more = _request(method, plain(fields))
        macaroon = self.macaroon() if macaroon is None else macaroon
        more["headers"] = {"Grpc-Metadata-macaroon": macaroon} if macaroon else {}
        async with self._http().request(verb, f"https://{self.rest}{path}", **more) as response:
            if response.status != 200:
                refusal = json.loads(await response.read())
                yield {"error": refusal.get("error", refusal) | {"status": response.status}}
            elif method.server_streaming:
                async for line in response.content:
                    yield (found := json.loads(line)).get("result", found)
            else:
                yield json.loads(await response.read())

    def _duplex(self, method) -> Stream:
        asked, answered = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
        trust = grpc.ssl_channel_credentials((self.directory / "tls.cert").read_bytes())
        channel = grpc.aio.secure_channel(self.rpc, trust)
        uri = f"/{method.containing_service.full_name}/{method.name}"
        call = channel.stream_stream(uri, asked.SerializeToString, answered.FromString)(
            metadata=(("macaroon", self.macaroon()),)
        )

        async def messages():
            async with channel:
                try:
                    async for message in call:
                        yield to_plain(message)
                except grpc.aio.AioRpcError as error:
                    yield {"error": {"code": error.code().value[0], "message": error.details()}}

        return Stream(messages(), lambda **fields: call.write(json_format.ParseDict(plain(fields), asked())))

    async def close(self):
        for stream in self._streams:
            stream.task.cancel()
        await asyncio.gather(*(stream.task for stream in self._streams), return_exceptions=True)
        if self._session is not None:
            await self._session.close()
