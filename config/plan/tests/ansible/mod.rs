//! Templates by Ansible's rules.
//!
//! `cases.txt` has one template in each line, with `⏎` and `␍` for line ends. One that must fail begins with `!`.

use std::collections::BTreeSet;
use std::process::Command;

use config_documents::MemoryFiles;
use config_plan::Change;
use config_templates::{ANSIBLE_RULES, RULES_FILE, Renderer, Rules};
use ec_wire::spec::{Declarations, DeclaredBy, DeclaredService, NodeSpec};

const TEMPLATE: &str = "default/app/a.j2";
const RULES: &str = "default/app/.files.toml";
const TREE: [(&str, &str); 8] = [
    (RULES_FILE, ANSIBLE_RULES),
    ("global/cluster.toml", "[node.n2]\n[node.n1]\ngroups = ['web']\n[node.far]\nsubcluster = 'east'"),
    ("default/vars.yml", include_str!("vars.yml")),
    ("default/vars.toml", "literal = '{{ port }}'\ntls = { a = 1 }\nnode = 'mine'"),
    ("web/vars.toml", "tls = { b = 2 }"),
    ("n2/vars.yml", "domain: '{{ inventory_hostname }}.org'\nbase: {only: 1}"),
    ("n1/facts.toml", "fqdn = 'n1.example'\nlocal.app.text = '{{ port }}'"),
    ("global/parts/p", "{{ host }}"),
];

fn tree(more: &[(&str, &str)]) -> MemoryFiles {
    MemoryFiles::from_texts(TREE.iter().chain(more).copied())
}

fn render(node: &str, text: &str) -> Result<String, String> {
    let files = tree(&[(TEMPLATE, text), ("default/app/part.j2", include_str!("part.j2"))]);
    Renderer::new(&files, node, None).unwrap().render(TEMPLATE).map_err(|error| error.to_string())
}

#[test]
#[ignore = "system tier"]
fn results_are_those_of_ansible_core() {
    let cases: Vec<String> =
        include_str!("cases.txt").lines().map(|line| line.replace('⏎', "\n").replace('␍', "\r")).collect();
    let home = tempfile::tempdir().unwrap();
    let mut ansible = Command::new(tiers::python());
    ansible.arg(tiers::checkout().join("config/plan/tests/ansible/render.py")).args(&cases);
    let output = ansible.env("ANSIBLE_HOME", home.path()).env("LC_ALL", "C.UTF-8").output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    let expected: Vec<Option<String>> = serde_json::from_slice(&output.stdout).expect(&log);
    assert_eq!(expected.len(), cases.len());
    for (case, expected) in cases.iter().zip(expected) {
        assert_eq!(expected.is_none(), case.starts_with('!'), "{case}\n{log}");
        let ours = render("n1", case);
        assert_eq!(ours.as_ref().ok(), expected.as_ref(), "{case}\n{ours:?}");
    }
}

#[test]
fn names_come_from_layers_inventory_and_facts() {
    for (text, expected) in [
        (
            "{{ literal }} {{ tls }} {{ node.name }} {{ vars.node }} {{ vars.host }}",
            "{{ port }} {'a': 1, 'b': 2} n1 mine mail.example.com",
        ),
        ("{{ groups }} {{ group_names }}", "{'all': ['n2', 'n1'], 'ungrouped': ['n2'], 'web': ['n1']} ['web']"),
        ("{{ hostvars | list }} {{ hostvars.n2.host }} {{ hostvars.n2.base }}", "['n2', 'n1'] mail.n2.org {'only': 1}"),
        (
            "{{ facts.fqdn }} {{ ansible_facts.fqdn }} {{ hostvars.n1.ansible_fqdn }}",
            "n1.example n1.example n1.example",
        ),
        ("{{ ansible_local.app.text }} {{ hostvars.n2.ansible_fqdn is defined }}", "{{ port }} False"),
        ("{{ ansible_role_name }}: {{ ansible_managed }}", "app: Ansible managed"),
        ("{{ ['10.0.0.1', '::1', 'x'] | ipv4 }} {{ ['::1', 'x'] | ipwrap }}", "['10.0.0.1'] ['[::1]', 'x']"),
        ("{{ '10.0.0.0/24' | ipsubnet(26) }} [{{ '10.0.0.5/24' | ansible.utils.ipaddr('net') }}]", "4 []"),
    ] {
        assert_eq!(render("n1", text).as_deref(), Ok(expected));
    }
}

