//! Variables that stand for secrets: what a plan shows, what a node gets, and what is refused.

use std::collections::BTreeSet;

use config_documents::{FileKind, MemoryFiles};
use config_templates::{LayerFile, Renderer};
use ec_wire::SecretValue;

const REFERENCE: &str = "version = \"0123456789abcdef\"\nservices = [\"app\"]\ngroups = [\"all\"]\n";
const TEMPLATE: &str = "default/app/a.j2";
const VARIABLES: &str = r#"
user: app
vault_password: "{{ secret('pw') }}"
password: "{{ vault_password }}"
url: "db://{{ user }}:{{ password | urlencode }}@host"
sites:
  - { name: a, key: "{{ secret('key') }}" }
  - { name: b, key: "{{ password }}" }
all_sites: "{{ sites + [{'name': 'c', 'key': 'none'}] }}"
number: "{{ secret('pw') | int }}"
missing: "{{ secret('none') }}"
computed: "{{ secret(user) }}"
decided: "{{ 'a' if password else 'b' }}"
"#;

fn tree(template: &str, more: &[(&str, &str)]) -> MemoryFiles {
    let usual = [
        (".templates.toml", "rules = \"ansible\""),
        (".secrets/pw.ref.toml", REFERENCE),
        (".secrets/key.ref.toml", REFERENCE),
        ("global/cluster.toml", "[node.n1]\nsubcluster = \"default\"\n[node.n2]\nsubcluster = \"default\"\n"),
        ("default/vars.yml", VARIABLES),
        ("n2/vars.yml", "own: \"{{ secret('key') }}\"\nother: \"{{ secret('foreign') }}\""),
        (TEMPLATE, template),
    ];
    MemoryFiles::from_texts(usual.into_iter().chain(more.iter().copied()))
}

/// Returns the plan's text and the node's. As on a node, only the secrets of the plan have values.
fn render_file(renderer: &mut Renderer<'_>, file: &LayerFile) -> Result<(String, String), String> {
    let planned = renderer.planned(file).map_err(|error| error.to_string())?;
    let value_of = |name: &str| SecretValue { value: if name == "pw" { "p w\"" } else { "KEY\n" }.into() };
    let values = planned.secrets.iter().map(|secret| (secret.name.clone(), value_of(&secret.name))).collect();
    let revealed = renderer.reveal(file, values).map_err(|error| error.to_string())?;
    Ok((String::from_utf8(planned.data).unwrap(), revealed.text))
}

fn render(template: &str) -> Result<(String, String), String> {
    let files = tree(template, &[]);
    let file = LayerFile::new(TEMPLATE.into(), FileKind::File { executable: false });
    render_file(&mut Renderer::new(&files, "n1", None).unwrap(), &file)
}

