from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Repository(_message.Message):
    __slots__ = ("virtual_storage", "path", "replica_path")
    VIRTUAL_STORAGE_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    REPLICA_PATH_FIELD_NUMBER: _ClassVar[int]
    virtual_storage: str
    path: str
    replica_path: str
    def __init__(self, virtual_storage: _Optional[str] = ..., path: _Optional[str] = ..., replica_path: _Optional[str] = ...) -> None: ...

class Source(_message.Message):
    __slots__ = ("storage", "target", "tls")
    STORAGE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    storage: str
    target: str
    tls: bool
    def __init__(self, storage: _Optional[str] = ..., target: _Optional[str] = ..., tls: _Optional[bool] = ...) -> None: ...

class CatchUpRequest(_message.Message):
    __slots__ = ("repository", "source", "generation")
    REPOSITORY_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    repository: Repository
    source: Source
    generation: int
    def __init__(self, repository: _Optional[_Union[Repository, _Mapping]] = ..., source: _Optional[_Union[Source, _Mapping]] = ..., generation: _Optional[int] = ...) -> None: ...

class CatchUpReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RemoveRequest(_message.Message):
    __slots__ = ("repository",)
    REPOSITORY_FIELD_NUMBER: _ClassVar[int]
    repository: Repository
    def __init__(self, repository: _Optional[_Union[Repository, _Mapping]] = ...) -> None: ...

class RemoveReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class VersionRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class VersionReply(_message.Message):
    __slots__ = ("version",)
    VERSION_FIELD_NUMBER: _ClassVar[int]
    version: str
    def __init__(self, version: _Optional[str] = ...) -> None: ...

class ReconcileRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReconcileReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
