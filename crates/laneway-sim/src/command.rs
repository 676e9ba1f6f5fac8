//! The command line of the simulation.

use std::io::Write;
use std::process::ExitCode;
use std::str::FromStr;

use laneway_sim::sim::{Report, RunOptions, run, run_with_splits};

/// Simulated seconds of load and faults when nothing else is said.
const SECONDS_DEFAULT: u64 = 60;

const USAGE: &str = "usage: laneway-sim --seed S [--nodes N] [--seconds T] [--splits true] [--trace FILE] [--deep true] [--history FILE] [--show LEVEL]";

pub(crate) fn main() -> ExitCode {
    let (options, splits) = match parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(why) => {
            eprintln!("laneway-sim: {why}\n{USAGE}");
            return ExitCode::FAILURE;
        }
    };
    let run = if splits { run_with_splits } else { run };
    match run(&options) {
        Ok(report) => tell(&report),
        Err(error) => {
            eprintln!("laneway-sim: {error}");
            ExitCode::FAILURE
        }
    }
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<(RunOptions, bool), String> {
    let mut options = RunOptions {
        seed: 0,
        nodes: None,
        seconds: SECONDS_DEFAULT,
        trace: None,
        deep: false,
        history: None,
        show: None,
    };
    let (mut seeded, mut splits) = (false, false);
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
    if options.nodes.is_some_and(|nodes| nodes != 3 && nodes != 5) {
        return Err("a simulation has 3 or 5 nodes".to_owned());
    }
    Ok((options, splits))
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
