//! `eccfg import --ansible`: each host gets Ansible's values, or the import says that it does not.
//!
//! Vaults with a password need servers, and are in `secrets/import.sh`.

use std::path::Path;
use std::process::Command;

use lab::ok;

/// Paths with their text.
type Files<'a> = &'a [(&'a str, &'a str)];

struct Project(tempfile::TempDir);

impl Project {
    fn new(files: Files<'_>) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        std::fs::create_dir(project.0.path().join("new")).unwrap();
        files.iter().for_each(|(path, text)| project.write(&format!("old/{path}"), text));
        project
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn eccfg(&self) -> Command {
        let mut command = Command::new(lab::binary());
        lab::clean(&mut command, self.0.path());
        command.current_dir(self.0.path().join("new")).arg("eccfg");
        command
    }

    /// Returns the exit status, and all that was printed.
    fn import(&self, options: &[&str]) -> (i32, String) {
        finished(self.eccfg().args(["import", "--ansible", "../old", "--to", "."]).args(options))
    }

    fn render(&self, directory: &str, template: &str) -> String {
        self.write(&format!("new/default/{directory}/x.j2"), template);
        ok(self.eccfg().args(["render", "--node", "h1", &format!("{directory}/x")]))
    }
}

fn finished(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Has `command` find the programs of ansible-core.
fn with_ansible(command: &mut Command) -> &mut Command {
    let programs = tiers::python().parent().map(Path::to_owned).unwrap();
    command.env("PATH", format!("{}:/usr/bin:/bin", programs.display())).env("LC_ALL", "C.UTF-8")
}

#[test]
fn hosts_get_the_values_of_ansible() {
    let nested = "[replica]\nh1\n[primary]\nh2\n[none]\n[db:children]\nprimary\nreplica\n";
    let cases: [(Files<'_>, &str, &str); 7] = [
        (&[("hosts", nested)], "{{ groups.db }} {{ groups.none }}", "['h2', 'h1'] []"),
        (
            &[
                ("inventory/hosts", nested),
                ("inventory/group_vars/replica.yml", "v: inventory"),
                ("group_vars/db.yml", "v: playbook"),
            ],
            "{{ v }}",
            "playbook",
        ),
        (
            &[("ansible.cfg", "[defaults]\ninventory: a, b ; both\n"), ("a", "h1 v=1 w=1\n"), ("b", "h2\nh1 v=2\n")],
            "{{ v }} {{ w }} {{ groups.all }}",
            "2 1 ['h1', 'h2']",
        ),
        (
            &[("hosts", "h1:2222 ansible_ssh_host=192.0.2.5\n")],
            "{{ ansible_host }} {{ ansible_port }}",
            "192.0.2.5 2222",
        ),
        (
            &[("hosts", "h1 a=[true] b=010 c=1e3 d=x#y\n[all:vars]\ne={'k': [None, -0x1f]} # why\n")],
            "{{ [a, b, c, d, e] }}",
            "['[true]', '010', 1000.0, 'x', {'k': [None, -31]}]",
        ),
        (&[("hosts", "h1\n"), ("group_vars/ungrouped.json", "{\"v\": 1e3}")], "{{ v }}", "1000.0"),
        (&[("hosts", "h1\n"), ("group_vars/all", "v: >\n  {{ 1 == 2 }}\n")], "{{ 'yes' if v else 'no' }}", "no"),
    ];
    for (files, template, expected) in cases {
        let project = Project::new(files);
        let (status, said) = project.import(&[]);
        assert_eq!(status, 0, "{said}");
        assert_eq!(project.render("app", template), expected, "{files:?}");
    }
}

#[test]
fn roles_have_ranks_of_their_own() {
    let project = Project::new(&[
        ("hosts", "h1 fixed=host port=2\nh2\n"),
        ("roles/app/defaults/main.yml", "port: 1\nuser: app\nallowed: true"),
        ("roles/app/vars/main.yml", "fixed: role"),
        ("roles/web/defaults/main.yml", "user: web"),
    ]);
    let (_, said) = project.import(&[]);
    assert!(said.contains("win only in templates below app/: fixed"), "{said}");
    let template = "{{ fixed }} {{ port }} {{ user }} {{ hostvars.h1.fixed }} {{ hostvars.h2.allowed is defined }}";
    assert_eq!(project.render("app", template), "role 2 app host False");
    assert_eq!(project.render("web", template), "host 2 web host False");
}

#[test]
fn what_is_not_understood_is_named() {
    for (path, text, status, words) in [
        ("hosts", "h1\u{a0}ansible_host=192.0.2.5\n", 1, "hosts:1:1: a name contains a no-break space"),
        ("hosts", "h1 a=1\u{a0}ansible_host=192.0.2.5\n", 0, "hosts:1: the value of a contains a no-break space"),
        ("hosts", "h1 a=1,2\n", 0, "the value of a has a tuple"),
        ("hosts", "h1 ansible_host='{{ a }}'\n", 0, "ansible_host of h1 is no plain address"),
        ("ansible.cfg", "[defaults]\ninventory = hosts # ours\n", 1, "only ` ;` begins a comment"),
        ("ansible.cfg", "[defaults]\nhash_behaviour = merge ; deep\n", 0, "ansible.cfg:2: hash_behaviour = merge"),
        ("ansible.cfg", "[defaults]\nforks = 9\njinja2_native = on\n", 0, "ansible.cfg:3: the import does not follow"),
        ("site.yml", "- hosts: all\n  vars: {a: 1}\n  vars_files: [b]\n", 0, "vars (a), vars_files"),
        ("site.yml", "- hosts: all\n  roles: [{role: gone, a: 1}]\n", 0, "their variables are missing: gone"),
        ("roles/app/tasks/main.yml", "- block:\n  - set_fact: {a: 1}\n", 0, "set_fact (a)"),
        ("roles/app/vars/Debian.yml", "a: 1", 0, "vars/Debian.yml"),
        ("playbooks/group_vars/all.yml", "a: 1", 0, "playbooks/group_vars is not read"),
    ] {
        let (actual, said) = Project::new(&[("hosts", "h1\n"), (path, text)]).import(&[]);
        assert!(actual == status && said.contains(words), "{path} {text}: {actual} {said}");
    }
}

#[test]
fn uses_that_depend_on_plays_are_named() {
    let project = Project::new(&[
        ("hosts", "h1\n"),
        ("group_vars/all.yml", "listen: ['{{ port | default(80) }}']\nkeys: '{{ playbook_dir | d(1) }}'\nuser: all"),
        ("roles/app/defaults/main.yml", "port: 1\ntls: true\nuser: app\nown: '{{ port }}'"),
        ("roles/pg/defaults/main.yml", "port: 2"),
        ("roles/web/defaults/main.yml", "scheme: '{{ tls | default(false) }}'"),
        ("roles/web/templates/allow.j2", "{{ ansible_play_hosts }} {{ role_names is defined }}"),
        ("roles/web/templates/quiet.j2", "{{ scheme }} {{ user }} {{ item.port }} {{ item.environment }}"),
        ("templates/shared.conf", "{{ vars.tls }}"),
    ]);
    let (status, said) = project.import(&[]);
    assert_eq!(status, 0, "{said}");
    for note in [
        "all.yml: listen uses variables of roles, as if all roles ran on every host: port (from pg)\n",
        "main.yml: scheme uses variables of roles, as if all roles ran on every host: tls (from app)\n",
        "shared.conf uses variables of roles, as if all roles ran on every host: tls (from app)\n",
        "all.yml: keys uses what only Ansible defines, so it is undefined here: playbook_dir\n",
        "allow.j2 uses what only Ansible defines, so it is undefined here: role_names\n",
        "allow.j2 uses the hosts of the play, which are all nodes here, unlike groups.NAME: ansible_play_hosts\n",
        "several roles have a default for port (pg);",
    ] {
        assert!(said.contains(note), "{note}: {said}");
    }
    assert!(!said.contains("quiet.j2") && !said.contains("own uses"), "{said}");
    assert_eq!(project.render("web", "{{ port }}"), "2");
}

#[test]
fn variables_that_ansible_overrides_are_left_out() {
    let project = Project::new(&[
        ("hosts", "h1 role_name=other\n"),
        ("group_vars/all.yml", "ansible_managed: mine\nenvironment: prod\nkept: 1"),
    ]);
    let (_, said) = project.import(&[]);
    assert!(said.contains("all.yml: Ansible overrides environment in templates"), "{said}");
    let template = "{{ ansible_managed }} {{ role_name }} {{ environment is defined }} {{ kept }}";
    assert_eq!(project.render("app", template), "Ansible managed app False 1");
}

#[test]
fn vault_file_without_password_needs_consent() {
    let project = Project::new(&[
        ("hosts", "h2\n[db]\nh1 port=2\n"),
        ("roles/app/defaults/main.yml", "password: changeme\nport: 1"),
        ("group_vars/db/vault.yml", "$ANSIBLE_VAULT;1.1;AES256\n3030\n"),
    ]);
    let doubt = "missing on h1; it may replace these values, which would then be wrong: password\n";
    let (status, said) = project.import(&[]);
    assert!(status == 1 && said.contains(doubt), "{said}");
    assert_eq!(project.0.path().join("new").read_dir().unwrap().count(), 0);
    let (status, said) = project.import(&["--skip-vault"]);
    assert!(status == 0 && said.contains(doubt), "{said}");
}

#[test]
fn vault_of_a_play_needs_consent() {
    for vault in ["secrets.yml", "vars/vault.yml", "roles/app/vars/vault.yml", "plays/group_vars/all/vault.yml"] {
        let project = Project::new(&[
            ("hosts", "h1\n"),
            ("plays/site.yml", "- hosts: all"),
            ("roles/app/defaults/main.yml", "password: changeme"),
            (vault, "$ANSIBLE_VAULT;1.1;AES256\n3030\n"),
        ]);
        let (status, said) = project.import(&[]);
        assert!(status == 1 && said.contains(&format!("{vault} is a vault")), "{said}");
        assert_eq!(project.import(&["--skip-vault"]).0, 0);
    }
}

#[test]
fn import_adds_the_edition_to_earlier_rules() {
    let project = Project::new(&[("hosts", "h1\n"), ("roles/app/defaults/main.yml", "a: 1")]);
    project.write("new/.templates.toml", "# ours\nrules = 'ansible'");
    project.write("new/h1/vars.yml", "b: 2");
    let (_, said) = project.import(&[]);
    assert!(said.contains("gets edition = 2") && said.contains("h1/vars.yml stays"), "{said}");
    assert_eq!(project.render("app", "{{ a }}"), "1");
}

#[test]
#[ignore = "system tier"]
fn verify_lists_differences_without_values() {
    let project = Project::new(&[
        ("ansible.cfg", "[defaults]\nhash_behaviour = merge\n"),
        ("hosts", "[web]\nh1\nh2\n"),
        ("group_vars/all.yml", "tls: {key: hidden}\nlong: 12345678901234567890123\nansible_managed: mine"),
        ("host_vars/h1.yml", "tls: {port: 443}"),
    ]);
    project.write("new/global/cluster.toml", "[node.h2]\n");
    let mut import = project.eccfg();
    let (status, said) = finished(with_ansible(&mut import).args(["import", "--ansible=../old", "--to=.", "--verify"]));
    assert_eq!(status, 1, "{said}");
    assert!(said.contains("h1: tls has another value in Ansible") && !said.contains("hidden"), "{said}");
    assert!(!said.contains("h1: long") && !said.contains("h1: ansible_managed"), "{said}");
    assert!(said.contains("the group web is [h1] here, and [h1, h2] in Ansible"), "{said}");
}

fn compare_with_ansible(seeds: std::ops::Range<u32>) {
    let dir = tempfile::tempdir().unwrap();
    let mut python = Command::new(tiers::python());
    lab::clean(&mut python, dir.path());
    python.arg(tiers::checkout().join("tests/ansible_import/seeds.py")).arg(lab::binary());
    let output = ok(with_ansible(&mut python).args([seeds.start.to_string(), seeds.end.to_string()]).current_dir(&dir));
    assert_eq!(output.matches("is the same").count(), seeds.len(), "{output}");
}

#[test]
#[ignore = "release tier"]
fn generated_projects_match_ansible_core() {
    compare_with_ansible(0..3);
}

#[test]
#[ignore = "release tier"]
fn many_generated_projects_match_ansible_core() {
    compare_with_ansible(3..50);
}