#[test]
fn templates_need_no_edit() {
    for (template, expected) in [
        ("{{ password }}\n", "p w\"\n"),
        ("{{ vars['pass' ~ 'word'] | default('x') | upper }}", "P W\""),
        ("{{ nothing | default(password) }}", "p w\""),
        ("{{ (user + ':' + password) | b64encode }}", "YXBwOnAgdyI="),
        ("{{ url }} {{ url | upper }}", "db://app:p%20w%22@host DB://APP:P%20W%22@HOST"),
        ("{% if password is defined and password is string %}{% set x = password %}{{ x }}{% endif %}", "p w\""),
        ("{% for site in all_sites | sort(attribute='name') %}{{ site.key | trim }},{% endfor %}", "KEY,p w\",none,"),
        ("{{ sites | map(attribute='key') | map('trim') | join('+') }}", "KEY+p w\""),
        ("{{ sites[1] | combine({'name': 1}) | to_json(sort_keys=true) }}", r#"{"key": "p w\"", "name": 1}"#),
        ("{{ sites[1] | dictsort | first }}", "('key', 'p w\"')"),
        ("{% set l = [password] %}{% set j = l | join %}{% set _ = l.append('x') %}{{ j }}", "p w\""),
        ("{{ [password, user] | difference(['p w\"']) | join }}", "app"),
        ("{% if sites != [] and sites[0] != sites[1] and user not in sites %}{{ password }}{% endif %}", "p w\""),
        ("{{ hostvars.n2.own }}\n", "KEY\n"),
        ("{{ number is string }} {{ number is integer }} {{ password }}", "False True p w\""),
        ("{{ (password | bool) is boolean }} {{ (password | float) is float }} {{ password }}", "True True p w\""),
        ("{{ password }} {{ secret('key') }}{{ password }}", "p w\" KEY\np w\""),
    ] {
        let (planned, revealed) = render(template).unwrap_or_else(|why| panic!("{template}: {why}"));
        assert_eq!(revealed, expected, "{template}");
        assert!(planned.contains("@0123456789abcdef") && !planned.contains("p w"), "{template}: {planned}");
    }
}

#[test]
fn only_printed_secrets_count() {
    assert_eq!(render("{{ sites | map(attribute='name') | join }}").unwrap().0, "ab");
    assert_eq!(render("{{ password }}").unwrap().0, "<secret pw@0123456789abcdef>");
    let (url, _) = render("{{ url }}").unwrap();
    assert!(url.starts_with("db://app:<secret pw@0123456789abcdef filtered ") && url.ends_with(">@host"), "{url}");
}

#[test]
fn placeholder_follows_every_input() {
    let templates = [
        "{{ [password, user] | join }}",
        "{{ [user, password] | join }}",
        "{{ [password, 'other'] | join }}",
        "{{ [password, user] | join(',') }}",
        "{{ [password, user] | to_json }}",
        "{{ [password | upper, user] | join }}",
        "{{ [password, 1] | to_json }}",
        "{{ [password, '1'] | to_json }}",
    ];
    let plans: BTreeSet<String> = templates.iter().map(|template| render(template).unwrap().0).collect();
    assert_eq!(plans.len(), templates.len());
}

#[test]
fn variable_decides_nothing() {
    for (template, reason) in [
        ("{% if password %}{% endif %}", "part of a condition"),
        ("{% if password | length > 0 %}{% endif %}", "part of a condition"),
        ("{{ password == 'x' }}", "part of a condition"),
        ("{{ 'x' in password }}", "part of a condition"),
        ("{{ 'x' in sites | map(attribute='key') }}", "part of a condition"),
        ("{{ sites[1] == {'name': 'b', 'key': 'x'} }}", "part of a condition"),
        ("{{ [password] != ['x'] }}", "part of a condition"),
        ("{{ ['x'] is subset([password]) }}", "part of a condition"),
        ("{{ [password].count('x') }}", "part of a condition"),
        ("{{ [password, 'x'].index('x') }}", "part of a condition"),
        ("{{ password | ternary(1, 2) }}", "part of a condition"),
        ("{{ sites | selectattr('key') | list }}", "part of a condition"),
        ("{{ (password | from_json) is string }}", "part of a condition"),
        ("{{ (password | int('x')) is string }}", "part of a condition"),
        ("{{ decided }}", "part of a condition"),
        ("{% macro m(x) %}{{ x }}{% endmacro %}{{ m(password) }}", "by a macro"),
        ("{% set x %}{{ password }}{% endset %}", "by a macro"),
        ("{{ (password | from_json).user | default('x') }}", "can only be printed"),
        ("{{ password ~ secret('key') }}", "share its braces"),
        ("{{ password }} <secret pw@0123456789abcdef>", "looks like the placeholder"),
        ("{{ missing }}", "there is no secret none"),
        ("{{ computed }}", "cannot be computed"),
        ("{{ password | from_json }}", "the reason is withheld"),
    ] {
        let result = render(template);
        assert!(result.as_ref().is_err_and(|why| why.contains(reason)), "{template}: {result:?}");
    }
}

#[test]
fn each_gives_every_site_its_key() {
    let with_rule = |rule: &str| tree("{{ item.key }}\n", &[("default/app/.files.toml", rule)]);
    let files = with_rule("[a]\neach = 'sites'\nname = '{{ item.name }}.key'");
    let mut renderer = Renderer::new(&files, "n1", None).unwrap();
    let set = renderer.install_set("app").unwrap();
    assert_eq!(render_file(&mut renderer, &set["a.key"]).unwrap().1, "KEY\n");
    assert_eq!(render_file(&mut renderer, &set["b.key"]).unwrap().1, "p w\"\n");
    assert!(renderer.may_read(TEMPLATE, &[".secrets/key.ref.toml"].into()).unwrap());
    assert!(renderer.names_secret(TEMPLATE).unwrap());
    for rule in ["[a]\neach = 'sites'\nname = '{{ item.key }}'", "[a]\nwhen = 'password'"] {
        let files = with_rule(rule);
        let error = Renderer::new(&files, "n1", None).unwrap().install_set("app").unwrap_err().to_string();
        assert!(error.contains("a variable with a secret"), "{rule}: {error}");
    }
}

#[test]
fn invalid_files_hide_no_secret() {
    for template in ["{{ secret('pw') }}", "{{ url }}"] {
        let files = tree(template, &[("unused/vars.yml", "a: ["), ("default/app/.files.toml", "[")]);
        let renderer = Renderer::new(&files, "n1", None).unwrap();
        assert!(renderer.names_secret(TEMPLATE).unwrap(), "{template}");
        let way = ("url".to_owned(), "password".to_owned());
        assert!(renderer.ways_to_secrets("default/vars.yml").unwrap().contains(&way));
    }
}

#[test]
fn rotation_touches_the_templates_of_its_variables() {
    for (template, secret, is_touched) in [
        ("{{ url }}", "pw", true),
        ("{{ url }}", "key", false),
        ("{{ user }}", "pw", false),
        ("{{ vars[user] }}", "key", true),
        ("{{ hostvars.n2.other }}", "foreign", true),
        ("{{ other }}", "foreign", false),
    ] {
        let files = tree(template, &[]);
        let path = format!(".secrets/{secret}.ref.toml");
        let renderer = Renderer::new(&files, "n1", None).unwrap();
        assert_eq!(renderer.may_read(TEMPLATE, &[path.as_str()].into()).unwrap(), is_touched, "{template} {secret}");
    }
}
