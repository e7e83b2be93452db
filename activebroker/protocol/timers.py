"""The keys of a node's timers: a kind, with its subject if there may be several."""

from typing import Literal

DirectoryTimer = (
    tuple[Literal["move", "paths", "reopened"], int]
    | tuple[Literal["lease", "returned", "replay", "recover", "resume", "copies", "sources"], str]
    | tuple[Literal["tables", "stopped", "repaired", "streams", "files"], str]
)
Timer = (
    Literal["tick", "beat", "blocks", "awaited", "departure", "held calls"]
    | tuple[
        Literal["call", "idle", "log", "opening", "watermark", "batch", "commit", "progress"], int
    ]
    | tuple[Literal["ahead"], str]
    | tuple[Literal["full", "migration", "held"], int]
    | DirectoryTimer
)
