//! The Rust side of `chaos-tests/clients/first_job`. It times the steps in its argument, or else works.
#![allow(clippy::print_stdout, reason = "it is a program")]

use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use laneway_client::{Cluster, Failure, NamedJob};

async fn work(mut done: Arc<File>, ms: u64) -> Result<usize, Failure> {
    if ms > 0 {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    Ok(done.write(b".")?)
}

async fn time(task: &NamedJob<u64, usize>, name: &str, arguments: &[u64]) -> Result<f64, Box<dyn Error>> {
    let start = Instant::now();
    match (name, arguments) {
        ("send", [ms]) => {
            task.send(ms).await?;
        }
        ("bulk", [count, ms]) => {
            try_join_all((0..*count).map(|_| task.send(ms))).await?;
        }
        ("call", []) => {
            task.send_and_wait(&0, Duration::MAX).await?;
        }
        _ => return Err(format!("unknown step {name}").into()),
    }
    Ok(start.elapsed().as_secs_f64())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let queue = Cluster::from_env()?.message_queue("jobs");
    let task = queue.job("task");
    let Some(steps) = std::env::args().nth(1) else {
        let done = Arc::new(File::options().append(true).open("done")?);
        let handler = move |_, ms| work(Arc::clone(&done), ms);
        return Ok(queue.worker().concurrency(8).job(&task, handler).work().await?);
    };
    for (name, arguments, repeats) in serde_json::from_str::<Vec<(String, Vec<u64>, usize)>>(&steps)? {
        let mut seconds = Vec::new();
        for _ in 0..repeats {
            seconds.push(time(&task, &name, &arguments).await?);
        }
        println!("{seconds:?}");
    }
    Ok(())
}
