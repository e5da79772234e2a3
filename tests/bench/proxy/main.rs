//! Comparison of `istio-proxy` with Envoy: requests per second, processor time per request, p99 latency and
//! memory.
//!
//! `tests/bench/run [CASES] [ROUNDS] [-o json]` installs Envoy, builds the programs and runs this benchmark.
//! Load and servers use the first processor. The proxies (one, or a pair with mutual TLS) use the second.
//! Both programs alternate in each round. The output shows medians over the rounds, and the median of the
//! ratios. The processor time per request is the most reliable value, because it hardly depends on the
//! clients and other load. The output also mentions other load on the machine.

#![expect(clippy::indexing_slicing, reason = "of JSON that is made here")]

mod backend;
mod load;
mod proxy_under_test;
mod table;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike;
use nix::unistd::Pid;
use tests::tls::Authority;
use tokio_util::task::TaskTracker;

use backend::ServerProtocol;
use load::{LoadKind, Meter};
use proxy_under_test::{Implementation, ProxyUnderTest, Topology};
use table::{Row, Sample};

/// Time before the measurement.
const WARM_UP: Duration = Duration::from_secs(1);
/// Duration of the measurement.
const MEASUREMENT_TIME: Duration = Duration::from_secs(4);
/// Number of idle connections.
const IDLE_CONNECTIONS: usize = 10_000;
/// Default number of rounds.
const DEFAULT_ROUNDS: usize = 3;
/// Time until a proxy has completed its startup work.
const STARTUP_TIME: Duration = Duration::from_secs(2);

/// Measured case.
#[derive(Debug, Clone, Copy)]
enum Case {
    Load(LoadKind, ServerProtocol, Topology),
    /// Memory with many idle connections.
    Idle,
    /// Memory with many clusters and routes.
    Large,
}

const SINGLE: Topology = Topology { tcp: false, http2: false, pair: false };
const SINGLE_H2: Topology = Topology { http2: true, ..SINGLE };
const SINGLE_TCP: Topology = Topology { tcp: true, ..SINGLE };
const PAIR: Topology = Topology { pair: true, ..SINGLE };
const PAIR_H2: Topology = Topology { pair: true, ..SINGLE_H2 };
const PAIR_TCP: Topology = Topology { pair: true, ..SINGLE_TCP };

const CASES: [(&str, Case); 11] = [
    ("h1", Case::Load(LoadKind::Http1, ServerProtocol::Http1, SINGLE)),
    ("h2-h1", Case::Load(LoadKind::Http2, ServerProtocol::Http1, SINGLE)),
    ("h2-h2", Case::Load(LoadKind::Http2, ServerProtocol::Http2, SINGLE_H2)),
    ("mesh-h1", Case::Load(LoadKind::Http1, ServerProtocol::Http1, PAIR)),
    ("mesh-h2", Case::Load(LoadKind::Http2, ServerProtocol::Http2, PAIR_H2)),
    ("mesh-grpc", Case::Load(LoadKind::Grpc, ServerProtocol::Http2, PAIR_H2)),
    ("tcp-1k", Case::Load(LoadKind::Bytes, ServerProtocol::Bytes, SINGLE_TCP)),
    ("mtcp-1k", Case::Load(LoadKind::Bytes, ServerProtocol::Bytes, PAIR_TCP)),
    ("mtcp-conn", Case::Load(LoadKind::Connections, ServerProtocol::Bytes, PAIR_TCP)),
    ("idle-10k", Case::Idle),
    ("large", Case::Large),
];

/// Command line arguments.
struct Args {
    cases: Vec<(&'static str, Case)>,
    rounds: usize,
    json: bool,
    /// Program with which ours is compared.
    reference: Implementation,
}

fn parse_args() -> anyhow::Result<Args> {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let mut args =
        Args { cases: CASES.to_vec(), rounds: DEFAULT_ROUNDS, json: false, reference: Implementation::Envoy };
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word {
            "-o" => args.json = words.next() == Some("json"),
            "--baseline" => {
                let path = words.next().context("--baseline needs the path of a proxy")?;
                args.reference = Implementation::Baseline(PathBuf::from(path).leak());
            }
            "all" => {}
            number if number.parse::<usize>().is_ok() => args.rounds = number.parse()?,
            case_names => {
                let find = |name: &str| CASES.iter().find(|(case_name, _)| *case_name == name).copied();
                let all_names: Vec<&str> = CASES.iter().map(|(name, _)| *name).collect();
                let cases = case_names.split(',').map(|name| {
                    find(name).with_context(|| format!("unknown case `{name}`, use one of {all_names:?}"))
                });
                args.cases = cases.collect::<Result<_, _>>()?;
            }
        }
    }
    ensure!(args.rounds > 0, "the number of rounds must be greater than 0");
    Ok(args)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = parse_args()?;
    let mut cpus = CpuSet::new();
    cpus.set(0)?;
    sched_setaffinity(Pid::from_raw(0), &cpus)?;
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    tokio::task::LocalSet::new().run_until(measure(&args)).await
}

