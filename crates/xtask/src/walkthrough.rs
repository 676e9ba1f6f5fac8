//! Pages that newcomers follow, run as they would: every `sh` block of a page in order, in one shell, in a
//! fresh folder.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use laneway_rig::{port_is_free, wait_for};

use crate::broker::scratch;
use crate::repo::{self, say};

/// The pages.
const PAGES: [&str; 7] = [
    "README.md",
    "docs/production.md",
    "docs/message-queues.md",
    "docs/job-controls.md",
    "docs/topics.md",
    "docs/state.md",
    "docs/backup.md",
];

/// Ports that their commands need: of one node, of three, and of three for each other.
const PORTS: [u16; 6] = [6632, 6633, 6634, 7632, 7633, 7634];
const PORT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Comment before a block that is not run.
const SKIP: &str = "<!-- walkthrough: skip -->";

/// Stands between the outputs of two blocks.
const MARK: &str = "--- end of block, exit code";

/// One `sh` block with the output that the page shows after it.
#[derive(Debug, PartialEq, Eq)]
struct Block {
    /// From 1.
    line: usize,
    commands: String,
    expected: Option<String>,
}

/// Runs the blocks; fails when one exits with an error or prints something else than the page shows.
pub(crate) fn run_all(only: &[String], show: bool) -> Result<()> {
    let only = Vec::from_iter(only.iter().map(String::as_str));
    let pages = if only.is_empty() { &PAGES[..] } else { &only };
    let wrong = wrong_blocks(&repo::root(), pages, &repo::release_binary()?, show)?;
    ensure!(wrong.is_empty(), "these blocks went wrong: {}", wrong.join(", "));
    Ok(())
}

/// Runs pages of the tree at `root` with `program` as `laneway`. Returns the blocks that went wrong, as
/// `page:line`.
pub(crate) fn wrong_blocks(root: &Path, pages: &[&str], program: &Path, show: bool) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for page in pages {
        // The nodes of a page that went wrong may still be ending.
        let busy = || PORTS.into_iter().find(|port| !port_is_free(*port));
        wait_for(PORT_WAIT_MAX, || busy().is_none().then_some(()));
        if let Some(port) = busy() {
            bail!("port {port} is needed, and is in use");
        }
        wrong.extend(run_page(root, page, program, show)?);
    }
    Ok(wrong)
}

fn run_page(root: &Path, page: &str, program: &Path, show: bool) -> Result<Vec<String>> {
    let blocks = blocks(&repo::read(&root.join(page))?);
    let folder = scratch(&format!("walkthrough-{}", page.replace('/', "-")))?;
    let outputs = run_blocks(&blocks, program, &folder)?;
    let mut wrong = Vec::new();
    for (at, block) in blocks.iter().enumerate() {
        let output = outputs.get(at);
        let differs = difference(block, output);
        if show || differs.is_some() {
            say(format_args!("{page}:{}:\n{}", block.line, block.commands));
            say(output.map_or("(did not run)", |output| output.text.as_str()));
        }
        if let Some(text) = differs {
            say(format_args!("{page}:{}: {text}", block.line));
            wrong.push(format!("{page}:{}", block.line));
        }
    }
    if wrong.is_empty() {
        fs::remove_dir_all(&folder)?;
        say(format_args!(
            "walk-through: {} blocks as {page} shows them",
            blocks.len()
        ));
    } else {
        let log = fs::read_to_string(folder.join("stderr.log")).unwrap_or_default();
        say(format_args!("standard error, in {}:\n{log}", folder.display()));
    }
    Ok(wrong)
}

struct Output {
    text: String,
    exit_code: String,
}

/// All blocks in one bash, so that variables and background processes live on.
fn run_blocks(blocks: &[Block], program: &Path, folder: &Path) -> Result<Vec<Output>> {
    let script = folder.join("blocks.sh");
    fs::write(&script, script_text(blocks))?;
    let errors = fs::File::create(folder.join("stderr.log"))?;
    let output_path: PathBuf = folder.join("stdout.log");
    let mut path = write_programs(program, folder)?.into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut shell = Command::new("bash")
        .arg(&script)
        .current_dir(folder)
        .env("PATH", path)
        .env("CARGO_TARGET_DIR", repo::target_dir())
        // The manual installs the Python library from there.
        .env("CLONE", repo::root())
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output_path)?)
        .stderr(errors)
        .spawn()
        .context("cannot start bash")?;
    shell.wait()?;
    std::io::stdout().flush()?;
    Ok(split(&fs::read_to_string(output_path)?))
}

fn script_text(blocks: &[Block]) -> String {
    let mut text = String::from("trap 'kill -9 $(jobs -p) 2>/dev/null' EXIT\n");
    for block in blocks {
        text.push_str(&block.commands);
        text.push_str(&format!("\ncode=$?; echo; echo '{MARK}' $code\n"));
    }
    text
}

