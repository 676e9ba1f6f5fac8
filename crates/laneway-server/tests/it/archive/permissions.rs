//! Who can read an archive in a directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::bucket::Bucket;
use super::site::Site;

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

#[tokio::test]
async fn only_the_owner_reads_the_archive_unless_its_directory_is_shared() {
    for (root, forbidden) in [(0o755, 0o077), (0o2775, 0o007)] {
        let bucket = Bucket::directory();
        // As release 0.4 left it.
        fs::create_dir(bucket.path().join("points")).unwrap();
        for dir in [bucket.path().join("points"), bucket.path()] {
            fs::set_permissions(dir, Permissions::from_mode(root)).unwrap();
        }
        let site = Site::new(1, &bucket, "");
        site.serve(1).await.remove(0).archived().await;
        // The node's umask is this process's.
        fs::write(site.path("plain"), "").unwrap();
        let group_reads = mode(&site.path("plain")) & 0o040 & !forbidden;
        let mut paths = bucket.objects();
        assert!(!paths.is_empty());
        paths.extend(["chain", "points", "bases"].map(|name| bucket.path().join(name)));
        for path in paths {
            let mode = mode(&path);
            assert!(
                mode & forbidden == 0 && mode & group_reads == group_reads,
                "{path:?} has {mode:o}"
            );
        }
    }
}
