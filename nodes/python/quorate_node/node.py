"""The node: the interceptor in front of a service, and the services for supervisors and other nodes."""

from __future__ import annotations

import logging
from collections.abc import Callable
from os import PathLike
from pathlib import Path
from threading import Event, Thread
from typing import Any

import grpc

from .copies import CatchUp, Copies, Remove
from .fence import Fence
from .forwarding import Forward
from .generated.fence_pb2_grpc import add_FenceServicer_to_server
from .generated.node_pb2_grpc import add_NodeServicer_to_server
from .holds import Holds
from .interceptor import Interceptor
from .metadata import NAME, CallMetadata, Repository
from .peers import Connections
from .refusal import Refusal
from .replicas import Replicas
from .store import Store
from .tokens import Token
from .writes import Apply, Reply, Writes

# Versions are stored when a repository has not been written to for so long.
QUIET = 1.0

log = logging.getLogger("quorate_node")


class Node(grpc.ServerInterceptor):
    """A storage node of a quorate cluster, in front of your gRPC service.

        node = Node("g1", "/var/lib/blobs", catch_up=store.catch_up, remove=store.remove)
        server = grpc.server(ThreadPoolExecutor(16), interceptors=[node])
        node.add_to_server(server)

    Calls reach the service only under the current epoch of their repository. Reads need no further code. Methods that
    write call `write`.
    """

    def __init__(
        self,
        name: str,
        folder: str | PathLike[str],
        *,
        catch_up: CatchUp,
        remove: Remove,
        credentials: grpc.ChannelCredentials | None = None,
        token: str | None = None,
    ) -> None:
        """Open the node, or create it.

        name: the node's storage name, as supervisors have it in their configuration.
        folder: keeps the epochs in `epochs.db`. It must lie beside the data: who loses one must lose the other.
        catch_up: makes the data of a repository equal to another node's. Read it from there with your own service's
            methods, over the channel that is passed. Replace the old data at once, when everything has arrived.
        remove: removes the data of a repository, if there is any.
        credentials: for connections to other nodes. Without them the nodes connect without TLS.
        token: the `token` of this node in the supervisors' configuration, the same for all nodes. With it the node
            refuses calls that are not signed with it, and signs its own.

        Fails with ValueError for a name that is not allowed or an empty token, and with OSError if the folder cannot
        be used.
        """
        if not NAME.fullmatch(name):
            raise ValueError(f"name is {name!r}, but must have 1 to 255 characters and no control characters")
        self._token = None if token is None else Token(token)
        Path(folder).mkdir(parents=True, exist_ok=True)
        self.name = name
        self._store = Store(name, Path(folder) / "epochs.db")
        self._holds = Holds()
        self._replicas = Replicas(self._store)
        self._connections = Connections(credentials, self._token)
        self._writes = Writes(name, self._store, self._holds, self._replicas, self._connections)
        self._copies = Copies(name, self._store, self._replicas, self._connections, self._writes, catch_up, remove)
        self._interceptor = Interceptor(name, self._token, self._store, self._holds, self._copies)
        self._is_closed = Event()
        self._housekeeping = Thread(target=self._keep_house, name="quorate-node", daemon=True)
        self._housekeeping.start()

    def add_to_server(self, server: grpc.Server) -> None:
        """Add the services that supervisors and other nodes call."""
        add_FenceServicer_to_server(Fence(self._store, self._holds, self._copies, self._token is not None), server)
        add_NodeServicer_to_server(self._copies, server)

    @staticmethod
    def repository(context: grpc.ServicerContext) -> Repository:
        """Which repository a call is about."""
        call = CallMetadata(context.invocation_metadata())
        return Repository(call.claim().repository, call.text("quorate-path"))

    def write(self, context: grpc.ServicerContext, apply: Apply[Reply], forward: Forward) -> Reply:
        """Apply a write on this node and, if it is the primary, on the replicas. Returns what `apply` returns.

        apply: changes the data. It must be on disk afterwards, and unchanged after an exception. Calls for one
            repository never overlap. To answer with several messages, return a list.
        forward: calls the same method on a replica, over the channel that is passed. It runs once for each replica, at
            the same time. Its calls carry the client's metadata, except for keys that it sets itself.

        A write that has got its turn ends even if the client gives up. Refusals are exceptions: let them pass.
        """
        return self._writes.write(context, apply, forward)

    def close(self) -> None:
        """Wait for calls in progress, and close the node. Stop the server first."""
        self._writes.stop()
        self._copies.close()
        self._interceptor.close()
        self._writes.close()
        self._is_closed.set()
        self._housekeeping.join()
        self._connections.close()
        self._store.close()

    def _keep_house(self) -> None:
        is_closed = False
        while not is_closed:
            is_closed = self._is_closed.wait(QUIET / 4)
            try:
                self._replicas.keep_versions(0 if is_closed else QUIET)
            except Refusal as refusal:
                log.warning("versions could not be stored: %s", refusal)
            self._connections.close_unused()

    def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], grpc.RpcMethodHandler[Any, Any] | None],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        """For grpcio."""
        return self._interceptor.intercept(continuation, handler_call_details)
