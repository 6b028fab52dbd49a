//! Error messages about a request's JSON: they name the field, and speak of JSON where serde speaks of Rust.

use std::borrow::Cow;

use serde::de::DeserializeOwned;

use crate::problem::{ApiError, Code};

/// Parses a body, which has to be a JSON object.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let parsed = serde_path_to_error::deserialize(&mut deserializer).map_err(|error| {
        let path = error.path().to_string();
        let field = if path == "." { String::new() } else { format!("{path}: ") };
        describe(&field, error.inner())
    })?;
    deserializer.end().map_err(|error| describe("", &error))?;
    // Serde also reads a struct from the list of its fields, whose order is no part of the API.
    if body.trim_ascii_start().first() != Some(&b'{') {
        return Err(ApiError::new(Code::Invalid, "the body must be a JSON object"));
    }
    Ok(parsed)
}

fn describe(field: &str, error: &serde_json::Error) -> ApiError {
    if error.is_data() {
        ApiError::new(Code::Invalid, format!("{field}{}", in_json_terms(&error.to_string())))
    } else {
        ApiError::new(Code::BadRequest, format!("the body is not JSON: {error}"))
    }
}

/// Serde's words and those of JSON. Longer ones stand before what they begin with.
const TERMS: [(&str, &str); 12] = [
    ("invalid type: map", "invalid type: object"),
    ("invalid type: sequence", "invalid type: array"),
    ("unknown variant", "unknown value"),
    ("expected a map", "expected an object"),
    ("expected a sequence", "expected an array"),
    ("expected a boolean", "expected true or false"),
    ("expected u64", "expected a whole number"),
    ("expected u32", "expected a whole number"),
    ("expected u16", "expected a whole number"),
    ("expected i32", "expected a whole number"),
    ("expected usize", "expected a whole number"),
    ("expected string or map", "expected a string"),
];

fn in_json_terms(message: &str) -> Cow<'_, str> {
    let mut message = Cow::Borrowed(message);
    for (rust, json) in TERMS {
        if message.contains(rust) {
            message = message.replace(rust, json).into();
        }
    }
    // `expected struct CommitRequest`, in some messages with its number of elements.
    for kind in ["expected struct ", "expected enum "] {
        if let Some((before, after)) = message.split_once(kind) {
            let rest = after.find(" at line").map_or("", |at| &after[at..]);
            let json = if kind.contains("struct") { "an object" } else { "a string" };
            message = format!("{before}expected {json}{rest}").into();
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use ec_wire::{CommitRequest, NodeReport};

    use super::*;

    fn message<T: DeserializeOwned>(body: &str) -> String {
        parse::<T>(body.as_bytes()).err().map(|error| error.problem().detail.clone()).unwrap_or_default()
    }

    #[test]
    fn messages_name_the_field_in_terms_of_json() {
        let cases = [
            (r#"{"base":1,"message":"m","changes":[]}"#, ""),
            (
                r#"{"base":true,"message":"m","changes":[]}"#,
                "base: invalid type: boolean `true`, expected a revision (47, \"r47\") or a commit id at line 1 column 12",
            ),
            (
                r#"{"base":"main","message":"m","changes":[]}"#,
                "base: \"main\" is neither a revision (47, r47) nor a commit id of 7 to 40 hex digits at line 1 column 14",
            ),
            (
                r#"{"base":1,"message":"m","changes":{}}"#,
                "changes: invalid type: object, expected an array at line 1 column 34",
            ),
            (
                r#"{"base":1,"message":"m","changes":[5]}"#,
                "changes[0]: invalid type: integer `5`, expected an object at line 1 column 36",
            ),
            (
                r#"{"base":1,"message":"m","changes":[{"path":1}]}"#,
                "changes[0].path: invalid type: integer `1`, expected a string at line 1 column 44",
            ),
            (r#"{"base":1,"message":"m"}"#, "missing field `changes` at line 1 column 24"),
            (r#"[1,"m",[]]"#, "the body must be a JSON object"),
            (r#"{"base":1"#, "the body is not JSON: EOF while parsing an object at line 1 column 9"),
            ("{} x", "missing field `base` at line 1 column 2"),
        ];
        for (body, expected) in cases {
            assert_eq!(message::<CommitRequest>(body), expected, "{body}");
        }
        let state = r#"{"program":"agent","serial":1,"state":"fine"}"#;
        assert!(message::<NodeReport>(state).starts_with("state: unknown value `fine`, expected one of `fetched`"));
        let serial = r#"{"program":"agent","serial":"1","state":"failed"}"#;
        assert!(
            message::<NodeReport>(serial).starts_with("serial: invalid type: string \"1\", expected a whole number")
        );
    }
}
