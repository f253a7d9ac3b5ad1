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

/// Appends the other fields of a response to its events. Protobuf allows any order.
pub fn append_fields(response: &WatchResponse, events: &mut Vec<u8>) {
    response.encode_raw(events);
}

/// Returns the events that [`watch_event`] has appended.
pub fn watch_events(bytes: Bytes) -> Result<Vec<Event>, String> {
    let message = WatchResponse::decode(bytes).map_err(|error| error.to_string())?;
    Ok(message.events)
}

/// Returns the length of [`key_value`]'s fields. Protobuf leaves out zeros and empty strings.
#[inline]
fn key_len(kv: KeyValueRef<'_>) -> usize {
    let number = |it: i64| usize::from(it != 0) * (1 + encoded_len_varint(it.cast_unsigned()));
    let string = |it: &[u8]| usize::from(!it.is_empty()) * delimited_len(it.len());
    let revisions = number(kv.create_revision) + number(kv.mod_revision);
    string(kv.key) + revisions + number(kv.version) + string(kv.value) + number(kv.lease)
}

/// Appends a key whose [`key_len`] is `length`.
#[inline]
fn append_key(tag: u32, kv: KeyValueRef<'_>, length: usize, out: &mut Vec<u8>) {
    delimit(tag, length, out);
    key_value(kv, out);
}

/// Appends the fields of a [`KeyValue`](crate::KeyValue), without building the message first.
#[inline]
pub fn key_value(kv: KeyValueRef<'_>, out: &mut Vec<u8>) {
    string_field(1, kv.key, out);
    number_field(2, kv.create_revision, out);
    number_field(3, kv.mod_revision, out);
    number_field(4, kv.version, out);
    string_field(5, kv.value, out);
    number_field(6, kv.lease, out);
}

#[inline]
fn string_field(tag: u32, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        delimit(tag, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
}

#[inline]
fn number_field(tag: u32, number: i64, out: &mut Vec<u8>) {
    if number != 0 {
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
