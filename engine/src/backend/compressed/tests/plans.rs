//! Tests of the search for bases ahead of their puts.

use super::*;

/// Announces the puts in `expected`, and then performs those in `actual`. Prepends a header to each
/// value that it puts, as a revisioned store does.
fn put_announced(bench: &Bench, expected: &[(u8, Vec<u8>)], actual: &[(u8, Vec<u8>)]) {
    change(&*bench.store, |batch| {
        let mut puts =
            (expected.iter()).map(|(key, value)| (std::slice::from_ref(key), &value[..]));
        batch.expect_puts(NEWEST, &mut puts);
        for (key, value) in actual {
            batch.put(NEWEST, &[*key], &record(value)).unwrap();
        }
    });
}

fn record(value: &[u8]) -> Vec<u8> {
    [b"header", value].concat()
}

#[test]
fn values_passed_to_expect_puts_share_delta_bases_and_keep_their_first_bytes_uncompressed() {
    // 6 puts are too few to be searched on other threads, and 60 are enough.
    for count in [6, 60] {
        let bench = Bench::new(Method::Delta);
        bench.put(b"first", &object(9, 0));
        for version in 0..2 {
            let puts =
                Vec::from_iter((0..count).map(|key| (key, object(u64::from(key) % 3, version))));
            put_announced(&bench, &puts, &puts);
            for (key, value) in &puts {
                assert_eq!(bench.reopened().get(&[*key]).unwrap(), record(value));
                let stored = bench.stored(NEWEST, &[*key]);
                assert!(stored.len() < 80, "{}", stored.len());
                let head = &record(value)[..PEEKED_BYTES];
                assert!(stored.windows(PEEKED_BYTES).any(|it| it == head));
            }
        }
        assert_eq!(bench.bases(), 4);
        assert_eq!(
            bench.store.value_stats().planned_deltas,
            2 * u64::from(count)
        );
    }
}

#[test]
fn a_put_stores_its_actual_value_even_if_a_delta_was_precomputed_for_a_different_value() {
    let bench = Bench::new(Method::Delta);
    bench.put(b"first", &object(1, 0));
    let expected = [(1, object(1, 1)), (2, object(1, 2)), (3, object(1, 3))];
    let actual = [(1, object(1, 7)), (3, object(1, 3)), (2, object(1, 2))];
    put_announced(&bench, &expected, &actual);
    for (key, value) in &actual {
        assert_eq!(bench.get(&[*key]).unwrap(), record(value));
    }
    assert_eq!(bench.store.value_stats().planned_deltas, 1);
}

#[test]
fn expect_puts_stops_precomputing_deltas_while_most_expected_puts_do_not_happen() {
    let bench = Bench::new(Method::Delta);
    bench.put(b"first", &object(1, 0));
    let puts = Vec::from_iter((0..10).map(|key| (key, object(1, 1))));
    let planned_after = |happening: usize| {
        put_announced(&bench, &puts, &puts[..happening]);
        bench.store.value_stats().planned_deltas
    };
    assert_eq!([1, 1, 10, 10].map(planned_after), [1, 1, 1, 11]);
}

#[test]
fn a_precomputed_delta_does_not_use_a_base_from_an_aborted_batch() {
    let bench = Bench::new(Method::Delta);
    let mut dropped = bench.store.begin().unwrap();
    dropped.put(NEWEST, b"first", &object(1, 0)).unwrap();
    drop(dropped);
    let puts = [(1, object(1, 1))];
    put_announced(&bench, &puts, &puts);
    assert_eq!(bench.store.value_stats().planned_deltas, 1);
    assert_eq!(bench.reopened().get(&[1]).unwrap(), record(&puts[0].1));
}
