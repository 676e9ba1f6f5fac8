//! What the Dockerfile's image would run.

use std::path::Path;

use anyhow::{Result, ensure};

use super::Container;
use super::sandbox::Probe;
use crate::repo;

pub(super) fn read() -> Result<Container> {
    let mut image = Container {
        host: "laneway".to_owned(),
        ..Container::default()
    };
    image
        .probes
        .push(Probe::Get("http://localhost:6632/readyz".to_owned()));
    let (mut user, mut entrypoint) = ("0", "");
    let dockerfile = repo::read(Path::new("cluster-config/Dockerfile"))?;
    for (instruction, rest) in dockerfile.lines().filter_map(|line| line.split_once(' ')) {
        let words = rest.split(' ').map(str::to_owned);
        match instruction {
            "FROM" if rest.starts_with("rust:") => {
                let version = rest.split([':', '-']).nth(1).unwrap_or(rest);
                let toolchain = repo::read(Path::new("rust-toolchain.toml"))?;
                ensure!(
                    toolchain.contains(&format!("{version:?}")),
                    "Rust {version} is not the pinned toolchain"
                );
            }
            "COPY" if !rest.starts_with("--from") => {
                for source in words.rev().skip(1) {
                    ensure!(
                        repo::root().join(&source).exists(),
                        "the Dockerfile copies {source}, which is missing"
                    );
                }
            }
            "ENV" => image.env.extend(
                rest.split_once('=')
                    .map(|(name, value)| (name.to_owned(), value.to_owned())),
            ),
            "EXPOSE" => image.ports.extend(words),
            "VOLUME" => image.mounts.extend(words),
            "CMD" => image.args = serde_json::from_str(rest)?,
            "ENTRYPOINT" => entrypoint = rest,
            "USER" => user = rest.split(':').next().unwrap_or(rest),
            _ => {}
        }
    }
    ensure!(
        user.parse::<u32>().is_ok_and(|id| id != 0),
        "the image needs a numeric USER other than root"
    );
    ensure!(
        entrypoint == r#"["laneway"]"#,
        "the broker must be the entry point, to receive signals"
    );
    Ok(image)
}
