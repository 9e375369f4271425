"""Snapshots for a service that has no methods for them: commands.py export|import|remove|digest|position DIRECTORY."""

import hashlib
import marshal
import os
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing


def export(db: sqlite3.Connection) -> Iterator[bytes]:
    """Yield all rows and an end mark. One statement sees one state, whatever is written after its first row."""
    for row in db.execute("SELECT * FROM notes ORDER BY rowid"):
        yield marshal.dumps(row, 2)  # Later versions do not always encode equal values alike.
    yield marshal.dumps(None, 2)


def main() -> None:
    command, folder = sys.argv[1:]
    tenant = os.environ["QUORATE_PATH"]
    if not tenant.replace("-", "").isalnum():
        sys.exit(f"{tenant!r} is no tenant")
    # The service keeps the file open, so it is changed by a transaction, and never replaced or deleted.
    with closing(sqlite3.connect(f"{folder}/{tenant}.db", timeout=30)) as db, db:
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        db.execute("CREATE TABLE IF NOT EXISTS notes (id TEXT PRIMARY KEY, created_ms INTEGER, body BLOB)")
        db.execute("CREATE TABLE IF NOT EXISTS applied (position TEXT)")
        match command:
            case "export":
                sys.stdout.buffer.writelines(export(db))
            case "import":
                db.execute("DELETE FROM notes")
                db.execute("DELETE FROM applied")
                while row := marshal.load(sys.stdin.buffer):  # Raises if the end mark is missing.
                    db.execute("INSERT INTO notes VALUES (?, ?, ?)", row)
            case "remove":
                db.executescript("DELETE FROM notes; DELETE FROM applied; VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
            case "digest":
                digest = hashlib.sha256()
                for piece in export(db):
                    digest.update(piece)
                print(digest.hexdigest())
            case "position":
                for (position,) in db.execute("SELECT position FROM applied"):
                    print(position)
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main()
