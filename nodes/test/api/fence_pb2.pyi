from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AnnounceRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AnnounceReply(_message.Message):
    __slots__ = ("epoch", "adoption_due")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ADOPTION_DUE_FIELD_NUMBER: _ClassVar[int]
    epoch: str
    adoption_due: bool
    def __init__(self, epoch: _Optional[str] = ..., adoption_due: _Optional[bool] = ...) -> None: ...

class HoldRequest(_message.Message):
    __slots__ = ("for_ms", "writes_for_ms", "drain")
    FOR_MS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FOR_MS_FIELD_NUMBER: _ClassVar[int]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    for_ms: int
    writes_for_ms: int
    drain: bool
    def __init__(self, for_ms: _Optional[int] = ..., writes_for_ms: _Optional[int] = ..., drain: _Optional[bool] = ...) -> None: ...

class HoldReply(_message.Message):
    __slots__ = ("writes_held", "writes_idle_ms")
    WRITES_HELD_FIELD_NUMBER: _ClassVar[int]
    WRITES_IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    writes_held: bool
    writes_idle_ms: int
    def __init__(self, writes_held: _Optional[bool] = ..., writes_idle_ms: _Optional[int] = ...) -> None: ...

class ReportRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReportReply(_message.Message):
    __slots__ = ("cluster", "highest_epoch", "log", "highest_epoch_at_start", "checks_token")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_EPOCH_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_EPOCH_AT_START_FIELD_NUMBER: _ClassVar[int]
    CHECKS_TOKEN_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    highest_epoch: str
    log: str
    highest_epoch_at_start: str
    checks_token: bool
    def __init__(self, cluster: _Optional[str] = ..., highest_epoch: _Optional[str] = ..., log: _Optional[str] = ..., highest_epoch_at_start: _Optional[str] = ..., checks_token: _Optional[bool] = ...) -> None: ...

class RecordWriteRequest(_message.Message):
    __slots__ = ("generation",)
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    generation: int
    def __init__(self, generation: _Optional[int] = ...) -> None: ...

class RecordWriteReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReportLatestRequest(_message.Message):
    __slots__ = ("epochs_below", "writes_below", "limit")
    EPOCHS_BELOW_FIELD_NUMBER: _ClassVar[int]
    WRITES_BELOW_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    epochs_below: str
    writes_below: int
    limit: int
    def __init__(self, epochs_below: _Optional[str] = ..., writes_below: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ReportLatestReply(_message.Message):
    __slots__ = ("epochs", "writes")
    EPOCHS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    epochs: _containers.RepeatedCompositeFieldContainer[AcceptedEpoch]
    writes: _containers.RepeatedCompositeFieldContainer[RecordedWrite]
    def __init__(self, epochs: _Optional[_Iterable[_Union[AcceptedEpoch, _Mapping]]] = ..., writes: _Optional[_Iterable[_Union[RecordedWrite, _Mapping]]] = ...) -> None: ...

class AcceptedEpoch(_message.Message):
    __slots__ = ("repository", "epoch", "primary")
    REPOSITORY_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    repository: int
    epoch: str
    primary: str
    def __init__(self, repository: _Optional[int] = ..., epoch: _Optional[str] = ..., primary: _Optional[str] = ...) -> None: ...

class RecordedWrite(_message.Message):
    __slots__ = ("number", "repository", "generation", "epoch")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    REPOSITORY_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    number: int
    repository: int
    generation: int
    epoch: str
    def __init__(self, number: _Optional[int] = ..., repository: _Optional[int] = ..., generation: _Optional[int] = ..., epoch: _Optional[str] = ...) -> None: ...