/// `laneway` and `cargo` for the blocks. They run outside of the repository, so cargo is told where the
/// manifest is. A program, not a shell function, so that `$!` is the broker.
fn write_programs(program: &Path, folder: &Path) -> Result<PathBuf> {
    let bin = folder.join("bin");
    fs::create_dir_all(&bin)?;
    let cargo = repo::cargo().get_program().to_string_lossy().into_owned();
    let manifest = repo::root().join("Cargo.toml");
    let text = format!(
        "#!/bin/sh\ntask=$1\nshift\nexec '{cargo}' \"$task\" --manifest-path '{}' \"$@\"\n",
        manifest.display()
    );
    std::os::unix::fs::symlink(program, bin.join("laneway"))?;
    let path = bin.join("cargo");
    fs::write(&path, text)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(bin)
}

fn split(text: &str) -> Vec<Output> {
    let mut outputs = Vec::new();
    let mut current = Vec::new();
    for line in text.lines() {
        if let Some(code) = line.strip_prefix(MARK) {
            outputs.push(Output {
                text: current.join("\n"),
                exit_code: code.trim().to_owned(),
            });
            current.clear();
        } else {
            current.push(line);
        }
    }
    outputs
}

fn difference(block: &Block, output: Option<&Output>) -> Option<String> {
    let Some(output) = output else {
        return Some("the shell ended before it".to_owned());
    };
    if output.exit_code != "0" {
        return Some(format!("exit code {}", output.exit_code));
    }
    let expected = block.expected.as_deref()?;
    let (wanted, got) = (normal(expected), normal(&output.text));
    (wanted != got).then(|| format!("the page shows\n{wanted}\nand it printed\n{got}"))
}

/// Output with what differs from run to run made equal: UUIDs, times, long numbers, process ids; blank space
/// and line ends of JSON.
fn normal(text: &str) -> String {
    let mut normal = String::new();
    let (mut word, mut previous) = (String::new(), String::new());
    for c in text.chars().chain(['\n']) {
        if c.is_ascii_alphanumeric() || matches!(c, '-' | ':' | '.' | '_') {
            word.push(c);
            continue;
        }
        if !word.is_empty() {
            let shown = if previous == "pid" {
                "…".to_owned()
            } else {
                placeholder(&word)
            };
            normal.push_str(&shown);
            previous = std::mem::take(&mut word);
        }
        if !c.is_whitespace() {
            normal.push(c);
        }
    }
    normal
}

fn placeholder(word: &str) -> String {
    let bare = word.strip_prefix("dlq:").unwrap_or(word);
    let hex = |part: &str| part.chars().all(|c| c.is_ascii_hexdigit());
    let uuid =
        bare.len() == 36 && bare.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && bare.split('-').all(hex);
    let time = bare.len() > 20 && bare.ends_with('Z') && bare.as_bytes()[10] == b'T';
    let number = bare.len() > 6 && bare.bytes().all(|b| b.is_ascii_digit());
    let kept = &word[..word.len() - bare.len()];
    if uuid || time || number {
        format!("{kept}…")
    } else {
        word.to_owned()
    }
}

/// The page's `sh` blocks that are run.
fn blocks(page: &str) -> Vec<Block> {
    let mut found: Vec<Block> = Vec::new();
    let mut skipped = false;
    let mut lines = page.lines().enumerate();
    while let Some((at, line)) = lines.next() {
        if line == SKIP {
            skipped = true;
        }
        let Some(language) = line.strip_prefix("```") else {
            continue;
        };
        let body: Vec<&str> = lines
            .by_ref()
            .map(|(_, line)| line)
            .take_while(|line| !line.starts_with("```"))
            .collect();
        let body = body.join("\n");
        match language {
            "sh" if skipped => {}
            "sh" => found.push(Block {
                line: at + 1,
                commands: body,
                expected: None,
            }),
            "json" | "text" if !skipped => {
                if let Some(block) = found.last_mut() {
                    block.expected = Some(body);
                }
            }
            _ => {}
        }
        skipped = false;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_carry_their_output() {
        let page = "```sh\na\n```\ntext\n```json\n{}\n```\n<!-- walkthrough: skip -->\n```sh\nb\n```\n```sh\nc\n```\n";
        let block = |line, commands: &str, expected: Option<&str>| Block {
            line,
            commands: commands.to_owned(),
            expected: expected.map(str::to_owned),
        };
        assert_eq!(blocks(page), [block(1, "a", Some("{}")), block(12, "c", None)]);
    }

    #[test]
    fn ids_and_times_are_placeholders() {
        let one =
            r#"[{"id": "0191d0c4-0000-7000-8000-000000000000", "at":"2026-07-30T12:34:56.789Z", "n":3}]"#;
        let two = "[{\"id\":\"0191d0c4-1111-7000-8000-000000000001\",\n\"at\":\"2027-01-01T00:00:00.000Z\",\"n\":3}]";
        assert_eq!(normal(one), normal(two));
        assert_ne!(normal(one), normal(&two.replace(":3", ":4")));
        assert_eq!(normal("dlq:281474976710657"), normal("dlq:281474976710658"));
        assert_eq!(normal("(pid 17) was 3"), normal("(pid 4711) was 3"));
        assert_ne!(normal("(pid 17) was 3"), normal("(pid 17) was 4"));
    }
}
