"""Thread pools for each kind of call, so that one kind cannot use up the threads of another.

A write can wait for copies on other nodes, a copy for reads from its source, and all of them for the fence. Only reads
of clients, and reflection, run in the server's own pool. Threads are started when they are needed.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor


class Pools:
    """The pools of one node. Calls beyond their sizes wait, up to the server's `maximum_concurrent_rpcs`."""

    def __init__(self) -> None:
        self.reports = ThreadPoolExecutor(32, "quorate-report")
        """`Fence/Report` and refusals. They wait for nothing."""
        self.health_checks = ThreadPoolExecutor(32, "quorate-health")
        self.health_watches = ThreadPoolExecutor(1024, "quorate-health-watch")
        """A servicer that blocks needs a thread for each open stream."""
        self.fence = ThreadPoolExecutor(64, "quorate-fence")
        """The fence's other methods. They wait for the epoch store, or 50 ms for calls in progress."""
        self.writes = ThreadPoolExecutor(256, "quorate-write")
        """Writes of clients, and `Reconcile`. They wait for other nodes."""
        self.forwarded = ThreadPoolExecutor(512, "quorate-forwarded")
        """Writes of primaries. Enough for all writes of two other nodes."""
        self.copies = ThreadPoolExecutor(32, "quorate-copy")
        """`CatchUp`."""
        self.versions = ThreadPoolExecutor(128, "quorate-version")
        """`Version` and `Remove`. They wait for the data lock."""
        self.copy_reads = ThreadPoolExecutor(128, "quorate-copy-read")
        """Reads of other nodes that copy from this one."""

    def close(self) -> None:
        """Wait for the calls that change data. The threads of the other pools end when the node is dropped."""
        for pool in (self.writes, self.forwarded, self.copies, self.versions):
            pool.shutdown()
