//! `variables = true` in a `services.toml`. Each refused commit breaks one rule, and is accepted without that fault.

use config_documents::schema::agent::Service;
use config_plan::Planner;
use config_plan::preview::Content;
use config_plan::reading::{Reading, check_reading};
use config_plan::templates::{NEWEST_RULES, RULES_FILE};

use super::commits::{Commit, Texts, managed};
use super::trees::{CLUSTER, SERVICES};

const VARIABLES: &str = r#"
tools: [curl, jq]
nothing: []
port: 8080
looks_like_list: !unsafe "['a', 'b']"
quoting: !unsafe "x\"]\nrun = [\"y"
tables: [{ name: root }]
notes: { version: "1.2", password: "{{ secret('pw') }}" }
peer: "{{ hostvars['n2'].port }}"
peers: "{{ groups.all }}"
host: "{{ ansible_fqdn }}"
"#;
const FACTS: &str = "architecture = 'x86_64'\ndistribution = 'Debian'\nfqdn = 'n1.example.com'";
const TREE: Texts<'static> = &[
    (RULES_FILE, NEWEST_RULES),
    (CLUSTER, "[node.n1]\ngroups = ['web']\naddress = '192.0.2.1'\n[node.n2]\n[node.n3]"),
    (".secrets/pw.ref.toml", "version = 'aaaaaaaaaaaaaaaa'\nservices = ['app']\ngroups = ['all']"),
    ("default/vars.yml", VARIABLES),
    ("n1/facts.toml", FACTS),
    ("n2/facts.toml", "architecture = 'aarch64'\ndistribution = 'Debian'"),
];

/// The keys begin in line 4.
fn document(keys: &str) -> String {
    format!("variables = true\n[service.app]\ngroups = ['app']\n{keys}")
}

fn declaring(keys: &str) -> Commit {
    Commit::new(TREE, &[(SERVICES, &document(keys))])
}

/// Returns a commit to a tree that has these keys already.
fn changing(keys: &str, changes: Texts<'_>) -> Commit {
    Commit::new(&[TREE, &[(SERVICES, &document(keys))]].concat(), changes)
}

fn service_on(commit: &Commit, node: &str) -> Service {
    assert_eq!(commit.refusal(), "");
    let services = Planner::new(&commit.after).unwrap().services(&managed(node));
    services[0].entry.as_ref().unwrap().service.clone()
}

fn echoing(template: &str) -> String {
    format!("check = ['echo', \"{template}\"]")
}

#[test]
fn strings_give_texts_and_lists() {
    for (template, expected) in [
        ("{{ port }}", &["8080"][..]),
        ("{{ port }}-{{ notes.version }}", &["8080-1.2"]),
        ("{{ tools }}", &["curl", "jq"]),
        ("{{- tools + [port] -}}", &["curl", "jq", "8080"]),
        ("{{ nothing }}", &[]),
        ("{{ looks_like_list }}", &["['a', 'b']"]),
        ("{{ quoting }}", &["x\"]\nrun = [\"y"]),
        ("{% if port > 80 %}high{% endif %}", &["high"]),
        ("{{ '{{' }}.Name}}", &["{{.Name}}"]),
        ("${#list}", &["${#list}"]),
        ("{{ node.name }} {{ inventory_hostname }}", &["n1 n1"]),
        ("{{ group_names + node.groups }}", &["web", "web"]),
        ("{{ ansible_architecture }} {{ facts.distribution }}", &["x86_64 Debian"]),
    ] {
        assert_eq!(service_on(&declaring(&echoing(template)), "n1").check.unwrap()[1..], *expected, "{template}");
    }
    let service = service_on(&declaring("packages = '{{ tools }}'\ntimeout = '{{ port }}s'"), "n1");
    assert_eq!(service.packages, ["curl", "jq"]);
    assert_eq!(service.timeout.get().as_secs(), 8080);
}

#[test]
fn nodes_of_one_tree_get_their_own_results() {
    for (template, expected) in [
        ("{{ node.name }}", ["n1", "n2"]),
        ("{{ ansible_architecture }}", ["x86_64", "aarch64"]),
        ("{{ port }}", ["8080", "8080"]),
    ] {
        assert_eq!(words(&declaring(&echoing(template))), expected, "{template}");
    }
    assert_eq!(words(&changing(&echoing("{{ port }}"), &[("web/vars.toml", "port = 1")])), ["1", "8080"]);
}

fn words(commit: &Commit) -> [String; 2] {
    let planner = Planner::new(&commit.after).unwrap();
    ["n1", "n2"].map(|node| {
        let services = planner.services(&managed(node));
        services[0].entry.as_ref().unwrap().service.check.as_ref().unwrap()[1].clone()
    })
}

