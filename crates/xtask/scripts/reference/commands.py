"""Turns the broker's `--help` into one page for `ctl` and one for the other commands."""

import re
import subprocess
import textwrap
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from markup import Page, anchor, prose, table, words

# The start of a flag or argument. Its help is indented further.
ENTRY = re.compile(r"\n {2,6}(?=[-<\[])")
SETTINGS = (
    "It also takes every [setting](../configuration.md) as a "
    "[flag or variable](../deployment.md#flags-and-variables)."
)


@dataclass(frozen=True)
class Command:
    name: str
    # Its line in the parent's list of commands.
    summary: str
    about: list[str]
    usage: str
    # The paragraphs and sections that follow the usage.
    sections: list[str]
    children: list["Command"]


def read(binary: Path, name: str, summary: str = "") -> Command:
    # The help shows the values of variables, and the name under which the program was started.
    text = subprocess.check_output([*name.split(), "--help"], executable=binary, env={}, encoding="utf-8")
    about, rest = text.split("Usage: ", 1)
    usage, *sections = re.split(r"\n\n(?=\S)", rest.strip())
    listed = next((section for section in sections if section.startswith("Commands:")), "")
    lines = re.findall(r"^  (\S+) *(.*)", listed, re.MULTILINE)
    children = [read(binary, f"{name} {child}", line) for child, line in lines if child != "help"]
    others = [section for section in sections if section != listed]
    return Command(name, summary, about.strip().split("\n\n"), re.sub(r"\n +", "\n", usage), others, children)


def split_notes(text: str) -> tuple[str, str]:
    """Turns notes such as `[env: NAME]` into sentences. Returns the default, and the rest of the text."""
    note = re.compile(r" ?\[(default|env|alias|aliases|possible values): (.*?)\](?=[\s.,;]|$)")
    notes = dict(note.findall(text))
    default = notes.pop("default", "")
    text, _, values = note.sub("", text).partition("Possible values:")
    parts = [prose(paragraph) for paragraph in re.split(r"\n\s*\n", text)]
    parts += [prose(f"`{value}`{meaning}") for value, meaning in re.findall(r"- ([^\s:]+)(.*)", values)]
    for kind, names in notes.items():
        label = {"env": "Variable", "possible values": "Values"}.get(kind, kind.capitalize())
        parts.append(f"{label}: `{names.rstrip('=').replace(', ', '`, `')}`.")
    return prose(default).removesuffix("."), words(*parts)


def flags(section: str) -> list[tuple[str, str, str]]:
    """The name, default and meaning of each flag or argument, from the short or the long form of the help."""
    _, *entries = ENTRY.split(section)
    pairs = [re.split(r"  |\n", f"{entry}\n", maxsplit=1) for entry in entries]
    # The usage already names an argument that has no help.
    return [(f"`{name}`", *split_notes(text)) for name, text in pairs if text.strip() or name[0] == "-"]


def describe(command: Command, level: int) -> Iterable[str]:
    if level > 1:
        yield f"{'#' * min(level, 3)} {command.name}"
    alias = "".join(re.findall(r"\[alias.*", command.summary))
    yield words(*map(prose, command.about), split_notes(alias)[1])
    rows, notes = [], []
    for section in command.sections:
        title, _, body = section.partition("\n")
        if title.startswith("Settings ("):
            notes.append(SETTINGS)
        elif ENTRY.search(section):
            if title != "Global options:" or level == 1:
                rows += [row for row in flags(section) if row[0] != "`-h, --help`"]
        elif body.startswith("  "):
            notes += [title, f"```text\n{textwrap.dedent(body)}\n```"]
        else:
            notes.append(prose(section))
    if rows or not command.usage.endswith("<COMMAND>"):
        yield f"```text\n{command.usage}\n```"
    yield table(["Argument", "Default", "Meaning"], rows)
    yield from notes
    links = [f"[`{child.name.split()[-1]}`]({anchor(child.name)})" for child in command.children]
    if level == 1:
        summaries = [split_notes(child.summary)[1] for child in command.children]
        yield table(["Command", "Purpose"], zip(links, summaries))
    elif links:
        yield f"Commands: {', '.join(links)}."
    for child in command.children:
        yield from describe(child, level + 1)


def pages(binary: Path) -> list[Page]:
    root = read(binary, "laneway")
    [ctl] = [child for child in root.children if child.name == "laneway ctl"]
    root.children.remove(ctl)
    root.about.append("[`laneway ctl`](ctl.md) has its own page.")
    ctl.about.append("[Command line](../cli.md) has common tasks and the exit codes.")
    ctl.about.append("Every command takes the flags in the first table.")

    def page(file: str, command: Command) -> Page:
        links = [f"[`{it.name.split()[-1]}`]({file}{anchor(it.name)})" for it in command.children]
        return Page(file, command.name, ", ".join(links), list(describe(command, 1)))

    return [page("laneway.md", root), page("ctl.md", ctl)]
