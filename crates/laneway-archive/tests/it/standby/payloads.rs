//! States whose checkpoint refers to payloads that are gone. That is normal if the log deletes their
//! messages.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_archive::MemoryStore;
use laneway_archive::restore::restore;
use laneway_core::ids::PartitionId;
use laneway_node::test_util::eventually;
use laneway_node::{Node, PipelineFaults};
use laneway_storage::vfs::{SimVfs, Vfs};
use tokio::sync::Notify;

use super::site::{Source, applied, chain, follow, process, promotion, push, rounds_of, serve, target};
use super::{FORCE, UNFENCED};

/// Pauses a snapshot between its checkpoint and its payloads, and says when.
#[derive(Debug, Default)]
struct SlowExport(Notify);

impl PipelineFaults for SlowExport {
    fn is_eager(&self) -> bool {
        false
    }

    fn reject(&self, _: PartitionId, _: usize) -> Option<BoxFuture<'static, ()>> {
        None
    }

    fn export_delay(&self) -> Option<Duration> {
        self.0.notify_one();
        Some(Duration::from_secs(3))
    }
}

#[test]
fn base_loads_if_messages_were_deleted_while_it_was_taken() {
    process(async {
        let (store, export) = (MemoryStore::default(), Arc::<SlowExport>::default());
        let mut busy = target(&SimVfs::new());
        busy.config.settings.pipeline_faults = Some(export.clone());
        let fill = async |node: &Node| {
            push(node, "q", 0..1).await;
            push(node, "deleted", 0..1).await;
        };
        let delete = async |node: &Node| {
            export.0.notified().await;
            assert!(node.delete_queue("deleted").await.unwrap());
        };
        let source = Source::start_with(&store, busy, fill, delete).await;
        let at = source.push(1..2).await;

        let [restored, followed] = [SimVfs::new(), SimVfs::new()];
        restore(&chain(&store), target(&restored), None).await.unwrap();
        let (standby, running) = follow(&store, target(&followed)).await;
        applied(&standby, at).await;
        standby.promote(promotion(UNFENCED)).await.unwrap();
        running.await.unwrap().unwrap();
        for disk in [restored, followed] {
            let node = serve(target(&disk)).await;
            assert_eq!(rounds_of(&node).await, 2);
            assert!(node.queue("deleted").await.unwrap().is_none());
        }
    });
}

#[test]
fn standby_without_a_backlog_file_is_not_promoted_until_it_has_reloaded() {
    process(async {
        let (store, disk) = (MemoryStore::default(), SimVfs::new());
        let fill = async |node: &Node| push(node, "q", 0..1).await;
        let source = Source::start_with(&store, target(&SimVfs::new()), fill, async |_| {}).await;
        let (standby, running) = follow(&store, target(&disk)).await;
        applied(&standby, source.archived().await).await;
        let file = eventually(async || backlog_file(&disk, Path::new("/data/standby"))).await;
        standby.stop().await;
        running.await.unwrap().unwrap();

        disk.remove(&file).unwrap();
        let (standby, running) = follow(&store, target(&disk)).await;
        // A restore reports the same text, so it must not advise emptying the directory.
        let error = standby.promote(promotion(FORCE)).await.unwrap_err().message;
        assert!(
            error.contains("are missing") && !error.contains("data directory"),
            "{error}"
        );
        applied(&standby, source.push(1..2).await).await;
        assert!(
            standby
                .promote(promotion(FORCE))
                .await
                .unwrap()
                .warnings
                .is_empty()
        );
        running.await.unwrap().unwrap();
        assert_eq!(rounds_of(&serve(target(&disk)).await).await, 2);
    });
}

fn backlog_file(disk: &SimVfs, path: &Path) -> Option<PathBuf> {
    if path.extension().is_some_and(|ending| ending == "backlog") {
        return Some(path.to_owned());
    }
    let names = disk.list(path).ok()?;
    names.iter().find_map(|name| backlog_file(disk, &path.join(name)))
}
