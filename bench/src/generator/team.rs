//! The connections between several generators that load one cluster.
//!
//! The first generator listens, and the others join it. All then run the same steps, and meet in
//! [exchanges](Team::exchange): each sends one line of JSON to the first generator, which answers
//! with the lines of all. So they need no common clock, and each has the whole result.

use std::io::ErrorKind;
use std::time::Duration;

use clap::Args;
use itertools::Itertools;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use varve_harness::duration::parse_duration;
use varve_harness::warnings::warn;
use varve_harness::{Error, Result};

use crate::tuning::{GENERATOR_GREETING_TIMEOUT, RETRY_BACKOFF};

/// The first line on each connection, in both directions.
const GREETING: &str = concat!("varve-bench ", env!("CARGO_PKG_VERSION"));
/// Maximum length of a later line. The histograms of one thread take up to a few MB.
const MAX_LINE_BYTES: u64 = 1 << 30;

/// The flags with which generators find each other.
#[derive(Debug, Clone, Args)]
pub(crate) struct TeamArgs {
    /// Wait at this address for other generators. All start each load together, and merge their results.
    /// Each needs the same flags, except for --prefix, --threads and --seed.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["join", "nodes", "sweep"])]
    listen: Option<String>,
    /// With --listen: the number of generators, including this one.
    #[arg(long, default_value_t = 2, requires = "listen", value_parser = clap::value_parser!(u16).range(2..=1000))]
    generators: u16,
    /// Join the generator that has --listen at this address.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["nodes", "sweep"])]
    join: Option<String>,
    /// How long to wait for the other generators, at first and at each later step.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    wait: Duration,
}

/// The connection to another generator.
#[derive(Debug)]
struct Link {
    /// The other generator in messages.
    name: String,
    stream: BufReader<TcpStream>,
}

impl Link {
    /// Exchanges greetings. Fails unless the other end is this version of this program.
    async fn greet(stream: TcpStream, address: &str) -> Result<Self> {
        let name = format!("the generator at {address}");
        stream
            .set_nodelay(true)
            .map_err(|error| Error::failed(&name, error.to_string()))?;
        let stream = BufReader::new(stream);
        let mut link = Self { name, stream };
        link.send(GREETING).await?;
        let answer = link.receive(GREETING.len() as u64 + 1);
        match timeout(GENERATOR_GREETING_TIMEOUT, answer).await {
            Ok(Ok(line)) if line == GREETING => Ok(link),
            _ => Err(Error::failed(
                address,
                format!("is no generator of {GREETING}"),
            )),
        }
    }

    async fn send(&mut self, line: &str) -> Result<()> {
        let sent = self.stream.write_all(format!("{line}\n").as_bytes()).await;
        sent.map_err(|_| self.has_left())
    }

    async fn receive(&mut self, most_bytes: u64) -> Result<String> {
        let mut line = String::new();
        let read = (&mut self.stream)
            .take(most_bytes)
            .read_line(&mut line)
            .await;
        match (read, line.pop()) {
            (Ok(_), Some('\n')) => Ok(line),
            _ => Err(self.has_left()),
        }
    }

    fn has_left(&self) -> Error {
        Error::failed(&self.name, "has left the run: its output says why")
    }
}

/// One generator's view of all that load a cluster.
#[derive(Debug)]
pub(crate) struct Team {
    is_first: bool,
    /// The key prefix of each generator.
    pub(crate) prefixes: Vec<String>,
    /// The first generator has a link to each other one. The others have only that to the first.
    links: Mutex<Vec<Link>>,
    patience: Duration,
}

impl Team {
    /// Connects to the other generators, if the flags name any. Fails if they do not come in time.
    pub(crate) async fn meet(args: &TeamArgs) -> Result<Option<Self>> {
        let links = match (&args.listen, &args.join) {
            (Some(address), _) => accept(address, args.generators.into(), args.wait).await?,
            (_, Some(address)) => vec![join(address, args.wait).await?],
            _ => return Ok(None),
        };
        Ok(Some(Self {
            is_first: args.listen.is_some(),
            prefixes: Vec::new(),
            links: Mutex::new(links),
            patience: args.wait,
        }))
    }