#[expect(clippy::print_stdout, reason = "a benchmark prints its figures")]
async fn measure(args: &Args) -> anyhow::Result<()> {
    let (tasks, authority) = (TaskTracker::new(), Authority::new()?);
    let mut rows = Vec::new();
    for (name, case) in &args.cases {
        let mut row = Row::new(name);
        for round in 0..args.rounds {
            let implementations = if round % 2 == 0 {
                [Implementation::Ours, args.reference]
            } else {
                [args.reference, Implementation::Ours]
            };
            for implementation in implementations {
                let folder =
                    tempfile::Builder::new().prefix("bench-").tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
                let sample = sample(*case, implementation, &authority, &tasks, folder.path()).await;
                row.add(implementation, sample.with_context(|| format!("{name}, {implementation:?}"))?);
            }
        }
        if !args.json {
            if rows.is_empty() {
                println!("{}", table::header(args.reference));
            }
            println!("{row}");
        }
        rows.push(row);
    }
    if args.json {
        println!("{}", table::json(&rows, args.reference));
    } else if let Some(warning) = table::warning(&rows) {
        println!("{warning}");
    }
    Ok(())
}

async fn sample(
    case: Case,
    implementation: Implementation,
    authority: &Authority,
    tasks: &TaskTracker,
    folder: &Path,
) -> anyhow::Result<Sample> {
    match case {
        Case::Load(load_kind, protocol, shape) => {
            let server = backend::start(protocol, tasks).await?;
            let contestant = ProxyUnderTest::start(implementation, shape, server, authority, folder).await?;
            measure_load(&contestant, load_kind).await
        }
        Case::Idle => {
            let server = backend::start(ServerProtocol::Http1, tasks).await?;
            let contestant = ProxyUnderTest::start(implementation, SINGLE, server, authority, folder).await?;
            let mut connections = Vec::with_capacity(IDLE_CONNECTIONS);
            for _ in 0..IDLE_CONNECTIONS {
                connections.push(load::open_connection(contestant.front).await.with_context(|| {
                    format!(
                        "connection {} failed; `ulimit -Hn` must be above {}",
                        connections.len() + 1,
                        2 * IDLE_CONNECTIONS
                    )
                })?);
            }
            measure_memory(&contestant).await
        }
        Case::Large => measure_memory(&ProxyUnderTest::start_large(implementation, folder).await?).await,
    }
}

async fn measure_memory(contestant: &ProxyUnderTest) -> anyhow::Result<Sample> {
    // paced: memory is measured in a steady state
    tokio::time::sleep(STARTUP_TIME).await;
    Ok(Sample { resident: contestant.resident()?, ..Sample::default() })
}

async fn measure_load(contestant: &ProxyUnderTest, load_kind: LoadKind) -> anyhow::Result<Sample> {
    let meter = Rc::new(Meter::default());
    let measurement = async {
        // paced: time to open connections and fill caches
        tokio::time::sleep(WARM_UP).await;
        let before = (contestant.processor_time()?, own_processor_time()?, total_processor_time()?);
        meter.is_open.set(true);
        // paced: duration of the measurement
        tokio::time::sleep(MEASUREMENT_TIME).await;
        meter.is_open.set(false);
        let (busy, own_time) = (contestant.processor_time()? - before.0, own_processor_time()? - before.1);
        let other = (total_processor_time()? - before.2).checked_sub(busy + own_time).unwrap_or_default();
        let mut latencies = meter.latencies.take();
        latencies.sort_unstable();
        ensure!(!latencies.is_empty(), "no responses");
        #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
        let requests = latencies.len() as f64;
        Ok(Sample {
            rate: requests / MEASUREMENT_TIME.as_secs_f64(),
            busy: busy.as_secs_f64() * 1e6 / requests,
            p99: latencies.get(latencies.len() * 99 / 100).copied().map_or(0.0, f64::from),
            resident: contestant.resident()?,
            other: other.as_secs_f64() / MEASUREMENT_TIME.as_secs_f64(),
        })
    };
    tokio::select! {
        sample = measurement => sample,
        result = load::run(load_kind, contestant.front, Rc::clone(&meter)) => result.and(Err(anyhow::anyhow!("the load ended early"))),
    }
}

/// Returns the processor time of this process.
fn own_processor_time() -> anyhow::Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    Ok(Duration::from_micros(micros.try_into()?))
}

/// Returns the processor time of all processes on the first two processors.
fn total_processor_time() -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let mut ticks = 0;
    for line in stat.lines().filter(|line| line.starts_with("cpu0 ") || line.starts_with("cpu1 ")) {
        let numbers: Vec<u64> = line.split_whitespace().skip(1).map(str::parse).collect::<Result<_, _>>()?;
        // without idle time and I/O wait (proc(5)); guest time is included in the first two values
        ticks += [0, 1, 2, 5, 6].iter().filter_map(|index| numbers.get(*index)).sum::<u64>();
    }
    Ok(Duration::from_millis(ticks * 10))
}
