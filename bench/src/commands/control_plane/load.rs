//! Simulates the API servers of a Kubernetes cluster: writes at fixed rates, watches, lists and
//! compactions, all at once.
//!
//! A latency counts from the time at which its write was due. Lists have a thread of their own,
//! because reading a page of 100 MB would delay the timers of all other tasks.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::future::try_join_all;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt, TryStreamExt};
use h2::RecvStream;
use hdrhistogram::Histogram;
use prost::{Message, encoding};
use tokio::time::{sleep, sleep_until, timeout};
use varve_etcd_api::{
    CompactionRequest, EmptyResponse, RangeRequest, RangeResponse, TxnResponse, WatchCreateRequest,
    WatchRequest,
};
use varve_types::KeyRange;

use super::objects::{ChangeSum, Contents, ObjectKind, ObjectWrite, Objects, is_whole};
use crate::drivers::balancer::Balancer;
use crate::drivers::etcd::{COMPACT, RANGE, TXN, WATCH, framed, next_chunk, next_events};
use crate::tuning::{
    CONTROL_PLANE_START_DELAY, CONTROL_PLANE_STREAM_TIMEOUT, LAST_EVENTS_POLL_INTERVAL,
    MAX_CONTROL_PLANE_LAG,
};

/// Number of object types that an API server watches, each on its own connection.
const RESOURCES: usize = 60;
const PAGE_KEYS: i64 = 10_000;
/// Number of concurrent writes that create the initial objects.
const FILLERS: usize = 64;

type LoadResult<T = ()> = Result<T, String>;

/// The size of a Kubernetes cluster. The arrays are indexed by [`ObjectKind`].
#[derive(Clone, Copy)]
pub(super) struct ClusterSize {
    objects: [usize; 3],
    writes_per_second: [f64; 3],
    servers: usize,
    contents: Contents,
}

impl ClusterSize {
    /// Returns the load of a Kubernetes cluster with `nodes` nodes. `papers/data/control-plane.md` has the
    /// sources.
    pub(super) fn new(nodes: u32, is_full_size: bool, contents: Contents) -> Self {
        let count = nodes as usize;
        let nodes = f64::from(nodes);
        let (pods, seconds, servers) = if is_full_size {
            (30, 5.0, 3)
        } else {
            (1, 20.0, 1)
        };
        Self {
            objects: [count, count, count * pods],
            writes_per_second: [nodes / 10.0, nodes / 300.0, nodes / seconds],
            servers,
            contents,
        }
    }

    pub(super) fn bytes_per_second(&self) -> f64 {
        let bytes = |kind: ObjectKind| {
            self.writes_per_second[kind as usize] * self.contents.mean_bytes(kind)
        };
        ObjectKind::ALL.map(bytes).iter().sum()
    }
}

/// One simulated API server's connection for one resource type, and the watch events received on
/// it.
struct Resource {
    channel: Balancer,
    seen: RefCell<ChangeSum>,
}

pub(super) struct ApiServers {
    model: ClusterSize,
    endpoints: Vec<String>,
    objects: [RefCell<Objects>; 3],
    /// The connection and watch state of each simulated API server for each Kubernetes resource type, as
    /// `[server][type]`. Only the first types, those of [`ObjectKind`], get writes.
    resources: Vec<Vec<Resource>>,
    /// The newest revision that a write has made.
    revision: Cell<i64>,
    /// The start of the measured load. Each write is scheduled at an offset from this time.
    pub(super) start: Instant,
    /// Latencies of the updates of Kubernetes Lease objects (node heartbeats), in microseconds.
    pub(super) leases: RefCell<Histogram<u64>>,
    pub(super) events: RefCell<Histogram<u64>>,
    pub(super) longest_list: Cell<Duration>,
}

impl ApiServers {
    /// Creates all objects.
    pub(super) async fn fill(model: ClusterSize, endpoints: Vec<String>) -> LoadResult<Self> {
        let resources = |server| {
            let resource = |_| Resource {
                channel: Balancer::failing_over(&endpoints, server),
                seen: RefCell::default(),
            };
            (0..RESOURCES).map(resource).collect()
        };
        let latencies = Histogram::new_with_max(3_600_000_000, 2).map_err(|it| it.to_string())?;
        let mut all = Self {
            model,
            objects: ObjectKind::ALL
                .map(|it| Objects::new(it, model.objects[it as usize], model.contents).into()),
            resources: (0..model.servers).map(resources).collect(),
            endpoints,
            revision: Cell::new(0),
            start: Instant::now(),
            leases: latencies.clone().into(),
            events: latencies.into(),
            longest_list: Cell::default(),
        };
        for (kind, objects) in all.objects.iter().enumerate() {
            let create =
                |slot| all.write(kind, slot, objects.borrow_mut().begin(slot, Duration::ZERO));
            let slots = stream::iter(0..model.objects[kind]).map(Ok);
            slots.try_for_each_concurrent(FILLERS, create).await?;
            objects.borrow_mut().written = ChangeSum::default();
        }
        all.start = Instant::now() + CONTROL_PLANE_START_DELAY;
        Ok(all)
    }

