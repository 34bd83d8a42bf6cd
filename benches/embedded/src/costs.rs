//! The CPU time of every row of `perfgate --costs` through kevy's libraries, as a ratio to that with the `redis` crate.

use crate::rows::{self, Setting, Words};
use crate::stores::Redis;
use std::error::Error;
use std::time::{Duration, Instant};

type Outcome<T> = Result<T, Box<dyn Error>>;
/// Runs the commands so many times, in one pipeline if it is a client.
type Runner = Box<dyn FnMut(&[Words], usize) -> Outcome<()>>;

const SIZES: [usize; 2] = [10, 5000];
const WINDOW: Duration = Duration::from_millis(20);
const ROUNDS: usize = 4;
/// A pipeline takes about so long, which makes the cost of its system calls small.
const PIPELINE: Duration = Duration::from_millis(3);
const MOST_DEPTH: usize = 200;

/// The microseconds of CPU time that one round of a row takes.
#[derive(Clone, Copy, Debug)]
struct Cost {
    program: f64,
    server: f64,
}

struct Cell {
    ratio: f64,
    micros: f64,
    size: usize,
    row: &'static str,
}

fn repeated(commands: &[Words], times: usize) -> impl Iterator<Item = &Words> {
    commands.iter().cycle().take(times * commands.len())
}

fn embedded() -> Outcome<Runner> {
    let store = kevy_embedded::Store::open(kevy_embedded::Config::default())?;
    Ok(Box::new(move |commands, times| {
        Ok(repeated(commands, times).try_for_each(|words| store.command(words).map(drop))?)
    }))
}

fn kevy_client(url: &str) -> Outcome<Runner> {
    let mut connection = kevy_client::Connection::connect(url)?;
    Ok(Box::new(move |commands, times| {
        connection.pipeline(|pipeline| {
            repeated(commands, times).for_each(|words| _ = pipeline.cmd(words));
        })?;
        Ok(())
    }))
}

fn redis_crate(url: &str) -> Outcome<Runner> {
    let mut connection = redis::Client::open(url)?.get_connection()?;
    Ok(Box::new(move |commands, times| {
        let mut pipeline = redis::pipe();
        for words in repeated(commands, times) {
            let mut command = redis::Cmd::new();
            words.iter().for_each(|word| _ = command.arg(&word[..]));
            pipeline.add_command(command);
        }
        pipeline.query::<redis::Value>(&mut connection)?;
        Ok(())
    }))
}

fn cpu_micros(pid: u32) -> Outcome<f64> {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed()))?;
    Ok(Duration::from(clock.now()?).as_secs_f64() * 1e6)
}

/// Measures one window. It fails if the runner refuses the row.
fn measure(runner: &mut Runner, commands: &[Words], server: u32) -> Outcome<Cost> {
    let clean = [["DEL", "{b}tmp", "{b}tmp2"].map(Vec::from).to_vec()];
    runner(&clean, 1)?;
    let began = Instant::now();
    runner(commands, 20)?;
    let depth = ((20.0 * PIPELINE.div_duration_f64(began.elapsed())) as usize).clamp(1, MOST_DEPTH);
    let times = || Outcome::Ok((cpu_micros(std::process::id())?, cpu_micros(server)?));
    let (before, began, mut count) = (times()?, Instant::now(), 0.0);
    while began.elapsed() < WINDOW {
        runner(commands, depth)?;
        count += depth as f64;
    }
    let after = times()?;
    Ok(Cost {
        program: (after.0 - before.0) / count,
        server: (after.1 - before.1) / count,
    })
}

/// Lets the runners take turns, and keeps the cheapest window of each, since noise only adds to a time.
fn cheapest(runners: &mut [Runner; 3], commands: &[Words], server: u32) -> [Option<Cost>; 3] {
    let mut best = [None::<Cost>; 3];
    for _ in 0..ROUNDS {
        for (runner, best) in runners.iter_mut().zip(&mut best) {
            let costs = measure(runner, commands, server).into_iter().chain(*best);
            *best = costs.reduce(|a, b| Cost {
                program: a.program.min(b.program),
                server: a.server.min(b.server),
            });
        }
    }
    best
}

fn fill(runner: &mut Runner, setting: Setting<'_>) -> Outcome<()> {
    runner(&setting.commands("FLUSHALL"), 1)?;
    for words in setting.filling().flatten() {
        let is_script = matches!(&words[0][..], b"SCRIPT" | b"FUNCTION");
        // The embedded store runs no scripts, and so has no cells for their rows.
        runner(&[words], 1).or_else(|error| if is_script { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

fn print(title: &str, mut cells: Vec<Cell>) {
    cells.sort_by(|a, b| b.ratio.total_cmp(&a.ratio));
    println!("{title}\nratio        µs   size  row");
    for cell in &cells {
        let (ratio, micros) = (cell.ratio, cell.micros);
        println!("{ratio:5.2} {micros:9.2} {:6}  {:.70}", cell.size, cell.row);
    }
    let mean = (cells.iter().map(|cell| cell.ratio.ln()).sum::<f64>() / cells.len() as f64).exp();
    let above = cells.iter().filter(|cell| cell.ratio > 1.0).count();
    println!(
        "geometric mean {mean:.2}; {above} of {} above 1\n",
        cells.len()
    );
}

/// Measures the rows that contain `text`. A row that the server or a library refuses is left out.
pub(crate) fn compare(text: &str) -> Outcome<()> {
    let server = Redis::in_memory()?;
    let (url, pid) = (server.url(), server.pid());
    let mut runners = [embedded()?, redis_crate(&url)?, kevy_client(&url)?];
    let (mut of_store, mut of_client) = (Vec::new(), Vec::new());
    for size in SIZES {
        let setting = Setting {
            size,
            is_spread: false,
            payload: &[],
        };
        // The two clients share the server's data.
        (runners[..2].iter_mut()).try_for_each(|runner| fill(runner, setting))?;
        for row in rows::timed().filter(|row| row.contains(text)) {
            let [store, Some(peer), client] = cheapest(&mut runners, &setting.commands(row), pid)
            else {
                continue;
            };
            let cell = |cost: Cost, base: f64| Cell {
                ratio: cost.program / base,
                micros: cost.program,
                size,
                row,
            };
            of_client.extend(client.map(|cost| cell(cost, peer.program)));
            of_store.extend(store.map(|cost| cell(cost, peer.program + peer.server)));
        }
    }
    print("kevy-client, to the redis crate", of_client);
    print(
        "kevy-embedded, to the redis crate and redis-server together",
        of_store,
    );
    Ok(())
}
