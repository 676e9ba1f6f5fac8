//! What each node applied: taken from the nodes at the end of a run, kept beside its history, read again for
//! the judge.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use laneway_sim::oracle::journal::Journals;

use crate::http::{Call, Connection};
use crate::server::PARTITIONS;

/// Folder beside the history.
const FOLDER: &str = "journals";

/// How names of journals end.
const FILE_END: &str = ".jsonl";

/// Longest wait for one partition's journal, all of it.
const DEADLINE: Duration = Duration::from_secs(300);

/// Asks a node for the journal of each partition, and writes it beside the history in `dir`. A node that
/// keeps none, or is too old to be asked, leaves none. Errors: a journal is there, but did not come whole.
pub async fn take(connection: &mut Connection, node: u16, dir: &Path) -> anyhow::Result<()> {
    take_first(connection, node, PARTITIONS, dir).await
}

/// The same for a cluster that has grown to `partitions`.
pub(crate) async fn take_first(
    connection: &mut Connection,
    node: u16,
    partitions: u16,
    dir: &Path,
) -> anyhow::Result<()> {
    let folder = dir.join(FOLDER);
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    for partition in 0..partitions {
        let path = format!("/admin/v1/journal?partition={partition}");
        let answer = connection.call(Call::get(&path, DEADLINE)).await;
        let answer = answer.with_context(|| format!("{path} of node {node}"))?;
        match answer.status {
            200 => {
                let mut file = folder.join(format!("node-{node}-partition-{partition}{FILE_END}"));
                if file.exists() {
                    file.set_file_name(format!("new-node-{node}-partition-{partition}{FILE_END}"));
                }
                std::fs::write(&file, &answer.body).with_context(|| file.display().to_string())?;
            }
            404 | 409 => return Ok(()),
            _ => bail!("{path} of node {node}: {}", answer.brief()),
        }
    }
    Ok(())
}

/// The journals beside a history; none when there is no such folder. Errors: one of them is no journal.
pub fn read_beside(history: &Path) -> anyhow::Result<Journals> {
    let mut journals = Journals::default();
    let folder = history.with_file_name(FOLDER);
    if !folder.exists() {
        return Ok(journals);
    }
    let entries = std::fs::read_dir(&folder).with_context(|| folder.display().to_string())?;
    let mut files: Vec<PathBuf> = Vec::new();
    for entry in entries {
        files.push(entry?.path());
    }
    files.sort();
    for path in files {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if name.ends_with(FILE_END) {
            let file = File::open(&path).with_context(|| path.display().to_string())?;
            journals.read(&name, BufReader::with_capacity(1 << 20, file))?;
        }
    }
    Ok(journals)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeBroker;

    const RECORD: &str = r#"{"partition":P,"term":1,"index":0,"lease_us":0,"wall_us":0,"commands":[]}"#;

    #[tokio::test]
    async fn journals_of_nodes_are_kept_beside_the_history_and_read_again() {
        let dir = tempfile::tempdir().unwrap();
        for node in [1, 2] {
            let fake = FakeBroker::start(|request| {
                let partition = request.path.rsplit('=').next().unwrap_or_default();
                (200, format!("{}\n", RECORD.replace('P', partition)))
            })
            .await;
            let mut connection = Connection::new(fake.address());
            take(&mut connection, node, dir.path()).await.unwrap();
        }
        let journals = read_beside(&dir.path().join("history.jsonl")).unwrap();
        assert_eq!(journals.partitions().count(), usize::from(PARTITIONS));
        assert_eq!(journals.records(), 2 * u64::from(PARTITIONS));
    }

    #[tokio::test]
    async fn a_node_without_journals_leaves_none() {
        let dir = tempfile::tempdir().unwrap();
        let fake = FakeBroker::start(|_| (409, "{}".to_owned())).await;
        let mut connection = Connection::new(fake.address());
        take(&mut connection, 1, dir.path()).await.unwrap();
        let history = dir.path().join("history.jsonl");
        assert!(read_beside(&history).unwrap().is_empty());
        std::fs::write(dir.path().join(FOLDER).join("node-1-partition-0.jsonl"), "{}\n").unwrap();
        let error = read_beside(&history).unwrap_err().to_string();
        assert!(error.contains("line 1") && error.contains("node-1"), "{error}");
    }
}