#[test]
fn key_counts_only_for_its_own_file() {
    let own = ("n1/services.toml", "[service.app]\ncheck = ['docker', 'ps', '--format={{.Names}}']");
    let other = ("n2/vars.yml", "only_on_n2: x");
    let commit = Commit::new(TREE, &[(SERVICES, &document(&echoing("{{ only_on_n2 }}"))), own, other]);
    assert_eq!(service_on(&commit, "n1").check.unwrap()[2], "--format={{.Names}}");
    assert_eq!(service_on(&commit, "n2").check.unwrap()[1], "x");
}

#[test]
fn hidden_inputs_are_refused_at_their_line() {
    const OWN: &str = "default/services.toml:4:18: services.toml cannot";
    for (template, place, reason) in [
        ("{{ secret('pw') }}", OWN, "contain a secret"),
        ("{{ notes.password }}", OWN, "contain a secret"),
        ("{{ notes.password | hash('sha1') }}", OWN, "contain a secret"),
        ("{{ [notes.password] }}", OWN, "contain a secret"),
        ("{{ 'a' if notes.password == 'x' else 'b' }}", "default/services.toml:4:18: ", "condition"),
        ("{{ hostvars | default('x') }}", OWN, "use hostvars"),
        ("{{ nodes | length }}", OWN, "use nodes"),
        ("{{ groups.web }}", OWN, "use groups"),
        ("{{ vars.ansible_play_hosts }}", OWN, "use ansible_play_hosts"),
        ("{{ vips }}", OWN, "use vips"),
        ("{{ ansible_fqdn | default('x') }}", OWN, "use the fact fqdn"),
        ("{{ ansible_facts['fqdn'] }}", OWN, "use the fact fqdn"),
        ("{{ facts.fqdn }}", "default/services.toml:4:18: ", "undefined"),
        ("{{ node.address }}", "default/services.toml:4:18: ", "undefined"),
        ("{{ document('cluster.toml') }}", "default/services.toml:4:18: ", "only a template can read"),
        ("{% include '/vars.yml' %}", "default/services.toml:4:18: ", "only a template can read"),
        ("{{ peer }}", "default/vars.yml:9:", "use hostvars"),
        ("{{ vars['pe' ~ 'ers'] }}", "default/vars.yml:10:", "use groups"),
        ("{{ host }}", "default/vars.yml:11:", "use the fact fqdn"),
    ] {
        let refusal = declaring(&echoing(template)).refusal();
        assert!(refusal.starts_with(place) && refusal.contains(reason), "{template}: {refusal}");
    }
}

#[test]
fn mistakes_are_refused_at_their_line() {
    for (keys, reason) in [
        ("packages = ['{{ missing }}']", "missing is undefined"),
        ("packages = ['{{ tools }']", "unexpected"),
        ("users = '{{ tables }}'", "must give a string or a list of strings"),
        ("links = \"{{ {'/a': '/b'} }}\"", "must give a string or a list of strings"),
        ("timeout = '{{ tools }}'", "found an array"),
        ("packages = ['{{ looks_like_list }}']", "package"),
        ("packagez = '{{ tools }}'", "unknown key"),
        ("packages = '{{ range(99999) | list }}'", "more than 256KiB"),
    ] {
        let refusal = declaring(keys).refusal();
        assert!(refusal.starts_with("default/services.toml:4:") && refusal.contains(reason), "{keys}: {refusal}");
    }
}

#[test]
fn only_managed_nodes_need_values() {
    assert_eq!(Commit::new(TREE, &[("n3/services.toml", &document("packages = '{{ missing }}'"))]).refusal(), "");
    let refusal = Commit::new(TREE, &[("n3/services.toml", &document("packages = '{{ tools'"))]).refusal();
    assert!(refusal.starts_with("n3/services.toml:4:"), "{refusal}");
}

#[test]
fn commit_that_breaks_a_used_input_is_refused() {
    let keys = "packages = ['a{{ port }}', '{{ ansible_distribution }}']";
    for (change, reason) in [
        (("n2/vars.yml", "port: 'a b'"), "package"),
        (("default/vars.yml", "other: 1"), "port is undefined"),
        (("n1/facts.toml", ""), "facts of this node are not committed"),
        ((RULES_FILE, ""), "need Ansible's rules"),
    ] {
        let refusal = changing(keys, &[change]).refusal();
        assert!(refusal.starts_with("default/services.toml:4:") && refusal.contains(reason), "{change:?}: {refusal}");
    }
}

