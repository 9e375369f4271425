"""The checks in front of each call, and the choice of its thread pool."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import grpc

from .copies import Copies
from .holds import Holds
from .metadata import CallMetadata
from .pools import Pools
from .refusal import Refusal, unavailable
from .store import Store
from .streams import RequestStream
from .tokens import TOKEN_KEY, Token
from .writes import AlreadyApplied

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]

HEALTH = "/grpc.health.v1.Health/"
REFLECTION = ("/grpc.reflection.v1.ServerReflection/", "/grpc.reflection.v1alpha.ServerReflection/")
FENCE = "/quorate.fence.v1.Fence/"
NODE = "/quorate.node.v1.Node/"
# Supervisors call these before they know an epoch.
REPORTS = (FENCE + "Report", FENCE + "ReportLatest")
READS = re.compile(
    r".*/(Check|Count|Describe|Diff|Download|Exists|Fetch|Find|Get|Has|Is|List|Lookup|Query|Raw|Read|Search|Stat|Watch)(?![a-z])"
)
# By whether requests and responses are streams.
HANDLERS = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}


class Interceptor:
    """Replaces the handlers of the server's methods by ones that check the call first."""

    def __init__(self, name: str, token: Token | None, store: Store, holds: Holds, copies: Copies) -> None:
        self._name, self._token, self._store, self._holds, self._copies = name, token, store, holds, copies
        self._pools = Pools()
        self._is_closed = False

    def close(self) -> None:
        """Refuse new calls, and wait for those that change data."""
        self._is_closed = True
        self._pools.close()

    def intercept(
        self, continuation: Callable[[grpc.HandlerCallDetails], Handler | None], details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Runs in grpcio's only thread for new calls, so checks that may wait follow in the thread of the call."""
        method, is_public = details.method, details.method.startswith((HEALTH, *REFLECTION))
        if self._token:
            signatures = [str(value) for key, value in details.invocation_metadata if key == TOKEN_KEY]
            try:
                if signatures or not is_public:
                    self._token.check(signatures)
            except Refusal as refusal:
                return self._refusing(refusal)
        handler = continuation(details)
        if handler is None or method.startswith(REFLECTION):
            return handler
        if is_public:
            pool = self._pools.health_watches if handler.response_streaming else self._pools.health_checks
            return _unchecked(handler, pool)
        if method in REPORTS:
            return _unchecked(handler, self._pools.reports if method == FENCE + "Report" else self._pools.fence)
        if self._is_closed:
            return self._refusing(unavailable("HELD", f"{self._name} is stopping"))
        return self._checked(handler, method, dict(details.invocation_metadata))

    def _refusing(self, refusal: Refusal) -> Handler:
        """A handler for a method of any type that refuses the call without reading its requests."""

        def refuse(_: Any, context: grpc.ServicerContext) -> Iterator[Any]:
            refusal.end(context, self._name)

        return grpc.stream_stream_rpc_method_handler(_in_pool(refuse, self._pools.reports))

    def _checked(self, handler: Handler, method: str, metadata: Mapping[str, object]) -> Handler:
        behavior, kind = _behavior(handler), _kind(method, metadata)

        def run(request: Any, context: grpc.ServicerContext) -> Any:
            return behavior(RequestStream(request, context) if handler.request_streaming else request, context)

        def respond(request: Any, context: grpc.ServicerContext) -> Any:
            with self._admitted(method, kind, context):
                return run(request, context)

        def stream(request: Any, context: grpc.ServicerContext) -> Iterator[Any]:
            with self._admitted(method, kind, context):
                yield from run(request, context)

        checked = _in_pool(stream if handler.response_streaming else respond, self._pool(method, kind, metadata))
        serialize = handler.response_serializer or bytes
        create = HANDLERS[bool(handler.request_streaming), bool(handler.response_streaming)]
        return create(checked, handler.request_deserializer, lambda reply: b"" if reply is None else serialize(reply))

    def _pool(self, method: str, kind: str, metadata: Mapping[str, object]) -> ThreadPoolExecutor | None:
        """None stands for the server's own."""
        if method.startswith(FENCE):
            return self._pools.fence
        if kind == "write":
            return self._pools.forwarded if "quorate-version" in metadata else self._pools.writes
        if kind == "read":
            is_routed = "quorate-request-id" in metadata or "quorate-primary-address" in metadata
            return self._pools.copy_reads if "quorate-call" in metadata and not is_routed else None
        return self._pools.copies if method == NODE + "CatchUp" else self._pools.versions

    @contextmanager
    def _admitted(self, method: str, kind: str, context: grpc.ServicerContext) -> Iterator[None]:
        """Check a call before its service sees it, and end it if it is refused, here or later."""
        try:
            call = CallMetadata(context.invocation_metadata())
            claim = call.claim()
            call.kind()  # Refuses an invalid value.
            self._store.observe(claim)
            if method.startswith(FENCE):
                yield
                return
            with self._holds.in_progress(claim, is_write=kind == "write"):
                if kind == "read":
                    self._copies.check_read(claim, call)
                yield
        except AlreadyApplied:
            pass
        except Refusal as refusal:
            refusal.end(context, self._name)


def _kind(method: str, metadata: Mapping[str, object]) -> str:
    """`read` or `write`. Empty for quorate's own methods, except for the one that is a write."""
    if method.startswith((FENCE, NODE)):
        return "write" if method == NODE + "Reconcile" else ""
    if "quorate-version" in metadata:
        return "write"
    if said := metadata.get("quorate-call"):
        return "write" if said == "write" else "read"
    return "read" if READS.match(method) else "write"


def _behavior(handler: Handler) -> Any:
    return handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream


def _in_pool(behavior: Any, pool: ThreadPoolExecutor | None) -> Any:
    """Have grpcio run a function in this pool instead of the server's."""
    behavior.experimental_thread_pool = pool
    return behavior


def _unchecked(handler: Handler, pool: ThreadPoolExecutor) -> Handler:
    """The same handler in another pool."""
    behavior = _behavior(handler)
    moved = _in_pool(lambda *arguments: behavior(*arguments), pool)
    # The standard health servicer sends through a callback, so that open streams need no thread.
    moved.experimental_non_blocking = getattr(behavior, "experimental_non_blocking", False)
    create = HANDLERS[bool(handler.request_streaming), bool(handler.response_streaming)]
    return create(moved, handler.request_deserializer, handler.response_serializer)