#[test]
fn refusals_name_the_place_and_a_remedy() {
    for (text, place, words) in [
        ("#jinja2: trim_blocks: False\na {{ port ~ tls.no.more }}", "a.j2:2:13:", "tls.no.more is undefined"),
        ("{{ 1 }}\n{{ domain > 1 }}", "a.j2:2:4:", "| int"),
        ("{{ 1 }} {{ lookup('env', 'X') }}", "a.j2:1:12:", "secret()"),
        ("{{ 60 | random }}", "a.j2:1:9:", "inventory_hostname"),
        ("{{ port }} {{ domain.nosuch(port) }}", "a.j2:1:15:", "nosuch"),
        ("{{ port }} {{ ansible_fqdn | default('x') }}", "a.j2:1:15:", "eccfg node facts --commit"),
        ("{{ ansible_date_time.year | default(1) }}", "a.j2:1:4:", "not collected"),
        ("{{ ping }}", "default/vars.yml:", "ping -> pong -> ping"),
        ("{{ dangling }}", "default/vars.yml:", "nowhere is undefined"),
        ("a\n{% if %}", "a.j2:2:7:", "unexpected"),
    ] {
        let error = render("n2", text).unwrap_err();
        assert!(error.contains(place) && error.contains(words), "{text}: {error}");
    }
}

/// The names and contents of n1's files.
fn installed(rules: &str, switch: &str) -> Result<String, String> {
    let template = "{{ item | default('off' | bool) }}";
    let files = tree(&[(RULES_FILE, switch), (RULES, rules), (TEMPLATE, template), ("default/app/b", "b")]);
    let mut renderer = Renderer::new(&files, "n1", None).unwrap();
    let set = renderer.install_set("app").map_err(|error| error.to_string())?;
    let shown = set
        .iter()
        .map(|(name, file)| format!("{name}={}", String::from_utf8(renderer.content(file).unwrap()).unwrap()));
    Ok(shown.collect::<Vec<_>>().join(" "))
}

#[test]
fn file_rules_decide_the_names() {
    for (rules, expected) in [
        ("['a.j2']\neach = 'names'\nname = 'd/{{ item }}'\nwhen = 'item != \"cy\"'", "b=b d/Al=Al d/bob=bob"),
        ("['a.j2']\neach = 'nowhere'\nwhen = 'nowhere is defined'", "b=b"),
        ("'a.j2'.install = false\nb.absent = true", "b="),
        ("'a.j2'.name = 'b'\nb.name = 'a'", "a=b b=False"),
    ] {
        assert_eq!(installed(rules, ANSIBLE_RULES).as_deref(), Ok(expected));
    }
    for (rules, expected) in [
        ("b.name = '{{ \"..\" }}/x'", "below this directory"),
        ("'/etc/x'.absent = true", "below this directory"),
        ("b.name = 'a'", "a is also made from"),
        ("b.name = 'a/x'", "a is a file here"),
        ("b.each = 'words'", "b is also made from"),
        ("b.each = 'domain'", "must give a list"),
        ("b.mode = '4755'", "at most 0777"),
    ] {
        let error = installed(rules, ANSIBLE_RULES).unwrap_err();
        assert!(error.contains(expected), "{rules}: {error}");
    }
}

