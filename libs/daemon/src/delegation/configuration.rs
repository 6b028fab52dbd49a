//! The answers to `info`, `config show` and `config locate`, which all programs give in the same form.

use std::time::Instant;

use serde_json::{Map, Value, json};

use crate::control::{Router, programs};
use config_documents::{Effective, EffectiveFile, NodeConf};
use ec_wire::error::Failure;

/// The arguments of `config show` and `config locate`.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConfigArgs {
    pub file: Option<String>,
    pub key: Option<String>,
}

impl ConfigArgs {
    pub fn parse(arguments: Value) -> Result<Self, Failure> {
        if arguments.is_null() {
            return Ok(Self::default());
        }
        serde_json::from_value(arguments).map_err(|error| Failure::new(error.to_string()).code("usage"))
    }
}

/// Adds `config show` and `config locate` to a program's commands. `read` gets the arguments, and whether the
/// origins are wanted.
pub fn add_commands<F, Fut>(router: Router, read: F) -> Router
where
    F: Fn(ConfigArgs, bool) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Result<Value, Failure>> + Send + 'static,
{
    let show = read.clone();
    router
        .declare(&programs::CONFIG_SHOW, move |arguments, _| {
            let answer = ConfigArgs::parse(arguments).map(|arguments| show(arguments, false));
            async move { answer?.await }
        })
        .declare(&programs::CONFIG_LOCATE, move |arguments, _| {
            let answer = ConfigArgs::parse(arguments).map(|arguments| read(arguments, true));
            async move { answer?.await }
        })
}

/// The answer to `info`. `configuration` is the version in use, `problem` why a newer one is not.
pub fn info(program: &str, node: &str, started: Instant, configuration: Value, problem: Option<String>) -> Value {
    json!({
        "program": program,
        "node": node,
        "version": ec_wire::version::of_program(),
        "pid": std::process::id(),
        "uptime_s": started.elapsed().as_secs(),
        "configuration": configuration,
        "problem": problem,
    })
}

/// The file that a node uses: as TOML, or with `origins` the location of each value. `names` are those that
/// exist, for the error.
pub fn describe_file(
    conf: &NodeConf<'_>,
    args: &ConfigArgs,
    origins: bool,
    names: &[String],
) -> Result<Value, Failure> {
    let file = args.file.as_deref().unwrap_or_default();
    // The text comes from a user, and the files may be on disk.
    if file.split('/').any(|name| matches!(name, "" | "." | "..")) {
        let message = format!("{file:?} is not the name of a file below a layer");
        return Err(Failure::new(message).hint("such as duravip.toml or nginx/nginx.conf").code("usage"));
    }
    let found = conf.file(file).map_err(|error| Failure::of(&error))?;
    match found {
        EffectiveFile::Document(document) if origins => locate(&document, args.key.as_deref()),
        EffectiveFile::Document(document) => Ok(document.to_toml(false).into()),
        EffectiveFile::Whole { path, .. } if origins => Ok(path.into()),
        EffectiveFile::Whole { data, .. } => Ok(String::from_utf8_lossy(&data).into()),
        EffectiveFile::Missing => {
            let failure = Failure::new(format!("there is no {file} in {}", conf.search_path())).code("not_found");
            Err(if names.is_empty() { failure } else { failure.hint(format!("there are {}", names.join(", "))) })
        }
    }
}

/// The file and line of each value, or of those at and below a key.
pub fn locate(document: &Effective, key: Option<&str>) -> Result<Value, Failure> {
    let is_wanted = |path: &str| {
        key.is_none_or(|key| path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    };
    let origins = document.origins().into_iter().map(|(path, location)| (path.to_string(), location));
    let found: Map<String, Value> = origins
        .filter(|(path, _)| is_wanted(path))
        .map(|(path, location)| (path, format!("{}:{}", location.file, location.at.line).into()))
        .collect();
    match key {
        Some(key) if found.is_empty() => {
            Err(Failure::new(format!("{} does not set {key}", document.file())).code("not_found"))
        }
        _ => Ok(found.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config_documents::MemoryFiles;

    #[test]
    fn values_are_located_in_their_layers() {
        let files = MemoryFiles::from_texts([
            ("default/logd.toml", "[log.mainlog]\ninput = \"fifo:/run/a\"\nmax_backlog = \"1GiB\"\n"),
            ("n1/logd.toml", "[log.mainlog]\nmax_backlog = \"2GiB\"\n"),
        ]);
        let conf = NodeConf::read(&files, "n1", None).expect("a configuration");
        let args = |key: Option<&str>| ConfigArgs { file: Some("logd.toml".into()), key: key.map(str::to_owned) };
        let read = |key, origins| describe_file(&conf, &args(key), origins, &[]);
        let shown = read(None, false).expect("the document");
        assert!(shown.as_str().is_some_and(|text| text.contains("max_backlog = \"2GiB\"")), "{shown}");
        let all = json!({"log.mainlog.input": "default/logd.toml:2", "log.mainlog.max_backlog": "n1/logd.toml:2"});
        assert_eq!(read(None, true), Ok(all.clone()));
        assert_eq!(read(Some("log.mainlog"), true), Ok(all));
        assert_eq!(read(Some("log.main"), true).map_err(|failure| failure.code), Err("not_found".to_owned()));
        let missing = ConfigArgs { file: Some("x.toml".into()), key: None };
        let failure = describe_file(&conf, &missing, false, &["logd.toml".into()]).expect_err("there is none");
        assert_eq!(failure.hint.as_deref(), Some("there are logd.toml"));
        for outside in ["../n2/logd.toml", "/etc/shadow", "a//b"] {
            let args = ConfigArgs { file: Some(outside.into()), key: None };
            assert_eq!(describe_file(&conf, &args, false, &[]).expect_err(outside).code, "usage");
        }
    }
}
