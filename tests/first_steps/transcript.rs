//! Blocks of the manual that show commands together with their output.
//!
//! In such a block each command begins with `$ `. It goes on after a backslash, or to the end of its `<<'END'`.
//! The lines up to the next command are its output. The function `shown` of `helpers.sh` runs the command and
//! compares the output on the machine, where it can also wait for a state that the cluster has not reached yet.

use std::process::Command;

/// Marks the lines of a script that are expected output.
pub const OUTPUT: &str = "#> ";

/// The script that plays a block. A block without prompts is a script already.
pub fn script(block: &str) -> String {
    if !block.starts_with("$ ") {
        return block.lines().filter(|line| !line.is_empty()).map(|line| format!("{line}\n")).collect();
    }
    let mut script = String::new();
    let mut lines = block.lines().peekable();
    while let Some(first) = lines.next() {
        let mut command = first["$ ".len()..].to_owned();
        while command.ends_with('\\') || (first.contains("<<'END'") && !command.ends_with("\nEND")) {
            command.push('\n');
            command.push_str(lines.next().expect("the command has an end"));
        }
        script.push_str(&format!("shown 3<<'END_COMMAND' 4<<'END_OUTPUT'\n{command}\nEND_COMMAND\n"));
        while let Some(line) = lines.next_if(|line| !line.starts_with("$ ")) {
            script.push_str(&format!("{OUTPUT}{line}\n"));
        }
        script.push_str("END_OUTPUT\n");
    }
    script
}

fn passes(block: &str) -> bool {
    let helpers = super::manual::page("tests/first_steps/helpers.sh");
    let output = Command::new("bash").arg("-ec").arg(format!("{helpers}{}", script(block))).output().unwrap();
    output.status.success()
}

#[test]
fn output_may_differ_in_times_and_ids() {
    for block in [
        "$ echo 'r12 (0a1b2c3d4e5f) took 1.5 s'\nr3 (99aabbccddee)   took 20 ms",
        "$ echo since 2027-01-02T03:04:05.678Z\nsince 2026-12-27T04:11:42.707Z",
        "$ cat <<'END'\nweb2 is ok\nweb1 is ok\nEND\nweb1 … ok\nweb2 is ok",
        "$ name=\\\nweb1\n$ echo $name >&2; false  # fails\nweb1",
    ] {
        assert!(passes(block), "{block}");
    }
}

#[test]
fn other_words_counts_and_states_are_noticed() {
    for block in [
        "$ echo web1 failed\nweb1 healthy",
        "$ echo web2 healthy\nweb1 healthy",
        "$ echo on 2 nodes\non 3 nodes",
        "$ echo not healthy\nhealthy",
        "$ false\n$ true",
        "$ true  # fails",
    ] {
        assert!(!passes(block), "{block}");
    }
}
