//! The parts of protobuf that a server needs beyond [`prost::Message`].

use std::cell::Cell;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encoded_len_varint};
use varve_types::{EventRef, KeyValueRef};

use crate::json::MAX_ELEMENTS;
use crate::{Body, Enum, Event, Field, WatchResponse};

thread_local! {
    /// Remaining budget of list elements for the request that is being decoded; at 0 it is rejected. It is
    /// thread-local because `prost` passes no such state.
    static ELEMENTS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Counts a list element against the request's limit. Returns false if the limit is exceeded.
pub(crate) fn take_element() -> bool {
    ELEMENTS_LEFT.set(ELEMENTS_LEFT.get().saturating_sub(1));
    ELEMENTS_LEFT.get() > 0
}

/// Reads a message from a client. The total number of its list elements is limited, because an
/// element of two bytes can take a hundred times that in memory.
pub fn read_request<M: Body>(bytes: Bytes) -> Result<M, String> {
    ELEMENTS_LEFT.set(MAX_ELEMENTS + 1);
    let message = M::decode(bytes);
    match ELEMENTS_LEFT.replace(usize::MAX) {
        0 => Err(format!(
            "the lists have more than {MAX_ELEMENTS} elements together"
        )),
        _ => message.map_err(|error| error.to_string()),
    }
}

/// Appends a key of a [`RangeResponse`](crate::RangeResponse), without building the message first.
pub fn range_key(kv: KeyValueRef<'_>, out: &mut Vec<u8>) {
    append_key(2, kv, key_len(kv), out);
}

/// Appends an event of a [`WatchResponse`], without building the message first.
pub fn watch_event(event: EventRef<'_>, out: &mut Vec<u8>) {
    let kind = Some(Enum::of(event.kind)).filter(|it| !it.is_default());
    let keys = [(2, Some(event.kv)), (3, event.prev_kv)];
    let keys = keys.map(|(tag, kv)| kv.map(|kv| (tag, kv, key_len(kv))));
    let lengths = keys.iter().flatten().map(|(.., it)| delimited_len(*it));
    let length = kind.map_or(0, |it| it.field_len(1)) + lengths.sum::<usize>();
    out.reserve(delimited_len(length));
    delimit(11, length, out);
    kind.inspect(|it| it.encode_field(1, out));
    for (tag, kv, length) in keys.into_iter().flatten() {
        append_key(tag, kv, length, out);
    }
}

/// Returns the events that [`watch_event`] has appended.
pub fn watch_events(bytes: Bytes) -> Result<Vec<Event>, String> {
    let message = WatchResponse::decode(bytes).map_err(|error| error.to_string())?;
    Ok(message.events)
}

/// Returns the numeric fields of a key-value pair with their tags. Protobuf leaves out zeros.
fn numbers(kv: KeyValueRef<'_>) -> impl Iterator<Item = (u32, i64)> {
    let all = [
        (2, kv.create_revision),
        (3, kv.mod_revision),
        (4, kv.version),
        (6, kv.lease),
    ];
    all.into_iter().filter(|(_, number)| *number != 0)
}

/// Returns the byte strings of a key-value pair with their tags. Protobuf leaves out empty ones.
fn strings(kv: KeyValueRef<'_>) -> impl Iterator<Item = (u32, &[u8])> {
    let all = [(1, kv.key), (5, kv.value)];
    all.into_iter().filter(|(_, bytes)| !bytes.is_empty())
}

fn key_len(kv: KeyValueRef<'_>) -> usize {
    let numbers = numbers(kv).map(|(tag, number)| number.field_len(tag));
    let strings = strings(kv).map(|(_, bytes)| delimited_len(bytes.len()));
    numbers.chain(strings).sum()
}

/// Appends a key whose [`key_len`] is `length`.
fn append_key(tag: u32, kv: KeyValueRef<'_>, length: usize, out: &mut Vec<u8>) {
    delimit(tag, length, out);
    for (tag, bytes) in strings(kv) {
        delimit(tag, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
    for (tag, number) in numbers(kv) {
        append_number(tag, WireType::Varint, number.cast_unsigned(), out);
    }
}

/// Returns the size of a field with `length` bytes and a tag below 16.
fn delimited_len(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// Appends the tag and the length of a field whose bytes follow.
fn delimit(tag: u32, length: usize, out: &mut Vec<u8>) {
    append_number(tag, WireType::LengthDelimited, length as u64, out);
}

/// Appends a tag below 16 and a varint. `prost` takes several times as long, because it copies each byte as a slice.
#[inline]
fn append_number(tag: u32, kind: WireType, mut number: u64, out: &mut Vec<u8>) {
    out.push((tag << 3) as u8 | kind as u8);
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