    /// Returns the number of generators, once they [agree](Self::agree).
    pub(crate) fn size(&self) -> usize {
        self.prefixes.len()
    }

    /// Returns whether this is the generator that listens.
    pub(crate) fn is_first(&self) -> bool {
        self.is_first
    }

    /// Returns once all generators have called this.
    pub(crate) async fn wait_for_all(&self) -> Result<()> {
        self.exchange(&()).await.map(drop)
    }

    /// Waits until each generator has passed a value, and returns all values, in the same order
    /// everywhere. Fails if a generator has left, or does not get here in time.
    pub(crate) async fn exchange<T: Serialize + DeserializeOwned>(
        &self,
        own: &T,
    ) -> Result<Vec<T>> {
        let failed = |what| Error::failed("the other generators", what);
        let own = serde_json::to_string(own).expect("the values are plain data");
        let all = timeout(self.patience, self.exchange_lines(own))
            .await
            .map_err(|_| {
                let patience = self.patience;
                failed(format!(
                    "no word from one of them for {patience:?}: check its host, or raise --wait"
                ))
            })??;
        serde_json::from_str(&all)
            .map_err(|error| failed(format!("{error}: use the same build on all hosts")))
    }

    /// Returns the JSON values of all generators as an array.
    async fn exchange_lines(&self, own: String) -> Result<String> {
        let mut links = self.links.lock().await;
        if !self.is_first {
            links[0].send(&own).await?;
            return links[0].receive(MAX_LINE_BYTES).await;
        }
        let mut lines = vec![own];
        for link in links.iter_mut() {
            lines.push(link.receive(MAX_LINE_BYTES).await?);
        }
        let all = format!("[{}]", lines.join(","));
        for link in links.iter_mut() {
            link.send(&all).await?;
        }
        Ok(all)
    }

    /// Checks that all generators have the same `settings`, and keys of their own.
    pub(crate) async fn agree(&mut self, prefix: String, settings: Value) -> Result<()> {
        let all = self.exchange(&(prefix, settings)).await?;
        for [(prefix, settings), (other_prefix, other)] in all.iter().array_combinations() {
            if prefix.starts_with(other_prefix) || other_prefix.starts_with(prefix) {
                return Err(Error::Usage(format!(
                    "two generators would share keys, with the prefixes {prefix} and {other_prefix}: \
                     give each a --prefix that no other begins with"
                )));
            }
            let mut settings = settings.as_object().into_iter().flatten();
            if let Some((name, value)) = settings.find(|(name, value)| other[name] != **value) {
                return Err(Error::Usage(format!(
                    "the generators of {prefix} and {other_prefix} differ in {name}, with {value} and {}: \
                     give them the same flags",
                    other[name]
                )));
            }
        }
        self.prefixes = all.into_iter().map(|(prefix, _)| prefix).collect();
        Ok(())
    }
}

/// Waits until there are `count` generators, including this one. Ignores other programs.
async fn accept(address: &str, count: usize, patience: Duration) -> Result<Vec<Link>> {
    let failed = |what: String| Error::failed(format!("--listen {address}"), what);
    let listener = TcpListener::bind(address).await;
    let listener =
        listener.map_err(|error| failed(format!("{error}: name a free port of this host")))?;
    println!("waiting at {address} until there are {count} generators");
    let mut links = Vec::new();
    let accept_all = async {
        while links.len() + 1 < count {
            let (stream, from) = listener
                .accept()
                .await
                .map_err(|error| failed(error.to_string()))?;
            match Link::greet(stream, &from.to_string()).await {
                Ok(link) => links.push(link),
                Err(error) => warn(format!("ignored a connection: {error}")),
            }
        }
        Ok(())
    };
    match timeout(patience, accept_all).await {
        Ok(accepted) => accepted.map(|()| links),
        Err(_) => Err(failed(format!(
            "only {} of {count} generators are there after {patience:?}: start the others with --join, or raise --wait",
            links.len() + 1
        ))),
    }
}

