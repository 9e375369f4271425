"""The metadata with which the router, supervisors and other nodes call."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import quote, unquote

from .refusal import Refusal, precondition
from .tokens import TOKEN_KEY

Pairs = tuple[tuple[str, str], ...]
# Values of keys that end with `-bin` are bytes.
Metadata = tuple[tuple[str, str | bytes], ...]

NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f]{1,255}")
NUMBER = re.compile(r"[0-9]{1,19}")
EPOCH = re.compile(r"([0-9]{1,8})\.([0-9]{1,12})")
INCOMPLETE_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
# Headers that belong to one HTTP/2 request or connection, not to the client's call.
TRANSPORT_KEY = re.compile(
    r":.*|grpc-.*|connection|content-length|content-type|host|keep-alive|proxy-connection|te|transfer-encoding|upgrade"
    r"|user-agent"
)
# What gRPC allows in metadata. grpcio receives more, but cannot send it.
# Tokens of clients, such as PASETO's, begin in the same way.
GITALY_SIGNATURE = re.compile(r"Bearer v2\.[0-9a-fA-F]{64}\.[0-9]+")
LEGAL_KEY = re.compile(r"[0-9a-z_.-]+")
LEGAL_TEXT = re.compile(r"[ -~]*")


class Epoch(NamedTuple):
    """The number of a primary decision. A later epoch is greater."""

    era: int
    number: int

    def __str__(self) -> str:
        """As in metadata: `era.number`."""
        return f"{self.era}.{self.number}"

    @classmethod
    def parse(cls, text: str) -> Epoch:
        """Fails with ValueError."""
        found = EPOCH.fullmatch(text)
        epoch = cls(int(found[1]), int(found[2])) if found else cls(0, 0)
        if not (0 < epoch.era < 2**26 and 0 < epoch.number < 2**37):
            raise ValueError("two integers above 0, as in `1.5`")
        return epoch


class Repository(NamedTuple):
    """The unit that has a primary: a tenant, a shard."""

    id: int
    """Never used again for another repository."""
    path: str
    """The name that clients use. Empty if the caller did not send it."""


@dataclass(frozen=True)
class Claim:
    """The epoch and primary under which a call is made."""

    cluster: str
    repository: int
    epoch: Epoch
    primary: str
    primary_log: str = ""
    """The epoch store that the primary must have. Empty if the caller does not know it."""

    def pairs(self) -> Pairs:
        """The metadata with which other nodes' fences let a call pass."""
        return (
            ("quorate-cluster", quote(self.cluster)),
            ("quorate-repository", str(self.repository)),
            ("quorate-epoch", str(self.epoch)),
            ("quorate-primary", quote(self.primary)),
            *encoded({"quorate-primary-log": self.primary_log}),
        )


class Peer(NamedTuple):
    """Another node of the repository."""

    storage: str
    target: str


def invalid(key: str, value: str, allowed: str) -> Refusal:
    """The refusal of a call with a value that cannot be used."""
    text = f"`{key}` of the call is {value[:80]!r}, but must be {allowed}"
    return precondition("INVALID_METADATA", text, problem=text)


class CallMetadata:
    """The metadata of one call, from `context.invocation_metadata()`.

    Values are read when they are needed. Invalid ones are refused.
    """

    def __init__(self, metadata: Iterable[tuple[str, str | bytes]]) -> None:
        self._all = tuple((key, value) for key, value in metadata)
        self._values: dict[str, str] = {}
        for key, value in self._all:
            # Errors quote these values, so the token's signature is not among them.
            if key.startswith("quorate-") and key != TOKEN_KEY and isinstance(value, str):
                if key in self._values:
                    raise invalid(key, value, "present only once")
                self._values[key] = value

    def text(self, key: str) -> str:
        """A decoded value; empty if it is missing."""
        return _decoded(key, self._values.get(key, ""))

    def pairs_of(self, key: str) -> Pairs:
        """All values of a key, as they were sent."""
        return tuple((key, value) for each, value in self._all if each == key and isinstance(value, str))

    def kind(self) -> str:
        """What the caller says that the call is: `read` or `write`. Empty if it does not say."""
        kind = self.text("quorate-call")
        if kind not in ("", "read", "write"):
            raise invalid("quorate-call", kind, "`read` or `write`")
        return kind

    def of_client(self) -> Metadata:
        """The client's own metadata, for forwarded writes. Fails with ValueError if that cannot be sent."""
        pairs = tuple(
            pair for pair in self._all if not (pair[0].startswith("quorate-") or TRANSPORT_KEY.fullmatch(pair[0]))
        )
        for key, value in pairs:
            if not LEGAL_KEY.fullmatch(key) or (isinstance(value, str) and not LEGAL_TEXT.fullmatch(value)):
                raise ValueError(
                    f"the metadata {key[:80]!r} cannot be forwarded to the replicas: gRPC allows only"
                    " `0-9a-z_.-` in keys, and printable ASCII in values unless the key ends with `-bin`"
                )
        return pairs

    def for_copy(self, claim: Claim, path: str) -> Pairs:
        """The metadata of catch-ups and copies. Only Gitaly's credentials are passed on: a client's could hide data."""
        signatures = (pair for pair in self.pairs_of("authorization") if GITALY_SIGNATURE.fullmatch(pair[1]))
        return (*claim.pairs(), *encoded({"quorate-path": path}), *signatures)

    def claim(self) -> Claim:
        """The claim, which each fenced call must have."""
        if "quorate-epoch" not in self._values:
            raise precondition("MISSING_EPOCH", "the call carries no `quorate-epoch`, and this node requires one")
        repository, epoch = self.text("quorate-repository"), self.text("quorate-epoch")
        if not NUMBER.fullmatch(repository) or int(repository) >= 2**63:
            raise invalid("quorate-repository", repository, "the number of a repository")
        try:
            parsed = Epoch.parse(epoch)
        except ValueError as error:
            raise invalid("quorate-epoch", epoch, str(error)) from None
        cluster, primary = self._name("quorate-cluster"), self._name("quorate-primary")
        return Claim(cluster, int(repository), parsed, primary, self.text("quorate-primary-log"))

    def _name(self, key: str) -> str:
        name = self.text(key)
        if not NAME.fullmatch(name):
            raise invalid(key, name, "a name of 1 to 255 characters without control characters")
        return name

    def replicas(self) -> list[Peer]:
        """The other nodes that should have a write."""
        key = "quorate-replicas"
        peers = []
        for entry in filter(None, self._values.get(key, "").split(",")):
            storage, _, target = (_decoded(key, part) for part in entry.strip().partition("="))
            if not storage or not target:
                raise invalid(key, entry, "names with addresses, as in `g2=10.0.0.2:2305,g3=10.0.0.3:2305`")
            peers.append(Peer(storage, target))
        return peers

    def copies(self) -> int:
        """How many nodes must apply a write, the primary included."""
        copies = self.text("quorate-copies") or "1"
        if not NUMBER.fullmatch(copies):
            raise invalid("quorate-copies", copies, "a number of nodes")
        return int(copies)


def encoded(values: Mapping[str, str]) -> Pairs:
    """The values that are not empty, as metadata."""
    return tuple((key, quote(value)) for key, value in values.items() if value)


def _decoded(key: str, value: str) -> str:
    if "%" not in value:
        return value
    try:
        if not INCOMPLETE_ESCAPE.search(value):
            return unquote(value, errors="strict")
    except UnicodeDecodeError:
        pass
    raise invalid(key, value, "percent-encoded UTF-8")
