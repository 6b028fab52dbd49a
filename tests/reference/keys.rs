//! A page for each document that has a JSON Schema. `tests/schemas.rs` compares the schemas with the code.

use serde_json::Value;

use super::{check_page, escaped, read, table};

#[test]
fn keys_are_current() {
    for document in ["services", "rollout"] {
        let schema: Value = serde_json::from_str(&read(&format!("packaging/schemas/{document}.schema.json"))).unwrap();
        check_page(&format!("{document}-toml.md"), &sections("Top-level keys", "", "", &schema));
    }
}

/// Returns the section of a table, and those of the tables below it. `prefix` is its path, as in `service.NAME.`.
fn sections(heading: &str, description: &str, prefix: &str, schema: &Value) -> String {
    let mut rows = Vec::new();
    let mut below = String::new();
    // Every table of a layer has `unset`, which the page on merging explains.
    for (key, value) in schema["properties"].as_object().unwrap().iter().filter(|(key, _)| *key != "unset") {
        let description = value["description"].as_str().unwrap();
        let Some((heading, path, inner)) = inner_table(&format!("{prefix}{key}"), value) else {
            rows.push(row(key, value));
            continue;
        };
        below += &sections(&heading, description, &format!("{path}."), inner);
        if !prefix.is_empty() {
            let anchor = path.to_lowercase().replace('.', "");
            let kind = if value["type"] == "array" { "list of tables" } else { "tables" };
            rows.push([format!("`{key}`"), kind.into(), String::new(), format!("See [below](#{anchor}).")]);
        }
    }
    if rows.is_empty() {
        return below;
    }
    let description = if description.is_empty() { String::new() } else { format!("\n{}\n", escaped(description)) };
    format!("\n## {heading}\n{description}{}{below}", table(["key", "type", "default", "meaning"], &rows))
}

/// Returns the heading, the path and the schema of the table that a key opens, if it opens one.
fn inner_table<'a>(path: &str, value: &'a Value) -> Option<(String, String, &'a Value)> {
    if value["additionalProperties"]["type"] == "string" {
        None
    } else if value["additionalProperties"].is_object() {
        Some((format!("`[{path}.NAME]`"), format!("{path}.NAME"), &value["additionalProperties"]))
    } else if value["items"]["type"] == "object" {
        Some((format!("`[[{path}]]`"), path.to_owned(), &value["items"]))
    } else if value["type"] == "object" {
        Some((format!("`[{path}]`"), path.to_owned(), value))
    } else {
        None
    }
}

/// A default that is no fixed value ends the description. A single layer need not have a required key, so only the
/// description can say that it is required.
fn row(key: &str, value: &Value) -> [String; 4] {
    let description = value["description"].as_str().unwrap();
    let (meaning, default) = if let Some(default) = value.get("default") {
        (description, format!("`{default}`"))
    } else if let Some((meaning, default)) = description.rsplit_once(" Default: ") {
        (meaning, default.trim_end_matches('.').to_owned())
    } else if let Some(meaning) = description.strip_prefix("Required. ") {
        (meaning, "required".to_owned())
    } else {
        (description, String::new())
    };
    [format!("`{key}`"), type_name(value).to_owned(), default, escaped(meaning)]
}

fn type_name(value: &Value) -> &str {
    if let Some(reference) = value["allOf"][0]["$ref"].as_str() {
        return reference.trim_start_matches("#/definitions/");
    }
    match value["type"].as_str().unwrap() {
        "array" => "list",
        "object" => "table",
        other => other,
    }
}
