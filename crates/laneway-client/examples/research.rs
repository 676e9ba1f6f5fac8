//! An agent that stores its plan, waits for an approval, and reads pages in children.
#![allow(clippy::print_stdout, reason = "it is a program")]

use std::time::Duration;

use laneway_client::{Cluster, Failure, Job, LanewayError, NamedJob};

async fn plan(question: &str) -> Result<Vec<String>, Failure> {
    Ok(vec![format!("{question}/1"), format!("{question}/2")])
}

async fn research(job: Job, question: String, read: NamedJob<String, String>) -> Result<String, Failure> {
    let urls = job.memo("plan", plan(&question)).await?;
    if job.wait_for("approval", Duration::from_secs(3 * 86_400)).await? != Some(true) {
        return Ok("declined".to_owned());
    }
    let calls = Vec::from_iter(urls.iter().map(|url| read.call(url)));
    Ok(job.children::<String>("read", calls).await?.join(", "))
}

#[tokio::main]
async fn main() -> Result<(), LanewayError> {
    let agents = Cluster::from_env()?.message_queue("agents");
    let (agent, read) = (agents.job("research"), agents.job("read"));
    let handle = agent.send(&"sky".to_owned()).await?;
    handle.wake_named("approval", &true).await?;
    let worker = agents.worker();
    let worker = worker.job(&read, |_, url| async move { Ok(format!("text of {url}")) });
    let worker = worker.job(&agent, move |job, question| research(job, question, read.clone()));
    worker
        .run(async { println!("{:?}", handle.result().await) })
        .await
}
