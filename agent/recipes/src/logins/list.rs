//! The lists of people in `/etc/logins`.

use std::path::Path;

use agent_machine::error::{Error, Result, fail};
use agent_machine::files;
use config_documents::schema::logins::{People, Person};
use config_documents::schema::prerequisites::is_account_name;

use super::account::ADMIN_GROUPS;

pub(super) fn read(directory: &Path) -> Result<People> {
    let mut people = People::new();
    for path in files::entries(directory).iter().filter(|path| files::name(path).ends_with(".toml")) {
        // A list that cannot be read must not count as an empty one.
        let text = std::fs::read_to_string(path).map_err(|error| Error::file("read", path, error))?;
        let listed: People = match toml::from_str(&text) {
            Ok(listed) => listed,
            Err(error) => {
                let line = 1 + text[..error.span().map_or(0, |span| span.start)].matches('\n').count();
                return fail(format!("{}:{line}: {}", path.display(), error.message()));
            }
        };
        for (name, person) in listed {
            let person = if person.absent { Person { absent: true, ..Person::default() } } else { person };
            let mistake =
                mistake(&name, &person).or_else(|| people.contains_key(&name).then_some("is in another file too"));
            if let Some(mistake) = mistake {
                return fail(format!("{}: {name:?} {mistake}", path.display()));
            }
            people.insert(name, person);
        }
    }
    Ok(people)
}

fn mistake(name: &str, person: &Person) -> Option<&'static str> {
    // To sudo, a word in capitals is an alias.
    if !is_account_name(name) || name.contains(|c: char| c.is_ascii_uppercase()) {
        return Some("is not the name of an account");
    }
    if !person.groups.iter().all(|group| is_account_name(group)) {
        return Some("has an invalid name in `groups`");
    }
    if !person.sudo && ADMIN_GROUPS.iter().any(|group| person.groups.contains(*group)) {
        return Some("has a group that gives sudo, and lacks `sudo = true`");
    }
    let is_one_line = |key: &String| !key.trim().contains(['\n', '\r']) && !key.trim().is_empty();
    (!person.keys.iter().all(is_one_line)).then_some("has a key that is not one line")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_person_has_no_other_key() {
        let dir = tempfile::tempdir().unwrap();
        let text = "bob = { keys = ['k'], sudo = true, groups = ['adm'], absent = true }";
        std::fs::write(dir.path().join("a.toml"), text).unwrap();
        assert_eq!(read(dir.path()).unwrap()["bob"], Person { absent: true, ..Person::default() });
    }

    #[test]
    fn mistakes_name_their_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.toml"), "[alice]\r\nkeys = [' k ']\r\n").unwrap();
        assert_eq!(read(dir.path()).unwrap()["alice"].authorized_keys(), "k\n");
        for (text, expected) in [
            ("[bob]\nsudoo = true", "b.toml:2: unknown field `sudoo`"),
            ("[ALL]", "b.toml: \"ALL\" is not the name"),
            ("[alice]", "b.toml: \"alice\" is in another file"),
            ("[bob]\nkeys = [\"a\\nb\"]", "not one line"),
            ("[bob]\ngroups = ['--root=/']", "invalid name in `groups`"),
            ("[bob]\ngroups = ['wheel']", "lacks `sudo = true`"),
        ] {
            std::fs::write(dir.path().join("b.toml"), text).unwrap();
            let error = read(dir.path()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