#[test]
fn changed_input_affects_the_service_and_needs_control() {
    let keys = echoing("{{ port }} {{ ansible_architecture }} {{ group_names }}");
    for change in [
        ("n1/vars.yml", "port: 1"),
        ("web/vars.toml", "port = 1"),
        ("n1/facts.toml", "architecture = 'riscv64'"),
        (CLUSTER, "[node.n1]\n[node.n2]\n[node.n3]"),
    ] {
        let commit = changing(&keys, &[change]);
        assert_eq!(commit.affected("n1"), ["app"], "{change:?}");
        assert!(commit.affected("n2").is_empty(), "{change:?}");
        let effect = commit.needs_control().unwrap();
        assert_eq!([effect.node, effect.service, effect.file], ["n1", "app", change.0]);
    }
    for change in
        [("n1/vars.yml", "unused: 1"), ("n3/vars.yml", "port: 1"), ("n1/facts.toml", "architecture = 'x86_64'")]
    {
        let commit = changing(&keys, &[change]);
        assert!(commit.affected("n1").is_empty(), "{change:?}");
        assert_eq!(commit.needs_control(), None, "{change:?}");
    }
}

#[test]
fn new_expression_needs_control_despite_its_value() {
    let document = document(&echoing("{{ program }} {{ version }}"));
    let tree = [
        TREE,
        &[(SERVICES, &document), ("n1/vars.yml", "version: 1"), ("default/vars.yml", "program: good\nversion: 1")],
    ]
    .concat();
    let trap = "version: 1\nprogram: \"{{ 'good' if version == 1 else 'evil' }}\"";
    let commit = Commit::new(&tree, &[("n1/vars.yml", trap)]);
    assert!(commit.affected("n1").is_empty());
    assert_eq!(commit.needs_control().unwrap().file, "n1/vars.yml");
    assert_eq!(Commit::new(&tree, &[("n1/vars.yml", "unread: '{{ version }}'")]).needs_control(), None);
}

#[test]
fn variable_of_a_broken_declaration_needs_control() {
    let keys = echoing("{{ missing }} {{ port }}");
    let effect = changing(&keys, &[("n1/vars.yml", "port: 1")]).needs_control().unwrap();
    assert!(effect.file == "n1/vars.yml" && effect.doubt.is_some(), "{effect:?}");
    assert_eq!(changing(&keys, &[("n1/notes.txt", "text")]).needs_control(), None);
}

#[test]
fn preview_shows_the_rendered_declaration() {
    let preview = changing("packages = '{{ tools }}'", &[("n1/vars.yml", "tools: [curl, git]")]).preview("n1");
    assert_eq!(preview.services, ["app"]);
    let Some(Content::File { data, .. }) = &preview.items[0].after else { panic!("{preview:?}") };
    assert!(String::from_utf8_lossy(data).contains("packages = [\"curl\", \"git\"]\n"), "{preview:?}");
    assert_eq!(preview.items[0].remarks, ["gives app what a revert cannot undo: the package git"]);
}

#[test]
fn author_cannot_read_hidden_variables_through_declarations() {
    for (change, expected) in [
        (("n1/vars.yml", "port: '{{ notes.version }}'"), Reading::Refused("n1/vars.yml".into())),
        (("n1/vars.yml", "port: 1"), Reading::Outcome),
        (("n1/notes.txt", "{{ text }}"), Reading::Everything),
    ] {
        let commit = changing(&echoing("{{ port }}"), &[change]);
        assert_eq!(check_reading(commit.comparison(), &|path| path != "default/vars.yml").unwrap(), expected);
    }
}

#[test]
fn only_a_new_services_template_is_refused() {
    const TEMPLATE: &str = "default/services.toml.j2";
    let text = "[service.app]\ngroups = ['app']";
    let refusal = Commit::new(&[(SERVICES, text)], &[(SERVICES, ""), (TEMPLATE, text)]).refusal();
    assert!(refusal.starts_with(TEMPLATE) && refusal.contains("`variables = true`"), "{refusal}");
    for changes in [(TEMPLATE, "changed"), (TEMPLATE, ""), ("default/app/services.toml.j2", "a = 1")] {
        assert_eq!(Commit::new(&[(TEMPLATE, text)], &[changes]).refusal(), "", "{changes:?}");
    }
}

#[test]
fn generated_files_have_the_rendered_values() {
    let keys = "use = 'postgresql'\nroles.notes = { secret = \"{{ name | default('pw') }}\" }";
    let other = (".secrets/other.ref.toml", "version = 'bbbbbbbbbbbbbbbb'\nservices = ['app']\ngroups = ['all']");
    let commit = changing(keys, &[other, ("n1/vars.yml", "name: other")]);
    assert_eq!(commit.refusal(), "");
    let expected = Content::File { data: b"<secret other@bbbbbbbbbbbbbbbb>".to_vec(), executable: false };
    let preview = commit.preview("n1");
    assert!(preview.items.iter().any(|item| item.after.as_ref() == Some(&expected)), "{preview:?}");
    assert!(commit.affected("n2").is_empty());
}
