"""Request streams that end only if the client has ended them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from weakref import WeakSet

import grpc

# The contexts of calls whose request stream broke off.
_broken: WeakSet[grpc.ServicerContext] = WeakSet()


class RequestStream(Iterator[Any]):
    """Raises `grpc.RpcError` if the stream broke off, where grpcio's own iterator may just end."""

    def __init__(self, requests: Iterator[Any], context: grpc.ServicerContext) -> None:
        self._requests, self._context = requests, context
        self._is_complete = False

    def __next__(self) -> Any:
        """The next request."""
        if self._is_complete:
            raise StopIteration
        try:
            return self._receive()
        except grpc.RpcError:
            _broken.add(self._context)
            raise

    next = __next__

    def _receive(self) -> Any:
        try:
            return next(self._requests)
        except StopIteration:
            pass
        # gRPC's core reports a cancellation as two events: the pending receive ends without a message, exactly as at
        # the end of the stream, and then the call is cancelled. The event of a second receive is queued behind both,
        # and grpcio handles events in order.
        next(self._requests, None)
        # The stream also ends if grpcio itself has failed the call, as for a message that cannot be parsed.
        if not self._context.is_active():
            raise grpc.RpcError("the request stream broke off")
        self._is_complete = True
        raise StopIteration


def check_unbroken(context: grpc.ServicerContext) -> None:
    """Fail if the request stream of the call broke off, also if the service has caught that error."""
    if context in _broken:
        context.abort(grpc.StatusCode.CANCELLED, "the request stream broke off before its end")
