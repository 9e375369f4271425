"""The channel that the service's functions get for their calls to another node."""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import Lock
from typing import Any
from weakref import WeakSet

import grpc

from .metadata import Metadata


class TaskChannel(grpc.Channel):
    """A view of a connection for one task: its calls carry the task's metadata, and end together.

    gRPC's client interceptors cannot do this, because they have no way to cancel a blocking call.
    """

    def __init__(
        self, channel: grpc.Channel, token: Callable[[], Metadata], metadata: Metadata, deadline: float | None = None
    ) -> None:
        """`token` is called for each call. `deadline` is a time of `time.monotonic`."""
        self._channel: Any = channel
        self._token, self._metadata, self._deadline = token, metadata, deadline
        self._lock = Lock()
        # Weak, because grpcio cancels a stream that its caller has dropped.
        self._calls: WeakSet[grpc.Future[Any]] = WeakSet()
        self._is_cancelled = False

    def cancel(self) -> None:
        """Cancel the calls in progress, and all later ones."""
        with self._lock:
            self._is_cancelled = True
            calls = list(self._calls)
        for call in calls:
            call.cancel()

    def start(
        self,
        method: Callable[..., Any],
        request: Any,
        timeout: float | None = None,
        metadata: Any = None,
        *args: Any,
        **kwargs: Any,
    ) -> Any:
        """Start a call with a method of grpcio that does not block."""
        if self._deadline is not None:
            left = max(self._deadline - time.monotonic(), 0.001)
            timeout = left if timeout is None else min(timeout, left)
        call = method(request, timeout, self._merged(tuple(metadata or ())), *args, **kwargs)
        with self._lock:
            self._calls.add(call)
            if self._is_cancelled:
                call.cancel()
        return call

    def _merged(self, given: Metadata) -> Metadata:
        """Keys that the service sets replace those of the task, except for quorate's own."""
        task = (*self._metadata, *self._token())
        reserved = {key for key, _ in task if key.startswith("quorate-")}
        given = tuple(pair for pair in given if pair[0] not in reserved)
        replaced = {key for key, _ in given}
        return (*given, *(pair for pair in task if pair[0] not in replaced))

    def unary_unary(self, *args: Any, **kwargs: Any) -> Any:
        """See `grpc.Channel`."""
        return _SingleResponse(self, self._channel.unary_unary(*args, **kwargs))

    def stream_unary(self, *args: Any, **kwargs: Any) -> Any:
        """See `grpc.Channel`."""
        return _SingleResponse(self, self._channel.stream_unary(*args, **kwargs))

    def unary_stream(self, *args: Any, **kwargs: Any) -> Any:
        """See `grpc.Channel`."""
        return _Method(self, self._channel.unary_stream(*args, **kwargs))

    def stream_stream(self, *args: Any, **kwargs: Any) -> Any:
        """See `grpc.Channel`."""
        return _Method(self, self._channel.stream_stream(*args, **kwargs))

    def subscribe(self, *args: Any, **kwargs: Any) -> None:
        """See `grpc.Channel`."""
        self._channel.subscribe(*args, **kwargs)

    def unsubscribe(self, *args: Any, **kwargs: Any) -> None:
        """See `grpc.Channel`."""
        self._channel.unsubscribe(*args, **kwargs)

    def close(self) -> None:
        """Does nothing: the connection belongs to the node."""

    def __enter__(self) -> TaskChannel:
        """See `grpc.Channel`."""
        return self

    def __exit__(self, *_: object) -> None:
        """See `close`."""


class _Method:
    """Starts calls of one method, and returns them at once."""

    def __init__(self, channel: TaskChannel, method: Callable[..., Any]) -> None:
        self._channel, self._method = channel, method

    def __call__(self, request: Any = None, *args: Any, request_iterator: Any = None, **kwargs: Any) -> Any:
        request = request if request_iterator is None else request_iterator
        return self._channel.start(self._method, request, *args, **kwargs)


class _SingleResponse:
    """A method with one response. Its blocking calls wait for a future, which can be cancelled."""

    def __init__(self, channel: TaskChannel, method: Any) -> None:
        self.future = _Method(channel, method.future)

    def with_call(self, *args: Any, **kwargs: Any) -> tuple[Any, grpc.Call]:
        call = self.future(*args, **kwargs)
        try:
            return call.result(), call
        except grpc.FutureCancelledError:
            # The call is a `grpc.RpcError` with the code CANCELLED.
            raise call from None

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.with_call(*args, **kwargs)[0]
