//! The command `growth`: the rates of a node and the writes of its disk, over the size of its store.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::{Machine, device_bytes_written};
use varve_harness::{Error, Result};

use crate::cli::{LoadShape, OpMix, SpawnArgs, System, TargetKind};
use crate::cluster::Cluster;
use crate::generator::value::KEY_SIZE;
use crate::peers;
use crate::report::{self, Run, grouped};
use crate::results::ResultFile;
use crate::session::Session;

/// Gets have no checkpoints that a measurement must span.
const MOST_GET_TIME: Duration = Duration::from_secs(3);

/// Arguments of `growth`.
#[derive(Debug, Clone, Args)]
// `--keys` belongs to `sizes` here, which overwrite the one number of the shape.
#[command(mut_arg("keys", |keys| keys.long("one-size").hide(true)))]
#[command(mut_arg("duration", |duration| duration.default_value("20s")))]
pub(crate) struct GrowthArgs {
    /// The systems: NAME, or NAME=PATH of its program.
    #[arg(default_values = ["varve"], value_name = "SYSTEM")]
    systems: Vec<System>,
    /// Numbers of keys.
    #[arg(long, visible_alias = "keys", value_delimiter = ',')]
    #[arg(default_value = "100000,1000000,4000000")]
    sizes: Vec<u32>,
    /// Storage engines of Varve. The node must be built with them.
    #[arg(long, value_delimiter = ',', default_value = "btree")]
    engines: Vec<String>,
    /// The name of this run in the table, such as its flags or its disk.
    #[arg(long, default_value = "default")]
    label: String,
    #[command(flatten)]
    shape: LoadShape,
    #[command(flatten)]
    spawn: SpawnArgs,
    /// Write the results to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The results of one system at one size. The field names are those of the JSON.
#[derive(Serialize)]
struct Point {
    /// The engine of Varve, or the name of a peer.
    store: String,
    puts: Run,
    gets: Run,
    /// Bytes that the device wrote for each byte of the keys and values that were put.
    written_per_byte: Option<f64>,
    /// The time from the start after `kill -9` to the first linearizable read.
    restart_seconds: Option<f64>,
    is_right: bool,
}

/// Measures each system at each size and prints one table. Returns whether all answers were right.
pub(crate) async fn run(args: &GrowthArgs) -> Result<bool> {
    let mut stores = Vec::new();
    for System { target, binary } in &args.systems {
        let binary = peers::binary(*target, binary.as_deref().or(args.spawn.given(*target)))?;
        match target {
            TargetKind::Varve | TargetKind::VarveEtcd => {
                let engines = args.engines.iter();
                stores.extend(engines.map(|engine| (*target, binary.clone(), Some(&**engine))));
            }
            _ => stores.push((*target, binary, None)),
        }
    }
    let folder = args.spawn.dir.clone().unwrap_or_else(std::env::temp_dir);
    let machine = Machine::describe(Some(&folder));
    println!("{machine}; commit {}", varve_harness::machine::commit());
    let mut parameters = report::parameters(&args.shape);
    parameters["keys"] = json!(args.sizes);
    let (mut file, mut points) = (ResultFile::new(args.json.as_deref()), Vec::new());
    let measured = async {
        for keys in &args.sizes {
            for store in &stores {
                points.push(measure(args, store, *keys).await?);
                file.save(report::document(&machine, parameters.clone(), &points))?;
            }
        }
        Ok(())
    };
    // A store that fails at a large size leaves the smaller ones in the table.
    let measured: Result<()> = measured.await;
    print(&args.label, &points);
    measured?;
    file.finish(report::document(&machine, parameters, &points))?;
    Ok(points.iter().all(|point| point.is_right))
}

async fn measure(
    args: &GrowthArgs,
    (target, binary, engine): &(TargetKind, PathBuf, Option<&str>),
    keys: u32,
) -> Result<Point> {
    let (target, mut shape, mut spawn) = (*target, args.shape.clone(), args.spawn.clone());
    shape.keys = keys;
    shape.check(&[], target).map_err(Error::Usage)?;
    let flag = engine.map(|engine| format!("--engine={engine}"));
    spawn.varve_arg.extend(flag);
    let mut cluster = unless_interrupted(Cluster::start(target, binary, 1, &spawn)).await?;
    let open = Session::open(target, cluster.endpoints(), &shape, true);
    let mut session = unless_interrupted(open).await?;
    let mut brief = shape.clone();
    brief.duration = shape.duration.min(MOST_GET_TIME);
    session.fill(&shape).await?;
    let gets = session.measure(OpMix::Get, &brief).await?;

    let written = async {
        tokio::time::sleep(shape.warmup).await;
        let before = device_bytes_written(cluster.path());
        tokio::time::sleep(shape.duration).await;
        Ok(device_bytes_written(cluster.path()).zip(before))
    };
    let (puts, written) = tokio::try_join!(session.measure(OpMix::Put, &shape), written)?;
    let put_bytes = puts.measured as f64 * (KEY_SIZE as f64 + shape.value_size.mean());
    let written_per_byte = written.map(|(after, before)| (after - before) as f64 / put_bytes);
    let put_run = Run::new(target, 1, OpMix::Put, &shape, &puts);

    let restart = match engine {
        Some(_) => Some(unless_interrupted(cluster.crash()).await?),
        None => None,
    };
    let mut is_right = puts.violations + gets.violations == 0 && puts.measured > 0;
    let store = engine.unwrap_or(target.name());
    if !shape.no_verify {
        let verdict = unless_interrupted(session.verify(&shape)).await?;
        report::print_verdict(store, &verdict);
        is_right &= verdict.is_clean();
    }
    Ok(Point {
        store: store.to_owned(),
        puts: put_run,
        gets: Run::new(target, 1, OpMix::Get, &brief, &gets),
        written_per_byte,
        restart_seconds: restart.map(|time| time.as_secs_f64()),
        is_right,
    })
}

fn print(label: &str, points: &[Point]) {
    let header = "run,store,keys,put/s,p99.9 ms,written/byte,get/s,restart s";
    let mut rows: Vec<Vec<String>> = vec![header.split(',').map(str::to_owned).collect()];
    let known = |figure: Option<f64>| figure.map_or("none".into(), |it| format!("{it:.1}"));
    rows.extend(points.iter().map(|point| {
        vec![
            label.to_owned(),
            point.store.clone(),
            grouped(point.puts.keys.into()),
            grouped(point.puts.ops_per_sec),
            grouped(point.puts.p999_us / 1e3),
            known(point.written_per_byte),
            grouped(point.gets.ops_per_sec),
            known(point.restart_seconds),
        ]
    }));
    report::print_table(&rows, 3);
}
