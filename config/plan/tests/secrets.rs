//! `secret()` by both sets of rules: what a plan shows, what a node gets, and what is refused.

use config_documents::secrets::{Reference, private_key_line};
use config_documents::{FileKind, MemoryFiles};
use config_templates::{LayerFile, Renderer};
use ec_wire::SecretBytes;
use ec_wire::SecretValue;

const REFERENCE: &str = "version = \"0123456789abcdef\"\nservices = [\"app\"]\ngroups = [\"all\"]\n";
const RULES: [&str; 2] = ["rules = \"basic\"", "rules = \"ansible\""];

/// With the value of `pw`, or as a plan.
fn render(rules: &str, template: &str, user: &str, value: Option<&str>) -> Result<String, String> {
    let variables = format!("user = \"{user}\"");
    let files = MemoryFiles::from_texts([
        (".templates.toml", rules),
        (".secrets/pw.ref.toml", REFERENCE),
        ("default/vars.toml", variables.as_str()),
        ("default/app/part.j2", "{{ secret('pw') }}"),
        ("default/app/a.j2", template),
    ]);
    let mut renderer = Renderer::new(&files, "n1", None).unwrap();
    let file = LayerFile::new("default/app/a.j2".into(), FileKind::File { executable: false });
    let result = match value.map(|value| ("pw".to_owned(), SecretValue { value: value.to_owned() })) {
        Some(named) => renderer.reveal(&file, [named].into()).map(|revealed| revealed.text),
        None => renderer.render(&file.path),
    };
    result.map_err(|error| error.to_string())
}

#[test]
fn values_pass_through_filters_and_includes() {
    for (template, value, expected) in [
        ("ä {{- secret('pw') -}} b\n", "x", "äxb\n"),
        ("{{ secret('pw') }}\n", "one\ntwo\n", "one\ntwo\n"),
        ("{{ (vars.user ~ ':' ~\n secret(\"pw\")) | upper }}", "x", "A:X"),
        ("{{ secret('pw') | to_json }}", "\"", "\"\\\"\""),
        ("{{ vars.none | default('-') ~ secret('pw') }}", "x", "-x"),
        ("{% for n in [1, 2] %}{{ n ~ secret('pw') }}{% include 'part.j2' %}{% endfor %}", "x", "1xx2xx"),
        ("{% if false %}{{ secret('none') }}{% endif %}{{ secret('pw') }}", "{{ 1 }}", "{{ 1 }}"),
    ] {
        for rules in RULES {
            assert_eq!(render(rules, template, "a", Some(value)).as_deref(), Ok(expected), "{rules}: {template}");
            let planned = render(rules, template, "a", None).unwrap();
            assert!(planned.contains("<secret pw@0123456789abcdef"), "{rules}: {planned}");
        }
    }
}

#[test]
fn bytes_are_printed_or_encoded_only() {
    const KEYTAB: &[u8] = b"\x05\x02\0\xff\r";
    let reveal = |rules: &str, template: &str| {
        let files = MemoryFiles::from_texts([
            (".templates.toml", rules),
            (".secrets/pw.ref.toml", REFERENCE),
            ("default/vars.yml", "keytab: \"{{ secret('pw') }}\""),
            ("default/app/a.j2", template),
        ]);
        let file = LayerFile::new("default/app/a.j2".into(), FileKind::File { executable: false });
        let values = [("pw".to_owned(), SecretBytes(KEYTAB.to_vec()))].into();
        Renderer::new(&files, "n1", None).unwrap().reveal_bytes(&file, values).ok().map(|revealed| revealed.content.0)
    };
    for rules in RULES {
        assert_eq!(reveal(rules, "{{ secret('pw') }}\n").as_deref(), Some(KEYTAB), "{rules}");
        assert_eq!(reveal(rules, "a{{ secret('pw') }}b\n"), Some([b"a", KEYTAB, b"b\n"].concat()), "{rules}");
        for template in ["{{ secret('pw') | upper }}", "{{ 'a' ~ secret('pw') }}", "{{ secret('pw') | to_json }}"] {
            assert_eq!(reveal(rules, template), None, "{rules}: {template}");
        }
    }
    let ansible = RULES[1];
    assert_eq!(reveal(ansible, "{{ keytab }}\n").as_deref(), Some(KEYTAB));
    assert_eq!(
        reveal(ansible, "{{ keytab | b64encode }} {{ secret('pw') | b64encode }}").unwrap(),
        b"BQIA/w0= BQIA/w0="
    );
    assert_eq!(reveal(ansible, "{{ keytab | hash }}"), None);
}

