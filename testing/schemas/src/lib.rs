//! Tells whether the last release can read an encoded log entry, from the storage schema that it shipped (I25).
//!
//! This crate must not know Kindred's own types, because it checks what they claim. An entry carries only field
//! numbers, so later renames do not matter. The names below are those of the released schema.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, Value};

const DESCRIPTOR_SET: &[u8] = include_bytes!("../../../tests/fixtures/0.4.0/protos/node.binpb");

#[expect(clippy::expect_used, reason = "the fixture is compiled in")]
static LAST_RELEASE: LazyLock<Release> =
    LazyLock::new(|| Release { schema: DescriptorPool::decode(DESCRIPTOR_SET).expect("a descriptor set") });

/// Whether the last release understands everything in `entry`.
pub fn is_read_by_last_release(entry: &[u8]) -> bool {
    LAST_RELEASE.reads("Entry", entry)
}

struct Release {
    schema: DescriptorPool,
}

impl Release {
    fn reads(&self, message: &str, bytes: &[u8]) -> bool {
        let descriptor = self.schema.get_message_by_name(&format!("kindred.storage.v1.{message}"));
        descriptor.and_then(|it| DynamicMessage::decode(it, bytes).ok()).is_some_and(|it| self.knows_message(&it))
    }

    fn knows_message(&self, message: &DynamicMessage) -> bool {
        message.unknown_fields().next().is_none()
            && message.fields().all(|(field, value)| self.knows_value(&field, value))
    }

    fn knows_value(&self, field: &FieldDescriptor, value: &Value) -> bool {
        match value {
            Value::Message(message) => self.knows_message(message),
            Value::List(values) => values.iter().all(|value| self.knows_value(field, value)),
            Value::Map(values) => field.kind().as_message().is_some_and(|entry| {
                values.values().all(|value| self.knows_value(&entry.map_entry_value_field(), value))
            }),
            Value::EnumNumber(number) => matches!(field.kind(), Kind::Enum(it) if it.get_value(*number).is_some()),
            Value::Bytes(record) if field.full_name().ends_with(".MigratedRecord.record") => self.reads_record(record),
            _ => true,
        }
    }

    /// A migration carries records in their on-disk form: format, kind, payload and checksum.
    fn reads_record(&self, record: &[u8]) -> bool {
        let [1, kind, payload @ .., _, _, _, _] = record else { return false };
        let message = match kind {
            40 => "Stub",
            41 => "Deletion",
            42 => "LoginsRevoked",
            65 => "DirectoryEntry",
            66 => "Account",
            67 => "Tombstone",
            68 => "SetChange",
            69 => "TicketOutcome",
            70 => "Ticket",
            71 => "IdempotencyRecord",
            76 => "Codes",
            77 => "CodeIndex",
            // An entry of the key index is a bare session id.
            96 => return true,
            200 => "AccountPayload",
            201 => "ForwardingRecord",
            230 => "Suspensions",
            235 => "Handoff",
            236 => "EventSequence",
            _ => return false,
        };
        self.reads(message, payload)
    }
}
