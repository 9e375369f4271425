"""Connections between nodes."""

from __future__ import annotations

import socket
from contextlib import closing

from calls import eventually
from cluster import Cluster
from relay import Relay


def nodes_ignore_http_proxies(cluster: Cluster) -> None:
    replica = cluster.peer("replica")
    # Go never uses a proxy for 127.0.0.1. Linux connects to the same socket for this address.
    replica.address = replica.address.replace("127.0.0.1", "0.0.0.0")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        proxy = f"http://127.0.0.1:{closed.getsockname()[1]}"
        names = ("HTTPS_PROXY", "HTTP_PROXY", "https_proxy", "http_proxy", "grpc_proxy")
        cluster.restart(cluster.g1, NO_PROXY="", no_proxy="", **dict.fromkeys(names, proxy))
        cluster.repository().put("a", b"1", replicas=[replica]).by("g1", "replica")
        cluster.repository(replica).catch_up(cluster.g1).ok()


def the_connection_to_a_silent_node_is_replaced(cluster: Cluster) -> None:
    repository = cluster.repository()
    with closing(Relay("g2", cluster.g2.address)) as moved:
        repository.put("a", b"1", replicas=[moved]).by("g1", "g2")
        moved.leave()
        repository.put("a", b"2", replicas=[moved]).by("g1")
        moved.come_back()
        eventually(lambda: "g2" in repository.put("a", b"3", replicas=[moved], once=True).applied, "g2 is reached", 7, 0.05)
