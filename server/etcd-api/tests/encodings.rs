//! Checks the protobuf and JSON encodings of messages against etcd's output.

use proptest::prelude::*;
use prost::Message;
use varve_etcd_api::json::{self, Style};
use varve_etcd_api::protobuf::{watch_event, watch_events};
use varve_etcd_api::{
    Body, Compare, Enum, Filter, LeaseGrantRequest, MemberAddRequest, PutRequest, RangeRequest,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use varve_types::{Action, ApiError, CompareResult, EventKind, EventRef, KeyValueRef, SortOrder};

fn read<T: Body>(text: &str) -> Result<T, String> {
    let message = json::read_all(text.as_bytes()).next();
    let message = message.unwrap_or_else(|| Ok(T::default()));
    message.map_err(|error| error.to_string())
}

fn written(message: &impl Body, style: Style) -> String {
    String::from_utf8(json::to_vec(message, style)).unwrap()
}

#[test]
fn the_protobuf_encoding_matches_etcds_bytes() {
    let put = PutRequest {
        key: "foo".into(),
        value: "bar".into(),
        ..PutRequest::default()
    };
    assert_eq!(put.encode_to_vec(), b"\x0a\x03foo\x12\x03bar");
    let compare = Compare {
        result: Enum::of(CompareResult::NotEqual),
        range_end: "z".into(),
        mod_revision: -1,
        ..Compare::default()
    };
    let bytes = b"\x08\x03\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x82\x04\x01z";
    assert_eq!(compare.encode_to_vec(), bytes);
    assert_eq!(Compare::decode(&bytes[..]).unwrap(), compare);
}

#[test]
fn repeated_protobuf_numbers_decode_packed_or_unpacked() {
    for bytes in [&b"\x2a\x02\x00\x01"[..], b"\x28\x00\x28\x01"] {
        let watch = WatchCreateRequest::decode(bytes).unwrap();
        let filters = [Filter::NoPut, Filter::NoDelete].map(Enum::of);
        assert_eq!(watch.filters, filters);
    }
}

#[test]
fn unknown_enum_values_are_not_mistaken_for_known_ones() {
    let range = RangeRequest::decode(&b"\x0a\x01a\x30\x09"[..]).unwrap();
    assert_eq!(range.request(), Err(ApiError::InvalidSortOption));
    let txn = TxnRequest::decode(&b"\x0a\x02\x08\x09"[..]).unwrap();
    assert_eq!(txn.request(), Err(ApiError::NotCapable));
    assert!(read::<Compare>(r#"{"result":9}"#).is_err());
    // etcd accepts any number as the sort order.
    let range = read::<RangeRequest>(r#"{"sort_order":9}"#).unwrap();
    assert_eq!(range.request().unwrap().sort_order, SortOrder::None);
}

#[test]
fn json_accepts_snake_and_camel_case_and_quoted_or_plain_numbers() {
    for text in [
        r#"{"key":"Zm9v","range_end":"Zm9w","limit":-1,"sort_order":"DESCEND"}"#,
        r#"{"rangeEnd":"Zm9w","key":"Zm9v","limit":"-1","sortOrder":2}"#,
        r#"{"KEY":1,"other":{"a":[1]},"range_end":[102,111,112],"key":"Zm9v\n","limit":-1,
            "sort_order":2} and more"#,
    ] {
        let range: RangeRequest = read(text).unwrap();
        assert_eq!(
            (&range.key[..], &range.range_end[..]),
            (&b"foo"[..], &b"fop"[..]),
            "{text}"
        );
        assert_eq!((range.limit, range.sort_order.0), (-1, 2), "{text}");
    }
    assert_eq!(read::<PutRequest>("").unwrap(), PutRequest::default());
    assert_eq!(read::<PutRequest>("null").unwrap(), PutRequest::default());
    let add: MemberAddRequest = read(r#"{"isLearner":null,"peerURLs":["a",null]}"#).unwrap();
    assert_eq!(add.peer_urls, ["a", ""]);
    let lease: LeaseGrantRequest = read(r#"{"ID":"9223372036854775807","TTL":1}"#).unwrap();
    assert_eq!((lease.id, lease.ttl), (i64::MAX, 1));
}

#[test]
fn json_errors_name_the_expected_type_and_the_line_and_column() {
    for (text, error) in [
        (
            r#"{"key":"!"}"#,
            r#"invalid value: string "!", expected base64 at line 1 column 10"#,
        ),
        (
            r#"{"limit":1.5}"#,
            "invalid type: floating point `1.5`, expected an integer, or one in a string at \
             line 1 column 12",
        ),
        ("{", "EOF while parsing an object at line 1 column 1"),
    ] {
        assert_eq!(read::<RangeRequest>(text).unwrap_err(), error, "{text}");
    }
    assert_eq!(
        read::<MemberAddRequest>(r#"{"peerURLs":{}}"#).unwrap_err(),
        "invalid type: map, expected a list at line 1 column 14"
    );
    let long = format!(r#"{{"key":"{}"}}"#, "!".repeat(1_000_000));
    assert!(read::<RangeRequest>(&long).unwrap_err().len() < 200);
}

#[test]
fn deeply_nested_transactions_and_overlong_lists_fail_to_decode() {
    let open = r#"{"success":[{"request_txn":"#.repeat(1000);
    let error = read::<TxnRequest>(&open).unwrap_err();
    assert!(error.contains("recursion limit"), "{error}");
    let mut deep = Vec::new();
    for _ in 0..200 {
        let txn = [b"\x22".to_vec(), length(&deep), deep].concat();
        deep = [b"\x12".to_vec(), length(&txn), txn].concat();
    }
    assert!(TxnRequest::decode(&deep[..]).is_err());
    let long = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(50_000));
    let error = read::<TxnRequest>(&long).unwrap_err();
    assert!(error.contains("more than 50000 elements"), "{error}");
}

fn length(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encode_length_delimiter(bytes.len(), &mut out).unwrap();
    out
}

#[test]
fn the_json_of_the_grpc_gateway_and_of_go_structs_omits_default_values() {
    let kv = varve_types::KeyValue {
        key: b"foo".to_vec(),
        lease: -1,
        ..varve_types::KeyValue::default()
    };
    let header = varve_types::ResponseHeader {
        cluster_id: u64::MAX,
        revision: 7,
        ..varve_types::ResponseHeader::default()
    };
    let inner = varve_types::ResponseOp::Txn(varve_types::TxnResponse {
        succeeded: false,
        responses: vec![varve_types::ResponseOp::Put(varve_types::PutResponse {
            prev_kv: Some(kv.clone()),
        })],
    });
    let reply = TxnResponse::new(
        &header,
        varve_types::TxnResponse {
            succeeded: true,
            responses: vec![inner],
        },
    );
    assert_eq!(
        written(&reply, Style::Gateway),
        r#"{"header":{"cluster_id":"18446744073709551615","revision":"7"},"succeeded":true,"#
            .to_owned()
            + r#""responses":[{"response_txn":{"header":{},"responses":[{"response_put":{"#
            + r#""header":{"revision":"7"},"prev_kv":{"key":"Zm9v","lease":"-1"}}}]}}]}"#
    );
    assert_eq!(
        written(&reply, Style::Go),
        r#"{"header":{"cluster_id":18446744073709551615,"revision":7},"succeeded":true,"#
            .to_owned()
            + r#""responses":[{"Response":{"response_txn":{"header":{},"responses":[{"Response":{"#
            + r#""response_put":{"header":{"revision":7},"prev_kv":{"key":"Zm9v","lease":-1}}}}]}}}]}"#
    );
    let mut direct = Vec::new();
    json::key_value(KeyValueRef::from(&kv), &mut direct);
    assert_eq!(
        direct,
        json::to_vec(&varve_etcd_api::KeyValue::from(kv), Style::Gateway)
    );
}

#[test]
fn enums_are_names_in_the_grpc_gateways_json_and_numbers_in_the_json_of_go_structs() {
    let event = varve_etcd_api::Event {
        kind: Enum::of(EventKind::Delete),
        ..Default::default()
    };
    let watch = WatchResponse {
        header: Some(ResponseHeader::default()),
        events: vec![event],
        ..WatchResponse::default()
    };
    let gateway = r#"{"header":{},"events":[{"type":"DELETE"}]}"#;
    assert_eq!(written(&watch, Style::Gateway), gateway);
    let go = r#"{"header":{},"events":[{"type":1}]}"#;
    assert_eq!(written(&watch, Style::Go), go);
}

proptest! {
    /// A message that can be read is the same after writing and reading it again.
    #[test]
    fn arbitrary_responses_round_trip_through_protobuf_and_transactions_through_json(
        bytes in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        if let Ok(response) = ResponseOp::decode(&bytes[..]) {
            prop_assert_eq!(ResponseOp::decode(&response.encode_to_vec()[..]).unwrap(), response);
        }
        if let Ok(txn) = TxnRequest::decode(&bytes[..]) && txn.request().is_ok() {
            let text = written(&txn, Style::Gateway);
            prop_assert_eq!(read::<TxnRequest>(&text).unwrap(), txn);
        }
    }
}

proptest! {
    #[test]
    fn keys_and_events_encoded_from_borrowed_data_match_the_protobuf_messages(
        key: Vec<u8>,
        value in prop::collection::vec(any::<u8>(), 0..300),
        numbers in prop::array::uniform4(prop_oneof![Just(0), any::<i64>()]),
    ) {
        let [create_revision, mod_revision, version, lease] = numbers;
        let kv = KeyValueRef { key: &key, value: &value, create_revision, mod_revision, version, lease };
        let mut out = Vec::new();
        varve_etcd_api::protobuf::range_key(kv, &mut out);
        let read = varve_etcd_api::RangeResponse::decode(&out[..]).unwrap();
        prop_assert_eq!(read.kvs, [kv.into()]);

        let prev_kv = Some(KeyValueRef { value: &key, ..kv });
        let events = [(EventKind::Put, None), (EventKind::Delete, prev_kv)];
        let events = events.map(|(kind, prev_kv)| EventRef { kind, kv, prev_kv, action: Action::default() });
        out.clear();
        events.iter().for_each(|event| watch_event(*event, &mut out));
        prop_assert_eq!(watch_events(out.into()).unwrap(), events.map(|it| it.to_owned().into()));
    }
}

#[test]
fn reads_before_a_transactions_first_write_report_the_previous_revision() {
    use varve_types::ResponseOp::{DeleteRange, Put, Range};
    let read = || Range(Default::default());
    let put = || Put(Default::default());
    let delete_nothing = || DeleteRange(Default::default());
    for (responses, expected) in [
        (
            vec![read(), delete_nothing(), put(), read()],
            vec![5, 5, 6, 6],
        ),
        (vec![read(), delete_nothing()], vec![6, 6]),
    ] {
        let txn = varve_types::TxnResponse {
            succeeded: true,
            responses,
        };
        let headers = txn
            .responses
            .iter()
            .map(varve_etcd_api::inner_headers(6, &txn));
        assert!(headers.map(|header| header.revision).eq(expected));
    }
}
