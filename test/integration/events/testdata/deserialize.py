"""Decodes hexadecimal record values with Confluent's deserializers and prints them as JSON.

Usage: deserialize.py REGISTRY_URL TOPIC VALUE...
"""
import io
import json
import pathlib
import sys
import tempfile

from confluent_kafka.schema_registry import SchemaRegistryClient, topic_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.schema_registry.serde import SchemaId
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, json_format, message_factory
from grpc_tools import protoc

url, topic, *values = sys.argv[1:]
registry = SchemaRegistryClient({"url": url})
context = SerializationContext(topic, MessageField.VALUE)
conf = {"subject.name.strategy": topic_subject_name_strategy}


def message_class(schema, value):
    """Compiles the registered schema, and selects the message by the value's indexes."""
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "root.proto").write_text(schema.schema_str)
        for ref in schema.references:
            (folder / ref.name).write_text(registry.get_version(ref.subject, ref.version).schema.schema_str)
        standard = pathlib.Path(protoc.__file__).parent / "_proto"
        if protoc.main(["protoc", f"-I{folder}", f"-I{standard}", "--include_imports", f"-o{folder}/set", "root.proto"]):
            sys.exit("protoc failed")
        files = descriptor_pb2.FileDescriptorSet.FromString((folder / "set").read_bytes()).file
    header = SchemaId("PROTOBUF")
    header.from_bytes(io.BytesIO(value))
    name, messages = files[-1].package, files[-1].message_type
    (index,) = header.message_indexes
    return message_factory.GetMessages(files)[f"{name}.{messages[index].name}"]


for value in map(bytes.fromhex, values):
    schema = registry.get_schema(int.from_bytes(value[1:5], "big"))
    if schema.schema_type == "PROTOBUF":
        message = ProtobufDeserializer(message_class(schema, value), conf)(value, context)
        decoded = json_format.MessageToDict(message, preserving_proto_field_name=True)
    else:
        decoded = AvroDeserializer(registry, conf=conf)(value, context)
    print(json.dumps(decoded, sort_keys=True, default=str))