    /// Runs the load. Fails if a call fails, or if an API server does not get each event exactly
    /// once.
    pub(super) async fn run(&self, time: Duration, compact_every: Duration) -> LoadResult {
        let resources = self.resources.iter().flat_map(|all| all.iter().enumerate());
        let revision = self.revision.get();
        let watches = resources.map(|(kind, resource)| self.watch(kind, resource, revision));
        let mut watches: FuturesUnordered<_> = watches.collect();
        let work = async {
            let writes = try_join_all(ObjectKind::ALL.map(|kind| self.update(kind, time)));
            tokio::try_join!(writes, self.list(time))?;
            self.await_events().await
        };
        tokio::select! {
            done = work => done,
            Some(Err(why)) = watches.next() => Err(why),
            Err(why) = self.compact(compact_every) => Err(why),
            () = sleep(2 * time + 12 * MAX_CONTROL_PLANE_LAG) => Err("a call got no answer".into()),
        }
    }

    async fn write(&self, kind: usize, turn: usize, write: ObjectWrite) -> LoadResult {
        let channel = &self.resources[turn % self.model.servers][kind].channel;
        let mut answer: TxnResponse = call(channel, TXN, &write.txn).await?;
        let mut revision = answer.header.map_or(0, |header| header.revision);
        if !answer.succeeded {
            // A failed compare is acceptable only if an earlier attempt of this write took effect,
            // so check that the stored value is this write's.
            let read = answer.responses.pop().and_then(|it| it.response_range);
            let stored = read.and_then(|mut it| it.kvs.pop());
            if stored.as_ref().map(|it| &it.value) != write.value.as_ref() {
                return Err("an object lacks its last write".into());
            }
            revision = stored.map_or(0, |it| it.mod_revision);
        }
        self.revision.update(|newest| newest.max(revision));
        self.objects[kind].borrow_mut().end(&write, revision);
        Ok(())
    }

    /// Writes objects of one kind at their rate.
    async fn update(&self, kind: ObjectKind, time: Duration) -> LoadResult {
        let rate = self.model.writes_per_second[kind as usize];
        let due_at = |turn| Duration::from_secs_f64(turn as f64 / rate);
        let mut running = FuturesUnordered::new();
        let mut turn = 0;
        loop {
            while let due = due_at(turn)
                && due < time
                && self.start + due <= Instant::now()
            {
                let mut objects = self.objects[kind as usize].borrow_mut();
                let slot = objects
                    .choose()
                    .ok_or("too slow: all objects wait for a write")?;
                let write = self.write(kind as usize, turn, objects.begin(slot, due));
                running.push(async move { write.await.map(|()| due) });
                turn += 1;
            }
            tokio::select! {
                biased;
                Some(due) = running.next() => self.record(due?, (kind == ObjectKind::Lease).then_some(&self.leases))?,
                () = sleep_until((self.start + due_at(turn)).into()), if due_at(turn) < time => {}
                else => return Ok(()),
            }
        }
    }

    fn record(&self, due: Duration, latencies: Option<&RefCell<Histogram<u64>>>) -> LoadResult {
        let late = self.start.elapsed().saturating_sub(due);
        latencies.inspect(|all| all.borrow_mut().saturating_record(late.as_micros() as u64));
        if late > MAX_CONTROL_PLANE_LAG {
            return Err(format!(
                "too slow: {MAX_CONTROL_PLANE_LAG:?} behind after {} s",
                due.as_secs()
            ));
        }
        Ok(())
    }

    /// Receives the events after `revision`. Resumes at another member if the connection breaks.
    async fn watch(&self, kind: usize, resource: &Resource, mut revision: i64) -> LoadResult<!> {
        let prefix = ObjectKind::ALL.get(kind).map(|it| it.prefix().to_owned());
        let prefix = Bytes::from(prefix.unwrap_or(format!("/registry/resource-{kind}/")));
        loop {
            let create = WatchCreateRequest {
                key: prefix.clone(),
                range_end: KeyRange::prefix_end(&prefix).into(),
                // A watch of a type without writes starts at the current revision (0), because
                // progress notifications keep such watches of a real API server up to date.
                start_revision: if kind < ObjectKind::ALL.len() {
                    revision + 1
                } else {
                    0
                },
                prev_kv: true,
                ..WatchCreateRequest::default()
            };
            let request = WatchRequest {
                create_request: Some(create.into()),
                ..WatchRequest::default()
            };
            let mut body = open_stream(&resource.channel, WATCH, &request).await?;
            let mut input = BytesMut::new();
            while let Some(chunk) = next_chunk(&mut body).await {
                input.extend_from_slice(&chunk);
                while let Some(message) = next_events(&mut input)? {
                    for event in &message.events {
                        let next = event.kv.as_ref().map_or(0, |it| it.mod_revision);
                        let objects = self.objects.get(kind).filter(|_| next > revision);
                        let due = objects
                            .and_then(|it| it.borrow().see(event, &mut resource.seen.borrow_mut()));
                        self.record(
                            due.ok_or("an event is wrong or out of order")?,
                            Some(&self.events),
                        )?;
                        revision = next;
                    }
                }
            }
        }
    }