#[test]
fn mode_of_a_directory_is_refused() {
    let files = tree(&[(RULES, "private.mode = '0600'"), ("default/app/private/key", "")]);
    let error = Renderer::new(&files, "n1", None).unwrap().install_set("app").unwrap_err().to_string();
    assert!(error.contains("this is a directory"), "{error}");
}

#[test]
fn nothing_changes_without_the_switch() {
    assert_eq!(installed("b.absent = true", "").unwrap(), ".files.toml=b.absent = true a=True b=b");
}

const SECOND_EDITION: &str = "rules = 'ansible'\nedition = 2\n";

#[test]
fn corrections_wait_for_the_second_edition() {
    let variables = "open: >\n  {{ 1 == 2 }}\n.roles: {app: {defaults: {a: 1}, vars: {port: 1}}}";
    let template = "{{ [open, a | d, vars.a | d, port, hostvars[inventory_hostname].a is defined] }}";
    for (rules, expected) in
        [(ANSIBLE_RULES, "['False\\n', '', '', 25, False]"), (SECOND_EDITION, "[False, 1, 1, 1, False]")]
    {
        let files = tree(&[(RULES_FILE, rules), ("global/vars.yml", variables), (TEMPLATE, template)]);
        for node in ["n1", "unlisted"] {
            assert_eq!(Renderer::new(&files, node, None).unwrap().render(TEMPLATE).unwrap(), expected);
        }
    }
}

const THIRD_EDITION: &str = "rules = 'ansible'\nedition = 3\n";

/// Renders a variable that is written as a block of these lines.
fn block_value(rules: &str, lines: &str) -> Result<String, String> {
    let variables = format!("value: |\n  {}\n", lines.replace('\n', "\n  "));
    let files = tree(&[(RULES_FILE, rules), ("global/vars.yml", &variables), (TEMPLATE, "{{ [value] }}")]);
    Renderer::new(&files, "n1", None).unwrap().render(TEMPLATE).map_err(|error| error.to_string())
}

/// The results of the third edition are those of ansible-core 2.18.
#[test]
fn header_of_a_variable_waits_for_third_edition() {
    let brackets = "#jinja2:variable_start_string:'[%', variable_end_string:'%]'";
    for (header, body, second, third) in [
        ("#jinja2: trim_blocks: False", "{% if port %}\na{% endif %}", "a", Some(r"['\na\n']")),
        ("#jinja2: lstrip_blocks: True", "  {% if port %}\na{% endif %}", "  a", Some(r"['a\n']")),
        ("#jinja2: trim_blocks: False", "[{{ port }}]", "[25]", Some("[[25]]")),
        (brackets, "[% port %] {{ 1 }}", "[% port %] 1", Some(r"['25 {{ 1 }}\n']")),
        (brackets, "a[% port %]", "a[% port %]", Some(r"['a25\n']")),
        // Without tags it is no template.
        ("#jinja2: trim_blocks: False", "plain", "plain", None),
    ] {
        let lines = format!("{header}\n{body}");
        let quote = if header.contains('\'') { '"' } else { '\'' };
        let with_header = format!(r"[{quote}{header}\n{second}\n{quote}]");
        assert_eq!(block_value(SECOND_EDITION, &lines).unwrap(), with_header);
        assert_eq!(block_value(THIRD_EDITION, &lines).unwrap(), third.unwrap_or(&with_header));
    }
    let error = block_value(THIRD_EDITION, "#jinja2: trim\n{{ 1 }}").unwrap_err();
    assert!(error.contains("global/vars.yml:") && error.contains("option `trim` is not supported"), "{error}");
}

/// Whether the template may read this file on `n1`.
fn is_input(files: &MemoryFiles, path: &str) -> bool {
    let renderer = Renderer::new(files, "n1", None).unwrap();
    let paths = BTreeSet::from([path.to_owned()]);
    renderer.may_read(TEMPLATE, &renderer.changed_names(&paths)).unwrap()
}

