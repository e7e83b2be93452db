"""Records as other systems have them, and their parsers, into which predicates are pushed."""

from typing import TYPE_CHECKING

from activebroker.core.imports import lazy_exports

if TYPE_CHECKING:
    from activebroker.records.block import BadRecord, Block, Decoded
    from activebroker.records.csv_rows import CsvRows
    from activebroker.records.csv_writer import CsvWriter
    from activebroker.records.encoders import json_events, json_lines, json_messages, plain_rows
    from activebroker.records.inference import infer
    from activebroker.records.inferred import describe_type, shape_of, type_from
    from activebroker.records.json_blocks import JsonLines, JsonMessages
    from activebroker.records.options import ReadOptions
    from activebroker.records.splitter import Splitter, splitter_for
    from activebroker.records.tables import Columns, Mappings, column_names
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "block": "BadRecord Block Decoded",
            "csv_rows": "CsvRows",
            "csv_writer": "CsvWriter",
            "encoders": "json_events json_lines json_messages plain_rows",
            "inference": "infer",
            "inferred": "describe_type shape_of type_from",
            "json_blocks": "JsonLines JsonMessages",
            "options": "ReadOptions",
            "splitter": "Splitter splitter_for",
            "tables": "Columns Mappings column_names",
        },
    )

__all__ = [
    "BadRecord",
    "Block",
    "Columns",
    "CsvRows",
    "CsvWriter",
    "Decoded",
    "JsonLines",
    "JsonMessages",
    "Mappings",
    "ReadOptions",
    "Splitter",
    "column_names",
    "describe_type",
    "infer",
    "json_events",
    "json_lines",
    "json_messages",
    "plain_rows",
    "shape_of",
    "splitter_for",
    "type_from",
]
