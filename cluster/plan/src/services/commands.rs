//! Which files declare a command of a service. An account with `control` over all of them may run it.

use std::collections::BTreeSet;

use cluster_documents::Effective;
use cluster_documents::location::Segment;

/// Returns the paths of the files that declare a command in a node's merged `services.toml`. A built-in command, or one of
/// a recipe, is declared by the files that declare its service. A file that sets only `allow` declares nothing.
pub fn declaring_files(merged: &Effective, service: &str, command: &str) -> Vec<String> {
    let mut of_service = BTreeSet::new();
    let mut of_command = BTreeSet::new();
    let mut has_program = false;
    merged.root().leaves(&mut |path, item| {
        let keys: Vec<&str> = path.segments().iter().map_while(key_of).collect();
        match keys.as_slice() {
            ["service", name, ..] if *name != service => {}
            ["service", _, "commands", name, key, ..] if *name == command && *key != "allow" => {
                has_program |= *key == "run";
                of_command.insert(item.file.to_string());
            }
            ["service", _, "commands", ..] => {}
            ["service", _, ..] => {
                of_service.insert(item.file.to_string());
            }
            _ => {}
        }
    });
    if !has_program {
        of_command.append(&mut of_service);
    }
    of_command.into_iter().collect()
}

fn key_of(segment: &Segment) -> Option<&str> {
    if let Segment::Key(key) = segment { Some(key) } else { None }
}

#[cfg(test)]
mod tests {
    use cluster_documents::Document;

    use super::*;

    #[test]
    fn allow_alone_declares_nothing() {
        let shared = "[service.mail]\nunits = ['mail']\ncommands.flush.run = ['flush']\n[service.web]\nunits = ['web']";
        let own = "[service.mail.commands]\nflush.allow = ['a']\nstatus.allow = ['a']\nhold.run = ['hold']";
        let layers = [("default/services.toml", shared), ("mx1/services.toml", own)];
        let documents = layers.map(|(path, text)| Document::parse(path, text.as_bytes()).expect("a document"));
        let merged = Effective::from_layers("services.toml", Vec::new(), &documents);
        for (command, file) in [("flush", "default"), ("status", "default"), ("hold", "mx1")] {
            assert_eq!(declaring_files(&merged, "mail", command), [format!("{file}/services.toml")], "{command}");
        }
    }
}