#[test]
fn own_delimiters_of_variables_hide_no_input() {
    let variables = "name: \"#jinja2:variable_start_string:'[%', variable_end_string:'%]'\\n[% ansible_fqdn %]\"";
    let files = tree(&[(RULES_FILE, THIRD_EDITION), ("global/vars.yml", variables), (TEMPLATE, "{{ name }}")]);
    assert!(is_input(&files, "n1/facts.toml"));
}

#[test]
fn variables_of_roles_lead_to_their_inputs() {
    let roles = ".roles: {app: {defaults: {name: '{{ ansible_fqdn }}'}}}";
    let files = tree(&[(RULES_FILE, SECOND_EDITION), ("global/vars.yml", roles), (TEMPLATE, "{{ name }}")]);
    assert!(is_input(&files, "n1/facts.toml"));
}

#[test]
fn mistakes_in_the_rules_name_their_line() {
    for (text, words) in [
        ("rules = 'ansible'\nedition = 4", "edition must be 2 or 3"),
        ("rules = 'basic'\nedition = 2", "only Ansible's rules"),
        ("rules = 'ansible'\ngroup_order.web = []", "needs edition = 2"),
    ] {
        let error = Rules::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(".templates.toml:2:") && error.contains(words), "{error}");
    }
}

#[test]
fn every_input_shows_in_the_plan() {
    let each = "['a.j2']\neach = '[hostvars.n2.port]'\nname = 'x'";
    for (template, rules, path, text, differs) in [
        ("{% include '/parts/p' %}", "", "web/vars.yml", "domain: other", true),
        ("{{ host }}", "", "n2/vars.yml", "domain: other", false),
        ("{{ peer }}", "", "n2/vars.yml", "domain: other", true),
        ("{{ hostvars.n2.ansible_fqdn | d }}", "", "n2/facts.toml", "fqdn = 'x'", true),
        ("{{ vars['ansible_' ~ 'fqdn'] }}", "", "n1/facts.toml", "fqdn = 'x'", true),
        ("{{ item }}", each, "n2/vars.yml", "port: 1", true),
        ("", "a.when = 'is_mail'", "web/vars.yml", "port: 1", true),
        ("", "", RULES, "a.mode = '0600'", true),
        ("", "", RULES, "other.absent = true", true),
        ("", "", RULES, "a.when = 'true'", false),
        ("{{ 'off' | bool }}", "", RULES_FILE, "rules = 'basic'", true),
    ] {
        let files =
            [(TEMPLATE, template), (RULES, rules), ("n1/vars.yml", "peer: '{{ hostvars.n2.host }}'"), (path, text)];
        let (before, after, changed) = (tree(&files[..3]), tree(&files), BTreeSet::from([path.to_owned()]));
        let services = vec![DeclaredService { origin: DeclaredBy::Machine, ..DeclaredService::of_directory("app") }];
        let node = NodeSpec::new("n1", "default", Declarations { services, systems: None });
        let found = Change::new(&before, &after, &changed).unwrap().diff(&node).unwrap().changed_services();
        assert_eq!(!found.is_empty(), differs, "{template} {rules} {text}");
    }
}

#[test]
fn inputs_are_only_what_a_template_names() {
    let paths = ["default/vars.yml", "n1/facts.toml", "n2/vars.yml"];
    for (template, expected) in [
        ("vars hostvars {% for n in nodes %}{{ n.name }}{{ loop.index }}{% endfor %}{{ range(2) }}", [false; 3]),
        ("{% if false %}{% set host = 1 %}{% endif %}{{ host }}", [true, false, false]),
        ("{{ vars.port }}", [true, false, false]),
        ("{{ ansible_fqdn }}", [true, true, false]),
        ("{{ groups.all | map('extract', hostvars) }}", [true; 3]),
    ] {
        let files = tree(&[(TEMPLATE, template)]);
        assert_eq!(paths.map(|path| is_input(&files, path)), expected, "{template}");
    }
}
