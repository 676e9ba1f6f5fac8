//! The command line of the simulation.

use std::io::Write;
use std::process::ExitCode;
use std::str::FromStr;

use laneway_sim::sim::{
    Report, RunError, RunOptions, run, run_with_archive, run_with_overlap, run_with_splits, run_with_topics,
    run_with_upgrade,
};

/// Simulated seconds of load and faults when nothing else is said.
const SECONDS_DEFAULT: u64 = 60;

const USAGE: &str = "usage: laneway-sim --seed S [--nodes N] [--seconds T] [--splits true] [--overlap true] [--topics true] [--archive true] [--upgrade true] [--trace FILE] [--deep true] [--history FILE] [--show LEVEL]";

type Run = fn(&RunOptions) -> Result<Report, RunError>;

pub(crate) fn main() -> ExitCode {
    let (options, run) = match parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(why) => {
            eprintln!("laneway-sim: {why}\n{USAGE}");
            return ExitCode::FAILURE;
        }
    };
    match run(&options) {
        Ok(report) => tell(&report),
        Err(error) => {
            eprintln!("laneway-sim: {error}");
            ExitCode::FAILURE
        }
    }
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<(RunOptions, Run), String> {
    let mut options = RunOptions {
        seed: 0,
        nodes: None,
        seconds: SECONDS_DEFAULT,
        trace: None,
        deep: false,
        history: None,
        show: None,
    };
    let (mut seeded, mut splits, mut overlap) = (false, false, false);
    let (mut topics, mut archive) = (false, false);
    let mut upgrade = false;
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(|| format!("{word} lacks its value"))?;
        match word.as_str() {
            "--seed" => {
                options.seed = number(&word, &value)?;
                seeded = true;
            }
            "--nodes" => options.nodes = Some(number(&word, &value)?),
            "--seconds" => options.seconds = number(&word, &value)?,
            "--splits" => splits = number(&word, &value)?,
            "--overlap" => overlap = number(&word, &value)?,
            "--topics" => topics = number(&word, &value)?,
            "--archive" => archive = number(&word, &value)?,
            "--upgrade" => upgrade = number(&word, &value)?,
            "--trace" => options.trace = Some(value.into()),
            "--deep" => options.deep = number(&word, &value)?,
            "--history" => options.history = Some(value.into()),
            "--show" => options.show = Some(number(&word, &value)?),
            _ => return Err(format!("{word} is no option")),
        }
    }
    if !seeded {
        return Err("no seed was given".to_owned());
    }
    let (run, fewest): (Run, _) = match (splits, overlap) {
        (false, false) if upgrade && !archive && !topics => (run_with_upgrade, 3),
        _ if upgrade => return Err("--upgrade runs without another mode".to_owned()),
        (false, false) if archive && !topics => (run_with_archive, 3),
        _ if archive => return Err("--archive runs without --splits, --overlap and --topics".to_owned()),
        (false, false) if topics => (run_with_topics, 3),
        _ if topics => return Err("--topics runs without --splits and --overlap".to_owned()),
        (false, false) => (run, 3),
        (true, false) => (run_with_splits, 3),
        (false, true) => (run_with_overlap, 4),
        (true, true) => return Err("--overlap includes splits: leave out --splits".to_owned()),
    };
    if options.nodes.is_some_and(|nodes| nodes != fewest && nodes != 5) {
        return Err(format!("this simulation has {fewest} or 5 nodes"));
    }
    Ok((options, run))
}

fn number<T: FromStr>(word: &str, value: &str) -> Result<T, String> {
    value
        .parse()
        .map_err(|_| format!("{value:?} is no value for {word}"))
}

/// The report as one line of JSON, for whoever started this.
fn tell(report: &Report) -> ExitCode {
    let line = serde_json::to_string(report).expect("numbers and texts always encode");
    // Nobody reads it when the pipe is closed.
    drop(writeln!(std::io::stdout(), "{line}"));
    if report.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
