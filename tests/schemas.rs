//! The JSON Schemas for editors have the keys, types and defaults that the gate knows.

use std::collections::BTreeSet;

use config_documents::recipes::Recipes;
use config_documents::schema::rollout_policy::RolloutPolicy;
use config_documents::services::NodeServices;
use config_documents::{MemoryFiles, Mistakes, SearchPath, services};
use serde_json::{Value, json};

const SERVICES: &str = include_str!("../packaging/schemas/services.schema.json");
const ROLLOUT: &str = include_str!("../packaging/schemas/rollout.schema.json");

struct Comparison {
    schema: Value,
    gate: fn(&[u8]) -> Result<(), Mistakes>,
}

impl Comparison {
    /// Compares a table and all tables below it, and returns their number. `header` is the TOML that opens the table.
    fn compare(&self, table: &Value, path: &str, header: &str) -> usize {
        if table["additionalProperties"].is_object() {
            return self.compare(&table["additionalProperties"], &format!("{path}web."), &format!("[{path}web]\n"));
        }
        assert_eq!(table["additionalProperties"], false, "{path}");
        let mut keys = table["properties"].as_object().unwrap().clone();
        // The parser takes this key out before the gate decodes a table.
        keys.remove("unset");
        let mut known = self.known_keys(header);
        if path == "service.web." {
            // The gate knows this key of `agent.toml` only to refuse it.
            known.remove("name");
        }
        assert_eq!(keys.keys().cloned().collect::<BTreeSet<_>>(), known, "{path}");

        let mut tables = 1;
        for (key, value) in &keys {
            assert!(value["description"].is_string(), "{path}{key} has no description");
            let below = format!("{path}{key}.");
            if is_table(value) {
                tables += self.compare(value, &below, &format!("{header}[{path}{key}]\n"));
            } else if value["items"]["type"] == "object" {
                tables += self.compare(&value["items"], &below, &format!("{header}[[{path}{key}]]\n"));
            } else if value["type"] == "object" {
                let text = format!("{header}{key}.word = 'word'\n");
                (self.gate)(text.as_bytes()).expect(&text);
            } else {
                let text = format!("{header}{key} = {}\n", self.example(value));
                (self.gate)(text.as_bytes()).expect(&text);
            }
        }
        tables
    }

    /// The gate lists the keys of a table in its hint for an unknown one.
    fn known_keys(&self, header: &str) -> BTreeSet<String> {
        let mistakes = (self.gate)(format!("{header}qqqqqqqqqqqq = 1\n").as_bytes()).unwrap_err();
        let hint = mistakes.iter().find_map(|mistake| mistake.hint.as_ref()?.strip_prefix("known here: "));
        hint.expect(header).split(", ").map(str::to_owned).collect()
    }

    /// Returns a value that the schema allows.
    fn example(&self, value: &Value) -> Value {
        if let Some(reference) = value["allOf"][0]["$ref"].as_str() {
            return self.example(self.schema.pointer(&reference[1..]).unwrap());
        }
        if let Some(listed) = value.get("enum").or(value.get("examples")) {
            return listed[0].clone();
        }
        match value["type"].as_str().unwrap() {
            "array" => json!([self.example(&value["items"])]),
            "boolean" => json!(true),
            "integer" => json!(1),
            _ => json!("word"),
        }
    }
}

/// False for a table whose keys the user chooses, and whose values are strings.
fn is_table(value: &Value) -> bool {
    value["type"] == "object" && value["additionalProperties"]["type"] != "string"
}

#[test]
fn services_schema_agrees_with_the_gate() {
    let comparison = Comparison {
        schema: serde_json::from_str(SERVICES).unwrap(),
        gate: |data| services::check_source("default/services.toml", data),
    };
    assert_eq!(comparison.compare(&comparison.schema, "", ""), 13);
    let recipes = comparison.schema.pointer("/properties/service/additionalProperties/properties/use/examples");
    assert_eq!(recipes, Some(&json!(Recipes::default().names().unwrap())));
}

#[test]
fn rollout_schema_agrees_with_the_gate() {
    let comparison = Comparison {
        schema: serde_json::from_str(ROLLOUT).unwrap(),
        gate: |data| RolloutPolicy::parse(data).map(drop),
    };
    assert_eq!(comparison.compare(&comparison.schema, "", ""), 2);
}

/// Writing a schema's default into a document must not change what the document means.
struct Defaults {
    /// Has one of each table, and only the keys that are required.
    document: Value,
    meaning: fn(&str) -> String,
}

impl Defaults {
    /// Compares the defaults of the table at this JSON pointer and of those below it, and returns their number.
    fn compare(&self, table: &Value, pointer: &str) -> usize {
        if table["additionalProperties"].is_object() {
            return self.compare(&table["additionalProperties"], &format!("{pointer}/web"));
        }
        let mut defaults = 0;
        for (key, value) in table["properties"].as_object().unwrap() {
            if is_table(value) {
                defaults += self.compare(value, &format!("{pointer}/{key}"));
            } else if value["items"]["type"] == "object" {
                defaults += self.compare(&value["items"], &format!("{pointer}/{key}/0"));
            } else if let Some(default) = value.get("default") {
                let mut explicit = self.document.clone();
                explicit.pointer_mut(pointer).unwrap()[key] = default.clone();
                assert_eq!(self.meaning_of(&explicit), self.meaning_of(&self.document), "{pointer}/{key}");
                defaults += 1;
            } else if value["type"] == "boolean" || value["type"] == "integer" || value["type"].is_null() {
                let description = value["description"].as_str().unwrap();
                assert!(description.contains(" Default: "), "{pointer}/{key} has no default");
            }
        }
        defaults
    }

    fn meaning_of(&self, document: &Value) -> String {
        (self.meaning)(&toml::to_string(document).unwrap())
    }
}

#[test]
fn services_schema_has_the_defaults_of_the_code() {
    let defaults = Defaults {
        document: json!({
            "service": { "web": {
                "install": [{ "from": "web", "to": "/etc/web" }],
                "users": [{ "name": "web" }],
                "directories": [{ "path": "/srv/web" }],
                "fetch": [{ "url": "https://example.com/web", "sha256": "a".repeat(64), "to": "/opt/web" }],
                "setup": [{ "run": ["true"], "creates": "/srv/web/key" }],
            } },
            "metrics": {},
            "maintenance": { "run": ["true"] },
        }),
        meaning: |text| {
            let files = MemoryFiles::from_texts([("default/services.toml", text)]);
            let services = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]).unwrap();
            format!("{:?} {:?} {:?}", services.entries["web"].service, services.metrics, services.maintenance)
        },
    };
    assert_eq!(defaults.compare(&serde_json::from_str(SERVICES).unwrap(), ""), 28);
}

#[test]
fn rollout_schema_has_the_defaults_of_the_code() {
    let defaults = Defaults {
        document: json!({ "ring": [{}] }),
        meaning: |text| format!("{:?}", RolloutPolicy::parse(text.as_bytes()).unwrap()),
    };
    assert_eq!(defaults.compare(&serde_json::from_str(ROLLOUT).unwrap(), ""), 6);
}

#[test]
fn schemas_are_installed() {
    let root = tempfile::tempdir().unwrap();
    lab::ok(lab::eccluster(root.path()).args(["install", "--prefix", "/usr", "--destdir"]).arg(root.path()));
    for (name, text) in [("services.schema.json", SERVICES), ("rollout.schema.json", ROLLOUT)] {
        assert_eq!(std::fs::read_to_string(root.path().join("usr/share/eccluster/schemas").join(name)).unwrap(), text);
    }
}
