//! Changes top-level keys of a local TOML file. The user's other lines and comments stay.

use std::io;

pub use toml_edit::Value;
use toml_edit::{DocumentMut, Item, RawString, TomlError};

/// Returns the text with these keys set, or removed for `None`. An error quotes no line, which may have a secret.
pub fn with_keys(text: &str, keys: &[(&str, Option<Value>)]) -> io::Result<String> {
    let invalid = |error: TomlError| io::Error::new(io::ErrorKind::InvalidData, error.message());
    let mut document: DocumentMut = text.parse().map_err(invalid)?;
    for (name, value) in keys {
        match value.clone() {
            Some(value) => set(&mut document[*name], value),
            None => remove(&mut document, name),
        }
    }
    Ok(document.to_string())
}

fn set(item: &mut Item, mut value: Value) {
    if let Some(previous) = item.as_value() {
        *value.decor_mut() = previous.decor().clone();
    }
    *item = Item::Value(value);
}

/// The comments above a key belong to that key, so they move to the next one.
fn remove(document: &mut DocumentMut, name: &str) {
    let mut following = document.iter().skip_while(|(key, _)| *key != name).skip(1);
    let next = following.find(|(_, item)| item.is_value()).map(|(key, _)| key.to_owned());
    drop(following);
    let Some((removed, _)) = document.remove_entry(name) else { return };
    let above = text_of(removed.leaf_decor().prefix()).trim_end_matches([' ', '\t']);
    if let Some(mut next) = next.and_then(|next| document.key_mut(&next)) {
        let prefix = [above, text_of(next.leaf_decor().prefix())].concat();
        next.leaf_decor_mut().set_prefix(prefix);
    } else {
        let trailing = [above, text_of(Some(document.trailing()))].concat();
        document.set_trailing(trailing);
    }
}

fn text_of(raw: Option<&RawString>) -> &str {
    raw.and_then(RawString::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn set_keys_keep_comments_and_precede_tables() {
        let edited =
            with_keys("# top\n'a'  = 1 # why\n\n[t]\nb = 1\n", &[("a", Some(2.into())), ("b", Some(3.into()))]);
        assert_eq!(edited.unwrap(), "# top\n'a'  = 2 # why\nb = 3\n\n[t]\nb = 1\n");
    }

    #[test]
    fn comments_above_removed_keys_stay() {
        let text = "# top\n  a = 1\n# second\nb = 2\n# third\nc = 3\n# end\n";
        let edited = with_keys(text, &[("a", None), ("c", None), ("d", None)]);
        assert_eq!(edited.unwrap(), "# top\n# second\nb = 2\n# third\n# end\n");
    }
}
