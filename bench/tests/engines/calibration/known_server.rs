//! Tests the command `load` against a mock Redis server whose delays and faults are known.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::Duration;

use serde_json::Value;

use crate::{bench, read, text};

/// The server's treatment of a request.
enum Treatment {
    AnswerAfter(Duration),
    Refuse,
    FlipBit,
}

const AT_ONCE: Treatment = Treatment::AnswerAfter(Duration::ZERO);

/// Decides how the mock server treats a request, given its command and the number of earlier
/// requests with that command.
type Behaviour = fn(&str, usize) -> Treatment;

#[derive(Default)]
struct Store {
    values: HashMap<Vec<u8>, Vec<u8>>,
    /// The keys of all requests, by their command.
    requests: HashMap<String, Vec<Vec<u8>>>,
}

fn request(input: &mut BufReader<TcpStream>) -> Option<Vec<Vec<u8>>> {
    let number = |input: &mut BufReader<_>| input.lines().next()?.ok()?[1..].parse::<usize>().ok();
    let words = (0..number(input)?).map(|_| {
        let mut word = vec![0; number(input)? + 2];
        input.read_exact(&mut word).ok()?;
        Some(word[..word.len() - 2].to_vec())
    });
    words.collect()
}

fn serve(stream: TcpStream, store: &Mutex<Store>, behaviour: Behaviour) -> Option<()> {
    stream.set_nodelay(true).unwrap();
    let mut input = BufReader::new(stream);
    loop {
        let mut words = request(&mut input)?.into_iter();
        let command = String::from_utf8(words.next()?).unwrap();
        let key = words.next().unwrap_or_default();
        let mut store = store.lock().unwrap();
        let earlier = store.requests.entry(command.clone()).or_default();
        let treatment = behaviour(&command, earlier.len());
        earlier.push(key.clone());
        let answer = match (&*command, store.values.get(&key).cloned()) {
            _ if matches!(treatment, Treatment::Refuse) => b"-refused".to_vec(),
            ("GET", None) => b"$-1".to_vec(),
            ("GET", Some(mut value)) => {
                *value.last_mut()? ^= u8::from(matches!(treatment, Treatment::FlipBit));
                [format!("${}\r\n", value.len()).into_bytes(), value].concat()
            }
            ("DEL", _) => format!(":{}", store.values.remove(&key).iter().count()).into_bytes(),
            _ => {
                store.values.extend(words.next().map(|value| (key, value)));
                b"+OK".to_vec()
            }
        };
        drop(store);
        if let Treatment::AnswerAfter(delay) = treatment {
            sleep(delay);
        }
        input
            .get_mut()
            .write_all(&[&answer[..], b"\r\n"].concat())
            .ok()?;
    }
}

/// Returns the JSON of a load, its output, and the server's state.
fn load(flags: &str, behaviour: Behaviour) -> (Value, String, Store) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let store = Arc::<Mutex<Store>>::default();
    let shared = Arc::clone(&store);
    spawn(move || {
        for stream in listener.incoming() {
            let store = Arc::clone(&shared);
            spawn(move || serve(stream.unwrap(), &store, behaviour));
        }
    });
    let folder = tempfile::tempdir().unwrap();
    let line = format!(
        "load redis --endpoints {address} --keys 100 --warmup 0s --no-verify --json a.json {flags}"
    );
    let printed = text(&bench(folder.path(), &line).output().unwrap());
    let store = std::mem::take(&mut *store.lock().unwrap());
    (read(&folder.path().join("a.json")), printed, store)
}

#[test]
fn injected_errors_wrong_answers_and_delays_are_reported_accurately() {
    let flags = "--op get --clients 2 --threads 2 --value-size 8 -p operationcount=201";
    let (result, printed, store) = load(flags, |command, earlier| match (command, earlier) {
        ("GET", 10..13) => Treatment::Refuse,
        ("GET", 20..25) => Treatment::FlipBit,
        ("GET", 30..34) => Treatment::AnswerAfter(Duration::from_millis(100)),
        _ => Treatment::AnswerAfter(Duration::from_millis(2)),
    });
    assert_eq!(store.requests["GET"].len(), 201);
    assert!(
        printed.contains(": 3 errors: refused") && printed.contains(": 5 WRONG"),
        "{printed}"
    );
    assert_eq!(result["sound"], false);
    let reason = "redis gave wrong answers or lost writes";
    assert_eq!(result["failures"][0], reason);
    assert!(
        printed.ends_with(&format!("varve-bench: {reason}\n")),
        "{printed}"
    );
    let run = &result["runs"][0];
    assert_eq!(run["ops"], 198);
    assert!(
        run["p50_us"].as_f64() >= Some(2e3) && run["p99_us"].as_f64() >= Some(1e5),
        "{run}"
    );
    assert!(run["ops_per_sec"].as_f64() <= Some(510.0), "{run}");
}

#[test]
fn a_load_without_any_success_fails_with_the_servers_error() {
    let (result, ..) = load(
        "--clients 2 -p operationcount=20 --op put",
        |command, _| match command {
            "SET" => Treatment::Refuse,
            _ => AT_ONCE,
        },
    );
    let reason = "redis put: every operation failed or got a wrong answer, such as: refused";
    assert_eq!(result["failures"][0], reason);
    assert!(result["runs"][0]["times_etcd_documented"].is_null());
}

#[test]
fn unanswered_operations_are_counted_if_the_server_stalls_until_the_end() {
    let behaviours: [Behaviour; 3] = [
        |_, earlier| Treatment::AnswerAfter(Duration::from_millis(1100) * u32::from(earlier == 10)),
        |_, earlier| Treatment::AnswerAfter(Duration::from_secs(600) * u32::from(earlier == 10)),
        |_, earlier| {
            if earlier < 10 {
                AT_ONCE
            } else {
                Treatment::Refuse
            }
        },
    ];
    for behaviour in behaviours {
        let (result, printed, _) = load(
            "--clients 1 --rate 100 --duration 1s --patience 400ms",
            behaviour,
        );
        let run = &result["runs"][0];
        assert!(run["ops"].as_u64() <= Some(10));
        for it in [run, &run["operations"][0]] {
            assert!(
                it["p50_us"].as_f64() >= Some(0.35e6) && it["p99_us"].as_f64() >= Some(0.85e6),
                "{it}"
            );
        }
        assert!(printed.contains("fell behind the rate"), "{printed}");
    }
}

#[test]
fn the_requests_that_a_server_receives_match_the_ycsb_properties() {
    let properties = "-p readproportion=2 -p updateproportion=1 -p deleteproportion=1 -p absentreadfraction=0.5 \
        -p keylength=32 -p fieldcount=3 -p fieldlength=5 -p operationcount=2000 -p threadcount=1";
    let (result, printed, store) = load(&format!("--op workload,workload {properties}"), |_, _| {
        AT_ONCE
    });
    assert_eq!(result["sound"], true, "{printed}");
    let gets = &store.requests["GET"];
    let absent = gets.iter().filter(|key| key.len() == 33).count();
    for count in [
        absent,
        gets.len() - absent,
        store.requests["DEL"].len(),
        store.requests["SET"].len() - 100,
    ] {
        assert!((900..1100).contains(&count), "{count}");
    }
    assert!(
        store
            .values
            .iter()
            .all(|(key, value)| (key.len(), value.len()) == (32, 15))
    );
    assert_eq!(
        gets.windows(20).filter(|it| **it == gets[..20]).count(),
        1,
        "a step repeats the keys"
    );
}