    async fn await_events(&self) -> LoadResult {
        let started = Instant::now();
        for (resource, objects) in self
            .resources
            .iter()
            .flat_map(|all| all.iter().zip(&self.objects))
        {
            let written = objects.borrow().written;
            while *resource.seen.borrow() != written {
                if started.elapsed() > MAX_CONTROL_PLANE_LAG {
                    let seen = resource.seen.borrow().count;
                    return Err(format!(
                        "{seen} events do not match {} writes",
                        written.count
                    ));
                }
                sleep(LAST_EVENTS_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Compacts as Kubernetes does: up to the revision that was current at the previous compaction.
    async fn compact(&self, interval: Duration) -> LoadResult<!> {
        let mut due = self.start;
        let mut compacted = 0;
        loop {
            let request = CompactionRequest {
                revision: self.revision.get(),
                physical: false,
            };
            due += interval;
            sleep_until(due.into()).await;
            // A stalled store has answered no write since then, and would refuse the same revision.
            if request.revision > compacted {
                let channel = &self.resources[0][RESOURCES - 1].channel;
                let _: EmptyResponse = call(channel, COMPACT, &request).await?;
                compacted = request.revision;
            }
        }
    }

    /// Lists all pods once, after a quarter of the `time`.
    async fn list(&self, time: Duration) -> LoadResult {
        sleep_until((self.start + time / 4).into()).await;
        let endpoints = self.endpoints.clone();
        let started = Instant::now();
        let listed = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime
                .map_err(|it| it.to_string())?
                .block_on(list_pods(&endpoints))
        });
        listed.await.map_err(|it| it.to_string())??;
        self.longest_list.set(started.elapsed());
        Ok(())
    }
}

async fn call<M: Message + Default>(
    client: &Balancer,
    path: &str,
    request: &impl Message,
) -> LoadResult<M> {
    let (_, answer) = client.call(path, framed(request)).await;
    M::decode(answer?).map_err(|error| format!("malformed answer: {error}"))
}

async fn open_stream(
    client: &Balancer,
    path: &str,
    request: &impl Message,
) -> LoadResult<RecvStream> {
    let opened = timeout(
        CONTROL_PLANE_STREAM_TIMEOUT,
        client.stream(path, framed(request)),
    )
    .await;
    let late = || format!("no member has taken {path}");
    opened.ok().flatten().ok_or_else(late)
}

/// Reads all pages at the revision of the first page. Fails unless they contain as many pods as the
/// first page's count.
async fn list_pods(endpoints: &[String]) -> LoadResult {
    let channel = &Balancer::failing_over(endpoints, 0);
    let prefix = ObjectKind::Pod.prefix();
    let mut request = RangeRequest {
        key: prefix.into(),
        range_end: KeyRange::prefix_end(prefix.as_bytes()).into(),
        limit: PAGE_KEYS,
        ..RangeRequest::default()
    };
    let mut missing = 0;
    loop {
        let mut body = open_stream(channel, RANGE, &request).await?;
        let mut page = RangeResponse::default();
        let mut input = BytesMut::new();
        let mut unread = 5;
        // Decode the page incrementally and keep no pod in memory, because the load generator
        // shares memory and processors with the store.
        while let Some(chunk) = next_chunk(&mut body).await {
            input.extend_from_slice(&chunk);
            unread -= input.split_to(unread.min(input.len())).len();
            while let Some(length) = field_length(&input) {
                page.merge(input.split_to(length).freeze())
                    .map_err(|it| it.to_string())?;
                if let Some(pod) = page.kvs.pop() {
                    missing -= i64::from(is_whole(&pod.value));
                    request.key = [&pod.key[..], b"\0"].concat().into();
                }
            }
        }
        let header = page.header.ok_or("a page of a list was refused")?;
        if request.revision == 0 {
            request.revision = header.revision;
            missing += page.count;
        }
        match missing {
            _ if page.more => {}
            0 => return Ok(()),
            _ => return Err(format!("a list lacks {missing} pods")),
        }
    }
}

/// Returns the encoded length of the first protobuf field in `input`, or `None` if the field is
/// incomplete.
fn field_length(input: &[u8]) -> Option<usize> {
    let mut rest = input;
    let (tag, kind) = encoding::decode_key(&mut rest).ok()?;
    encoding::skip_field(kind, tag, &mut rest, encoding::DecodeContext::default()).ok()?;
    Some(input.len() - rest.len())
}