/// Connects to the first generator, which may start later than this one.
async fn join(address: &str, patience: Duration) -> Result<Link> {
    println!("waiting for the generator at {address}");
    let mut why = "no answer".to_owned();
    let connect = async {
        loop {
            match TcpStream::connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(error) if error.kind() == ErrorKind::InvalidInput => {
                    return Err(error.to_string());
                }
                Err(error) => why = error.to_string(),
            }
            sleep(RETRY_BACKOFF).await;
        }
    };
    let what = match timeout(patience, connect).await {
        Ok(Ok(stream)) => return Link::greet(stream, address).await,
        Ok(Err(why)) => format!("{why}: expected HOST:PORT"),
        Err(_) => format!(
            "{why} after {patience:?}: start a generator with --listen there, or raise --wait"
        ),
    };
    Err(Error::failed(format!("--join {address}"), what))
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use serde_json::json;
    use varve_harness::ports::free_ports;

    use super::*;

    const LONG: Duration = Duration::from_secs(120);

    /// Returns the flags of `count` generators.
    fn flags(count: u16, wait: Duration) -> Vec<TeamArgs> {
        let address = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
        let of = |number| TeamArgs {
            listen: (number == 0).then(|| address.clone()),
            generators: count,
            join: (number > 0).then(|| address.clone()),
            wait,
        };
        (0..count).map(of).collect()
    }

    async fn meet(flags: &[TeamArgs]) -> Vec<Team> {
        let teams = join_all(flags.iter().map(Team::meet)).await.into_iter();
        teams.map(|it| it.unwrap().unwrap()).collect()
    }

    fn assert_fails<T: std::fmt::Debug>(result: Result<T>, expected: &str) {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[tokio::test]
    async fn each_generator_gets_the_values_of_all_in_the_same_order() {
        let teams = meet(&flags(3, LONG)).await;
        let exchanges = teams
            .iter()
            .zip(&[7, 8, 9])
            .map(|(team, own)| team.exchange(own));
        let mut all = join_all(exchanges).await.into_iter().map(Result::unwrap);
        let mut values = all.all_equal_value().unwrap();
        values.sort_unstable();
        assert_eq!(values, [7, 8, 9]);
    }

    #[tokio::test]
    async fn each_generator_refuses_shared_keys_and_other_settings() {
        let [mut first, mut second] = meet(&flags(2, LONG)).await.try_into().unwrap();
        for (prefix, clients, expected) in [
            ("a/", 1, "would share keys"),
            ("a/b/", 1, "would share keys"),
            ("ab/", 2, "differ in clients, with 1 and 2"),
        ] {
            let (first, second) = tokio::join!(
                first.agree("a/".into(), json!({"clients": 1})),
                second.agree(prefix.into(), json!({"clients": clients})),
            );
            assert_fails(first, expected);
            assert_fails(second, expected);
        }
    }

    #[tokio::test]
    async fn no_generator_waits_for_ever_for_one_that_is_missing_silent_or_gone() {
        let short = Duration::from_millis(50);
        let alone = flags(3, short);
        assert_fails(Team::meet(&alone[0]).await, "only 1 of 3 generators");
        assert_fails(
            Team::meet(&alone[1]).await,
            "start a generator with --listen",
        );
        let mut teams = meet(&flags(2, LONG)).await;
        teams[0].patience = short;
        assert_fails(teams[0].wait_for_all().await, "no word from one of them");
        teams.remove(0);
        assert_fails(teams[0].wait_for_all().await, "has left the run");
    }

    #[tokio::test]
    async fn a_connection_of_another_program_does_not_count_as_a_generator() {
        let flags = flags(2, LONG);
        let others = async {
            let mut stray = TcpStream::connect(flags[1].join.as_ref().unwrap()).await;
            while stray.is_err() {
                sleep(RETRY_BACKOFF).await;
                stray = TcpStream::connect(flags[1].join.as_ref().unwrap()).await;
            }
            stray
                .unwrap()
                .write_all(b"GET / HTTP/1.1\r\n\r\n")
                .await
                .unwrap();
            Team::meet(&flags[1]).await
        };
        let teams: [_; 2] = tokio::join!(Team::meet(&flags[0]), others).into();
        let teams = teams.map(|it| it.unwrap().unwrap());
        tokio::try_join!(teams[0].wait_for_all(), teams[1].wait_for_all()).unwrap();
    }
}