#[test]
fn text_keeps_its_released_json() {
    let released = serde_json::to_string(&SecretValue { value: "ä\n".into() }).unwrap();
    assert_eq!(serde_json::to_string(&SecretBytes("ä\n".into())).unwrap(), released);
    assert_eq!(serde_json::to_string(&SecretBytes(vec![255])).unwrap(), r#"{"value_base64":"/w=="}"#);
    for invalid in ["{}", r#"{"value":"a","value_base64":"YQ=="}"#, r#"{"value_base64":"*"}"#] {
        assert!(serde_json::from_str::<SecretBytes>(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn placeholder_follows_expression_and_variables() {
    for rules in RULES {
        let plan = |template: &str, user: &str| render(rules, template, user, None).unwrap();
        let template = "{{ secret('pw') | replace(vars.user, '') }}";
        assert_ne!(plan(template, "a"), plan(template, "b"));
        assert_ne!(plan(template, "a"), plan(&template.replace("''", "'-'"), "a"));
        assert_eq!(plan(template, "a"), plan(&template.replace(' ', ""), "a"));
    }
}

#[test]
fn secret_decides_nothing() {
    for (template, reason) in [
        ("{% if secret('pw') %}{% endif %}", "only between"),
        ("{% set x = secret('pw') %}", "only between"),
        ("{% include secret('pw') %}", "only between"),
        ("{{ 1 if secret('pw') else 2 }}", "part of a condition"),
        ("{{ secret('pw') == 'x' }}", "part of a condition"),
        ("{{ secret(vars.user) }}", "cannot be computed"),
        ("{{ secret('../pw') }}", "the name of a secret"),
        ("{% set x %}{{ secret('pw') }}{% endset %}", "cannot be inside"),
        ("{% set x = [] %}{{ x.append(secret('pw')) }}", "only filters"),
        ("{% filter upper %}{% include 'part.j2' %}{% endfilter %}", "is imported, filtered"),
        ("{{ __secret_known() }}", "reserved"),
        ("{{ secret('pw') | uper }}", "uper is unknown"),
        ("{{ vars.nobody ~ secret('pw') }}", "vars.nobody is undefined"),
        ("{{ secret(\n'pw') }}\n{{ secret('none') }}", "a.j2:3:"),
    ] {
        for rules in RULES {
            let result = render(rules, template, "a", None);
            assert!(result.as_ref().is_err_and(|why| why.contains(reason)), "{rules}: {template}: {result:?}");
        }
    }
}

#[test]
fn other_uses_of_the_word_stay() {
    let template = "secret('a') {% raw %}{{ secret('b') }}{% endraw %} {% macro secret(x) %}{{ x }}{% endmacro %}{{ secret('c') }}";
    for rules in RULES {
        assert_eq!(render(rules, template, "a", None).as_deref(), Ok("secret('a') {{ secret('b') }} c"), "{rules}");
    }
}

#[test]
fn reference_reads_what_it_writes() {
    let parse = |text: &str| Reference::parse(".secrets/pw.ref.toml", text.as_bytes());
    assert_eq!(parse(&parse(REFERENCE).unwrap().text()), parse(REFERENCE));
    for (right, wrong) in [("0123", "../x"), ("[\"app\"]", "[]"), ("groups", "group"), ("all", "A B")] {
        assert!(parse(&REFERENCE.replace(right, wrong)).is_err(), "{wrong}");
    }
}

#[test]
fn only_private_keys_are_noted() {
    let line =
        |label: &str, body: &str| private_key_line(format!("key: |\n  -----BEGIN {label}-----\n{body}").as_bytes());
    assert_eq!(line("OPENSSH PRIVATE KEY", "AAAA"), Some(2));
    assert_eq!(line("CERTIFICATE", "AAAA"), None);
    assert_eq!(line("PRIVATE KEY", "{{ secret('key') }}"), None);
}
