//! The ways in which a file can spell the archive's key.

use std::path::Path;
use std::sync::Arc;

use laneway_archive::{ArchiveSettings, Chain, Error, Key, MemoryStore, Store};

use crate::writer::{Writer, names};

const SECRET: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

/// What PowerShell writes.
fn windows_file() -> Vec<u8> {
    utf16(&format!("\u{feff}{SECRET}\r\n"), u16::to_le_bytes)
}

fn files() -> Vec<Vec<u8>> {
    vec![
        format!("{SECRET}\n").into(),
        format!("# production\n{SECRET} # since May\n").into(),
        windows_file(),
        utf16(&format!("\u{feff}{SECRET}"), u16::to_be_bytes),
        utf16(&format!("\u{feff} {SECRET} \r\n\r\n"), u16::to_le_bytes),
        utf16(SECRET, u16::to_le_bytes),
    ]
}

fn open(store: &MemoryStore, file: &[u8]) -> Chain {
    Chain::new(Arc::new(store.clone()), Some(Key::new(file).unwrap()))
}

async fn verify(chain: &Chain) -> Result<(), Error> {
    chain.verify(&chain.plan(None).await?).await.map(drop)
}

async fn key_id(store: &MemoryStore, name: &str) -> Vec<u8> {
    store.get(name).await.unwrap().unwrap()[6..14].to_vec()
}

#[tokio::test]
async fn every_spelling_opens_what_any_other_wrote() {
    for written_with in files() {
        let store = MemoryStore::default();
        Writer::new(open(&store, &written_with), 1).base(0).await.unwrap();
        for file in files() {
            verify(&open(&store, &file)).await.unwrap();
        }
        let other = utf16(&format!("\u{feff}{}", "f".repeat(64)), u16::to_le_bytes);
        let refused = verify(&open(&store, &other)).await;
        assert!(matches!(refused, Err(Error::WrongKey { .. })), "{refused:?}");
    }
}

/// Release 0.4 wrote this archive with [`windows_file`], and reads only objects with the same key id.
#[tokio::test]
async fn archive_of_a_utf16_key_opens_and_keeps_its_key() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/utf16-key-v1");
    let golden = ArchiveSettings::new(format!("file://{}", dir.display()));
    let (golden, store) = (golden.store().unwrap(), MemoryStore::default());
    for name in names(&*golden, "").await {
        let object = golden.get(&name).await.unwrap().unwrap();
        store.create(&name, object).await.unwrap();
    }
    let old_id = key_id(&store, "chain/999999999/998").await;
    for file in files() {
        let chain = open(&store, &file);
        verify(&chain).await.unwrap();
        chain.probe().await.unwrap();
        assert_eq!(key_id(&store, "probe").await, old_id);
        store.delete("probe").await.unwrap();
    }

    let new_archive = MemoryStore::default();
    open(&new_archive, &windows_file()).probe().await.unwrap();
    assert_eq!(key_id(&new_archive, "probe").await, old_id);
}
