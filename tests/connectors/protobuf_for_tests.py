"""Descriptor files as protoc makes them, and the library's own classes for them."""

from importlib.resources import files

from google.protobuf import descriptor_pb2, message_factory
from grpc_tools import protoc

PARTS = 'syntax = "proto3"; package shop; message Part { int32 size = 1; Part inner = 2; }'
SHOP = """
syntax = "proto3";
package shop;
import "parts.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message Reading { int64 n = 1; string note = 2; /* later */ }
message Order {
  enum State { NEW = 0; PAID = 1; }
  message Line { string item = 1; }
  int64 n = 1;
  optional int32 rebate = 2;
  State state = 3;
  map<int32, Part> parts = 4;
  oneof payment { string card = 5; bool cash = 6; }
  bytes token = 7;
  google.protobuf.Timestamp at = 8;
  google.protobuf.Duration wait = 9;
  google.protobuf.Int64Value boxed = 10;
  google.protobuf.Struct extra = 11;
  repeated Line lines = 12;
  float ratio = 13;
  map<bool, string> flags = 14;
}
"""


def compiled(folder, text=SHOP, flags=("--include_imports",)):
    (folder / "parts.proto").write_text(PARTS)
    (folder / "shop.proto").write_text(text)
    path, paths = folder / "shop.desc", [f"-I{folder}", f"-I{files('grpc_tools') / '_proto'}"]
    assert protoc.main(["protoc", *paths, *flags, f"-o{path}", "shop.proto"]) == 0
    return path


def classes(path):
    return message_factory.GetMessages(
        descriptor_pb2.FileDescriptorSet.FromString(path.read_bytes()).file
    )
