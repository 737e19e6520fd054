"""Bakes and checks macaroons. Their identifiers have LND's format, so `lncli printmacaroon` shows their permissions."""

import hashlib
import hmac
import os
import secrets
from collections.abc import Collection
from itertools import groupby
from pathlib import Path

from google.protobuf.message import DecodeError

from lndapi import macaroon
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.permissions import ROLES
from lndapi.protos import lightning_pb2 as ln
from node.errors import Refused
from node.runtime import portable
from node.runtime.private_files import write_private

ID_VERSION = b"\3"
KEY_SIZE = 32
NONCE_SIZE = 16
DEFAULT_ID = 0
MAX_ROOT_KEYS = 1_000
MAX_ID_SIZE = macaroon.MAX_SIZE - 2_000  # leaves room for caveats


class MacaroonBakery:
    """`macaroons.key` is root key 0. Root key N is derived from it and `macaroons.N.key`: deleting the first revokes all."""

    def __init__(self, directory: Path) -> None:
        """Creates the default root key and macaroons where they are missing. Raises OSError and Refused."""
        self._directory = directory
        place = directory / "macaroons.key"
        if not place.exists():
            write_private(place, secrets.token_bytes(KEY_SIZE))
        self._keys = {DEFAULT_ID: _key_in(place)}
        for path in directory.glob("macaroons.*.key"):
            if (number := path.suffixes[0][1:]).isdecimal():
                self._keys[int(number)] = self._derived(_key_in(path))
        for role, permissions in ROLES.items():
            nonce = hashlib.sha256(role.encode()).digest()[:NONCE_SIZE]  # the same at each start
            made = macaroon.make(self._keys[DEFAULT_ID], _identifier(nonce, DEFAULT_ID, permissions))
            path = directory / f"{role}.macaroon"
            if not path.exists() or path.read_bytes() != made:
                write_private(path, made)

    @property
    def root_key_ids(self) -> list[int]:
        return sorted(self._keys, key=str)  # LND's order

    def bake(self, permissions: Collection[str], root_key_id: int) -> bytes:
        """A new root key is on disk before its first macaroon is handed out. Raises LndError."""
        identifier = _identifier(secrets.token_bytes(NONCE_SIZE), root_key_id, permissions)
        if len(identifier) > MAX_ID_SIZE:
            raise request_error(f"permissions: they take {len(identifier)} bytes; at most {MAX_ID_SIZE} fit")
        if root_key_id not in self._keys:
            if len(self._keys) >= MAX_ROOT_KEYS:
                raise request_error(
                    f"root_key_id: there are {MAX_ROOT_KEYS} root keys already; reuse or delete one"
                )
            secret = secrets.token_bytes(KEY_SIZE)
            try:
                write_private(self._place(root_key_id), secret)
            except Refused as error:
                raise LndError(GrpcCode.INTERNAL, f"cannot store the root key: {error}") from error
            self._keys[root_key_id] = self._derived(secret)
        return macaroon.make(self._keys[root_key_id], identifier)

    def delete(self, root_key_id: int) -> bool:
        """Revokes its macaroons; whether it existed. Raises LndError."""
        if root_key_id == DEFAULT_ID:
            raise request_error("the specified ID cannot be deleted")
        if root_key_id not in self._keys:
            return False
        try:
            self._place(root_key_id).unlink(missing_ok=True)
            _sync(self._directory)
        except OSError as error:
            raise LndError(GrpcCode.INTERNAL, f"cannot delete the root key: {error.strerror}") from error
        del self._keys[root_key_id]
        return True

    def permissions(self, data: bytes, caller: macaroon.CaveatContext) -> frozenset[str]:
        """What a macaroon grants this caller. Raises LndError unless it is ours and its caveats hold."""
        found = macaroon.read(data)
        root_key_id, permissions = _identified(found.name)
        if root_key_id not in self._keys:
            why = f"root key with id {root_key_id} doesn't exist"
            raise request_error(f"cannot retrieve macaroon: cannot get macaroon: {why}")
        macaroon.verify(found, self._keys[root_key_id], caller)
        return permissions

    def _derived(self, secret: bytes) -> bytes:
        # The label keeps this from being the signature of any macaroon.
        return hmac.digest(self._keys[DEFAULT_ID], b"root key " + secret, hashlib.sha256)

    def _place(self, root_key_id: int) -> Path:
        return self._directory / f"macaroons.{root_key_id}.key"


def _sync(directory: Path) -> None:
    """So that a power cut does not bring a deleted key back."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        portable.sync(descriptor)
    finally:
        os.close(descriptor)


def _key_in(path: Path) -> bytes:
    key = path.read_bytes()
    if len(key) != KEY_SIZE:
        raise Refused(f"{path}: is no key; remove it, which revokes its macaroons")
    return key


def _identifier(nonce: bytes, root_key_id: int, permissions: Collection[str]) -> bytes:
    pairs = sorted(permission.split(":", 1) for permission in set(permissions))
    ops = [
        ln.Op(entity=entity, actions=[action for _, action in group])
        for entity, group in groupby(pairs, lambda pair: pair[0])
    ]
    made = ln.MacaroonId(nonce=nonce, storageId=str(root_key_id).encode(), ops=ops)
    return ID_VERSION + made.SerializeToString()


def _identified(identifier: bytes) -> tuple[int, frozenset[str]]:
    """The root key id and the permissions in a macaroon's identifier. Raises LndError."""
    if (role := identifier.decode(errors="replace")) in ROLES:  # as earlier releases baked them
        return DEFAULT_ID, ROLES[role]
    if not identifier.startswith(ID_VERSION):
        raise request_error("invalid ID")
    try:
        found = ln.MacaroonId.FromString(identifier[1:])
        root_key_id = int(found.storageId)
    except (DecodeError, ValueError) as error:
        raise request_error("invalid ID") from error
    return root_key_id, frozenset(f"{op.entity}:{action}" for op in found.ops for action in op.actions)
