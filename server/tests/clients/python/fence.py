"""A fence for storage nodes in Python, over grpcio and sqlite3. nodes/README.md has the rules that it follows.

    fence = Fence("g1", "/var/lib/g1/epochs.db")
    server = grpc.server(ThreadPoolExecutor(), interceptors=[fence])
    server.add_generic_rpc_handlers([fence.service()])

A handler takes `claim = Fence.claim(context.invocation_metadata())`. While it holds the lock that orders the repository's writes, and
right before it commits, it calls `fence.refusal(claim)` once more and gives up unless the answer is None.
"""

import re, sqlite3, threading, uuid
from urllib.parse import unquote
import grpc

KEYS = ("quorate-cluster", "quorate-epoch", "quorate-primary", "quorate-repository")
# Their values in this order, a line each.
FORM = re.compile(r"([^\n]+)\n(\d{1,20})\.(\d{1,20})\n([^\n]+)\n(\d{1,20})")

def field(number, value):
    """A text, or a message, as a field of a message in protobuf's format."""
    value = value.encode() if isinstance(value, str) else value
    size = [len(value)] if len(value) < 128 else [len(value) & 127 | 128, len(value) >> 7]
    return bytes([number << 3 | 2, *size]) + value if value else b""

class Fence(grpc.ServerInterceptor):
    EXEMPT = ("/grpc.health.v1.Health/", "/grpc.reflection", "/quorate.fence.v1.Fence/Report")

    def __init__(self, storage, path):
        self.storage, self.lock = storage, threading.RLock()
        self.db = sqlite3.connect(path, check_same_thread=False)
        self.db.execute("PRAGMA synchronous = FULL")
        self.db.execute("CREATE TABLE IF NOT EXISTS node (log TEXT, cluster TEXT)")
        self.db.execute("CREATE TABLE IF NOT EXISTS epochs (repository INTEGER PRIMARY KEY, era INTEGER,"
                        " number INTEGER, leader TEXT, adopted INTEGER)")
        self.db.execute("CREATE INDEX IF NOT EXISTS highest ON epochs (era, number)")
        if not self.db.execute("SELECT 1 FROM node").fetchone():
            self.db.execute("INSERT INTO node VALUES (?, '')", [str(uuid.uuid4())])
        self.db.commit()

    @staticmethod
    def claim(metadata):
        """(cluster, repository, (era, number), primary) of a call. ValueError with the reason if it carries no valid one."""
        sent = [(key, unquote(value)) for key, value in metadata if key in KEYS]
        if "quorate-epoch" not in dict(sent):
            raise ValueError("MISSING_EPOCH")
        found = FORM.fullmatch("\n".join(value for _, value in sorted(sent)))
        if sorted(key for key, _ in sent) != sorted(KEYS) or not found:
            raise ValueError("INVALID_METADATA")
        cluster, era, number, primary, repository = found.groups()
        epoch, repository = (int(era), int(number)), int(repository)
        if not (0 < epoch[0] < 2**26 and 0 < epoch[1] < 2**37 and repository < 2**63):
            raise ValueError("INVALID_METADATA")
        return cluster, repository, epoch, primary

    def refusal(self, claim):
        """Why a call must be refused, or None. A new epoch is on disk before this returns."""
        cluster, repository, epoch, primary = claim
        with self.lock, self.db:
            (known,) = self.db.execute("SELECT cluster FROM node").fetchone()
            if known not in ("", cluster):
                return "FOREIGN_CLUSTER"
            row = self.db.execute("SELECT era, number, leader FROM epochs WHERE repository = ?", [repository]).fetchone()
            if row and epoch < row[:2]:
                return "STALE_EPOCH"
            if row and epoch == row[:2]:
                return None if primary == row[2] else "PRIMARY_CONFLICT"
            self.db.execute("UPDATE node SET cluster = ?", [cluster])
            self.db.execute("REPLACE INTO epochs VALUES (?, ?, ?, ?, ?)",
                            [repository, *epoch, primary, primary == self.storage])

    def adoption_due(self, claim):
        """Whether this replica must take over the primary's data before it acknowledges the call."""
        with self.lock:
            return not self.db.execute("SELECT adopted FROM epochs WHERE repository = ?", [claim[1]]).fetchone()[0]

    def adopted(self, claim):
        """Call it once the primary's data is on disk."""
        with self.lock, self.db:
            self.db.execute("UPDATE epochs SET adopted = 1 WHERE repository = ? AND era = ? AND number = ?",
                            [claim[1], *claim[2]])

    def intercept_service(self, continuation, call):
        if call.method.startswith(self.EXEMPT):
            return continuation(call)
        try:
            why = self.refusal(self.claim(call.invocation_metadata))
        except ValueError as error:
            why = str(error)
        if why is None:
            return continuation(call)

        def refuse(_, context):
            # A google.rpc.Status with an ErrorInfo, from which the router knows that the call had no effect.
            info = field(1, why) + field(2, "quorate") + field(3, field(1, "refused_by") + field(2, self.storage))
            info = field(1, "type.googleapis.com/google.rpc.ErrorInfo") + field(2, info)
            context.set_trailing_metadata([("grpc-status-details-bin", b"\x08\x09" + field(2, why) + field(3, info))])
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, why)

        return grpc.stream_stream_rpc_method_handler(refuse)

    def service(self):
        """The service quorate.fence.v1.Fence, for server.add_generic_rpc_handlers([fence.service()])."""
        def report(_, context):
            with self.lock:
                log, cluster = self.db.execute("SELECT log, cluster FROM node").fetchone()
                top = self.db.execute("SELECT era, number FROM epochs ORDER BY era DESC, number DESC").fetchone()
            return field(1, cluster) + field(2, "%d.%d" % top if top else "") + field(3, log)

        def announce(_, context):
            claim = self.claim(context.invocation_metadata())
            return field(1, "%d.%d" % claim[2]) + (b"\x10\x01" if self.adoption_due(claim) else b"")

        return grpc.method_handlers_generic_handler("quorate.fence.v1.Fence", {
            "Report": grpc.unary_unary_rpc_method_handler(report),
            "Announce": grpc.unary_unary_rpc_method_handler(announce),
        })
