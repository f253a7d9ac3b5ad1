//! The command `growth`: a node's throughput and disk writes as a function of its store's size.

use clap::Args;
use serde::Serialize;
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::device_bytes_written;

use crate::drivers::system::{Program, System, TargetKind};
use crate::output::results::OutputArgs;
use crate::output::summary::{self, Run};
use crate::output::table::{Table, grouped};
use crate::plot::{Axis, Plot};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::session::LoadSession;
use crate::tuning::{HEAP_POLL_INTERVAL, MAX_GET_TIME};
use crate::usage::some;
use crate::workload::description::OpMix;
use crate::workload::keys::KEY_SIZE;
use crate::workload::shape::LoadShape;

/// Arguments of `growth`.
#[derive(Debug, Clone, Args)]
// The flag `--keys` sets `sizes` here, so the load shape's own `--keys` is renamed and hidden. Each
// measured size overwrites the hidden flag's value.
#[command(mut_arg("keys", |keys| keys.long("one-size").hide(true)))]
#[command(mut_arg("duration", |duration| duration.default_value("20s")))]
pub(crate) struct GrowthArgs {
    /// The systems to measure, such as varve or etcd. Give each as NAME, or as NAME=PATH to choose its
    /// executable.
    #[arg(default_values = ["varve"], value_name = "SYSTEM")]
    systems: Vec<System>,
    /// The store sizes to measure, as numbers of keys.
    #[arg(long = "keys", value_delimiter = ',')]
    #[arg(default_value = "100000,1000000,4000000", value_parser = some::<u32>)]
    sizes: Vec<u32>,
    /// Number of nodes in each measured cluster.
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// The storage engines to measure Varve with. They must be compiled into the server.
    #[arg(long, value_delimiter = ',', default_value = "btree")]
    engines: Vec<String>,
    /// The name of this run in the table, such as its flags or its disk.
    #[arg(long, default_value = "default")]
    label: String,
    #[command(flatten)]
    shape: LoadShape,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The results of one system at one size. The field names are those of the JSON.
#[derive(Serialize)]
struct Point {
    /// The name of the measured store: one of Varve's engines, or another system such as etcd.
    store: String,
    puts: Run,
    gets: Run,
    /// Write amplification: bytes that the device wrote per byte of the keys and values put.
    written_per_byte: Option<f64>,
    /// Crash recovery: the time from the start after `kill -9` to the first linearizable read.
    restart_seconds: Option<f64>,
    /// The peak anonymous memory of any one node, in bytes, while the store was filled and measured.
    peak_heap_bytes: u64,
    is_right: bool,
}

/// Measures each system at each size and prints one table. Returns whether all answers were right.
pub(crate) async fn run(args: &GrowthArgs) -> Result<bool> {
    args.shape.check()?;
    let mut stores = Vec::new();
    for program in args.spawn.find_all(&args.systems)? {
        if matches!(program.target, TargetKind::Varve | TargetKind::VarveEtcd) {
            stores.extend(args.engines.iter().map(|it| (program.clone(), Some(&**it))));
        } else {
            stores.push((program, None));
        }
    }
    let mut parameters = summary::parameters(&args.shape);
    parameters["keys"] = json!(args.sizes);
    parameters["nodes"] = json!(args.nodes);
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    let mut points = Vec::new();
    let measured = async {
        for keys in &args.sizes {
            for (program, engine) in &stores {
                let point = measure(args, &mut runner, program, *engine, *keys).await?;
                runner.check_answers(program.name, point.is_right);
                runner.keep("runs", json!(point))?;
                points.push(point);
            }
        }
        Ok(())
    };
    // If a store fails at a large size, its results for the smaller sizes stay in the table.
    let measured = unless_interrupted(measured).await;
    publish(&runner, &args.label, &points)?;
    measured.and_then(|()| runner.finish())
}

async fn measure(
    args: &GrowthArgs,
    runner: &mut Runner,
    program: &Program,
    engine: Option<&str>,
    keys: u32,
) -> Result<Point> {
    let mut shape = args.shape.clone();
    shape.keys = keys;
    let mut brief = shape.clone();
    brief.duration = shape.duration.min(MAX_GET_TIME);
    let flag = engine.map(|engine| format!("--engine={engine}"));
    runner.spawn.varve_arg = args.spawn.varve_arg.iter().cloned().chain(flag).collect();
    let mut cluster = runner.start(program, args.nodes).await?;
    let mut session = LoadSession::alone(&cluster, &shape).await?;
    let written = async {
        tokio::time::sleep(shape.warmup).await;
        let before = device_bytes_written(cluster.path());
        tokio::time::sleep(shape.duration).await;
        Ok(device_bytes_written(cluster.path()).zip(before))
    };
    let mut load = Box::pin(async {
        session.fill(&shape).await?;
        let gets = session.measure(OpMix::Get, &brief).await?;
        tokio::try_join!(session.measure(OpMix::Put, &shape), written).map(|puts| (gets, puts))
    });
    let mut peak_heap_bytes = 0;
    let (gets, (puts, written)) = loop {
        peak_heap_bytes = cluster.memory_bytes().max(peak_heap_bytes);
        if let Ok(done) = tokio::time::timeout(HEAP_POLL_INTERVAL, &mut load).await {
            break done?;
        }
    };
    drop(load);
    let copies = puts.measured as f64 * args.nodes as f64;
    let put_bytes = copies * (KEY_SIZE as f64 + shape.value_size.mean());
    let system = program.target.name();
    let store = program.name.replacen(system, engine.unwrap_or(system), 1);
    Ok(Point {
        store: store.clone(),
        puts: session.run(OpMix::Put, &shape, &puts),
        gets: session.run(OpMix::Get, &brief, &gets),
        written_per_byte: written.map(|(after, before)| (after - before) as f64 / put_bytes),
        restart_seconds: match engine {
            Some(_) => Some(cluster.crash().await?.as_secs_f64()),
            None => None,
        },
        peak_heap_bytes,
        is_right: session.verify(&store, &shape).await? && puts.measured > 0,
    })
}

/// Prints the table, and plots each of its figures over the size.
fn publish(runner: &Runner, label: &str, points: &[Point]) -> Result<()> {
    let figures = "put/s,p99.9 ms,written/byte,get/s,restart s,heap MB";
    let figures_of = |it: &Point| {
        [
            Some(it.puts.ops_per_sec),
            Some(it.puts.p999_us / 1e3),
            it.written_per_byte,
            Some(it.gets.ops_per_sec),
            it.restart_seconds,
            Some(it.peak_heap_bytes as f64 / 1e6),
        ]
    };
    let mut table = Table::new("run,store,keys", figures);
    for point in points {
        table.cell(label).cell(&point.store);
        table.numbers(&[point.puts.keys.into()]);
        for figure in figures_of(point) {
            table.cell(figure.map_or("none".into(), grouped));
        }
    }
    table.print();
    let caption = format!("One run for each point. {}", runner.caption());
    for (column, name) in figures.split(',').enumerate() {
        let mut plot = Plot::curves(name, &caption, Axis::log("keys"), Axis::linear(name));
        for point in points {
            let figure = figures_of(point)[column].unwrap_or(f64::NAN);
            plot.add(&point.store, point.puts.keys.into(), figure);
        }
        runner.plot(name, &plot)?;
    }
    Ok(())
}
